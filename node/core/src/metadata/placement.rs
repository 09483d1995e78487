//! Chooses the nodes and the preferred leader of each new Raft group.
//!
//! A group's replicas are spread evenly over the racks. Within that rule, placement balances first
//! within the topic, so that its load is spread over all nodes from the start. It then balances
//! over the cluster, so that single-partition topics don't pile up on one node. A new empty node
//! therefore gets its fair share of each new topic, not all of it.
//!
//! The result is deterministic, because every replica of the metadata group computes it.

use super::NodeState;
use crate::features::FeatureLevel;
use crate::ids::{NodeLabel, NodeUuid};

/// The allowed replication factors. An even one tolerates no more failures than the odd one below.
const REPLICATION_FACTORS: [u32; 3] = [1, 3, 5];

/// A node's current load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLoad {
    pub node: NodeUuid,
    /// Breaks ties.
    pub label: NodeLabel,
    /// A number for the node's rack.
    pub rack: Option<usize>,
    /// Replicas of all groups.
    pub replicas: u32,
    /// The number of groups that have it as preferred leader.
    pub leaders: u32,
    /// A node that is being removed gets no replicas. A drained one leads only if no other can.
    pub node_state: NodeState,
}

/// A replication factor that is not allowed or that the nodes can't provide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidReplication {
    pub wanted: u32,
    pub nodes: u32,
}

/// Resolves a requested replication factor: 1, 3 or 5, or 0 for the default (3 if there are that
/// many nodes, else 1). From level [`KAFKA`](FeatureLevel::KAFKA) on, a cluster of two nodes may
/// use 2: both must then be up, and each has every acknowledged record.
pub fn replication_factor(
    wanted: u32,
    nodes: u32,
    level: FeatureLevel,
) -> Result<u32, InvalidReplication> {
    match wanted {
        2 if nodes == 2 && level >= FeatureLevel::KAFKA => Ok(2),
        0 if nodes >= 3 => Ok(3),
        0 if nodes >= 1 => Ok(1),
        _ if REPLICATION_FACTORS.contains(&wanted) && wanted <= nodes => Ok(wanted),
        _ => Err(InvalidReplication { wanted, nodes }),
    }
}

/// Places the groups of one topic (or the coordinators), one after the other.
#[derive(Debug)]
pub struct Placement {
    nodes: Vec<Candidate>,
}

#[derive(Debug)]
struct Candidate {
    load: NodeLoad,
    /// Counts only the groups of this placement.
    replicas_placed: u32,
    leaders_placed: u32,
}

impl Placement {
    /// Starts from the nodes' current loads.
    #[must_use]
    pub fn new(loads: impl IntoIterator<Item = NodeLoad>) -> Placement {
        let candidate = |load| Candidate { load, replicas_placed: 0, leaders_placed: 0 };
        Placement { nodes: loads.into_iter().map(candidate).collect() }
    }

    /// Chooses the nodes of the next group, the preferred leader first. Returns fewer than
    /// `replication_factor` if there are not enough nodes.
    pub fn place(&mut self, replication_factor: u32) -> Vec<NodeUuid> {
        self.place_with(&[], replication_factor)
    }

    /// As `place`, but starts with the nodes that a client chose.
    pub fn place_with(&mut self, first: &[NodeUuid], replication_factor: u32) -> Vec<NodeUuid> {
        let mut chosen: Vec<usize> = Vec::new();
        for _ in 0..replication_factor {
            let mut free = (0..self.nodes.len()).filter(|index| {
                !chosen.contains(index) && self.nodes[*index].load.node_state != NodeState::Removing
            });
            let next = if let Some(node) = first.get(chosen.len()) {
                free.find(|index| self.nodes[*index].load.node == *node)
            } else if chosen.is_empty() {
                free.min_by_key(|index| self.nodes[*index].leader_rank())
            } else {
                free.min_by_key(|index| {
                    let node = &self.nodes[*index];
                    let racks = chosen.iter().filter_map(|other| self.nodes[*other].load.rack);
                    let in_its_rack = racks.filter(|rack| Some(*rack) == node.load.rack).count();
                    (in_its_rack, node.follower_rank())
                })
            };
            let Some(index) = next else { break };
            let node = &mut self.nodes[index];
            node.leaders_placed += u32::from(chosen.is_empty());
            node.replicas_placed += 1;
            chosen.push(index);
        }
        chosen.into_iter().map(|index| self.nodes[index].load.node).collect()
    }
}

impl Candidate {
    /// The lowest rank leads.
    fn leader_rank(&self) -> impl Ord + use<> {
        let leaders = self.load.leaders + self.leaders_placed;
        let replicas = self.load.replicas + self.replicas_placed;
        let must_not_lead = !self.load.node_state.takes_leaderships();
        (
            must_not_lead,
            self.leaders_placed,
            leaders,
            self.replicas_placed,
            replicas,
            self.load.label,
        )
    }

    /// The lowest ranks follow.
    fn follower_rank(&self) -> impl Ord + use<> {
        let replicas = self.load.replicas + self.replicas_placed;
        (self.replicas_placed, replicas, self.load.label)
    }
}
