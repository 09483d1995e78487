//! Finds the local replica for a read, and checks the client's leader epoch against it.

use kafka_protocol::error::ResponseError;
use tokio::time::Instant;

use super::epochs::Epochs;
use super::errors;
use node_service::local::{LocalNode, PartitionReplica, Role};
use node_service::names::TopicPartition;
use node_service::read::Level;

/// A local replica whose leader epoch agrees with the client's.
pub(super) struct ReadReplica {
    pub(super) partition: PartitionReplica,
    pub(super) epochs: Epochs,
    pub(super) epoch: i32,
    /// The level to read at. A leader that has committed nothing in its term may not know its
    /// predecessor's high watermark, so it needs a linearizable read.
    pub(super) level: Level,
}

pub(super) async fn find(
    local_node: &LocalNode,
    name: &TopicPartition,
    epoch: i32,
    deadline: Instant,
) -> Result<ReadReplica, ResponseError> {
    let partition = local_node.leader(name, deadline).await;
    in_epoch(local_node, name, partition.map_err(|error| errors::of_read(&error))?, epoch)
}

/// Checks the client's epoch against a local replica, leader or follower.
pub(super) fn in_epoch(
    local_node: &LocalNode,
    name: &TopicPartition,
    partition: PartitionReplica,
    epoch: i32,
) -> Result<ReadReplica, ResponseError> {
    let metadata = local_node.metadata();
    let topic = metadata.topics().get(&name.topic);
    let epochs = Epochs::of(topic.ok_or(ResponseError::UnknownTopicOrPartition)?);
    let summary = partition.summary();
    let actual = epochs.epoch(summary.term);
    check(epoch, actual)?;
    let knows = summary.committed_in_term || summary.role == Role::Follower;
    let level = if knows { Level::Committed } else { Level::Linearizable };
    Ok(ReadReplica { partition, epochs, epoch: actual, level })
}

/// Compares leader epochs. A client with an older one looks for the new leader; one with a newer
/// one retries until this node catches up.
fn check(client_epoch: i32, actual: i32) -> Result<(), ResponseError> {
    match client_epoch {
        // The client sent no epoch.
        -1 => Ok(()),
        older if older < actual => Err(ResponseError::FencedLeaderEpoch),
        newer if newer > actual => Err(ResponseError::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_mismatch_says_whether_client_or_node_is_behind() {
        assert_eq!(check(-1, 5), Ok(()));
        assert_eq!(check(5, 5), Ok(()));
        assert_eq!(check(4, 5), Err(ResponseError::FencedLeaderEpoch));
        assert_eq!(check(6, 5), Err(ResponseError::UnknownLeaderEpoch));
    }
}
