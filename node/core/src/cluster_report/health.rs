//! Health checks: rules that turn a cluster report into findings, each with advice.
//!
//! Each rule is a function. A finding is omitted if another one names its cause: the replicas of a
//! dead node are not also reported as lagging.
//!
//! - here: disks, clocks, versions;
//! - `nodes`: unreachable nodes;
//! - `groups`: Raft groups that are unavailable, under-replicated, or led by too few nodes;
//! - `racks`: groups that would not survive the loss of a rack;
//! - `rescue`: how to save the remaining data of unrecoverable groups;
//! - `keys`: topics with keys in the wrong partition;
//! - `latency`: latency targets that the hardware can't meet;
//! - `tables`: replicated tables that are nearly full.

mod groups;
mod keys;
mod latency;
mod nodes;
mod racks;
mod rescue;
mod tables;

use std::collections::BTreeMap;

pub use self::groups::{groups_needing, not_served};
pub use self::tables::{Table, TableUsage};
use super::{ClusterReport, DISK_WARNING_FACTOR};
use crate::features::FeatureLevel;
use crate::ids::{GroupId, NodeLabel, NodeUuid};
use crate::metadata::{GroupKind, GroupRecord, MetadataState, NodeState};

/// Above this clock skew, retention pauses.
const CLOCK_SKEW_MAX_MS: u64 = 10_000;
/// Above this clock skew, health gives advice.
const CLOCK_SKEW_NOTED_MS: u64 = 500;
/// A 99th percentile of fsync latency above this delays appends.
const SYNC_SLOW_US: u64 = 100_000;
/// The most names that one finding lists.
const NAMES_MAX: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The cluster is healthy, but could be improved.
    Advice,
    /// Everything is available, with less redundancy or headroom than it should have.
    Warning,
    /// Something is unavailable.
    Critical,
}

/// The kind of a finding. Stable, because scripts match on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthIssueKind {
    /// Groups have lost their quorum.
    MajorityLost,
    /// A node is unreachable.
    NodeDown,
    /// Groups without a leader.
    Leaderless,
    /// Groups have fewer voting replicas than they should.
    UnderReplicated,
    /// Replicas lag behind their leaders.
    Behind,
    /// Replicas are stopped on a running node.
    ReplicaStopped,
    /// A disk is too full for appends, or soon will be.
    DiskLow,
    /// A disk syncs slowly.
    DiskSlow,
    /// A node's clock differs from the others'.
    ClockSkew,
    /// The log time of partitions is ahead of the wall clock.
    TimeAhead,
    /// Nodes that run different builds.
    MixedVersions,
    /// Topics with fewer replicas than the cluster could give.
    ReplicationLow,
    /// A node that can't reach another one.
    CutOff,
    /// A node is drained or being removed.
    NotActive,
    /// Some nodes lead most groups, and others hardly any.
    LeadersUneven,
    /// A replicated table that is full, or will soon be.
    TableFull,
    /// As `TableFull`, for a table that evicts its oldest rows instead of rejecting new ones.
    TableEvicts,
    /// A topic has keys in other partitions than those where clients look for them.
    MisplacedKeys,
    /// A topic misses its latency target even without other work.
    TargetUnreachable,
    /// Groups would lose their majority with one rack.
    RackRisk,
}

/// One thing that is wrong, or could be better.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The kind of problem.
    pub kind: HealthIssueKind,
    pub severity: Severity,
    /// The node concerned, if the finding is about a single node.
    pub node: Option<NodeLabel>,
    /// A description of the problem.
    pub what: String,
    /// What the operator should do.
    pub advice: String,
}

/// Runs all health checks and returns the findings, the most severe first.
#[must_use]
pub fn findings(metadata: &MetadataState, cluster_report: &ClusterReport) -> Vec<Finding> {
    let checker = Checker { metadata, cluster_report };
    let mut found = Vec::new();
    checker.check_nodes(&mut found);
    checker.check_links(&mut found);
    checker.check_groups(&mut found);
    checker.check_leaders(&mut found);
    checker.check_racks(&mut found);
    checker.check_disks(&mut found);
    checker.check_tables(&mut found);
    checker.check_keys(&mut found);
    checker.check_latency(&mut found);
    checker.check_clocks(&mut found);
    found.extend(checker.time_ahead());
    found.extend(mixed_versions(metadata));
    checker.check_replication(&mut found);
    checker.check_node_states(&mut found);
    found.sort_by_key(|finding| (std::cmp::Reverse(finding.severity), finding.kind));
    found
}

impl Finding {
    /// Whether this finding makes a cluster at `level` unhealthy. Rolling restarts wait for health.
    #[must_use]
    pub fn is_unhealthy(&self, level: FeatureLevel) -> bool {
        match (self.severity, self.kind) {
            (Severity::Advice, _)
            | (_, HealthIssueKind::TableEvicts | HealthIssueKind::RackRisk) => false,
            // Earlier releases don't report these, so they would appear in the middle of an
            // upgrade. Their remedies (offset expiry, a partitioner) need it to be finalized.
            (Severity::Warning, HealthIssueKind::TableFull | HealthIssueKind::MisplacedKeys) => {
                level >= FeatureLevel::SETTINGS
            }
            _ => true,
        }
    }
}

