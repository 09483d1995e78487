//! Partitions that this node leads: Kafka clients read from leaders, and say by its epoch which
//! leader they mean.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use tokio::time::Instant;

use super::epochs::Epochs;
use super::errors;
use node_raft::Role;
use node_replica::member::Member;
use node_replica::partition::Partition;
use node_service::names::PartitionName;
use node_service::read::Level;
use node_service::route;

/// A partition in the epoch that the client has.
pub(super) struct Led {
    pub(super) partition: Arc<Partition>,
    pub(super) epochs: Epochs,
    pub(super) epoch: i32,
    /// What a read must see. A leader that has committed nothing yet may not know how far the one
    /// before it had served.
    pub(super) level: Level,
}

pub(super) async fn find(
    member: &Member,
    name: &PartitionName,
    epoch: i32,
    deadline: Instant,
) -> Result<Led, ResponseError> {
    let partition = route::led_partition(member, name, deadline).await;
    in_epoch(member, name, partition.map_err(|api_error| errors::of_read(&api_error))?, epoch)
}

/// The replica on this node, whether it leads or not.
pub(super) fn in_epoch(
    member: &Member,
    name: &PartitionName,
    partition: Arc<Partition>,
    epoch: i32,
) -> Result<Led, ResponseError> {
    let metadata = member.metadata();
    let topic = metadata.topics().get(&name.topic);
    let epochs = Epochs::of(topic.ok_or(ResponseError::UnknownTopicOrPartition)?);
    let summary = partition.raft().summary();
    let actual = epochs.epoch(summary.term);
    check(epoch, actual)?;
    let knows = summary.committed_in_term || summary.role == Role::Follower;
    let level = if knows { Level::Committed } else { Level::Linearizable };
    Ok(Led { partition, epochs, epoch: actual, level })
}

/// A client that is behind looks for the new leader; one that is ahead waits for this node.
fn check(asked: i32, actual: i32) -> Result<(), ResponseError> {
    match asked {
        // It does not say.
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
    fn a_client_with_another_epoch_is_told_which_of_the_two_is_behind() {
        assert_eq!(check(-1, 5), Ok(()));
        assert_eq!(check(5, 5), Ok(()));
        assert_eq!(check(4, 5), Err(ResponseError::FencedLeaderEpoch));
        assert_eq!(check(6, 5), Err(ResponseError::UnknownLeaderEpoch));
    }
}
