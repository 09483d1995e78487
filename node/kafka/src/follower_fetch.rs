//! Fetching from followers (KIP-392). The leader redirects a consumer to a replica in its rack. The
//! consumer reads there until that replica sends it back or some minutes have passed. A follower
//! serves what it knows to be committed, with its own high watermark.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::BrokerId;
use node_core::ids::RackName;
use tokio::time::Instant;

use super::read_replica::{self, ReadReplica};
use super::{errors, metadata};
use node_service::local::{LocalNode, PartitionReplica, Role};
use node_service::names::TopicPartition;

/// A consumer's rack and fetch offset.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) rack: &'a RackName,
    pub(super) offset: u64,
    /// The index of the listener that the consumer is connected to.
    pub(super) listener: usize,
}

/// Returns the local replica, and the consumer's preferred read replica if it should be redirected.
pub(super) async fn find(
    local_node: &LocalNode,
    name: &TopicPartition,
    epoch: i32,
    reader: Reader<'_>,
    deadline: Instant,
) -> Result<(ReadReplica, Option<BrokerId>), ResponseError> {
    let partition = local_node.replica(name, deadline).await;
    let partition = partition.map_err(|error| errors::of_read(&error))?;
    let leads = match partition.role() {
        Role::Leader | Role::Stopped => true,
        Role::Follower if !partition.is_far_behind() => false,
        Role::Follower | Role::Candidate | Role::Learner => {
            return Err(ResponseError::NotLeaderOrFollower);
        }
    };
    let local = read_replica::in_epoch(local_node, name, partition, epoch)?;
    let nearer = if leads { nearer(local_node, &local.partition, reader).await } else { None };
    Ok((local, nearer))
}

/// Finds another node in the consumer's rack whose replica has the entry at the fetch offset.
/// Returns `None` if this node is in that rack itself.
async fn nearer(
    local_node: &LocalNode,
    partition: &PartitionReplica,
    reader: Reader<'_>,
) -> Option<BrokerId> {
    // Only the leader can tell a consumer that its offset is out of range.
    let view = partition.view();
    if !(view.log_start..=view.high_watermark).contains(&reader.offset) {
        return None;
    }
    let metadata = local_node.metadata();
    let rack_of = |node| metadata.nodes().get(&node)?.rack.as_ref();
    if rack_of(local_node.me()) == Some(reader.rack) {
        return None;
    }
    let replicas = &metadata.groups().get(&partition.group())?.replicas;
    let near = replicas.iter().filter(|replica| rack_of(replica.node) == Some(reader.rack));
    let near: Vec<_> = near.collect();
    if near.is_empty() {
        return None;
    }
    let followers = partition.followers_with(reader.offset).await;
    near.into_iter().filter(|replica| followers.contains(&replica.id)).find_map(|replica| {
        let node = metadata.nodes().get(&replica.node)?;
        Some(metadata::broker(local_node, replica.node, node, reader.listener)?.node_id)
    })
}
