//! The upgrade precheck: decides from the node reports alone whether a node may be stopped now.
//!
//! A node may stop if every Raft group keeps a caught-up majority, no other node is down, and the
//! disks have space for catching up. The cluster reports which groups would lose their majority
//! (`node/core/src/cluster_report/status.rs`); for release 0.1, which can't, that is computed here.
//! A partition with one replica can't stay available, so it is reported but does not halt the
//! upgrade.

use std::collections::BTreeMap;

use node_core::cluster_report::CAUGHT_UP_ENTRIES;
use quipu_client::{LedGroup, NodeReport, NodeStatus};

/// Required free disk space, as a multiple of the reserve below which a node rejects appends.
const DISK_RESERVES: u64 = 2;

/// Maximum number of group names in a message; the rest are only counted.
const NAMED_MAX: usize = 4;

/// What is known of the cluster at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ClusterReport {
    /// Reports by node id; `None` for a member that did not respond.
    pub(crate) nodes: BTreeMap<u64, Option<NodeReport>>,
    /// Total number of Raft groups.
    pub(crate) groups: u32,
    /// The cluster-wide status of each node, by id. Empty while any node runs release 0.1.
    pub(crate) statuses: BTreeMap<u64, NodeStatus>,
}

/// The precheck's result for one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Verdict {
    /// Why the node must not be stopped; empty if it may be.
    pub(crate) reasons: Vec<String>,
    /// What will be unavailable while the node is down.
    pub(crate) notes: Vec<String>,
}

impl ClusterReport {
    /// Whether `node` may be stopped.
    pub(crate) fn may_stop(&self, node: u64) -> Verdict {
        let mut verdict = Verdict::default();
        self.check_nodes(Some(node), &mut verdict.reasons);
        let count = |count: u32| usize::try_from(count).unwrap_or(usize::MAX);
        let (short, single) = match self.statuses.get(&node) {
            Some(status) => (
                abbreviated_list(&status.critical_names, count(status.critical)),
                abbreviated_list(&status.only_copy_names, count(status.only_copies)),
            ),
            None => self.groups_at_risk(node),
        };
        if let Some(short) = short {
            verdict.reasons.push(format!(
                "without node {node} there would be no majority that is up to date of {short}"
            ));
        }
        if let Some(single) = single {
            verdict.notes.push(format!(
                "has one replica and can't be used while node {node} restarts: {single}"
            ));
        }
        verdict
    }

    /// Computes from the leaders' reports which groups would lose their majority without `node`,
    /// and which have their only replica on it.
    fn groups_at_risk(&self, node: u64) -> (Option<String>, Option<String>) {
        let mut short = Vec::new();
        let mut single = Vec::new();
        for group in self.led() {
            let is_on = group.voters.iter().any(|voter| voter.node_id == node);
            if is_on && group.voters.len() == 1 {
                single.push(group.name.clone());
            } else if !keeps_majority(group, node) {
                short.push(group.name.clone());
            }
        }
        (abbreviated_list(&short, short.len()), abbreviated_list(&single, single.len()))
    }

    /// Returns why the cluster has not yet settled after a restart; empty once all have caught up.
    pub(crate) fn not_settled(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        self.check_nodes(None, &mut reasons);
        let behind =
            self.led().filter(|group| group.voters.iter().any(|voter| !is_caught_up(voter)));
        let behind: Vec<String> = behind.map(|group| group.name.clone()).collect();
        if let Some(behind) = abbreviated_list(&behind, behind.len()) {
            reasons.push(format!("a replica is behind in {behind}"));
        }
        reasons
    }

    /// Counts the Raft groups (partitions, coordinators, metadata) that a node leads.
    pub(crate) fn leads(&self, node: u64) -> usize {
        self.nodes.get(&node).and_then(Option::as_ref).map_or(0, |report| report.led.len())
    }

    fn check_nodes(&self, stopping: Option<u64>, reasons: &mut Vec<String>) {
        for (node_id, report) in &self.nodes {
            let Some(report) = report else {
                // The node to be replaced may be down already.
                if stopping != Some(*node_id) {
                    reasons.push(format!("node {node_id} does not answer"));
                }
                continue;
            };
            let closed = abbreviated_list(&report.closed, report.closed.len());
            if let Some(closed) = closed.filter(|_| stopping != Some(*node_id)) {
                reasons.push(format!("node {node_id} has replicas that do not run: {closed}"));
            }
            if let Some(free) = report.disk_free_bytes
                && free < report.disk_reserve_bytes.saturating_mul(DISK_RESERVES)
            {
                reasons.push(format!(
                    "the disk of node {node_id} has {} MiB left, less than {DISK_RESERVES} times \
                     its reserve",
                    free >> 20
                ));
            }
        }
        let led = u32::try_from(self.led().count()).unwrap_or(u32::MAX);
        if led < self.groups {
            reasons.push(format!("{} of {} groups have no leader", self.groups - led, self.groups));
        }
    }

