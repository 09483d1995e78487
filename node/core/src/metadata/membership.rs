//! Applies the commands of a node's lifecycle: draining, moving replicas, removal and cancellation.
//!
//! A removal is stored only as the node's state. The metadata leader derives the next moves from
//! the current metadata, so a new leader continues where the last one stopped. See
//! `docs/operating/scaling.md`.

use std::collections::BTreeSet;

use super::{GroupKind, GroupRecord, MetadataOutcome, MetadataState, Replica, nodes, racks};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{GroupId, NodeAddress, NodeUuid, RackName};
use crate::limits::{GROUP_REPLICAS_MAX, METADATA_VOTERS_MAX, REMOVED_NODES_MAX};

/// A node's lifecycle state, as the operator set it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum NodeState {
    /// The node holds replicas and leads groups.
    #[default]
    Active,
    /// The node holds replicas, but leads only groups that no other node can lead.
    Drained,
    /// The node's replicas are being moved away, after which it is removed.
    Removing,
    /// The node is no longer a member. Its record is dropped once it has no retiring replicas.
    Removed,
}

/// Reassigns the replicas of a group to other nodes. For the metadata group, which is on every
/// node, it chooses the voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlaceGroup {
    pub group: GroupId,
    /// The current nodes as the proposer saw them, so that a stale plan is rejected.
    pub expected: Vec<NodeUuid>,
    /// The new nodes, the preferred leader first. Their count stays the same, or grows to 3 or 5.
    pub nodes: Vec<NodeUuid>,
    /// The node whose removal this move belongs to. If the removal is cancelled while the command
    /// is in flight, the command is rejected.
    pub removal_of: Option<NodeUuid>,
}

/// Why a replica assignment was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementError {
    /// The replicas are not on the expected nodes, or the removal was cancelled.
    Changed,
    /// The group's previous move has not finished.
    Busy,
    /// The metadata's voters can't be chosen below level [`BALANCER`](FeatureLevel::BALANCER).
    Metadata,
    /// A node is listed twice, or does not accept replicas.
    Node,
    /// The number of replicas would shrink, or grow to something other than 3 or 5.
    Count,
}

impl MetadataState {
    /// The largest group that could not keep its replication factor without `node`. Returns the
    /// metadata group if there is no other node at all. A group without a replica on `node` counts
    /// too, because another removal may need `node` as its destination.
    #[must_use]
    pub fn would_lack_a_node(&self, node: NodeUuid) -> Option<GroupId> {
        group_lacking_a_node(self, node, |_| true)
    }

    /// The removed nodes, the latest last. A node on this list can't register again.
    #[must_use]
    pub fn removed_nodes(&self) -> &[NodeUuid] {
        &self.removed
    }
}

pub(super) fn set_node_state(
    metadata: &mut MetadataState,
    node: NodeUuid,
    node_state: NodeState,
) -> MetadataOutcome {
    let Some(record) = metadata.nodes.get(&node).filter(|record| record.is_member()) else {
        return MetadataOutcome::UnknownNode;
    };
    let now = record.node_state;
    match (now, node_state) {
        // Only `RemoveNode` sets this state.
        (_, NodeState::Removed) => return MetadataOutcome::UnknownNode,
        (NodeState::Removing, NodeState::Drained) => return MetadataOutcome::NodeIsRemoving,
        (NodeState::Active | NodeState::Drained, NodeState::Removing) => {
            // Older releases apply this command too, and check only the node's own groups.
            let checks_all = metadata.level >= FeatureLevel::REMOVAL_CHECKS_ALL_GROUPS;
            let is_checked = |group: &GroupRecord| {
                checks_all || group.replicas.iter().any(|replica| replica.node == node)
            };
            if let Some(group) = group_lacking_a_node(metadata, node, is_checked) {
                return MetadataOutcome::ReplicationNotKept { group };
            }
        }
        (NodeState::Removing, NodeState::Active) => cancel_moves_from(metadata, node),
        _ => {}
    }
    if let Some(record) = metadata.nodes.get_mut(&node) {
        record.node_state = node_state;
    }
    MetadataOutcome::NodeStateSet
}

fn group_lacking_a_node(
    metadata: &MetadataState,
    node: NodeUuid,
    is_checked: impl Fn(&GroupRecord) -> bool,
) -> Option<GroupId> {
    let others = metadata.members().filter(|(uuid, record)| {
        *uuid != node && matches!(record.node_state, NodeState::Active | NodeState::Drained)
    });
    let others = others.count();
    let placed = metadata.groups.iter().filter(|(id, group)| {
        **id != GroupId::METADATA && is_checked(group) && group.replicas.len() > others
    });
    if others == 0 {
        return Some(GroupId::METADATA);
    }
    placed.max_by_key(|(_, group)| group.replicas.len()).map(|(id, _)| *id)
}

