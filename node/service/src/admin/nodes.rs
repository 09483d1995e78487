//! Reports the status of nodes, drains and removes them, and reverts these operations.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use node_core::cluster_report::{ClusterReport, Phase, ReplicaProgress, name_of, node_status};
use node_core::ids::{GroupId, NodeLabel, NodeUuid};
use node_core::metadata::{MetadataCommand, MetadataOutcome, MetadataState, Move, NodeState};
use quipu_proto::v1;
use tokio::time::Instant;

use crate::RequestContext;
use crate::error::ApiError;
use crate::route;
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// Names the proposal in error messages.
const CHANGES: &str = "the standing of the node";

pub async fn describe(
    ctx: &RequestContext,
    request: &v1::DescribeNodesRequest,
) -> Result<v1::DescribeNodesResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let metadata = cluster_node.metadata();
    let wanted: BTreeSet<u64> = request.node_ids.iter().copied().collect();
    for label in &wanted {
        known(&metadata, *label)?;
    }
    let cluster_report = cluster_node.cluster_report().boxed().await;
    // Read the metadata again, to include changes made while the reports were collected.
    let metadata = cluster_node.metadata();
    let nodes =
        metadata.members().filter(|(_, node)| wanted.is_empty() || wanted.contains(&node.label.0));
    let mut nodes: Vec<v1::NodeStatus> =
        nodes.map(|(uuid, _)| status_of(&cluster_node, &metadata, &cluster_report, uuid)).collect();
    nodes.sort_by_key(|node| node.node_id);
    Ok(v1::DescribeNodesResponse { nodes })
}

pub async fn drain(
    ctx: &RequestContext,
    request: &v1::DrainNodeRequest,
) -> Result<v1::DrainNodeResponse, ApiError> {
    let node = Some(set_state(ctx, request.node_id, NodeState::Drained).await?);
    Ok(v1::DrainNodeResponse { node })
}

pub async fn resume(
    ctx: &RequestContext,
    request: &v1::ResumeNodeRequest,
) -> Result<v1::ResumeNodeResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let metadata = fresh(&cluster_node).await?;
    let (node, node_state) = known(&metadata, request.node_id)?;
    if node_state == NodeState::Removing {
        return Err(is_removing(request.node_id));
    }
    let node = Some(propose_state(&cluster_node, node, request.node_id, NodeState::Active).await?);
    Ok(v1::ResumeNodeResponse { node })
}

pub async fn remove(
    ctx: &RequestContext,
    request: &v1::RemoveNodeRequest,
) -> Result<v1::RemoveNodeResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let metadata = fresh(&cluster_node).await?;
    let (node, _) = known(&metadata, request.node_id)?;
    if let Some(group) = metadata.would_lack_a_node(node) {
        return Err(too_few_nodes(&metadata, group, request.node_id));
    }
    let cluster_report = cluster_node.cluster_report().boxed().await;
    let serves = |node| cluster_report.nodes.contains_key(&node);
    let planned = metadata.moves_of_removal(node, serves);
    let moves_of = |planned: &[Move]| -> Vec<v1::ReplicaMove> {
        planned.iter().map(|next| move_message(&metadata, &cluster_report, next)).collect()
    };
    if request.dry_run {
        let mut status = status_of(&cluster_node, &metadata, &cluster_report, node);
        status.moves_left = u32::try_from(planned.len()).unwrap_or(u32::MAX);
        let bytes = planned.iter().map(|next| cluster_report.bytes_of(next.placement.group));
        status.bytes_left = bytes.fold(0, u64::saturating_add);
        return Ok(v1::RemoveNodeResponse { node: Some(status), moves: moves_of(&planned) });
    }
    let status = propose_state(&cluster_node, node, request.node_id, NodeState::Removing).await?;
    Ok(v1::RemoveNodeResponse { node: Some(status), moves: moves_of(&planned) })
}

pub async fn cancel(
    ctx: &RequestContext,
    request: &v1::CancelRemovalRequest,
) -> Result<v1::CancelRemovalResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let metadata = fresh(&cluster_node).await?;
    let label = request.node_id;
    match known(&metadata, label)? {
        (node, NodeState::Removing) => {
            let node = Some(propose_state(&cluster_node, node, label, NodeState::Active).await?);
            Ok(v1::CancelRemovalResponse { node })
        }
        _ => Err(ApiError::invalid(format!(
            "node {label} is not being removed; `quipu node ls` shows how each node is"
        ))),
    }
}

