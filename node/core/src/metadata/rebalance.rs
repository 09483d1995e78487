//! Plans an even distribution of replicas and preferred leaders over the nodes.
//!
//! The plan is a pure function of the metadata and the groups' sizes. It has four steps, each of
//! which changes only what it must:
//!
//! 1. Add replicas, if a higher replication factor is requested.
//! 2. Spread each group's replicas, and the metadata's voters, over the racks.
//! 3. Even out the replica counts to within one, choosing moves that best even out the bytes too.
//! 4. Even out the preferred leaders to within one, by reordering replicas only.
//!
//! No group ever loses a replica. Planning again after a plan was carried out gives no changes.
//! `balancer` takes the planner's steps one at a time, and only as far as the nodes have room.

use std::collections::{BTreeMap, VecDeque};

use super::{MetadataState, NodeState, PlaceGroup};
use crate::ids::{GroupId, NodeLabel, NodeUuid};

/// The planned reassignment of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The command to propose.
    pub placement: PlaceGroup,
    /// The size of one replica, in bytes.
    pub bytes: u64,
}

impl Change {
    /// The number of new replicas that the change creates.
    #[must_use]
    pub fn replicas_made(&self) -> usize {
        let PlaceGroup { group, expected, nodes, .. } = &self.placement;
        let is_new = |node: &&NodeUuid| *group != GroupId::METADATA && !expected.contains(node);
        nodes.iter().filter(is_new).count()
    }
}

/// What a node can still take.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    pub(super) bytes: u64,
    pub(super) replicas_max: u64,
}

/// A node's load as the plan so far leaves it.
#[derive(Debug)]
struct PlannedNode {
    label: NodeLabel,
    leads: bool,
    replicas: u64,
    bytes: u64,
    room: Room,
}

pub(super) struct Planner<'a> {
    metadata: &'a MetadataState,
    /// The nodes that may take replicas.
    nodes: BTreeMap<NodeUuid, PlannedNode>,
    /// The planned nodes of each group that may be changed now.
    groups: BTreeMap<GroupId, Vec<NodeUuid>>,
    bytes: BTreeMap<GroupId, u64>,
    /// Planning ends when this is 0. Each move, and each chain of leaders, takes one.
    changes_left: usize,
}

impl Room {
    pub(super) const UNLIMITED: Room = Room { bytes: u64::MAX, replicas_max: u64::MAX };
}

/// Plans the changes that balance the cluster. `serves` selects the nodes that can take a replica
/// now, and `bytes` gives a group's size. `replication` is the minimum replication factor, as far
/// as there are enough nodes.
#[must_use]
pub fn rebalance(
    metadata: &MetadataState,
    replication: usize,
    serves: impl Fn(NodeUuid) -> bool,
    bytes: impl Fn(GroupId) -> u64,
) -> Vec<Change> {
    let room = |node| serves(node).then_some(Room::UNLIMITED);
    let mut planner = Planner::new(metadata, room, bytes);
    planner.raise(replication);
    planner.spread_over_racks();
    planner.even_replicas(|_| 1);
    planner.even_leaders();
    let voters = metadata.better_voters(&serves, |_| false);
    let voters = voters.map(|placement| Change { placement, bytes: 0 });
    voters.into_iter().chain(planner.changes()).collect()
}

