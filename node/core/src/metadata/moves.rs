//! Plans the replica moves off nodes that are being removed, and cancels moves.
//!
//! The plan is a pure function of the metadata. The metadata leader recomputes it after every
//! change and proposes the moves, so a new leader continues an interrupted removal.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    GroupRecord, MetadataOutcome, MetadataState, NodeRecord, NodeState, PlaceGroup, Replica, nodes,
};
use crate::ids::{GroupId, NodeUuid, RackName};

/// The move of one replica from one node to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The command to propose.
    pub placement: PlaceGroup,
    pub from: NodeUuid,
    pub to: NodeUuid,
}

impl MetadataState {
    /// The next moves, at most `limit`: one for each group that has a replica on a node being
    /// removed and no move in progress. `serves` selects the nodes that can take a replica now; a
    /// group without such a node is left for later.
    #[must_use]
    pub fn next_moves(&self, limit: usize, serves: impl Fn(NodeUuid) -> bool) -> Vec<Move> {
        let leaving: BTreeSet<NodeUuid> = self.leaving().map(|(uuid, _)| uuid).collect();
        moves_from(self, &leaving, limit, serves)
    }

    /// The moves that removing `node` would need now.
    #[must_use]
    pub fn moves_of_removal(&self, node: NodeUuid, serves: impl Fn(NodeUuid) -> bool) -> Vec<Move> {
        moves_from(self, &BTreeSet::from([node]), usize::MAX, serves)
    }

    /// Members that are being removed.
    pub fn leaving(&self) -> impl Iterator<Item = (NodeUuid, &NodeRecord)> {
        self.members().filter(|(_, node)| node.node_state == NodeState::Removing)
    }

    /// The number of groups with a move in progress off a node that is being removed.
    #[must_use]
    pub fn moves_under_way(&self) -> usize {
        let leaves = |node: NodeUuid| {
            self.nodes.get(&node).is_some_and(|node| node.node_state == NodeState::Removing)
        };
        let moving = |group: &&GroupRecord| group.retiring.iter().any(|old| leaves(old.node));
        self.groups.values().filter(moving).count()
    }

    /// Whether a group has a move that [`CancelMove`](super::MetadataCommand::CancelMove) undoes.
    #[must_use]
    pub fn can_cancel_move(&self, group: GroupId) -> bool {
        !replacements(self, group).is_empty()
    }
}

/// Brings the replicas back that a move was to replace, and retires the new ones.
pub(super) fn cancel_move(metadata: &mut MetadataState, id: GroupId) -> MetadataOutcome {
    for (old, new) in replacements(metadata, id) {
        let group = metadata.groups.get_mut(&id).expect("it has a move");
        group.replicas.iter_mut().filter(|it| **it == new).for_each(|it| *it = old);
        group.retiring.iter_mut().filter(|it| **it == old).for_each(|it| *it = new);
    }
    MetadataOutcome::Placed
}

/// The old and the new replicas of a group's move. Ids only grow, so the new ones have the highest,
/// and a cancelled move, whose retiring replicas have them, has none.
fn replacements(metadata: &MetadataState, id: GroupId) -> Vec<(Replica, Replica)> {
    let group = metadata.groups.get(&id).filter(|_| id != GroupId::METADATA);
    let Some(group) = group else { return Vec::new() };
    let successor = |node| metadata.nodes.get(&node).and_then(|it| it.replaced_by).unwrap_or(node);
    let has_moved = |old: &&Replica| {
        metadata.nodes.get(&old.node).is_some_and(NodeRecord::is_member)
            && group.replicas.iter().all(|replica| replica.node != old.node)
    };
    // A replica that replaces a damaged or lost one counts with the id of that one.
    let first_id = |replica: &Replica| {
        let lost = group.retiring.iter().filter(|old| successor(old.node) == replica.node);
        lost.map(|old| old.id).fold(replica.id, Ord::min)
    };
    let mut newest = group.replicas.clone();
    newest.sort_by_key(|replica| std::cmp::Reverse(first_id(replica)));
    // Of several old replicas on one node, only the last can still be there.
    let old = group.retiring.iter().filter(has_moved).map(|old| (old.node, *old));
    let pairs = BTreeMap::from_iter(old).into_values().zip(newest);
    pairs.filter(|(old, new)| old.id < first_id(new)).collect()
}

fn moves_from(
    metadata: &MetadataState,
    leaving: &BTreeSet<NodeUuid>,
    limit: usize,
    serves: impl Fn(NodeUuid) -> bool,
) -> Vec<Move> {
    let mut held: BTreeMap<NodeUuid, u32> =
        nodes::loads(metadata).into_iter().map(|load| (load.node, load.replicas)).collect();
    let mut moves = Vec::new();
    for (id, group) in &metadata.groups {
        let movable = *id != GroupId::METADATA && group.retiring.is_empty();
        if !movable || moves.len() >= limit {
            continue;
        }
        let from = group.replicas.iter().find(|replica| leaving.contains(&replica.node));
        let Some(from) = from.map(|replica| replica.node) else { continue };
        let may = |node: NodeUuid| !leaving.contains(&node) && serves(node);
        let Some(to) = destination_for(metadata, group, from, &held, may) else { continue };
        *held.entry(to).or_default() += 1;
        let expected: Vec<NodeUuid> = group.replicas.iter().map(|replica| replica.node).collect();
        let nodes = moved(&expected, from, to);
        let placement = PlaceGroup { group: *id, expected, nodes, removal_of: Some(from) };
        moves.push(Move { placement, from, to });
    }
    moves
}

/// Chooses a replica's destination: prefers a rack that the group's other replicas are not in,
/// then a node that is not drained, then the one with the fewest replicas.
fn destination_for(
    metadata: &MetadataState,
    group: &GroupRecord,
    from: NodeUuid,
    held: &BTreeMap<NodeUuid, u32>,
    may: impl Fn(NodeUuid) -> bool,
) -> Option<NodeUuid> {
    let others = group.replicas.iter().filter(|replica| replica.node != from);
    let racks: Vec<&RackName> =
        others.filter_map(|replica| metadata.nodes.get(&replica.node)?.rack.as_ref()).collect();
    let free = metadata.members().filter(|(node, record)| {
        record.node_state != NodeState::Removing
            && !group.replicas.iter().any(|replica| replica.node == *node)
            && may(*node)
    });
    let rank = |(node, record): &(NodeUuid, &NodeRecord)| {
        let shared = racks.iter().filter(|rack| record.rack.as_ref() == Some(**rack)).count();
        let drained = record.node_state == NodeState::Drained;
        (shared, drained, held.get(node).copied().unwrap_or(0), record.label)
    };
    free.min_by_key(rank).map(|(node, _)| node)
}

/// Replaces `from` by `to`. The new replica has no data yet, so it is not made preferred leader.
fn moved(nodes: &[NodeUuid], from: NodeUuid, to: NodeUuid) -> Vec<NodeUuid> {
    let mut nodes: Vec<NodeUuid> =
        nodes.iter().map(|node| if *node == from { to } else { *node }).collect();
    if nodes.len() > 1 && nodes.first() == Some(&to) {
        nodes.swap(0, 1);
    }
    nodes
}