async fn set_state(
    ctx: &RequestContext,
    label: u64,
    node_state: NodeState,
) -> Result<v1::NodeStatus, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let metadata = fresh(&cluster_node).await?;
    let (node, _) = known(&metadata, label)?;
    propose_state(&cluster_node, node, label, node_state).await
}

/// Stores a node's new state in the metadata, and returns its status. Idempotent.
async fn propose_state(
    cluster_node: &ClusterNode,
    node: NodeUuid,
    label: u64,
    node_state: NodeState,
) -> Result<v1::NodeStatus, ApiError> {
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let command = MetadataCommand::SetNodeState { node, node_state };
    let proposed = cluster_node.propose(command, deadline).await;
    let in_time = Instant::now() < deadline;
    let outcome = proposed.map_err(|failure| ApiError::of_proposal(failure, CHANGES, in_time))?;
    let metadata = fresh(cluster_node).await?;
    match outcome {
        MetadataOutcome::NodeStateSet => {
            let cluster_report = cluster_node.cluster_report().boxed().await;
            Ok(status_of(cluster_node, &metadata, &cluster_report, node))
        }
        MetadataOutcome::ReplicationNotKept { group } => {
            Err(too_few_nodes(&metadata, group, label))
        }
        MetadataOutcome::NodeIsRemoving => Err(is_removing(label)),
        MetadataOutcome::UnknownNode => Err(unknown_node(&metadata, label)),
        other => Err(ApiError::of_outcome(other, "")),
    }
}

async fn fresh(cluster_node: &ClusterNode) -> Result<std::sync::Arc<MetadataState>, ApiError> {
    route::fresh_metadata(cluster_node, Instant::now() + limits::CALL_WITHIN).await
}

fn known(metadata: &MetadataState, label: u64) -> Result<(NodeUuid, NodeState), ApiError> {
    let found = metadata.node_by_label(NodeLabel(label));
    let found = found.map(|(uuid, record)| (uuid, record.node_state));
    found.ok_or_else(|| unknown_node(metadata, label))
}

fn unknown_node(metadata: &MetadataState, label: u64) -> ApiError {
    let mut labels: Vec<u64> = metadata.members().map(|(_, node)| node.label.0).collect();
    labels.sort_unstable();
    let labels: Vec<String> = labels.iter().map(u64::to_string).collect();
    ApiError::invalid(format!(
        "there is no node {label}; the cluster has nodes {}",
        labels.join(", ")
    ))
}

fn is_removing(label: u64) -> ApiError {
    ApiError::invalid(format!(
        "node {label} is being removed; `quipu node cancel {label}` ends that before it can be \
         drained or resumed"
    ))
}

/// The error for a removal that would leave too few nodes for a group's replicas.
fn too_few_nodes(metadata: &MetadataState, group: GroupId, label: u64) -> ApiError {
    if group == GroupId::METADATA {
        let what = format!("node {label} is the last one; there is nobody to take its replicas");
        return ApiError::invalid(what);
    }
    let record = metadata.groups().get(&group);
    let name = record.map_or_else(String::new, |record| name_of(metadata, group, record));
    let replicas = record.map_or(0, |record| record.replicas.len());
    let leaving = metadata.leaving().filter(|(_, node)| node.label.0 != label).count();
    let left = metadata.members().count().saturating_sub(leaving + 1);
    ApiError::new(
        v1::ErrorCode::InvalidReplication,
        format!(
            "without node {label} only {left} nodes would be left, and {name} has {replicas} \
             replicas: add a node before (start quipud with --join), or delete what needs so many"
        ),
    )
}

fn move_message(
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
    next: &Move,
) -> v1::ReplicaMove {
    let label = |node| metadata.nodes().get(&node).map_or(0, |node| node.label.0);
    v1::ReplicaMove {
        what: names(metadata, &[next.placement.group]).pop().unwrap_or_default(),
        from_node: label(next.from),
        to_node: label(next.to),
        bytes: cluster_report.bytes_of(next.placement.group),
    }
}

