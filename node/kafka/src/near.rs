//! Reading from followers (KIP-392). A consumer that names its rack is told by the leader which
//! replica stands there, and reads from it until that one sends it back or some minutes have
//! passed. A follower gives what it knows to be committed, with its own end of it.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::BrokerId;
use node_core::ids::RackName;
use tokio::time::Instant;

use super::led::{self, Led};
use super::{errors, metadata};
use node_raft::Role;
use node_replica::member::Member;
use node_replica::partition::Partition;
use node_service::names::PartitionName;
use node_service::route;

/// Who asks for records: it stands in a rack, and goes on from an offset.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) rack: &'a RackName,
    pub(super) offset: u64,
    /// Which listener it is connected to.
    pub(super) listener: usize,
}

/// A partition's replica on this node for a reader, and the node that it should rather ask.
pub(super) async fn find(
    member: &Member,
    name: &PartitionName,
    epoch: i32,
    reader: Reader<'_>,
    deadline: Instant,
) -> Result<(Led, Option<BrokerId>), ResponseError> {
    let partition = route::partition(member, name, deadline).await;
    let partition = partition.map_err(|api_error| errors::of_read(&api_error))?;
    let leads = match partition.raft().summary().role {
        Role::Leader | Role::Stopped => true,
        Role::Follower if !partition.misses_much() => false,
        Role::Follower | Role::Candidate | Role::Learner => {
            return Err(ResponseError::NotLeaderOrFollower);
        }
    };
    let led = led::in_epoch(member, name, partition, epoch)?;
    let nearer = if leads { nearer(member, &led.partition, reader).await } else { None };
    Ok((led, nearer))
}

/// Another node in the reader's rack whose replica has what comes next for it. There is none if
/// this node stands there, too.
async fn nearer(member: &Member, partition: &Partition, reader: Reader<'_>) -> Option<BrokerId> {
    // Only the leader can tell a reader that its offset is none.
    let view = partition.view();
    if !(view.log_start..=view.high_watermark).contains(&reader.offset) {
        return None;
    }
    let metadata = member.metadata();
    let rack_of = |node| metadata.nodes().get(&node)?.rack.as_ref();
    if rack_of(member.me()) == Some(reader.rack) {
        return None;
    }
    let replicas = &metadata.groups().get(&partition.group())?.replicas;
    let near = replicas.iter().filter(|replica| rack_of(replica.node) == Some(reader.rack));
    let near: Vec<_> = near.collect();
    if near.is_empty() {
        return None;
    }
    let next = partition.entry_at(reader.offset).await?;
    let matched = partition.raft().status().matched;
    near.into_iter().find_map(|replica| {
        let has = matched.get(&replica.id).copied().flatten()?;
        let node = metadata.nodes().get(&replica.node)?;
        let broker = metadata::broker(member, replica.node, node, reader.listener)?;
        (has >= next).then_some(broker.node_id)
    })
}