/// Cancels the moves in progress away from `node`: its replicas return, and their replacements
/// retire.
fn cancel_moves_from(metadata: &mut MetadataState, node: NodeUuid) {
    for group in metadata.groups.values_mut().filter(|group| !group.is_deleted()) {
        let here = |replica: &Replica| replica.node == node;
        if group.replicas.iter().any(here) {
            continue;
        }
        let Some(left) = group.retiring.iter().position(here) else { continue };
        // Ids only grow, so the replica with the highest id is the replacement.
        let replacement = group.replicas.iter().enumerate().max_by_key(|(_, replica)| replica.id);
        let Some((index, _)) = replacement else { continue };
        let back = group.retiring.remove(left);
        let gone = std::mem::replace(&mut group.replicas[index], back);
        group.retiring.push(gone);
    }
}

pub(super) fn place_group(metadata: &mut MetadataState, placement: &PlaceGroup) -> MetadataOutcome {
    if placement.group == GroupId::METADATA {
        return racks::set_voters(metadata, placement);
    }
    match check_placement(metadata, placement) {
        Err(fault) => return MetadataOutcome::NotPlaced { fault },
        Ok(true) => return MetadataOutcome::Placed,
        Ok(false) => {}
    }
    let old = metadata.groups.get(&placement.group).map(|group| group.replicas.clone());
    let old = old.expect("it was just checked");
    let new: Vec<Replica> = placement
        .nodes
        .iter()
        .map(|node| {
            let kept = old.iter().find(|replica| replica.node == *node).copied();
            kept.unwrap_or_else(|| Replica {
                id: metadata.next_replica(),
                node: *node,
                voter: true,
            })
        })
        .collect();
    let group = metadata.groups.get_mut(&placement.group).expect("it was just there");
    let leaves = old.into_iter().filter(|replica| !placement.nodes.contains(&replica.node));
    group.retiring.extend(leaves);
    group.replicas = new;
    update_replication_factor(metadata, placement.group);
    MetadataOutcome::Placed
}

/// Sets a topic's replication factor to the smallest replica count of its partitions.
fn update_replication_factor(metadata: &mut MetadataState, group: GroupId) {
    let kind = metadata.groups.get(&group).map(|group| group.kind);
    let Some(GroupKind::Partition { topic, .. }) = kind else { return };
    let mut topics = metadata.topics.values_mut().chain(metadata.hidden.values_mut());
    let Some(record) = topics.find(|record| record.id == topic) else {
        return;
    };
    let all = record.partitions.iter().filter_map(|id| metadata.groups.get(id));
    let least = all.map(|group| group.replicas.len()).min();
    if let Some(least) = least.and_then(|least| u32::try_from(least).ok()) {
        record.replication_factor = least;
    }
}

/// Validates a move. Returns `true` if the replicas are already on the requested nodes.
fn check_placement(
    metadata: &MetadataState,
    placement: &PlaceGroup,
) -> Result<bool, PlacementError> {
    let group = metadata.groups.get(&placement.group).filter(|group| !group.is_deleted());
    let group = group.ok_or(PlacementError::Changed)?;
    let now: Vec<NodeUuid> = group.replicas.iter().map(|replica| replica.node).collect();
    if now == placement.nodes {
        return Ok(true);
    }
    if now != placement.expected {
        return Err(PlacementError::Changed);
    }
    if !group.retiring.is_empty() {
        return Err(PlacementError::Busy);
    }
    let is_leaving = |node: &NodeUuid| {
        metadata.nodes.get(node).is_some_and(|record| record.node_state == NodeState::Removing)
    };
    if placement.removal_of.is_some_and(|node| !is_leaving(&node)) {
        return Err(PlacementError::Changed);
    }
    let distinct: BTreeSet<&NodeUuid> = placement.nodes.iter().collect();
    let takes = |node: &NodeUuid| {
        now.contains(node)
            || metadata.nodes.get(node).is_some_and(|record| {
                record.is_member() && record.node_state != NodeState::Removing
            })
    };
    if distinct.len() != placement.nodes.len() || !placement.nodes.iter().all(takes) {
        return Err(PlacementError::Node);
    }
    let more = matches!(placement.nodes.len(), 3 | 5) && placement.nodes.len() > now.len();
    if placement.nodes.len() != now.len() && !more {
        return Err(PlacementError::Count);
    }
    Ok(false)
}

