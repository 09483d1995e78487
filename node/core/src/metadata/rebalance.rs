//! Plans an even distribution of replicas and preferred leaders over the nodes.
//!
//! The plan is a pure function of the metadata and the groups' sizes. It has four steps, each of
//! which changes only what it must:
//!
//! 1. Add replicas, if a higher replication factor is requested.
//! 2. Spread each group's replicas over different racks, where possible.
//! 3. Even out the replica counts to within one, choosing moves that best even out the bytes too.
//! 4. Even out the preferred leaders to within one, by reordering replicas only.
//!
//! No group ever loses a replica. Planning again after a plan was carried out gives no changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{MetadataState, NodeState, PlaceGroup};
use crate::ids::{GroupId, NodeLabel, NodeUuid, RackName};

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
        self.placement.nodes.iter().filter(|node| !self.placement.expected.contains(node)).count()
    }
}

/// A node's load as the plan so far leaves it.
#[derive(Debug)]
struct PlannedNode<'a> {
    label: NodeLabel,
    rack: Option<&'a RackName>,
    leads: bool,
    replicas: i64,
    bytes: u64,
}

struct Planner<'a> {
    nodes: BTreeMap<NodeUuid, PlannedNode<'a>>,
    /// The planned nodes of each group that may be changed now.
    groups: BTreeMap<GroupId, Vec<NodeUuid>>,
    bytes: BTreeMap<GroupId, u64>,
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
    let mut planner = Planner::new(metadata, serves, bytes);
    planner.raise(replication);
    planner.spread_over_racks();
    planner.even_replicas();
    planner.even_leaders();
    let changes = planner.groups.into_iter().filter_map(|(group, nodes)| {
        let now = metadata.groups().get(&group)?;
        let expected: Vec<NodeUuid> = now.replicas.iter().map(|replica| replica.node).collect();
        let bytes = planner.bytes.get(&group).copied().unwrap_or(0);
        let placement = PlaceGroup { group, expected, nodes, removal_of: None };
        (placement.expected != placement.nodes).then_some(Change { placement, bytes })
    });
    changes.collect()
}

impl<'a> Planner<'a> {
    fn new(
        metadata: &'a MetadataState,
        serves: impl Fn(NodeUuid) -> bool,
        bytes: impl Fn(GroupId) -> u64,
    ) -> Planner<'a> {
        let stays = |node_state| matches!(node_state, NodeState::Active | NodeState::Drained);
        let members =
            metadata.members().filter(|(node, record)| stays(record.node_state) && serves(*node));
        let planned_node = |(node, record): (NodeUuid, &'a super::NodeRecord)| {
            let rack = record.rack.as_ref();
            let leads = record.node_state.takes_leaderships();
            (node, PlannedNode { label: record.label, rack, leads, replicas: 0, bytes: 0 })
        };
        let mut planner = Planner {
            nodes: members.map(planned_node).collect(),
            groups: BTreeMap::new(),
            bytes: BTreeMap::new(),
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

    fn size(&self, group: GroupId) -> u64 {
        self.bytes.get(&group).copied().unwrap_or(0)
    }

    fn add_replica(&mut self, node: NodeUuid, group: GroupId) {
        let size = self.size(group);
        if let Some(load) = self.nodes.get_mut(&node) {
            load.replicas += 1;
            load.bytes = load.bytes.saturating_add(size);
        }
    }

    fn remove_replica(&mut self, node: NodeUuid, group: GroupId) {
        let size = self.size(group);
        if let Some(load) = self.nodes.get_mut(&node) {
            load.replicas -= 1;
            load.bytes = load.bytes.saturating_sub(size);
        }
    }

    fn rack_of(&self, node: NodeUuid) -> Option<&'a RackName> {
        self.nodes.get(&node).and_then(|load| load.rack)
    }