impl HealthIssueKind {
    /// The identifier in machine-readable output.
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            HealthIssueKind::MajorityLost => "majority_lost",
            HealthIssueKind::NodeDown => "node_down",
            HealthIssueKind::Leaderless => "leaderless",
            HealthIssueKind::UnderReplicated => "under_replicated",
            HealthIssueKind::Behind => "behind",
            HealthIssueKind::ReplicaStopped => "replica_stopped",
            HealthIssueKind::DiskLow => "disk_low",
            HealthIssueKind::DiskSlow => "disk_slow",
            HealthIssueKind::ClockSkew => "clock_skew",
            HealthIssueKind::TimeAhead => "time_ahead",
            HealthIssueKind::MixedVersions => "mixed_versions",
            HealthIssueKind::ReplicationLow => "replication_low",
            HealthIssueKind::CutOff => "cut_off",
            HealthIssueKind::NotActive => "not_active",
            HealthIssueKind::LeadersUneven => "leaders_uneven",
            HealthIssueKind::TableFull => "table_full",
            HealthIssueKind::TableEvicts => "table_evicts",
            HealthIssueKind::MisplacedKeys => "misplaced_keys",
            HealthIssueKind::TargetUnreachable => "target_unreachable",
            HealthIssueKind::RackRisk => "rack_risk",
        }
    }
}

struct Checker<'a> {
    metadata: &'a MetadataState,
    cluster_report: &'a ClusterReport,
}