/// The last step of a removal. Rejected while the node holds any replica but the metadata's.
pub(super) fn remove_node(metadata: &mut MetadataState, node: NodeUuid) -> MetadataOutcome {
    if metadata.removed.contains(&node) {
        return MetadataOutcome::NodeRemoved;
    }
    let Some(record) = metadata.nodes.get(&node).filter(|record| record.is_member()) else {
        return MetadataOutcome::UnknownNode;
    };
    if record.node_state != NodeState::Removing {
        return MetadataOutcome::NodeHoldsReplicas { groups: 0 };
    }
    let holds = metadata.groups.iter().filter(|(id, group)| {
        let mut all = group.replicas.iter().chain(&group.retiring);
        **id != GroupId::METADATA && all.any(|replica| replica.node == node)
    });
    let holds = u32::try_from(holds.count()).expect("at most GROUPS_MAX groups");
    if holds > 0 {
        return MetadataOutcome::NodeHoldsReplicas { groups: holds };
    }
    leave_metadata(metadata, node);
    if let Some(record) = metadata.nodes.get_mut(&node) {
        record.node_state = NodeState::Removed;
    }
    if metadata.removed.len() >= REMOVED_NODES_MAX {
        metadata.removed.remove(0);
    }
    metadata.removed.push(node);
    MetadataOutcome::NodeRemoved
}

/// Removes a node from the metadata group, and promotes a learner if a voter is missing.
fn leave_metadata(metadata: &mut MetadataState, node: NodeUuid) {
    let leaving: BTreeSet<NodeUuid> = metadata
        .nodes
        .iter()
        .filter(|(_, record)| record.node_state == NodeState::Removing)
        .map(|(uuid, _)| *uuid)
        .collect();
    let group = nodes::metadata_group(metadata);
    let Some(index) = group.replicas.iter().position(|replica| replica.node == node) else {
        return;
    };
    let left = group.replicas.remove(index);
    group.retiring.push(left);
    let voters = group.replicas.iter().filter(|replica| replica.voter).count();
    if voters < METADATA_VOTERS_MAX
        && let Some(learner) = group
            .replicas
            .iter_mut()
            .find(|replica| !replica.voter && !leaving.contains(&replica.node))
    {
        learner.voter = true;
    }
}

pub(super) fn set_rack(
    metadata: &mut MetadataState,
    node: NodeUuid,
    rack: Option<&RackName>,
) -> MetadataOutcome {
    match metadata.nodes.get_mut(&node).filter(|record| record.is_member()) {
        Some(record) => {
            record.rack = rack.cloned();
            MetadataOutcome::NodeUpdated
        }
        None => MetadataOutcome::UnknownNode,
    }
}

pub(super) fn set_kafka_address(
    metadata: &mut MetadataState,
    node: NodeUuid,
    address: Option<&NodeAddress>,
) -> MetadataOutcome {
    match metadata.nodes.get_mut(&node).filter(|record| record.is_member()) {
        Some(record) => {
            record.kafka_address = address.cloned();
            MetadataOutcome::NodeUpdated
        }
        None => MetadataOutcome::UnknownNode,
    }
}

impl NodeState {
    /// Whether the node may be made a leader.
    #[must_use]
    pub fn takes_leaderships(self) -> bool {
        self == NodeState::Active
    }

    pub(super) fn write(self, writer: &mut Writer) {
        writer.u8(match self {
            NodeState::Active => 0,
            NodeState::Drained => 1,
            NodeState::Removing => 2,
            NodeState::Removed => 3,
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<NodeState, DecodeError> {
        Ok(match reader.u8()? {
            0 => NodeState::Active,
            1 => NodeState::Drained,
            2 => NodeState::Removing,
            3 => NodeState::Removed,
            kind => return Err(reader.unknown_kind(kind)),
        })
    }
}

impl PlacementError {
    pub(super) fn write(self, writer: &mut Writer) {
        writer.u8(match self {
            PlacementError::Changed => 1,
            PlacementError::Busy => 2,
            PlacementError::Metadata => 3,
            PlacementError::Node => 4,
            PlacementError::Count => 5,
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<PlacementError, DecodeError> {
        Ok(match reader.u8()? {
            1 => PlacementError::Changed,
            2 => PlacementError::Busy,
            3 => PlacementError::Metadata,
            4 => PlacementError::Node,
            5 => PlacementError::Count,
            kind => return Err(reader.unknown_kind(kind)),
        })
    }
}

impl PlaceGroup {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.group.write(writer);
        for nodes in [&self.expected, &self.nodes] {
            writer.list(nodes, GROUP_REPLICAS_MAX, |writer, node| node.write(writer));
        }
        writer.option(self.removal_of, |writer, node| node.write(writer));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<PlaceGroup, DecodeError> {
        Ok(PlaceGroup {
            group: GroupId::read(reader)?,
            expected: reader.list(GROUP_REPLICAS_MAX, 16, NodeUuid::read)?,
            nodes: reader.list(GROUP_REPLICAS_MAX, 16, NodeUuid::read)?,
            removal_of: reader.option(NodeUuid::read)?,
        })
    }
}