/// Builds a node's status message.
fn status_of(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
    node: NodeUuid,
) -> v1::NodeStatus {
    let status = node_status(metadata, cluster_report, node);
    let Some(record) = metadata.nodes().get(&node) else { return v1::NodeStatus::default() };
    let count = |length: usize| u32::try_from(length).unwrap_or(u32::MAX);
    let mut waits = waits(cluster_node, metadata, cluster_report, &status.moves_left);
    waits.extend(transfers_to(node, metadata, cluster_report));
    v1::NodeStatus {
        node_id: record.label.0,
        uuid: node.to_string(),
        address: record.address.to_string(),
        version: record.version.build().to_owned(),
        rack: record.rack.as_ref().map(ToString::to_string).unwrap_or_default(),
        alive: status.alive,
        standing: standing_name(status.phase).into(),
        leaders: status.leaders,
        replicas: status.replicas,
        bytes: status.bytes,
        behind: status.behind,
        behind_entries: status.behind_entries,
        critical: count(status.critical.len()),
        critical_names: names(metadata, &status.critical),
        only_copies: count(status.only_copies.len()),
        only_copy_names: names(metadata, &status.only_copies),
        unknown: status.unknown,
        moves_left: count(status.moves_left.len()),
        bytes_left: status.bytes_left,
        waits,
    }
}

fn standing_name(phase: Phase) -> v1::Standing {
    match phase {
        Phase::Joining => v1::Standing::Joining,
        Phase::Active => v1::Standing::Active,
        Phase::Draining => v1::Standing::Draining,
        Phase::Drained => v1::Standing::Drained,
        Phase::Removing => v1::Standing::Removing,
        Phase::Removed => v1::Standing::Removed,
    }
}

fn names(metadata: &MetadataState, groups: &[GroupId]) -> Vec<String> {
    let groups = groups.iter().take(limits::NAMES_LISTED_MAX);
    let named = groups.filter_map(|group| {
        let record = metadata.groups().get(group)?;
        Some(name_of(metadata, *group, record))
    });
    named.collect()
}

/// Describes the snapshots that a node is receiving in pages.
fn transfers_to(
    node: NodeUuid,
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
) -> impl Iterator<Item = String> {
    let transfers = metadata.groups().iter().filter_map(move |(group, record)| {
        let (_, lead) = cluster_report.lead(*group)?;
        let mut own = lead.members.values().filter(|member| member.node == node);
        let percent = own.find_map(|member| member.snapshot_percent)?;
        let name = name_of(metadata, *group, record);
        Some(format!("{name}: has received {percent} % of the keys and ids"))
    });
    transfers.take(limits::NAMES_LISTED_MAX)
}

/// Describes what the remaining moves away from a node are waiting for.
fn waits(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
    groups: &[GroupId],
) -> Vec<String> {
    let mut waits = Vec::new();
    for group in groups.iter().take(limits::NAMES_LISTED_MAX) {
        let Some(record) = metadata.groups().get(group) else { continue };
        let name = name_of(metadata, *group, record);
        let label = |node| metadata.nodes().get(&node).map_or(0, |node| node.label.0);
        if record.is_deleted() {
            waits.push(format!("{name}: is being deleted"));
            continue;
        }
        if record.retiring.is_empty() {
            waits.push(format!("{name}: its turn comes"));
            continue;
        }
        let Some((_, lead)) = cluster_report.lead(*group) else {
            waits.push(format!("{name}: has no leader"));
            continue;
        };
        for replica in &record.replicas {
            let node = label(replica.node);
            if !cluster_node.liveness().is_alive(replica.node) {
                waits.push(format!("{name}: node {node} does not answer"));
                continue;
            }
            match (lead.members.get(&replica.id), lead.behind(replica.id)) {
                (None, _) => waits.push(format!("{name}: node {node} gets a replica")),
                (Some(ReplicaProgress { snapshot_percent: Some(percent), .. }), _) => {
                    waits.push(format!("{name}: node {node} has {percent} % of the keys and ids"));
                }
                (Some(_), None) => waits.push(format!("{name}: node {node} begins")),
                (Some(_), Some(entries))
                    if entries > node_core::cluster_report::CAUGHT_UP_ENTRIES =>
                {
                    waits.push(format!("{name}: node {node} misses {entries} entries"));
                }
                (Some(progress), Some(_)) if !progress.voter && replica.voter => {
                    waits.push(format!("{name}: node {node} is about to vote"));
                }
                _ => {}
            }
        }
    }
    waits.truncate(limits::NAMES_LISTED_MAX);
    waits
}
