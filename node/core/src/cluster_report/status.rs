//! One node's lifecycle phase and replication status, and whether it is safe to stop.

use super::{CAUGHT_UP_ENTRIES, ClusterReport};
use crate::ids::{GroupId, NodeUuid};
use crate::metadata::{GroupRecord, MetadataState, NodeState};

/// The node state from the metadata, refined by the node's progress towards it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The node is registered, but has not received the metadata yet.
    Joining,
    Active,
    /// The node should lead nothing, but still leads some groups.
    Draining,
    /// The node leads no group that another node could lead.
    Drained,
    /// The node's replicas are being moved away.
    Removing,
    /// The node is no longer a member.
    Removed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    pub phase: Phase,
    /// Whether the node responded.
    pub alive: bool,
    /// The number of Raft groups, of all kinds, that the node leads.
    pub leaders: u32,
    /// The number of replicas, of all kinds, that are assigned to the node.
    pub replicas: u32,
    /// The total size of its replicas.
    pub bytes: u64,
    /// The number of its replicas that are not open, are still waiting to become voters, or lag by
    /// more than [`CAUGHT_UP_ENTRIES`].
    pub behind: u32,
    /// The largest lag among its replicas.
    pub behind_entries: u64,
    /// Groups that would lose their quorum without this node, or have no leader to tell otherwise.
    pub critical: Vec<GroupId>,
    /// Groups whose only replica is on this node.
    pub only_copies: Vec<GroupId>,
    /// The number of its groups that have no responding leader.
    pub unknown: u32,
    /// During a removal, the groups that have not been moved yet.
    pub moves_left: Vec<GroupId>,
    /// The total size of `moves_left`.
    pub bytes_left: u64,
}

impl NodeStatus {
    /// Whether the node can stop without costing any replicated group its quorum.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        self.critical.is_empty()
    }

    /// Whether all the node's replicas are open and caught up.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.alive && self.behind == 0 && self.unknown == 0
    }
}

/// Derives one node's status from a cluster report.
#[must_use]
pub fn node_status(
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
    node: NodeUuid,
) -> NodeStatus {
    let own = cluster_report.nodes.get(&node);
    let mut status = NodeStatus {
        phase: Phase::Active,
        alive: own.is_some(),
        leaders: 0,
        replicas: 0,
        bytes: own.map_or(0, |own| own.replicas.values().map(|replica| replica.bytes).sum()),
        behind: 0,
        behind_entries: 0,
        critical: Vec::new(),
        only_copies: Vec::new(),
        unknown: 0,
        moves_left: Vec::new(),
        bytes_left: 0,
    };
    let mut leads_movable = false;
    for (id, group) in metadata.groups() {
        let leads = cluster_report.lead(*id).is_some_and(|(leader, _)| leader == node);
        status.leaders += u32::from(leads);
        leads_movable |= leads && group.replicas.len() > 1;
        if holds(group, node) && *id != GroupId::METADATA {
            status.moves_left.push(*id);
            status.bytes_left = status.bytes_left.saturating_add(cluster_report.bytes_of(*id));
        }
        add_group_status(cluster_report, *id, group, node, &mut status);
    }
    let node_state = metadata.nodes().get(&node).map(|record| record.node_state);
    status.phase = match node_state {
        None | Some(NodeState::Removed) => Phase::Removed,
        Some(NodeState::Removing) => Phase::Removing,
        Some(NodeState::Drained) if leads_movable => Phase::Draining,
        Some(NodeState::Drained) => Phase::Drained,
        Some(NodeState::Active) if status.alive && is_joining(metadata, cluster_report, node) => {
            Phase::Joining
        }
        Some(NodeState::Active) => Phase::Active,
    };
    if status.phase != Phase::Removing {
        status.moves_left.clear();
        status.bytes_left = 0;
    }
    status
}

/// Whether the node has a current or retiring replica of the group.
fn holds(group: &GroupRecord, node: NodeUuid) -> bool {
    group.replicas.iter().chain(&group.retiring).any(|replica| replica.node == node)
}

fn add_group_status(
    cluster_report: &ClusterReport,
    id: GroupId,
    group: &GroupRecord,
    node: NodeUuid,
    status: &mut NodeStatus,
) {
    let Some(placed) = group.replicas.iter().find(|replica| replica.node == node) else { return };
    status.replicas += 1;
    let lead = cluster_report.lead(id).map(|(_, lead)| lead);
    let own = cluster_report.nodes.get(&node).and_then(|own| own.replicas.get(&id));
    let runs = own.is_some_and(|own| own.runs && own.replica == placed.id);
    let member = lead.and_then(|lead| lead.members.get(&placed.id));
    let votes = member.is_some_and(|member| member.voter || !placed.voter);
    let behind = lead.and_then(|lead| lead.behind(placed.id));
    status.unknown += u32::from(lead.is_none());
    if lead.is_some() {
        let lags = behind.is_none_or(|entries| entries > CAUGHT_UP_ENTRIES)
            || cluster_report.lacks_bytes(id, node);
        status.behind += u32::from(!runs || !votes || lags);
        status.behind_entries = status.behind_entries.max(behind.unwrap_or(0));
    }
    // The destination of a move is not the only copy until it votes.
    if group.replicas.len() == 1 && (votes || lead.is_none()) {
        status.only_copies.push(id);
        return;
    }
    // Stopping a learner does not affect the quorum.
    if !placed.voter && lead.is_some() {
        return;
    }
    let others = lead.map_or(0, |lead| {
        let has_log = |other: &NodeUuid| {
            *other != node
                && cluster_report.nodes.contains_key(other)
                && !cluster_report.lacks_bytes(id, *other)
        };
        lead.caught_up_voters().filter(has_log).count()
    });
    if lead.is_none_or(|lead| others < lead.majority()) {
        status.critical.push(id);
    }
}

/// Whether the node has yet to receive the metadata, from which it learns its assignments.
fn is_joining(metadata: &MetadataState, cluster_report: &ClusterReport, node: NodeUuid) -> bool {
    let Some((_, lead)) = cluster_report.lead(GroupId::METADATA) else { return false };
    let group = metadata.groups().get(&GroupId::METADATA);
    let placed = group.and_then(|group| group.replicas.iter().find(|replica| replica.node == node));
    placed.is_some_and(|placed| lead.behind(placed.id).is_none())
}