    fn led(&self) -> impl Iterator<Item = &LedGroup> {
        self.nodes.values().flatten().flat_map(|report| &report.led)
    }
}

fn is_caught_up(voter: &quipu_client::VoterLag) -> bool {
    voter.behind_entries.is_some_and(|behind| behind <= CAUGHT_UP_ENTRIES)
}

fn keeps_majority(group: &LedGroup, without: u64) -> bool {
    let caught_up =
        group.voters.iter().filter(|voter| voter.node_id != without && is_caught_up(voter));
    caught_up.count() > group.voters.len() / 2
}

/// Lists the first few of `count` names, or returns `None` if `count` is 0.
fn abbreviated_list(names: &[String], count: usize) -> Option<String> {
    let mut text = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    if let Some(more) = count.checked_sub(names.len().min(NAMED_MAX)).filter(|more| *more > 0) {
        text.push_str(&format!(" and {more} more"));
    }
    (count > 0).then_some(text)
}

#[cfg(test)]
mod tests {
    use quipu_client::VoterLag;

    use super::*;

    fn group(name: &str, voters: &[(u64, Option<u64>)]) -> LedGroup {
        let voter = |(node_id, behind_entries): &(u64, Option<u64>)| VoterLag {
            node_id: *node_id,
            behind_entries: *behind_entries,
        };
        LedGroup { name: name.to_owned(), voters: voters.iter().map(voter).collect() }
    }

    fn report(node_id: u64, led: Vec<LedGroup>) -> Option<NodeReport> {
        Some(NodeReport {
            node_id,
            version: "0.1.0".to_owned(),
            disk_free_bytes: Some(10 << 30),
            disk_reserve_bytes: 512 << 20,
            led,
            closed: Vec::new(),
        })
    }

    /// Node 1 leads the metadata, node 2 a topic; all have caught up.
    fn healthy() -> ClusterReport {
        let all = [(1, Some(0)), (2, Some(3)), (3, Some(0))];
        let nodes = [
            (1, report(1, vec![group("metadata", &all)])),
            (2, report(2, vec![group("orders/0", &all)])),
            (3, report(3, Vec::new())),
        ];
        ClusterReport { nodes: nodes.into(), groups: 2, statuses: BTreeMap::new() }
    }

    #[test]
    fn a_node_of_a_healthy_cluster_may_be_stopped() {
        for node in [1, 2, 3] {
            assert_eq!(healthy().may_stop(node), Verdict::default());
        }
        assert!(healthy().not_settled().is_empty());
    }

    #[test]
    fn no_node_is_stopped_while_another_is_down() {
        let mut reports = healthy();
        reports.nodes.insert(3, None);
        assert_eq!(reports.may_stop(1).reasons, ["node 3 does not answer"]);
        assert_eq!(reports.may_stop(3).reasons, [""; 0], "it is down, and may be started anew");
    }

    #[test]
    fn a_group_must_keep_a_caught_up_majority_without_the_node() {
        let mut reports = healthy();
        let lags = [(1, Some(100_000)), (2, Some(0)), (3, Some(0))];
        reports.nodes.insert(2, report(2, vec![group("orders/0", &lags)]));
        assert_eq!(reports.may_stop(1).reasons, [""; 0], "it is the one behind");
        let short = "without node 3 there would be no majority that is up to date of orders/0";
        assert_eq!(reports.may_stop(3).reasons, [short]);
        assert_eq!(reports.not_settled(), ["a replica is behind in orders/0"]);
    }

    #[test]
    fn a_replica_of_which_nothing_is_known_is_not_caught_up() {
        let mut reports = healthy();
        let lags = [(1, None), (2, Some(0)), (3, Some(0))];
        reports.nodes.insert(2, report(2, vec![group("orders/0", &lags)]));
        assert_eq!(reports.may_stop(2).reasons.len(), 1);
    }

    #[test]
    fn a_topic_with_one_replica_is_named_and_does_not_halt() {
        let mut reports = healthy();
        reports.nodes.insert(3, report(3, vec![group("scratch/0", &[(3, Some(0))])]));
        reports.groups = 3;
        let verdict = reports.may_stop(3);
        assert!(verdict.reasons.is_empty());
        assert!(verdict.notes[0].contains("scratch/0"), "{verdict:?}");
        assert_eq!(reports.may_stop(1), Verdict::default());
    }

    #[test]
    fn leaderless_groups_closed_replicas_and_full_disks_halt() {
        let mut reports = healthy();
        reports.groups = 5;
        assert_eq!(reports.may_stop(1).reasons, ["3 of 5 groups have no leader"]);

        let mut reports = healthy();
        let node = reports.nodes.get_mut(&2).unwrap().as_mut().unwrap();
        node.closed.push("orders/1".to_owned());
        node.disk_free_bytes = Some(600 << 20);
        let reasons = reports.may_stop(1).reasons;
        assert_eq!(reasons[0], "node 2 has replicas that do not run: orders/1");
        assert!(reasons[1].starts_with("the disk of node 2 has 600 MiB left"), "{reasons:?}");
    }
}