impl Checker<'_> {
    fn answers(&self, node: NodeUuid) -> bool {
        self.cluster_report.nodes.contains_key(&node)
    }

    fn label(&self, node: NodeUuid) -> NodeLabel {
        self.metadata.nodes().get(&node).map_or(NodeLabel(0), |node| node.label)
    }

    /// Reports responding nodes that can't reach other responding nodes.
    fn check_links(&self, found: &mut Vec<Finding>) {
        for (node, report) in &self.cluster_report.nodes {
            let lost: Vec<String> = report
                .unreachable
                .iter()
                .filter(|other| self.answers(**other))
                .map(|other| self.label(*other).to_string())
                .collect();
            if lost.is_empty() {
                continue;
            }
            let label = self.label(*node);
            found.push(Finding {
                kind: HealthIssueKind::CutOff,
                severity: Severity::Warning,
                node: Some(label),
                what: format!("node {label} can't reach nodes {}", lost.join(", ")),
                advice: "look at the network between them: names, firewalls, routes".to_owned(),
            });
        }
    }

    fn check_disks(&self, found: &mut Vec<Finding>) {
        for (node, report) in &self.cluster_report.nodes {
            let label = self.label(*node);
            let reserve = report.disk_reserve_bytes;
            let advice = "free space, shorten retention with `quipu topic set`, add a node and \
                          `quipu rebalance`, or give it a larger disk";
            match report.disk_free_bytes {
                Some(free) if free < reserve => found.push(Finding {
                    kind: HealthIssueKind::DiskLow,
                    severity: Severity::Critical,
                    node: Some(label),
                    what: format!(
                        "the disk of node {label} has {} MiB left, less than its reserve of {} \
                         MiB: its partitions take no appends",
                        free >> 20,
                        reserve >> 20
                    ),
                    advice: advice.to_owned(),
                }),
                Some(free) if free < reserve.saturating_mul(DISK_WARNING_FACTOR) => {
                    found.push(Finding {
                        kind: HealthIssueKind::DiskLow,
                        severity: Severity::Warning,
                        node: Some(label),
                        what: format!(
                            "the disk of node {label} has {} MiB left; below {} MiB its \
                             partitions take no appends",
                            free >> 20,
                            reserve >> 20
                        ),
                        advice: advice.to_owned(),
                    });
                }
                Some(_) | None => {}
            }
            if let Some(us) = report.sync_p99_us.filter(|us| *us > SYNC_SLOW_US) {
                found.push(Finding {
                    kind: HealthIssueKind::DiskSlow,
                    severity: Severity::Advice,
                    node: Some(label),
                    what: format!(
                        "one sync in a hundred on node {label} took up to {} ms in the last minute",
                        us / 1_000
                    ),
                    advice: "appends wait for syncs: look for other load on the disk, or use a \
                             faster one (`quipu bench disk`)"
                        .to_owned(),
                });
            }
        }
    }

    fn check_clocks(&self, found: &mut Vec<Finding>) {
        for (node, report) in &self.cluster_report.nodes {
            let Some(skew) = report.clock_skew_ms else { continue };
            let off = skew.unsigned_abs();
            if off <= CLOCK_SKEW_NOTED_MS {
                continue;
            }
            let label = self.label(*node);
            let (severity, then) = if off > CLOCK_SKEW_MAX_MS {
                (Severity::Warning, "; retention waits until it is set")
            } else {
                (Severity::Advice, "")
            };
            found.push(Finding {
                kind: HealthIssueKind::ClockSkew,
                severity,
                node: Some(label),
                what: format!("the clock of node {label} is {off} ms from the others'{then}"),
                advice: "set it, and keep it right with NTP or chrony".to_owned(),
            });
        }
    }

    /// Reports partitions whose log time was set by a leader with a fast clock.
    fn time_ahead(&self) -> Option<Finding> {
        let mut names = Vec::new();
        let mut most_ms = 0;
        for (id, group) in self.metadata.groups().iter().filter(|(_, group)| !group.is_deleted()) {
            let leader = self
                .cluster_report
                .lead(*id)
                .and_then(|(node, _)| self.cluster_report.nodes.get(&node));
            let replica = leader.and_then(|node| node.replicas.get(id));
            let ahead_ms = replica.map_or(0, |replica| replica.time_ahead_ms);
            if ahead_ms > CLOCK_SKEW_MAX_MS {
                names.push(name_of(self.metadata, *id, group));
                most_ms = most_ms.max(ahead_ms);
            }
        }
        (!names.is_empty()).then(|| Finding {
            kind: HealthIssueKind::TimeAhead,
            severity: Severity::Warning,
            node: None,
            what: format!(
                "the time of {} partitions is up to {} s ahead of the clock ({}): records were \
                 appended while a leader's clock was wrong",
                names.len(),
                most_ms / 1_000,
                join_names(&names)
            ),
            advice: "keep the clocks right with NTP or chrony; until they get there, reading from \
                     a time begins too early, and retention may keep records for longer"
                .to_owned(),
        })
    }

    fn check_replication(&self, found: &mut Vec<Finding>) {
        let takes = |node_state| matches!(node_state, NodeState::Active | NodeState::Drained);
        let nodes = self.metadata.members().filter(|(_, node)| takes(node.node_state)).count();
        let could = match nodes {
            0..=2 => 1,
            _ => 3,
        };
        let low = self.metadata.topics().iter().filter(|(_, topic)| {
            let least = topic.partitions.iter().filter_map(|id| self.metadata.groups().get(id));
            least.map(|group| group.replicas.len()).min().is_some_and(|least| least < could)
        });
        let mut low: Vec<String> = low.map(|(name, _)| name.to_string()).collect();
        let coordinators = self
            .metadata
            .groups()
            .values()
            .any(|group| group.kind == GroupKind::Coordinator && group.replicas.len() < could);
        if coordinators {
            low.push("the consumer groups' coordinators".to_owned());
        }
        if low.is_empty() {
            return;
        }
        found.push(Finding {
            kind: HealthIssueKind::ReplicationLow,
            severity: Severity::Advice,
            node: None,
            what: format!(
                "{nodes} nodes could hold {could} replicas, and there are fewer of {}",
                join_names(&low)
            ),
            advice: format!(
                "a lost disk would lose them: `quipu rebalance plan --replication {could}` shows \
                 how to have more"
            ),
        });
    }

    fn check_node_states(&self, found: &mut Vec<Finding>) {
        for (_, node) in self.metadata.members() {
            let label = node.label;
            let (what, advice) = match node.node_state {
                NodeState::Active | NodeState::Removed => continue,
                NodeState::Drained => (
                    format!("node {label} is drained and leads nothing"),
                    format!("`quipu node resume {label}` when its maintenance is over"),
                ),
                NodeState::Removing => (
                    format!("node {label} is being removed"),
                    format!("`quipu node status {label}` shows how far it is"),
                ),
            };
            let kind = HealthIssueKind::NotActive;
            let severity = Severity::Advice;
            found.push(Finding { kind, severity, node: Some(label), what, advice });
        }
    }
}

/// Reports nodes that run different builds. Needs only the metadata.
#[must_use]
pub fn mixed_versions(metadata: &MetadataState) -> Option<Finding> {
    mixed_versions_among(metadata, |_| true)
}

/// As [`mixed_versions`], for some of the members.
#[must_use]
pub fn mixed_versions_among(
    metadata: &MetadataState,
    counts: impl Fn(NodeUuid) -> bool,
) -> Option<Finding> {
    let mut versions: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (_, node) in metadata.members().filter(|(node, _)| counts(*node)) {
        versions.entry(node.version.build()).or_default().push(node.label.to_string());
    }
    let descriptions: Vec<String> = versions
        .iter()
        .map(|(version, nodes)| format!("{version} on {}", nodes.join(", ")))
        .collect();
    (descriptions.len() > 1).then(|| Finding {
        kind: HealthIssueKind::MixedVersions,
        severity: Severity::Advice,
        node: None,
        what: format!("the nodes run different versions: {}", descriptions.join("; ")),
        advice: "`quipu upgrade run` goes on, `quipu upgrade rollback` goes back; nothing new is \
                 used before `quipu upgrade finalize`"
            .to_owned(),
    })
}

