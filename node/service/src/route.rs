//! Finds the local replica for a request, or the leader to which the client is redirected.

use std::sync::Arc;

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::ids::{GroupId, TopicName};
use node_core::metadata::MetadataState;
use tokio::time::Instant;

use super::error::ApiError;
use super::names::TopicPartition;
use node_partition::Partition;
use node_raft::{ReplicaAddr, Role};
use node_replica::cluster_node::{ClusterNode, RouteError};

/// Returns the local replica of a partition. The local metadata may be stale, so it is refreshed
/// before the partition is reported as unknown.
pub(crate) async fn partition(
    cluster_node: &ClusterNode,
    name: &TopicPartition,
    deadline: Instant,
) -> Result<Arc<Partition>, ApiError> {
    let failure = match cluster_node.partition(&name.topic, name.number) {
        Ok(partition) => return Ok(partition),
        Err(RouteError::NotHere { group }) => {
            return Err(redirect_to_leader(cluster_node, name, group));
        }
        Err(RouteError::NotOpen { group, why }) => {
            return Err(not_open(cluster_node, &name.to_string(), group, &why));
        }
        Err(failure @ (RouteError::UnknownTopic | RouteError::UnknownPartition { .. })) => failure,
    };
    tracing::debug!(%name, %failure, "asks for the newest metadata");
    fresh_metadata(cluster_node, deadline).await?;
    cluster_node.partition(&name.topic, name.number).map_err(|failure| match failure {
        RouteError::UnknownTopic => ApiError::unknown_topic(name.topic.as_str()),
        RouteError::UnknownPartition { count } => {
            ApiError::unknown_partition(name.topic.as_str(), name.number, count)
        }
        RouteError::NotHere { group } => redirect_to_leader(cluster_node, name, group),
        RouteError::NotOpen { group, why } => {
            not_open(cluster_node, &name.to_string(), group, &why)
        }
    })
}

/// Like [`partition`], but this node must be the leader.
pub(crate) async fn leader_partition(
    cluster_node: &ClusterNode,
    name: &TopicPartition,
    deadline: Instant,
) -> Result<Arc<Partition>, ApiError> {
    require_leader(cluster_node, name, partition(cluster_node, name, deadline).await?)
}

/// Like [`leader_partition`], but also succeeds during a leadership transfer. The append then waits
/// in the queue until it can be redirected to the new leader.
pub(super) async fn partition_to_append_to(
    cluster_node: &ClusterNode,
    name: &TopicPartition,
    deadline: Instant,
) -> Result<Arc<Partition>, ApiError> {
    let partition = partition(cluster_node, name, deadline).await?;
    if partition.raft().is_handing_over() {
        Ok(partition)
    } else {
        require_leader(cluster_node, name, partition)
    }
}

fn require_leader(
    cluster_node: &ClusterNode,
    name: &TopicPartition,
    partition: Arc<Partition>,
) -> Result<Arc<Partition>, ApiError> {
    match partition.raft().role() {
        // A stopped replica returns its own error when it is used.
        Role::Leader | Role::Stopped => Ok(partition),
        Role::Follower | Role::Candidate | Role::Learner => {
            Err(redirect_to_leader(cluster_node, name, partition.group()))
        }
    }
}

fn redirect_to_leader(
    cluster_node: &ClusterNode,
    name: &TopicPartition,
    group: GroupId,
) -> ApiError {
    ApiError::not_leader(&name.to_string(), leader_address(cluster_node, group, None))
}

/// The error for a local replica that is still opening or failed to open.
pub(crate) fn not_open(
    cluster_node: &ClusterNode,
    what: &str,
    group: GroupId,
    why: &str,
) -> ApiError {
    ApiError::not_open(what, why, leader_address(cluster_node, group, None))
}

/// Returns the address of a group's leader, from `hint` or else the last known one. `None` if that
/// is this node or a dead one.
pub(crate) fn leader_address(
    cluster_node: &ClusterNode,
    group: GroupId,
    hint: Option<ReplicaAddr>,
) -> Option<String> {
    let last_known = || cluster_node.leader_of(group).map(|(replica, _)| replica);
    let is_usable = |replica: &ReplicaAddr| {
        replica.node != cluster_node.me() && !cluster_node.liveness().was_found_dead(replica.node)
    };
    let leader = hint.filter(is_usable).or_else(|| last_known().filter(is_usable))?;
    cluster_node.address_of(leader.node)
}

/// Returns metadata that includes every change acknowledged before this call.
pub(crate) async fn fresh_metadata(
    cluster_node: &ClusterNode,
    deadline: Instant,
) -> Result<Arc<MetadataState>, ApiError> {
    // Boxed, because this large future would be part of nearly every request's future.
    let fresh = cluster_node.fresh_metadata(deadline).boxed().await;
    fresh.map_err(|failure| ApiError::of_proposal(failure, "the metadata", true))
}

/// Fails unless the cluster has this feature level. Refreshes the metadata before it does.
pub(crate) async fn check_level(node: &ClusterNode, needed: FeatureLevel) -> Result<(), ApiError> {
    let deadline = Instant::now() + node_runtime::limits::CALL_WITHIN;
    if node.metadata().level() < needed && fresh_metadata(node, deadline).await?.level() < needed {
        return Err(ApiError::level_too_low(needed));
    }
    Ok(())
}

/// Returns metadata that contains all `partitions`. Refreshes it before reporting one as unknown.
pub(crate) async fn partitions_exist(
    cluster_node: &ClusterNode,
    partitions: impl Iterator<Item = (&TopicName, u32)> + Clone,
    deadline: Instant,
) -> Result<Arc<MetadataState>, ApiError> {
    let metadata = cluster_node.metadata();
    if missing(&metadata, partitions.clone()).is_none() {
        return Ok(metadata);
    }
    let metadata = fresh_metadata(cluster_node, deadline).await?;
    match missing(&metadata, partitions) {
        None => Ok(metadata),
        Some(error) => Err(error),
    }
}

/// Returns the error for the first partition that does not exist.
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