impl<'a> Planner<'a> {
    /// `room` is `None` for a node that can take no replica now.
    pub(super) fn new(
        metadata: &'a MetadataState,
        room: impl Fn(NodeUuid) -> Option<Room>,
        bytes: impl Fn(GroupId) -> u64,
    ) -> Planner<'a> {
        let nodes = metadata.members().filter_map(|(node, record)| {
            let room = room(node).filter(|_| record.node_state != NodeState::Removing)?;
            let leads = record.node_state.takes_leaderships();
            Some((node, PlannedNode { label: record.label, leads, replicas: 0, bytes: 0, room }))
        });
        let mut planner = Planner {
            metadata,
            nodes: nodes.collect(),
            groups: BTreeMap::new(),
            bytes: BTreeMap::new(),
            changes_left: usize::MAX,
        };
        for (id, group) in metadata.groups() {
            if *id == GroupId::METADATA || group.is_deleted() {
                continue;
            }
            let size = bytes(*id);
            planner.bytes.insert(*id, size);
            for replica in &group.replicas {
                if let Some(load) = planner.nodes.get_mut(&replica.node) {
                    load.replicas += 1;
                    load.bytes = load.bytes.saturating_add(size);
                }
            }
            // A group with a move in progress is left alone until that finishes.
            if group.retiring.is_empty() {
                let nodes = group.replicas.iter().map(|replica| replica.node).collect();
                planner.groups.insert(*id, nodes);
            }
        }
        planner
    }

    /// Plans at most `changes` changes, and only for these groups.
    pub(super) fn limit(&mut self, changes: usize, may_change: impl Fn(GroupId) -> bool) {
        self.changes_left = changes;
        self.groups.retain(|group, _| may_change(*group));
    }

    pub(super) fn changes(self) -> Vec<Change> {
        let changes = self.groups.iter().filter_map(|(group, nodes)| {
            let now = self.metadata.groups().get(group)?.replicas.iter().map(|it| it.node);
            now.clone().ne(nodes.iter().copied()).then(|| {
                let (group, expected, nodes) = (*group, now.collect(), nodes.clone());
                let placement = PlaceGroup { group, expected, nodes, removal_of: None };
                Change { placement, bytes: self.size(group) }
            })
        });
        changes.collect()
    }

    fn size(&self, group: GroupId) -> u64 {
        self.bytes.get(&group).copied().unwrap_or(0)
    }

    fn add_replica(&mut self, node: NodeUuid, group: GroupId) {
        let size = self.size(group);
        if let Some(load) = self.nodes.get_mut(&node) {
            load.replicas += 1;
            load.bytes = load.bytes.saturating_add(size);
            load.room.bytes = load.room.bytes.saturating_sub(size);
        }
    }

    fn remove_replica(&mut self, node: NodeUuid, group: GroupId) {
        let size = self.size(group);
        if let Some(load) = self.nodes.get_mut(&node) {
            load.replicas -= 1;
            load.bytes = load.bytes.saturating_sub(size);
        }
    }

    fn fits(&self, group: GroupId, node: &PlannedNode) -> bool {
        self.size(group) < node.room.bytes && node.replicas < node.room.replicas_max
    }

    /// How many of a group's replicas, other than that on `without`, are in the rack of `node`.
    fn in_rack(&self, node: NodeUuid, nodes: &[NodeUuid], without: Option<NodeUuid>) -> usize {
        self.metadata.in_rack(node, nodes) - self.metadata.in_rack(node, without.as_slice())
    }

    /// The best node for a new replica of a group, optionally as the replacement of `without`.
    fn best_for(&self, group: GroupId, without: Option<NodeUuid>) -> Option<NodeUuid> {
        let nodes = &self.groups[&group];
        let free = self
            .nodes
            .iter()
            .filter(|(node, load)| !nodes.contains(node) && self.fits(group, load));
        let rank = |(node, load): &(&NodeUuid, &PlannedNode)| {
            (self.in_rack(**node, nodes, without), load.replicas, load.bytes, load.label)
        };
        free.min_by_key(rank).map(|(node, _)| *node)
    }

    fn raise(&mut self, replication: usize) {
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        for group in groups {
            let before = self.groups[&group].len();
            while self.groups[&group].len() < replication.min(self.nodes.len()) {
                let Some(node) = self.best_for(group, None) else { break };
                self.add_replica(node, group);
                self.groups.entry(group).or_default().push(node);
            }
            // An even replica count tolerates no more failures than one replica less.
            let now = self.groups[&group].len();
            if now > before
                && now.is_multiple_of(2)
                && let Some(node) = self.groups.get_mut(&group).and_then(Vec::pop)
            {
                self.remove_replica(node, group);
            }
        }
    }

    fn swap(&mut self, group: GroupId, from: NodeUuid, to: NodeUuid) {
        self.changes_left = self.changes_left.saturating_sub(1);
        self.remove_replica(from, group);
        self.add_replica(to, group);
        for node in self.groups.entry(group).or_default() {
            if *node == from {
                *node = to;
            }
        }
    }

    /// Replaces the replicas on dead nodes.
    pub(super) fn replace(&mut self, is_dead: impl Fn(NodeUuid) -> bool) {
        for (group, nodes) in self.groups.clone() {
            for from in nodes.into_iter().filter(|node| is_dead(*node)) {
                if self.changes_left > 0
                    && let Some(to) = self.best_for(group, Some(from))
                {
                    self.swap(group, from, to);
                }
            }
        }
    }

    /// Moves the largest replica of at least `bytes_min` away that racks and room allow.
    pub(super) fn relieve(&mut self, from: NodeUuid, bytes_min: u64) {
        let held = self.groups.iter().filter(|(_, nodes)| nodes.contains(&from));
        let moves = held.filter_map(|(group, nodes)| {
            let to = self.best_for(*group, Some(from))?;
            self.keeps_racks(nodes, from, to).then(|| (self.size(*group), *group, to))
        });
        if let Some((_, group, to)) = moves.max().filter(|(bytes, ..)| *bytes >= bytes_min) {
            self.swap(group, from, to);
        }
    }

    pub(super) fn spread_over_racks(&mut self) {
        for group in Vec::from_iter(self.groups.keys().copied()) {
            while self.changes_left > 0
                && let Some((from, to)) = self.next_rack_swap(group)
            {
                self.swap(group, from, to);
            }
        }
    }

    /// A move from the most loaded node of the group's fullest rack to a rack that has fewer.
    fn next_rack_swap(&self, group: GroupId) -> Option<(NodeUuid, NodeUuid)> {
        let nodes = &self.groups[&group];
        let ranked = nodes.iter().filter_map(|node| {
            let (load, others) = (self.nodes.get(node)?, self.in_rack(*node, nodes, Some(*node)));
            (others > 0).then_some((others, load.replicas, load.bytes, load.label, *node))
        });
        let (others, .., from) = ranked.max()?;
        let to = self.best_for(group, Some(from))?;
        (self.in_rack(to, nodes, Some(from)) < others).then_some((from, to))
    }

    /// `tolerance` is by how many replicas, at least 1, a node of this many may exceed another.
    pub(super) fn even_replicas(&mut self, tolerance: fn(u64) -> u64) {
        while self.changes_left > 0
            && let Some((group, from, to)) = self.next_swap(tolerance)
        {
            self.swap(group, from, to);
        }
    }

    /// The next move from the most to the least loaded node that racks allow. Each move narrows the
    /// gap between two nodes, so the loop terminates.
    fn next_swap(&self, tolerance: fn(u64) -> u64) -> Option<(GroupId, NodeUuid, NodeUuid)> {
        let mut order: Vec<(&NodeUuid, &PlannedNode)> = self.nodes.iter().collect();
        order.sort_by_key(|(_, load)| (load.replicas, load.bytes, load.label));
        for (from, full) in order.iter().rev() {
            for (to, empty) in &order {
                if full.replicas <= empty.replicas + tolerance(full.replicas) {
                    break;
                }
                let movable = self.groups.iter().filter(|(group, nodes)| {
                    nodes.contains(from)
                        && !nodes.contains(to)
                        && self.fits(**group, empty)
                        && self.keeps_racks(nodes, **from, **to)
                });
                // The difference in bytes between the two nodes after the move.
                let apart = |group: &GroupId| {
                    let size = i128::from(self.size(*group));
                    let gap = i128::from(full.bytes) - i128::from(empty.bytes);
                    (gap - 2 * size).abs()
                };
                let best = movable.min_by_key(|(group, _)| (apart(group), **group));
                if let Some((group, _)) = best {
                    return Some((*group, **from, **to));
                }
            }
        }
        None
    }

    fn keeps_racks(&self, nodes: &[NodeUuid], from: NodeUuid, to: NodeUuid) -> bool {
        self.in_rack(to, nodes, Some(from)) <= self.in_rack(from, nodes, Some(from))
    }

    /// Evens out preferred leaders by reordering replicas, along chains of groups from nodes that
    /// lead many to nodes that lead few.
    pub(super) fn even_leaders(&mut self) {
        self.move_leaders_off_ineligible_nodes();
        while self.changes_left > 0
            && let Some(chain) = self.next_chain()
        {
            self.changes_left -= 1;
            for (group, to) in chain {
                self.set_leader(group, to);
            }
        }
    }

    fn move_leaders_off_ineligible_nodes(&mut self) {
        let leads = |planner: &Self, node: &NodeUuid| {
            planner.nodes.get(node).is_some_and(|load| load.leads)
        };
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        for group in groups {
            let nodes = &self.groups[&group];
            if nodes.first().is_some_and(|first| !leads(self, first))
                && let Some(to) = nodes.iter().find(|node| leads(self, node)).copied()
            {
                self.set_leader(group, to);
            }
        }
    }

    fn set_leader(&mut self, group: GroupId, to: NodeUuid) {
        let nodes = self.groups.entry(group).or_default();
        if let Some(index) = nodes.iter().position(|node| *node == to) {
            nodes.swap(0, index);
        }
    }

    /// Finds a chain of leader changes, as (group, new leader), that takes one leadership from a
    /// busy node and gives one to a node that leads at least two fewer.
    fn next_chain(&self) -> Option<Vec<(GroupId, NodeUuid)>> {
        let mut leaders: BTreeMap<NodeUuid, u32> =
            self.nodes.iter().filter(|(_, load)| load.leads).map(|(node, _)| (*node, 0)).collect();
        for first in self.groups.values().filter_map(|nodes| nodes.first()) {
            if let Some(count) = leaders.get_mut(first) {
                *count += 1;
            }
        }
        let mut order: Vec<(NodeUuid, u32)> =
            leaders.iter().map(|(n, count)| (*n, *count)).collect();
        order.sort_by_key(|(node, count)| (std::cmp::Reverse(*count), *node));
        order.into_iter().find_map(|(from, most)| self.chain_from(from, most, &leaders))
    }

    /// Searches breadth first, to find the shortest chain.
    fn chain_from(
        &self,
        from: NodeUuid,
        most: u32,
        leaders: &BTreeMap<NodeUuid, u32>,
    ) -> Option<Vec<(GroupId, NodeUuid)>> {
        let mut reached_from: BTreeMap<NodeUuid, (GroupId, NodeUuid)> = BTreeMap::new();
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            if leaders[&node] + 2 <= most {
                let mut chain = Vec::new();
                let mut at = node;
                while let Some((group, before)) = reached_from.get(&at) {
                    chain.push((*group, at));
                    at = *before;
                }
                return Some(chain);
            }
            for (group, nodes) in &self.groups {
                if nodes.first() != Some(&node) {
                    continue;
                }
                for next in &nodes[1..] {
                    if *next != from
                        && leaders.contains_key(next)
                        && !reached_from.contains_key(next)
                    {
                        reached_from.insert(*next, (*group, node));
                        queue.push_back(*next);
                    }
                }
            }
        }
        None
    }
}
