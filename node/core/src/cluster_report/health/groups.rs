//! Health checks for Raft groups that are unavailable, under-replicated, or led by too few nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checker, Finding, HealthIssueKind, Severity, join_names, name_of};
use crate::cluster_report::{CAUGHT_UP_ENTRIES, ClusterReport};
use crate::ids::{GroupId, NodeLabel, NodeUuid};
use crate::metadata::{GroupRecord, MetadataState, NodeRecord};

/// The most names that one finding lists. A run of consecutive partitions counts as one name.
const RUNS_MAX: usize = 12;
/// With fewer groups per node than this, uneven leadership is not reported.
const LEADERS_PER_NODE_MIN: usize = 2;

/// Counts the unavailable groups: those without a quorum or without a responding leader.
#[must_use]
pub fn not_served(metadata: &MetadataState, cluster_report: &ClusterReport) -> usize {
    let checker = Checker { metadata, cluster_report };
    let groups = metadata.groups().iter().filter(|(_, group)| !group.is_deleted());
    let serves = |id, group| checker.has_majority(id, group) && cluster_report.lead(id).is_some();
    groups.filter(|(id, group)| !serves(**id, group)).count()
}

/// Returns the names of the groups that are not known to work without `node`; `None` if all are.
/// Replacing the node's replicas could lose these groups permanently.
#[must_use]
pub fn groups_needing(
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
    node: NodeUuid,
) -> Option<String> {
    let needs = |id: GroupId, group: &GroupRecord| {
        let Some((_, lead)) = cluster_report.lead(id) else {
            return group
                .replicas
                .iter()
                .chain(&group.retiring)
                .any(|replica| replica.node == node);
        };
        let voters = || lead.members.iter().filter(|(_, member)| member.voter);
        let running = voters().filter(|(replica, member)| {
            let own =
                cluster_report.nodes.get(&member.node).and_then(|report| report.replicas.get(&id));
            member.node != node && own.is_some_and(|own| own.runs && own.replica == **replica)
        });
        voters().any(|(_, member)| member.node == node) && running.count() < lead.majority()
    };
    let groups =
        metadata.groups().iter().filter(|(id, group)| !group.is_deleted() && needs(**id, group));
    let groups: Vec<GroupId> = groups.map(|(id, _)| *id).collect();
    (!groups.is_empty()).then(|| Checker { metadata, cluster_report }.names(&groups))
}

/// Replica problems in groups that are still available.
#[derive(Default)]
struct ReplicaProblems {
    lacking: Vec<GroupId>,
    behind: BTreeMap<NodeUuid, (Vec<GroupId>, u64)>,
    stopped: BTreeMap<NodeUuid, Vec<GroupId>>,
}

