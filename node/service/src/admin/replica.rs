//! Describes a local replica, and transfers the leadership of a group.

use std::sync::Arc;

use node_core::cluster_report::name_of;
use node_core::ids::{GroupId, NodeLabel, NodeUuid};
use node_core::metadata::MetadataState;
use quipu_proto::v1;
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

use crate::RequestContext;
use crate::error::ApiError;
use crate::names::{self, TopicPartition};
use crate::{replicas, route};
use node_partition::{Partition, PartitionView};
use node_raft::Role;
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

pub async fn describe(
    ctx: &RequestContext,
    request: &v1::DescribeReplicaRequest,
) -> Result<v1::DescribeReplicaResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let name = names::partition(&request.topic, request.partition)?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let (group, metadata) = group_of(&cluster_node, &name, deadline).await?;
    let Some(partition) = cluster_node.registry().partition(group) else {
        return Err(not_here(&cluster_node, &metadata, group, &name));
    };
    let summary = partition.raft().summary();
    let view = partition.view();
    let offset = request.at_offset.unwrap_or(view.high_watermark);
    let hash = hash_at(&partition, &view, offset).await;
    Ok(v1::DescribeReplicaResponse {
        node_id: cluster_node.label().0,
        replica_id: partition.replica().0,
        role: role_name(summary.role).to_owned(),
        term: summary.term,
        log_start_offset: view.log_start,
        high_watermark: view.high_watermark,
        chain_hash: hash.map_or_else(Vec::new, Vec::from).into(),
        chain_hash_offset: offset,
        bytes: view.bytes_kept,
        producers: u64::try_from(view.producers).unwrap_or(u64::MAX),
        staleness_ms: partition.lag().map(crate::ms_rounded_up),
    })
}

/// Returns the chain hash at `offset`. At the high watermark it comes from `view`, because the
/// partition may have advanced since that snapshot.
async fn hash_at(partition: &Partition, view: &PartitionView, offset: u64) -> Option<[u8; 16]> {
    if offset == view.high_watermark {
        Some(view.chain_hash.0)
    } else {
        partition.chain_hash_at(offset).await
    }
}

/// A quiesced leader is reported as a leader.
fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped => "stopped",
    }
}

pub async fn move_leader(
    ctx: &RequestContext,
    request: &v1::MoveLeaderRequest,
) -> Result<v1::MoveLeaderResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let (group, name, metadata) = requested_group(&cluster_node, request, deadline).await?;
    let to = target(&metadata, group, &name, NodeLabel(request.to_node))?;
    if metadata.nodes().get(&to).is_some_and(|node| !node.node_state.takes_leaderships()) {
        let label = request.to_node;
        return Err(ApiError::invalid(format!(
            "to_node: node {label} is drained or being removed and takes no leaderships; see \
             `quipu node status {label}`"
        )));
    }
    replicas::move_leader(&cluster_node, group, &name, to, deadline).await?;
    Ok(v1::MoveLeaderResponse {})
}

/// Resolves a request's group, and returns its id, its display name and the metadata used.
async fn requested_group(
    cluster_node: &ClusterNode,
    request: &v1::MoveLeaderRequest,
    deadline: Instant,
) -> Result<(GroupId, String, Arc<MetadataState>), ApiError> {
    let group = GroupId(request.group);
    if request.group == 0 {
        let name = names::partition(&request.topic, request.partition)?;
        let (group, metadata) = group_of(cluster_node, &name, deadline).await?;
        return Ok((group, name.to_string(), metadata));
    }
    let metadata = cluster_node.metadata();
    let record = metadata.groups().get(&group).filter(|record| !record.is_deleted());
    let name = record.map(|record| name_of(&metadata, group, record));
    let name =
        name.ok_or_else(|| ApiError::invalid(format!("group: there is no group {group}")))?;
    Ok((group, name, metadata))
}

/// Returns a partition's Raft group, and the metadata used.
async fn group_of(
    cluster_node: &ClusterNode,
    name: &TopicPartition,
    deadline: Instant,
) -> Result<(GroupId, Arc<MetadataState>), ApiError> {
    let partition = [(&name.topic, name.number)];
    let metadata = route::partitions_exist(cluster_node, partition.into_iter(), deadline).await?;
    let group = metadata.partition_group(&name.topic, name.number);
    let group = group.expect("it was just found to be there");
    Ok((group, metadata))
}

/// Resolves the node that should become the leader. It must have a replica of the group.
fn target(
    metadata: &MetadataState,
    group: GroupId,
    name: &str,
    label: NodeLabel,
) -> Result<NodeUuid, ApiError> {
    let holders = holders(metadata, group);
    let found = metadata.node_by_label(label).map(|(uuid, _)| uuid);
    let found = found.filter(|uuid| {
        let record = metadata.groups().get(&group);
        record.is_some_and(|record| record.replicas.iter().any(|replica| replica.node == *uuid))
    });
    found.ok_or_else(|| {
        ApiError::invalid(format!("to_node: node {label} has no replica of {name}; {holders}"))
    })
}

fn not_here(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    group: GroupId,
    name: &TopicPartition,
) -> ApiError {
    let record = metadata.groups().get(&group);
    let placed = record.is_some_and(|record| {
        record.replicas.iter().any(|replica| replica.node == cluster_node.me())
    });
    if placed {
        return ApiError::stale(format!("this node has not opened its replica of {name} yet"));
    }
    let label = cluster_node.label();
    let holders = holders(metadata, group);
    let message = format!("node {label} has no replica of {name}; {holders}");
    ApiError::new(ErrorCode::UnknownPartition, message)
}

/// Lists the nodes with a replica of the group, for error messages.
fn holders(metadata: &MetadataState, group: GroupId) -> String {
    let replicas = metadata.groups().get(&group).map_or(&[][..], |record| &record.replicas);
    let labels = replicas.iter().filter_map(|replica| metadata.nodes().get(&replica.node));
    let labels: Vec<String> = labels.map(|node| node.label.to_string()).collect();
    format!("it is on nodes {}", labels.join(", "))
}
