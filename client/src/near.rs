//! Reads from a replica in the client's own rack, so that records cross no zones.
//!
//! Such a read is linearizable even if the caller asked for less. A follower that is cut off or far
//! behind then fails instead of returning nothing, and the read goes to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quipu_proto::v1;
use tokio::time::Instant;

use crate::calls::Target;
use crate::client::Shared;
use crate::discovery::PARTITIONS_KNOWN_FOR;
use crate::routing::Lookup;

/// The replicas in the client's rack.
#[derive(Debug)]
pub(crate) struct NearReplicas {
    rack: String,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The live nodes of the rack.
    nodes: BTreeSet<u64>,
    /// For each topic, the nodes of each partition. A failed read empties those of its partition.
    topics: BTreeMap<String, Vec<Vec<u64>>>,
}

impl NearReplicas {
    pub(crate) fn new(rack: String) -> NearReplicas {
        NearReplicas { rack, known: Mutex::default() }
    }

    pub(crate) fn learn_nodes(&self, nodes: &[v1::NodeInfo]) {
        let near = nodes.iter().filter(|node| node.alive && node.rack == self.rack);
        self.known().nodes = near.map(|node| node.node_id).collect();
    }

    pub(crate) fn learn_topic(&self, topic: &v1::TopicInfo) {
        let replicas = topic.partitions.iter().map(|partition| partition.replicas.clone());
        self.known().topics.insert(topic.topic.clone(), replicas.collect());
    }

    /// Sends the partition's reads to its leader until the topic is described again.
    pub(crate) fn on_failure(&self, topic: &str, partition: u32) {
        let mut known = self.known();
        let nodes = known.topics.get_mut(topic).and_then(|it| it.get_mut(index(partition)));
        nodes.map(Vec::clear).unwrap_or_default();
    }

    fn nodes_of(&self, topic: &str, partition: u32) -> Vec<u64> {
        let known = self.known();
        let nodes = known.topics.get(topic).and_then(|it| it.get(index(partition)));
        nodes.into_iter().flatten().copied().filter(|node| known.nodes.contains(node)).collect()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Tries a read that is meant for a leader once at a follower in the client's rack. `None`: the
    /// leader must be asked.
    pub(crate) async fn read_near<T, E, R: Future<Output = Result<T, E>>>(
        &self,
        target: &Target,
        deadline: Instant,
        read: impl FnOnce(u64) -> R,
    ) -> Option<T> {
        let (Some(near), Target::Leader(topic, partition)) = (&self.near, target) else {
            return None;
        };
        let learned_at = self.routing().learned_at(topic);
        if learned_at.is_none_or(|at| at.elapsed() >= PARTITIONS_KNOWN_FOR) {
            self.refresh_topic(topic, Instant::now(), deadline).await.ok()?;
        }
        let nodes = near.nodes_of(topic, *partition);
        let Lookup::Leader(leader) = self.routing().leader(topic, *partition) else { return None };
        if nodes.iter().any(|node| self.routing().advertises(*node, &leader)) {
            return None;
        }
        read(*nodes.first()?).await.map_err(|_| near.on_failure(topic, *partition)).ok()
    }
}

fn index(partition: u32) -> usize {
    usize::try_from(partition).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_live_replica_of_the_rack_is_used_until_a_read_fails_there() {
        let near = NearReplicas::new("a".to_owned());
        let nodes =
            [(1, "a", false), (2, "a", true), (3, "b", true)].map(|(node_id, rack, alive)| {
                v1::NodeInfo { node_id, rack: rack.to_owned(), alive, ..Default::default() }
            });
        let partitions = [vec![3, 2], vec![3, 1]]
            .map(|replicas| v1::PartitionInfo { replicas, ..Default::default() });
        let topic = v1::TopicInfo { partitions: partitions.into(), ..Default::default() };
        near.learn_nodes(&nodes);
        near.learn_topic(&topic);
        assert_eq!([0, 1, 2].map(|it| near.nodes_of("", it)), [vec![2], vec![], vec![]]);
        near.on_failure("", 0);
        assert!(near.nodes_of("", 0).is_empty());
        near.learn_topic(&topic);
        assert_eq!(near.nodes_of("", 0), [2]);
    }
}