impl Checker<'_> {
    pub(super) fn check_groups(&self, found: &mut Vec<Finding>) {
        let mut unrecoverable = Vec::new();
        let mut lost = Vec::new();
        let mut leaderless = Vec::new();
        let mut replicas = ReplicaProblems::default();
        for (id, group) in self.metadata.groups().iter().filter(|(_, group)| !group.is_deleted()) {
            let has_majority = self.has_majority(*id, group);
            let has_leader = self.cluster_report.lead(*id).is_some();
            if !(has_majority && has_leader) && self.majority_was_replaced(group) {
                unrecoverable.push(*id);
            } else if !has_majority {
                lost.push(*id);
            } else if !has_leader {
                leaderless.push(*id);
            } else {
                self.check_replicas(*id, group, &mut replicas);
            }
        }
        self.report_unrecoverable(found, &unrecoverable);
        self.report_lost_quorum(found, &lost);
        self.report_groups(found, &leaderless, &replicas.lacking);
        self.report_replicas(found, replicas);
    }

    /// Whether a majority of the voters are on responding nodes. A leader that has lost its quorum
    /// still reports itself as leader, so having a leader is not enough.
    pub(super) fn has_majority(&self, id: GroupId, group: &GroupRecord) -> bool {
        self.voter_sets(id, group).iter().all(|voters| self.is_majority_answering(voters))
    }

    fn is_majority_answering(&self, voters: &[NodeUuid]) -> bool {
        voters.iter().filter(|node| self.answers(**node)).count() > voters.len() / 2
    }

    /// The unreachable cluster members among the voters of a group without a quorum.
    fn missing_voters(&self, id: GroupId, group: &GroupRecord) -> Vec<NodeUuid> {
        let sets = self.voter_sets(id, group).into_iter();
        let voters = sets.filter(|voters| !self.is_majority_answering(voters)).flatten();
        let is_member = |node| self.metadata.nodes().get(&node).is_some_and(NodeRecord::is_member);
        voters.filter(|node| !self.answers(*node) && is_member(*node)).collect()
    }

    /// Whether so many voters were in replaced data directories that the rest are no majority.
    fn majority_was_replaced(&self, group: &GroupRecord) -> bool {
        let voters = group.replicas.iter().filter(|replica| replica.voter).count();
        2 * self.replaced_voters(group).len() >= voters
    }

    /// The labels of the nodes whose replaced data directories had a voter of the group.
    pub(super) fn replaced_voters(&self, group: &GroupRecord) -> BTreeSet<NodeLabel> {
        let retiring = group.retiring.iter().filter(|replica| replica.voter);
        let nodes = retiring.filter_map(|replica| self.metadata.nodes().get(&replica.node));
        nodes.filter(|node| node.replaced_by.is_some()).map(|node| node.label).collect()
    }

    /// Whether some group can't regain its quorum without this node's data.
    pub(super) fn is_needed(&self, node: NodeUuid) -> bool {
        self.metadata.groups().iter().any(|(id, group)| {
            self.missing_voters(*id, group).contains(&node) && !self.majority_was_replaced(group)
        })
    }

    /// The voter sets in which a group needs a majority. The leader knows the current one. Without
    /// a leader, a pending move may not have started, so the voters before the move count too.
    pub(super) fn voter_sets(&self, id: GroupId, group: &GroupRecord) -> Vec<Vec<NodeUuid>> {
        if let Some((_, lead)) = self.cluster_report.lead(id) {
            let voters = lead.members.values().filter(|member| member.voter);
            return vec![voters.map(|member| member.node).collect()];
        }
        let mut placed: Vec<_> = group.replicas.iter().filter(|replica| replica.voter).collect();
        // Ids only grow, so the replicas that a move adds come last.
        placed.sort_by_key(|replica| replica.id);
        let mut sets = vec![placed.iter().map(|replica| replica.node).collect()];
        if id != GroupId::METADATA {
            let retiring = group.retiring.iter().filter(|replica| replica.voter);
            let before = retiring.chain(placed.iter().copied()).map(|replica| replica.node);
            // A group that has grown may still have its first size, if no data has arrived.
            let size = match self.cluster_report.bytes_of(id) {
                0 => group.founders.len().clamp(1, placed.len().max(1)),
                _ => placed.len(),
            };
            sets.push(before.take(size).collect());
        }
        sets
    }

    fn check_replicas(&self, id: GroupId, group: &GroupRecord, seen: &mut ReplicaProblems) {
        let Some((_, lead)) = self.cluster_report.lead(id) else { return };
        let mut lacks = false;
        for replica in &group.replicas {
            let Some(report) = self.cluster_report.nodes.get(&replica.node) else {
                continue;
            };
            let own = report.replicas.get(&id);
            let runs = own.is_some_and(|own| own.runs && own.replica == replica.id);
            let votes =
                lead.members.get(&replica.id).is_some_and(|member| member.voter || !replica.voter);
            if !runs {
                seen.stopped.entry(replica.node).or_default().push(id);
            } else if !votes {
                lacks = true;
            } else {
                let misses = lead.behind(replica.id);
                let lags = misses.is_none_or(|entries| entries > CAUGHT_UP_ENTRIES);
                if lags || self.cluster_report.lacks_bytes(id, replica.node) {
                    let entry = seen.behind.entry(replica.node).or_default();
                    entry.0.push(id);
                    entry.1 = entry.1.max(misses.unwrap_or(lead.last_index));
                }
            }
        }
        if lacks {
            seen.lacking.push(id);
        }
    }

    fn report_unrecoverable(&self, found: &mut Vec<Finding>, groups: &[GroupId]) {
        if groups.is_empty() {
            return;
        }
        found.push(Finding {
            kind: HealthIssueKind::MajorityLost,
            severity: Severity::Critical,
            node: None,
            what: format!(
                "{} Raft groups had their majority in data directories that were replaced, and \
                 take no appends and no commits ({})",
                groups.len(),
                self.names(groups)
            ),
            advice: self.rescue_advice(groups),
        });
    }

    fn report_lost_quorum(&self, found: &mut Vec<Finding>, lost: &[GroupId]) {
        if lost.is_empty() {
            return;
        }
        let groups = self.metadata.groups();
        let voters = lost.iter().flat_map(|id| self.missing_voters(*id, &groups[id]));
        let silent: BTreeSet<_> = voters.map(|node| self.label(node)).collect();
        let silent: Vec<String> = silent.iter().map(ToString::to_string).collect();
        let all = groups.values().filter(|group| !group.is_deleted()).count();
        found.push(Finding {
            kind: HealthIssueKind::MajorityLost,
            severity: Severity::Critical,
            node: None,
            what: format!(
                "a majority is lost: {} of {all} Raft groups take no appends and no commits ({})",
                lost.len(),
                self.names(lost)
            ),
            advice: format!(
                "start nodes {}, with the data that they had, or mend the network to them; the \
                 groups go on by themselves when a majority of their replicas answers",
                join_names(&silent)
            ),
        });
    }

    fn report_groups(&self, found: &mut Vec<Finding>, leaderless: &[GroupId], lacking: &[GroupId]) {
        if !leaderless.is_empty() {
            found.push(Finding {
                kind: HealthIssueKind::Leaderless,
                severity: Severity::Critical,
                node: None,
                what: format!(
                    "{} Raft groups have no leader ({})",
                    leaderless.len(),
                    self.names(leaderless)
                ),
                advice: "an election is under way; if it lasts, the logs of their nodes say why"
                    .to_owned(),
            });
        }
        if !lacking.is_empty() {
            found.push(Finding {
                kind: HealthIssueKind::UnderReplicated,
                severity: Severity::Warning,
                node: None,
                what: format!(
                    "{} Raft groups wait for a new replica to catch up ({})",
                    lacking.len(),
                    self.names(lacking)
                ),
                advice: "nothing, if a node was added, replaced or is being removed; else see \
                         `quipu node ls`"
                    .to_owned(),
            });
        }
    }

    fn report_replicas(&self, found: &mut Vec<Finding>, seen: ReplicaProblems) {
        for (node, (groups, entries)) in seen.behind {
            let label = self.label(node);
            found.push(Finding {
                kind: HealthIssueKind::Behind,
                severity: Severity::Warning,
                node: Some(label),
                what: format!(
                    "{} replicas on node {label} are behind, one by {entries} entries ({})",
                    groups.len(),
                    self.names(&groups)
                ),
                advice: "if it grows, the node can't be reached from the leaders, or its disk or \
                         processor is too slow; `quipu latency` shows whether it is held back"
                    .to_owned(),
            });
        }
        for (node, groups) in seen.stopped {
            let label = self.label(node);
            found.push(Finding {
                kind: HealthIssueKind::ReplicaStopped,
                severity: Severity::Warning,
                node: Some(label),
                what: format!(
                    "{} replicas on node {label} don't run ({})",
                    groups.len(),
                    self.names(&groups)
                ),
                advice: format!("if it lasts, the log of node {label} says why"),
            });
        }
    }

    /// Reports uneven leadership. Leaders move away from stopped nodes, and with `balance=off`
    /// they never move back.
    pub(super) fn check_leaders(&self, found: &mut Vec<Finding>) {
        let mut led: BTreeMap<NodeUuid, usize> = BTreeMap::new();
        for (node, record) in self.metadata.members() {
            if record.node_state.takes_leaderships() && self.answers(node) {
                led.insert(node, 0);
            }
        }
        for (id, group) in self.metadata.groups() {
            // Rebalancing moves neither the metadata leader nor that of a group with one replica.
            if *id == GroupId::METADATA || group.replicas.len() < 2 {
                continue;
            }
            let leader = self.cluster_report.lead(*id).and_then(|(node, _)| led.get_mut(&node));
            *leader.unwrap_or(&mut 0) += 1;
        }
        let nodes = led.len();
        let groups = led.values().sum::<usize>();
        let most = led.iter().max_by_key(|(_, count)| **count);
        let least = led.iter().min_by_key(|(_, count)| **count);
        let (Some((most, most_led)), Some((least, least_led))) = (most, least) else { return };
        let less_than_half_its_share = 2 * least_led * nodes < groups;
        if groups < LEADERS_PER_NODE_MIN * nodes || !less_than_half_its_share {
            return;
        }
        found.push(Finding {
            kind: HealthIssueKind::LeadersUneven,
            severity: Severity::Advice,
            node: Some(self.label(*most)),
            what: format!(
                "node {} leads {most_led} of {groups} Raft groups, node {} leads {least_led}",
                self.label(*most),
                self.label(*least)
            ),
            advice: "`quipu rebalance apply` spreads them; `quipu rebalance plan` shows how"
                .to_owned(),
        });
    }

    /// The display names of groups, with consecutive ones merged: `flights/0-5, coordinator 2-5`.
    pub(super) fn names(&self, groups: &[GroupId]) -> String {
        let known = self.metadata.groups();
        let name = |id: &GroupId| Some(name_of(self.metadata, *id, known.get(id)?));
        let mut numbers: BTreeMap<(bool, String), BTreeSet<u32>> = BTreeMap::new();
        let mut names: Vec<String> = Vec::new();
        let mut others: Vec<String> = Vec::new();
        for name in groups.iter().filter_map(name) {
            let base = name.trim_end_matches(|character: char| character.is_ascii_digit());
            match name[base.len()..].parse() {
                Ok(number) => {
                    let partitions_first = !base.ends_with('/');
                    let base = (partitions_first, base.to_owned());
                    numbers.entry(base).or_default().insert(number);
                }
                Err(_) => others.push(name),
            }
        }
        for ((_, base), numbers) in numbers {
            let mut runs: Vec<(u32, u32)> = Vec::new();
            for number in numbers {
                match runs.last_mut() {
                    Some((_, last)) if *last + 1 == number => *last = number,
                    _ => runs.push((number, number)),
                }
            }
            names.extend(runs.into_iter().map(|(first, last)| {
                if first == last {
                    format!("{base}{first}")
                } else {
                    format!("{base}{first}-{last}")
                }
            }));
        }
        names.append(&mut others);
        let more = names.len().saturating_sub(RUNS_MAX);
        names.truncate(RUNS_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        names.join(", ") + &more
    }
}