fn join_names(names: &[String]) -> String {
    let mut text = names.iter().take(NAMES_MAX).cloned().collect::<Vec<_>>().join(", ");
    if names.len() > NAMES_MAX {
        text.push_str(", …");
    }
    text
}

/// The display name of a Raft group.
#[must_use]
pub fn name_of(metadata: &MetadataState, id: GroupId, group: &GroupRecord) -> String {
    match group.kind {
        GroupKind::Metadata => "metadata".to_owned(),
        GroupKind::Coordinator => format!("coordinator {id}"),
        GroupKind::Partition { topic, index } => {
            let found = metadata.all_topics().find(|(_, record)| record.id == topic);
            found.map_or_else(|| format!("group {id}"), |(name, _)| format!("{name}/{index}"))
        }
    }
}

/// The display name of a Raft group that may be gone.
#[must_use]
pub fn group_name(metadata: &MetadataState, id: GroupId) -> String {
    let group = metadata.groups().get(&id);
    group.map_or_else(|| format!("group {id}"), |group| name_of(metadata, id, group))
}

/// The highest severity among `findings`; `None` if there are none.
#[must_use]
pub fn worst(findings: &[Finding]) -> Option<Severity> {
    findings.iter().map(|finding| finding.severity).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_report::{LeaderReport, NodeReport, ReplicaProgress, ReplicaReport};
    use crate::ids::{ClusterId, NodeAddress, NodeVersion, ReplicaId, TopicId, TopicName};
    use crate::metadata::{Bootstrap, CreateTopic, MetadataCommand, NodeSpec};
    use crate::position::RaftPosition;
    use crate::time::EntryTime;
    use crate::topic_config::TopicConfig;

    fn uuid(number: u64) -> NodeUuid {
        NodeUuid(uuid::Uuid::from_u64_pair(1, number))
    }

    fn cluster(version_of: impl Fn(u64) -> &'static str, factor: u32) -> MetadataState {
        cluster_of(version_of, factor, 2)
    }

    fn cluster_of(
        version_of: impl Fn(u64) -> &'static str,
        factor: u32,
        partitions: u32,
    ) -> MetadataState {
        let node = |number: u64| NodeSpec {
            uuid: uuid(number),
            label: NodeLabel(number),
            address: NodeAddress::new(format!("host-{number}:9400")).expect("an address"),
            version: NodeVersion::new(version_of(number)).expect("a version"),
        };
        let mut state = MetadataState::default();
        let commands = [
            MetadataCommand::Bootstrap(Bootstrap {
                cluster_id: ClusterId(uuid::Uuid::from_u128(7)),
                members: (1..=3).map(node).collect(),
                coordinators: 1,
            }),
            MetadataCommand::CreateTopic(CreateTopic {
                name: TopicName::new("t").expect("a name"),
                id: TopicId(uuid::Uuid::from_u128(8)),
                partitions,
                replication_factor: factor,
                config: TopicConfig::default(),
                time: EntryTime::from_ms(1),
            }),
        ];
        for (index, command) in (0..).zip(commands) {
            state.apply(RaftPosition { term: 1, index }, &command);
        }
        state
    }

    /// A report in which every node responds and every group has its preferred leader.
    fn healthy_report(metadata: &MetadataState) -> ClusterReport {
        let mut cluster_report = ClusterReport::default();
        for (node, _) in metadata.members() {
            let own = NodeReport {
                disk_free_bytes: Some(10 << 30),
                disk_reserve_bytes: 512 << 20,
                ..NodeReport::default()
            };
            cluster_report.nodes.insert(node, own);
        }
        for (id, group) in metadata.groups() {
            let first = group.preferred_leader().expect("it is not deleted");
            for replica in &group.replicas {
                let members = group.replicas.iter().map(|replica| {
                    let node = replica.node;
                    let voter = replica.voter;
                    let matched = Some(9_000);
                    (replica.id, ReplicaProgress { node, voter, matched, snapshot_percent: None })
                });
                let lead = LeaderReport { term: 1, last_index: 9_000, members: members.collect() };
                let leads = (replica.id == first.id).then_some(lead);
                let descriptions = ReplicaReport {
                    replica: replica.id,
                    runs: true,
                    bytes: 5,
                    time_ahead_ms: 0,
                    leads,
                };
                if let Some(own) = cluster_report.nodes.get_mut(&replica.node) {
                    own.replicas.insert(*id, descriptions);
                }
            }
        }
        cluster_report
    }

    fn kinds(
        metadata: &MetadataState,
        cluster_report: &ClusterReport,
    ) -> Vec<(HealthIssueKind, Severity)> {
        let found = findings(metadata, cluster_report);
        assert!(found.iter().all(|finding| !finding.what.is_empty() && !finding.advice.is_empty()));
        found.into_iter().map(|finding| (finding.kind, finding.severity)).collect()
    }

    fn replica_of(metadata: &MetadataState, group: u32, node: u64) -> ReplicaId {
        let group = &metadata.groups()[&GroupId(group)];
        let found = group.replicas.iter().find(|replica| replica.node == uuid(node));
        found.expect("it is there").id
    }

    #[test]
    fn a_cluster_that_is_well_has_no_findings() {
        let metadata = cluster(|_| "0.2.0", 3);
        assert_eq!(kinds(&metadata, &healthy_report(&metadata)), []);
        for node in 1..=3 {
            let status =
                super::super::node_status(&metadata, &healthy_report(&metadata), uuid(node));
            assert!(status.may_stop() && status.is_caught_up(), "{status:?}");
        }
    }

    #[test]
    fn a_node_that_is_down_is_reported_and_the_others_must_not_stop() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        let led = cluster_report.nodes.remove(&uuid(3)).expect("it was there");
        // The other nodes have taken over its groups.
        for (id, replica) in led.replicas {
            let Some(mut lead) = replica.leads else { continue };
            lead.term += 1;
            let second = cluster_report.nodes.get_mut(&uuid(1)).expect("it answers");
            second.replicas.get_mut(&id).expect("on all nodes").leads = Some(lead);
        }
        assert_eq!(
            kinds(&metadata, &cluster_report),
            [(HealthIssueKind::NodeDown, Severity::Warning)]
        );
        let status = super::super::node_status(&metadata, &cluster_report, uuid(1));
        assert!(!status.may_stop());
        assert_eq!(status.critical.len(), metadata.groups().len());
    }

    #[test]
    fn a_follower_that_is_cut_off_is_behind() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        let behind = replica_of(&metadata, 1_000, 3);
        for own in cluster_report.nodes.values_mut() {
            let led =
                own.replicas.get_mut(&GroupId(1_000)).and_then(|replica| replica.leads.as_mut());
            if let Some(lead) = led {
                lead.members.get_mut(&behind).expect("a member").matched = Some(10);
            }
        }
        assert_eq!(
            kinds(&metadata, &cluster_report),
            [(HealthIssueKind::Behind, Severity::Warning)]
        );
        let found = findings(&metadata, &cluster_report);
        assert!(found[0].what.contains("one by 8990 entries (t/0)"), "{}", found[0].what);
        let status = super::super::node_status(&metadata, &cluster_report, uuid(3));
        assert_eq!((status.behind, status.behind_entries), (1, 8_990));
        assert!(status.may_stop() && !status.is_caught_up());
    }

    #[test]
    fn a_replica_that_lacks_few_but_large_entries_is_behind_and_no_reason_to_stop_another() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        for (node, bytes) in [(1, 5 << 30), (2, 5 << 30), (3, 4 << 30)] {
            let own = cluster_report.nodes.get_mut(&uuid(node)).expect("it answers");
            own.replicas.get_mut(&GroupId(1_000)).expect("on all nodes").bytes = bytes;
        }
        assert_eq!(
            kinds(&metadata, &cluster_report),
            [(HealthIssueKind::Behind, Severity::Warning)]
        );
        let status = |node| super::super::node_status(&metadata, &cluster_report, uuid(node));
        assert!(status(3).may_stop() && !status(3).is_caught_up());
        assert!(!status(1).may_stop() && status(1).is_caught_up());
    }

    #[test]
    fn a_group_without_a_leader_is_critical_and_comes_first() {
        let metadata = cluster(|node| if node == 1 { "0.1.0" } else { "0.2.0" }, 3);
        let mut cluster_report = healthy_report(&metadata);
        for own in cluster_report.nodes.values_mut() {
            own.replicas.get_mut(&GroupId(1_001)).expect("on all nodes").leads = None;
        }
        let expected = [
            (HealthIssueKind::Leaderless, Severity::Critical),
            (HealthIssueKind::MixedVersions, Severity::Advice),
        ];
        assert_eq!(kinds(&metadata, &cluster_report), expected);
        assert_eq!(worst(&findings(&metadata, &cluster_report)), Some(Severity::Critical));
    }

    /// Makes `node` the leader of the groups whose leaders are unreachable.
    fn led_by(cluster_report: &mut ClusterReport, node: u64) {
        let mut leads = Vec::new();
        for own in cluster_report.nodes.values_mut() {
            for (id, replica) in &mut own.replicas {
                leads.extend(replica.leads.take().map(|lead| (*id, lead)));
            }
        }
        let own = cluster_report.nodes.get_mut(&uuid(node)).expect("it answers");
        for (id, lead) in leads {
            own.replicas.get_mut(&id).expect("on all nodes").leads = Some(lead);
        }
    }

    #[test]
    fn a_lost_majority_is_reported_even_if_a_stale_leader_remains() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        led_by(&mut cluster_report, 1);
        cluster_report.nodes.retain(|node, _| *node == uuid(1));
        let expected = [
            (HealthIssueKind::MajorityLost, Severity::Critical),
            (HealthIssueKind::NodeDown, Severity::Warning),
            (HealthIssueKind::NodeDown, Severity::Warning),
        ];
        assert_eq!(kinds(&metadata, &cluster_report), expected);
        let found = findings(&metadata, &cluster_report);
        let what = "a majority is lost: 4 of 4 Raft groups take no appends and no commits \
                    (t/0-1, coordinator 2, metadata)";
        assert_eq!(found[0].what, what);
        assert!(found[0].advice.starts_with("start nodes 2, 3, "), "{}", found[0].advice);
        // Wiping or removing the node would not help.
        assert!(found[1].advice.starts_with("start it with the data"), "{}", found[1].advice);
        assert_eq!(not_served(&metadata, &cluster_report), 4);
        assert_eq!(not_served(&metadata, &healthy_report(&metadata)), 0);
    }

    #[test]
    fn a_group_whose_only_replica_is_down_is_not_served_and_the_others_are() {
        let metadata = cluster(|_| "0.2.0", 1);
        let mut cluster_report = healthy_report(&metadata);
        let only = metadata.groups()[&GroupId(1_000)].replicas[0].node;
        cluster_report.nodes.remove(&only);
        let found = findings(&metadata, &cluster_report);
        let lost = found
            .iter()
            .find(|finding| finding.kind == HealthIssueKind::MajorityLost)
            .expect("it is told");
        assert!(lost.what.contains("(t/0"), "{}", lost.what);
        assert!(!lost.what.contains("metadata"), "{}", lost.what);
    }

    #[test]
    fn a_node_is_needed_where_a_group_has_no_leader_or_no_majority_without_it() {
        let needing = |factor, change: fn(&mut NodeReport)| {
            let metadata = cluster_of(|_| "0.2.0", factor, 3);
            let mut cluster_report = healthy_report(&metadata);
            if factor == 3 {
                led_by(&mut cluster_report, 1);
            }
            cluster_report.nodes.remove(&uuid(3));
            cluster_report.nodes.values_mut().for_each(change);
            groups_needing(&metadata, &cluster_report, uuid(3))
        };
        assert_eq!(needing(3, |_| {}), None);
        assert!(needing(1, |_| {}).is_some_and(|names| names.starts_with("t/")));
        let damaged = needing(3, |own| {
            let replica = own.replicas.get_mut(&GroupId(1_001)).expect("on all nodes");
            replica.runs = replica.leads.is_some();
        });
        assert_eq!(damaged.as_deref(), Some("t/1"));
    }

    #[test]
    fn a_node_on_an_empty_directory_is_reported_with_advice_that_keeps_its_data() {
        let metadata = cluster(|_| "0.2.0", 1);
        let only = metadata.groups()[&GroupId(1_000)].replicas[0].node;
        let mut cluster_report = healthy_report(&metadata);
        cluster_report.nodes.remove(&only);
        let mut descriptions = |occupant| {
            cluster_report.occupants.insert(only, occupant);
            let mut found = findings(&metadata, &cluster_report).into_iter();
            found.find(|finding| finding.kind == HealthIssueKind::NodeDown).expect("it is told")
        };
        let empty = descriptions(crate::cluster_report::Occupant::EmptyNode);
        assert!(empty.what.contains("runs on an empty data directory"), "{empty:?}");
        assert!(empty.advice.starts_with("mount its volume"), "{empty:?}");
        assert!(empty.advice.contains(&format!("--replaces {only}")), "{empty:?}");
        let other = descriptions(crate::cluster_report::Occupant::OtherNode);
        assert!(other.what.contains("another node answers"), "{other:?}");
    }

    #[test]
    fn a_group_whose_only_replica_was_replaced_is_not_reported_as_electing() {
        let mut metadata = cluster(|_| "0.2.0", 1);
        let only = metadata.groups()[&GroupId(1_000)].replicas[0].node;
        let old = metadata.nodes()[&only].clone();
        let node = NodeSpec {
            uuid: uuid(9),
            label: old.label,
            address: old.address,
            version: old.version,
        };
        let register = crate::metadata::RegisterNode { node, replaces_dead: true };
        let at = RaftPosition { term: 1, index: 2 };
        metadata.apply(at, &MetadataCommand::RegisterNode(register));
        let mut cluster_report = healthy_report(&metadata);
        let new = cluster_report.nodes.get_mut(&uuid(9)).expect("it answers");
        new.replicas.get_mut(&GroupId(1_000)).expect("it is there").leads = None;
        let first = findings(&metadata, &cluster_report).remove(0);
        assert_eq!(first.kind, HealthIssueKind::MajorityLost);
        assert!(first.what.contains("were replaced") && first.what.contains("t/0"), "{first:?}");
        cluster_report.nodes.remove(&uuid(9));
        let down = findings(&metadata, &cluster_report)
            .into_iter()
            .find(|finding| finding.node == Some(old.label));
        assert!(down.expect("it is told").advice.contains("an empty one and --join"));
    }

    fn advice_on(
        metadata: &MetadataState,
        cluster_report: &ClusterReport,
        kind: HealthIssueKind,
    ) -> String {
        let mut found = findings(metadata, cluster_report).into_iter();
        found.find(|finding| finding.kind == kind).expect("it is told").advice
    }

    #[test]
    fn a_pending_move_does_not_hide_that_the_only_replica_is_down() {
        // To another node, and to all three.
        for (skip, count) in [(1, 1), (0, 3)] {
            let mut metadata = cluster(|_| "0.2.0+levels.1-2", 1);
            let group = GroupId(1_000);
            let only = metadata.groups()[&group].replicas[0].node;
            let mut cluster_report = healthy_report(&metadata);
            cluster_report.nodes.remove(&only);
            cluster_report.occupants.insert(only, crate::cluster_report::Occupant::EmptyNode);
            let all = std::iter::once(only).chain(cluster_report.nodes.keys().copied());
            let nodes = all.skip(skip).take(count).collect();
            let placement = crate::metadata::PlaceGroup {
                group,
                expected: vec![only],
                nodes,
                removal_of: None,
            };
            let at = RaftPosition { term: 1, index: 2 };
            let outcome = metadata.apply(at, &MetadataCommand::PlaceGroup(placement));
            assert_eq!(outcome, crate::metadata::MetadataOutcome::Placed);
            let first = findings(&metadata, &cluster_report).remove(0);
            assert_eq!(first.kind, HealthIssueKind::MajorityLost);
            assert!(first.what.contains("(t/0"), "{first:?}");
            let start = format!("start nodes {}, with", metadata.nodes()[&only].label);
            assert!(first.advice.starts_with(&start), "{first:?}");
            let down = advice_on(&metadata, &cluster_report, HealthIssueKind::NodeDown);
            assert!(down.contains("--replaces") && !down.contains("replace-after-ms"), "{down}");
        }
    }

    #[test]
    fn no_replacement_is_advised_while_the_metadata_have_no_majority() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        for node in [uuid(2), uuid(3)] {
            cluster_report.nodes.remove(&node);
            cluster_report.occupants.insert(node, crate::cluster_report::Occupant::EmptyNode);
        }
        let down = advice_on(&metadata, &cluster_report, HealthIssueKind::NodeDown);
        assert!(down.starts_with("mount its volume") && down.contains("a new cluster"), "{down}");
        assert!(!down.contains("--replaces"), "{down}");
    }

    /// The advice after these nodes were replaced, when t/0 has no leader.
    fn rescue_after(mut metadata: MetadataState, replaced: &[NodeUuid]) -> String {
        for (index, old) in (2..).zip(replaced) {
            let old = metadata.nodes()[old].clone();
            let label = old.label;
            let address = old.address;
            let version = old.version;
            let node = NodeSpec { uuid: uuid(10 + index), label, address, version };
            let register = crate::metadata::RegisterNode { node, replaces_dead: true };
            metadata
                .apply(RaftPosition { term: 1, index }, &MetadataCommand::RegisterNode(register));
        }
        let mut cluster_report = healthy_report(&metadata);
        for own in cluster_report.nodes.values_mut() {
            own.replicas.entry(GroupId(1_000)).and_modify(|replica| replica.leads = None);
        }
        advice_on(&metadata, &cluster_report, HealthIssueKind::MajorityLost)
    }

    #[test]
    fn the_rescue_commands_name_the_partitions_and_nodes_that_can_be_read() {
        let single = cluster_of(|_| "0.2.0", 1, 3);
        let only = single.groups()[&GroupId(1_000)].replicas[0].node;
        let advice = rescue_after(single, &[only]);
        assert!(advice.contains("No other replica has records of t/0."), "{advice}");
        assert!(advice.contains("`quipu read t -p 1 -p 2 -o json`"), "{advice}");
        assert!(!advice.contains("--node"), "{advice}");
        let advice = rescue_after(cluster(|_| "0.2.0", 3), &[uuid(1), uuid(3)]);
        let command = "`quipu read t -p 0 --level committed --node 2 -o json`";
        assert!(advice.contains(command), "{advice}");
    }

    #[test]
    fn leaders_all_on_one_node_are_reported_with_the_command_that_spreads_them() {
        let metadata = cluster_of(|_| "0.2.0", 3, 9);
        let mut cluster_report = healthy_report(&metadata);
        assert_eq!(kinds(&metadata, &cluster_report), []);
        led_by(&mut cluster_report, 2);
        assert_eq!(
            kinds(&metadata, &cluster_report),
            [(HealthIssueKind::LeadersUneven, Severity::Advice)]
        );
        let found = findings(&metadata, &cluster_report);
        assert_eq!(found[0].what, "node 2 leads 10 of 10 Raft groups, node 1 leads 0");
        assert!(found[0].advice.contains("quipu rebalance apply"));
    }

    #[test]
    fn disks_clocks_and_links_are_checked() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        let mut change = |node, change: fn(&mut NodeReport)| {
            change(cluster_report.nodes.get_mut(&uuid(node)).expect("it answers"));
        };
        change(1, |own| own.disk_free_bytes = Some(100 << 20));
        change(2, |own| own.disk_free_bytes = Some(600 << 20));
        change(2, |own| own.sync_p99_us = Some(262_144));
        change(3, |own| own.clock_skew_ms = Some(-60_000));
        change(3, |own| own.unreachable = [uuid(1)].into());
        let expected = [
            (HealthIssueKind::DiskLow, Severity::Critical),
            (HealthIssueKind::DiskLow, Severity::Warning),
            (HealthIssueKind::ClockSkew, Severity::Warning),
            (HealthIssueKind::CutOff, Severity::Warning),
            (HealthIssueKind::DiskSlow, Severity::Advice),
        ];
        assert_eq!(kinds(&metadata, &cluster_report), expected);
    }

    #[test]
    fn a_partition_whose_time_is_ahead_of_its_leaders_clock_is_reported() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        let mut reported_by = |leads: bool, ahead_ms| {
            for own in cluster_report.nodes.values_mut() {
                let replica = own.replicas.get_mut(&GroupId(1_001)).expect("on all nodes");
                if replica.leads.is_some() == leads {
                    replica.time_ahead_ms = ahead_ms;
                }
            }
            findings(&metadata, &cluster_report)
        };
        assert_eq!(reported_by(false, 3_600_000), [], "a follower's own clock may be behind");
        assert_eq!(reported_by(true, 10_000), [], "no more than clocks may differ");
        let found = reported_by(true, 3_600_000);
        assert_eq!(found.len(), 1);
        assert_eq!(
            (found[0].kind, found[0].severity),
            (HealthIssueKind::TimeAhead, Severity::Warning)
        );
        assert!(found[0].what.contains("3600 s ahead of the clock (t/1)"), "{}", found[0].what);
    }

    #[test]
    fn a_table_is_reported_before_it_is_full() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        let mut at = |used| {
            let usage = TableUsage { table: Table::Groups, group: GroupId(2), used, limit: 100 };
            cluster_report.nodes.get_mut(&uuid(1)).expect("it answers").tables = vec![usage];
            findings(&metadata, &cluster_report)
                .pop()
                .map(|finding| (finding.severity, finding.what))
        };
        assert_eq!(at(79), None);
        let (severity, what) = at(80).expect("a finding");
        assert_eq!(severity, Severity::Warning);
        assert!(what.contains("groups is nearly full in coordinator 2 (80 %)"), "{what}");
        assert_eq!(at(99).expect("a finding").0, Severity::Critical);
    }

    #[test]
    fn a_table_that_evicts_stays_healthy_and_a_nearly_full_one_stops_no_upgrade() {
        let metadata = cluster(|_| "0.2.0", 3);
        let mut cluster_report = healthy_report(&metadata);
        for (table, used, kind, unhealthy) in [
            (Table::Producers, 100, HealthIssueKind::TableEvicts, [false, false]),
            (Table::EventIds, 100, HealthIssueKind::TableEvicts, [false, false]),
            (Table::Keys, 80, HealthIssueKind::TableFull, [false, true]),
            (Table::Keys, 100, HealthIssueKind::TableFull, [true, true]),
        ] {
            let usage = TableUsage { table, group: GroupId(1_000), used, limit: 100 };
            cluster_report.nodes.get_mut(&uuid(1)).expect("it answers").tables = vec![usage];
            let found = findings(&metadata, &cluster_report).pop().expect("a finding");
            let levels = [FeatureLevel::EVENTS, FeatureLevel::SETTINGS];
            assert_eq!(found.kind, kind);
            assert_eq!(levels.map(|level| found.is_unhealthy(level)), unhealthy, "{found:?}");
        }
    }

    #[test]
    fn fewer_replicas_than_the_nodes_could_hold_are_worth_an_advice() {
        let metadata = cluster(|_| "0.2.0", 1);
        let cluster_report = healthy_report(&metadata);
        assert_eq!(
            kinds(&metadata, &cluster_report),
            [(HealthIssueKind::ReplicationLow, Severity::Advice)]
        );
        let first = metadata.groups()[&GroupId(1_000)].replicas[0].node;
        let status = super::super::node_status(&metadata, &cluster_report, first);
        assert!(status.only_copies.contains(&GroupId(1_000)) && status.may_stop());
    }
}
