//! Plans a rebalance, and starts, cancels and lists replica moves.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use node_core::cluster_report::{ClusterReport, group_name};
use node_core::ids::{GroupId, NodeUuid};
use node_core::metadata::{Change, MetadataState, PlaceGroup, rebalance};
use quipu_proto::v1;
use tokio::time::Instant;

use crate::RequestContext;
use crate::error::ApiError;
use crate::replicas::{self, Reassignment, label, nodes};
use crate::{names, route};
use node_runtime::limits;

pub async fn plan(
    ctx: &RequestContext,
    request: &v1::PlanRebalanceRequest,
) -> Result<v1::PlanRebalanceResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let replication = match request.replication {
        factor @ (0 | 1 | 3 | 5) => usize::try_from(factor).unwrap_or(0),
        other => {
            let what = format!("replication: 1, 3 or 5 replicas are possible, not {other}");
            return Err(ApiError::new(v1::ErrorCode::InvalidReplication, what));
        }
    };
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let metadata = route::fresh_metadata(&cluster_node, deadline).await?;
    let cluster_report = cluster_node.cluster_report().boxed().await;
    let serves = |node| cluster_report.nodes.contains_key(&node);
    let changes = rebalance(&metadata, replication, serves, |group| cluster_report.bytes_of(group));
    let leaders = leader_moves(&metadata, &cluster_report, &changes);
    let under_way =
        metadata.groups().iter().filter(|(id, group)| cluster_report.is_moving(**id, group));
    Ok(v1::PlanRebalanceResponse {
        changes: changes.iter().map(|change| change_message(&metadata, change)).collect(),
        leaders,
        under_way: u32::try_from(under_way.count()).unwrap_or(u32::MAX),
    })
}

fn change_message(metadata: &MetadataState, change: &Change) -> v1::PlannedChange {
    let labels = |nodes: &[NodeUuid]| nodes.iter().map(|node| label(metadata, *node)).collect();
    v1::PlannedChange {
        group: change.placement.group.0,
        what: group_name(metadata, change.placement.group),
        from_nodes: labels(&change.placement.expected),
        to_nodes: labels(&change.placement.nodes),
        bytes: change.bytes,
        replicas_made: u32::try_from(change.replicas_made()).unwrap_or(u32::MAX),
    }
}

/// Plans leadership transfers for groups whose replicas stay, but whose preferred replica does not
/// lead.
fn leader_moves(
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
    changes: &[Change],
) -> Vec<v1::LeaderMove> {
    let changed: BTreeSet<GroupId> = changes.iter().map(|change| change.placement.group).collect();
    let stay = metadata.groups().iter().filter(|(id, group)| {
        **id != GroupId::METADATA
            && !group.is_deleted()
            && !changed.contains(*id)
            && !cluster_report.is_moving(**id, group)
    });
    let moves = stay.filter_map(|(id, group)| {
        let wanted = group.preferred_leader()?.node;
        let (leads, _) = cluster_report.lead(*id)?;
        let may = metadata.nodes().get(&wanted)?.node_state.takes_leaderships();
        (wanted != leads && may && cluster_report.nodes.contains_key(&wanted)).then(|| {
            v1::LeaderMove {
                group: id.0,
                what: group_name(metadata, *id),
                from_node: label(metadata, leads),
                to_node: label(metadata, wanted),
            }
        })
    });
    moves.collect()
}

pub async fn place(
    ctx: &RequestContext,
    request: &v1::PlaceReplicasRequest,
) -> Result<v1::PlaceReplicasResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let metadata = route::fresh_metadata(&cluster_node, deadline).await?;
    let group = GroupId(request.group);
    let placement = PlaceGroup {
        group,
        expected: nodes(&metadata, &request.expected_nodes)?,
        nodes: nodes(&metadata, &request.nodes)?,
        removal_of: None,
    };
    replicas::place(&cluster_node, placement, &group_name(&metadata, group), deadline).await?;
    Ok(v1::PlaceReplicasResponse {})
}

pub async fn move_replicas(
    ctx: &RequestContext,
    request: &v1::MoveReplicasRequest,
) -> Result<v1::MoveReplicasResponse, ApiError> {
    let node = ctx.local_node()?;
    let name = names::partition(&request.topic, request.partition)?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    replicas::reassign(&node, &name, &request.nodes, deadline).await?;
    Ok(v1::MoveReplicasResponse {})
}

pub async fn cancel_move(
    ctx: &RequestContext,
    request: &v1::CancelMoveRequest,
) -> Result<v1::CancelMoveResponse, ApiError> {
    let name = names::partition(&request.topic, request.partition)?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let cancelled = replicas::cancel_move(&ctx.local_node()?, &name, deadline).await?;
    Ok(v1::CancelMoveResponse { cancelled })
}

pub async fn list_moves(ctx: &RequestContext) -> Result<v1::ListMovesResponse, ApiError> {
    let moves = replicas::reassignments(ctx).await?.into_iter().map(|moved| {
        let Reassignment { partition, nodes, adding, removing } = moved;
        let (topic, partition) = (partition.topic.to_string(), partition.number);
        v1::PartitionMove { topic, partition, nodes, adding, removing }
    });
    Ok(v1::ListMovesResponse { moves: moves.collect() })
}
