//! Which replica a call is for, and who leads it instead of this node.

use std::sync::Arc;

use futures::FutureExt as _;
use node_core::ids::{GroupId, TopicName};
use node_core::metadata::MetadataState;
use tokio::time::Instant;

use super::error::ApiError;
use super::names::PartitionName;
use node_raft::{ReplicaAddr, Role};
use node_replica::member::{Member, RouteError};
use node_replica::partition::Partition;

/// The replica of a partition on this node. That there is no such partition is said only by the
/// newest metadata: those on this node may lag.
pub async fn partition(
    member: &Member,
    name: &PartitionName,
    deadline: Instant,
) -> Result<Arc<Partition>, ApiError> {
    let failure = match member.partition(&name.topic, name.number) {
        Ok(partition) => return Ok(partition),
        Err(RouteError::NotHere { group }) => return Err(elsewhere(member, name, group)),
        Err(RouteError::NotOpen { group, why }) => {
            return Err(not_open(member, &name.to_string(), group, &why));
        }
        Err(failure @ (RouteError::UnknownTopic | RouteError::UnknownPartition { .. })) => failure,
    };
    tracing::debug!(%name, %failure, "asks for the newest metadata");
    fresh_metadata(member, deadline).await?;
    member.partition(&name.topic, name.number).map_err(|failure| match failure {
        RouteError::UnknownTopic => ApiError::unknown_topic(name.topic.as_str()),
        RouteError::UnknownPartition { count } => {
            ApiError::unknown_partition(name.topic.as_str(), name.number, count)
        }
        RouteError::NotHere { group } => elsewhere(member, name, group),
        RouteError::NotOpen { group, why } => not_open(member, &name.to_string(), group, &why),
    })
}

/// As [`partition`], where this node leads it.
pub async fn led_partition(
    member: &Member,
    name: &PartitionName,
    deadline: Instant,
) -> Result<Arc<Partition>, ApiError> {
    led(member, name, partition(member, name, deadline).await?)
}

/// As [`led_partition`], and also while the leadership is handed over: an append then waits in
/// line until it can be told the next leader.
pub(super) async fn partition_to_append_to(
    member: &Member,
    name: &PartitionName,
    deadline: Instant,
) -> Result<Arc<Partition>, ApiError> {
    let partition = partition(member, name, deadline).await?;
    if partition.raft().is_handing_over() { Ok(partition) } else { led(member, name, partition) }
}

fn led(
    member: &Member,
    name: &PartitionName,
    partition: Arc<Partition>,
) -> Result<Arc<Partition>, ApiError> {
    match partition.raft().summary().role {
        // What a stopped replica means the partition itself will say.
        Role::Leader | Role::Stopped => Ok(partition),
        Role::Follower | Role::Candidate | Role::Learner => {
            Err(elsewhere(member, name, partition.group()))
        }
    }
}

fn elsewhere(member: &Member, name: &PartitionName, group: GroupId) -> ApiError {
    ApiError::not_leader(&name.to_string(), leader_address(member, group, None))
}

/// This node has a replica of the group, which is being opened or can't be.
pub(crate) fn not_open(member: &Member, what: &str, group: GroupId, why: &str) -> ApiError {
    ApiError::not_open(what, why, leader_address(member, group, None))
}

/// Where another node leads a group: `hint`, or what this node has heard.
pub fn leader_address(
    member: &Member,
    group: GroupId,
    hint: Option<ReplicaAddr>,
) -> Option<String> {
    let heard = || member.leader_of(group).map(|(place, _)| place);
    let fit = |place: &ReplicaAddr| {
        place.node != member.me() && !member.liveness().was_found_dead(place.node)
    };
    let leader = hint.filter(fit).or_else(|| heard().filter(fit))?;
    member.address_of(leader.node)
}

/// The metadata with everything acknowledged before this call.
pub async fn fresh_metadata(
    member: &Member,
    deadline: Instant,
) -> Result<Arc<MetadataState>, ApiError> {
    // Boxed: its future is deep, and this one is part of nearly every call's.
    let fresh = member.fresh_metadata(deadline).boxed().await;
    fresh.map_err(|failure| ApiError::of_proposal(failure, "the metadata", true))
}

/// The metadata in which all of `partitions` are. Asks the newest before it says that one is not.
pub async fn partitions_exist(
    member: &Member,
    partitions: impl Iterator<Item = (&TopicName, u32)> + Clone,
    deadline: Instant,
) -> Result<Arc<MetadataState>, ApiError> {
    let metadata = member.metadata();
    if missing(&metadata, partitions.clone()).is_none() {
        return Ok(metadata);
    }
    let metadata = fresh_metadata(member, deadline).await?;
    match missing(&metadata, partitions) {
        None => Ok(metadata),
        Some(api_error) => Err(api_error),
    }
}

/// What is said of the first partition that is not there.
fn missing<'a>(
    metadata: &MetadataState,
    mut partitions: impl Iterator<Item = (&'a TopicName, u32)>,
) -> Option<ApiError> {
    let (topic, number) =
        partitions.find(|(topic, number)| metadata.partition_group(topic, *number).is_none())?;
    Some(match metadata.topics().get(topic) {
        None => ApiError::unknown_topic(topic.as_str()),
        Some(record) => {
            let count = u32::try_from(record.partitions.len()).unwrap_or(u32::MAX);
            ApiError::unknown_partition(topic.as_str(), number, count)
        }
    })
}