    /// The number of failure domains among `nodes`. A node without a rack is a domain of its own.
    fn spread(&self, nodes: &[NodeUuid]) -> usize {
        let racks: BTreeSet<&RackName> =
            nodes.iter().filter_map(|node| self.rack_of(*node)).collect();
        racks.len() + nodes.iter().filter(|node| self.rack_of(**node).is_none()).count()
    }

    /// The best node for a new replica of a group, optionally as the replacement of `without`.
    fn best_for(&self, nodes: &[NodeUuid], without: Option<NodeUuid>) -> Option<NodeUuid> {
        let stay: Vec<NodeUuid> =
            nodes.iter().copied().filter(|node| Some(*node) != without).collect();
        let free = self.nodes.iter().filter(|(node, _)| !nodes.contains(node));
        let rank = |(node, load): &(&NodeUuid, &PlannedNode<'_>)| {
            let more = [&stay[..], &[**node]].concat();
            (std::cmp::Reverse(self.spread(&more)), load.replicas, load.bytes, load.label)
        };
        free.min_by_key(rank).map(|(node, _)| *node)
    }

    fn raise(&mut self, replication: usize) {
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        for group in groups {
            let before = self.groups[&group].len();
            while self.groups[&group].len() < replication.min(self.nodes.len()) {
                let Some(node) = self.best_for(&self.groups[&group], None) else { break };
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
        self.remove_replica(from, group);
        self.add_replica(to, group);
        for node in self.groups.entry(group).or_default() {
            if *node == from {
                *node = to;
            }
        }
    }

    fn spread_over_racks(&mut self) {
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        for group in groups {
            loop {
                let nodes = &self.groups[&group];
                let now = self.spread(nodes);
                let shared = nodes.iter().filter(|node| {
                    let rack = self.rack_of(**node);
                    let same = nodes.iter().filter(|other| self.rack_of(**other) == rack).count();
                    rack.is_some() && same > 1
                });
                // Of the replicas that share a rack, move the one on the most loaded node.
                let from = shared.max_by_key(|node| {
                    self.nodes.get(*node).map(|load| (load.replicas, load.bytes, load.label))
                });
                let Some(from) = from.copied() else { break };
                let Some(to) = self.best_for(nodes, Some(from)) else { break };
                let then: Vec<NodeUuid> =
                    nodes.iter().map(|node| if *node == from { to } else { *node }).collect();
                if self.spread(&then) <= now {
                    break;
                }
                self.swap(group, from, to);
            }
        }
    }

    fn even_replicas(&mut self) {
        while let Some((group, from, to)) = self.next_swap() {
            self.swap(group, from, to);
        }
    }

    /// The next move from the most to the least loaded node that racks allow. Each move narrows the
    /// gap between two nodes, so the loop terminates.
    fn next_swap(&self) -> Option<(GroupId, NodeUuid, NodeUuid)> {
        let mut order: Vec<(&NodeUuid, &PlannedNode<'_>)> = self.nodes.iter().collect();
        order.sort_by_key(|(_, load)| (load.replicas, load.bytes, load.label));
        for (from, full) in order.iter().rev() {
            for (to, empty) in &order {
                if full.replicas - empty.replicas <= 1 {
                    break;
                }
                let movable = self.groups.iter().filter(|(_, nodes)| {
                    nodes.contains(from) && !nodes.contains(to) && self.keeps_racks(nodes, from, to)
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

    fn keeps_racks(&self, nodes: &[NodeUuid], from: &NodeUuid, to: &NodeUuid) -> bool {
        let then: Vec<NodeUuid> =
            nodes.iter().map(|node| if node == from { *to } else { *node }).collect();
        self.spread(&then) >= self.spread(nodes)
    }

    /// Evens out preferred leaders by reordering replicas, along chains of groups from nodes that
    /// lead many to nodes that lead few.
    fn even_leaders(&mut self) {
        self.move_leaders_off_ineligible_nodes();
        while let Some(chain) = self.next_chain() {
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
