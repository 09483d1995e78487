//! Reassigns the replicas and transfers the leadership of Raft groups.
//!
//! The functions that make changes neither check permissions nor write audit events. The gRPC and
//! Kafka listeners do that, because they require different operations. The metadata only stores the
//! desired placement; `cluster_node::reconcile` moves the replicas.
//!
//! A node's label is its `--node-id`. It is only a name: the node's identity is its UUID.

use std::sync::Arc;

use futures::FutureExt as _;
use node_core::ids::{GroupId, NodeLabel, NodeUuid};
use node_core::metadata::{
    MetadataCommand, MetadataOutcome, MetadataState, PlaceGroup, PlacementError, Replica,
};
use tokio::time::Instant;

use super::access::{Operation, Resource};
use super::error::ApiError;
use super::names::TopicPartition;
use super::{RequestContext, route};
use crate::local::LocalNode;
use node_raft::RaftGroupError;
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// A partition whose replicas are being moved. Nodes are given by their labels.
#[derive(Debug)]
pub struct Reassignment {
    pub partition: TopicPartition,
    /// The target nodes.
    pub nodes: Vec<u64>,
    /// The target nodes whose replica is not a voter yet.
    pub adding: Vec<u64>,
    /// Nodes that will lose their replica.
    pub removing: Vec<u64>,
}

/// Lists the reassignments in progress, ordered by topic and partition. Queries all nodes.
pub async fn reassignments(ctx: &RequestContext) -> Result<Vec<Reassignment>, ApiError> {
    ctx.allow(Operation::Describe, Resource::CLUSTER)?;
    let cluster_node = ctx.cluster_node()?;
    let metadata =
        route::fresh_metadata(&cluster_node, Instant::now() + limits::CALL_WITHIN).await?;
    let cluster_report = cluster_node.cluster_report().boxed().await;
    let mut found = Vec::new();
    for (topic, record) in metadata.topics() {
        for (number, id) in (0..).zip(&record.partitions) {
            let Some(group) = metadata.groups().get(id) else { continue };
            if !cluster_report.is_moving(*id, group) {
                continue;
            }
            let labels = |replicas: &[Replica]| {
                Vec::from_iter(replicas.iter().map(|replica| label(&metadata, replica.node)))
            };
            let nodes = labels(&group.replicas);
            let mut removing = labels(&group.retiring);
            // A replica that replaces a lost one has the same label.
            removing.retain(|node| !nodes.contains(node));
            let adding = labels(&cluster_report.adding(*id, group));
            let partition = TopicPartition { topic: topic.clone(), number };
            found.push(Reassignment { partition, nodes, adding, removing });
        }
    }
    Ok(found)
}

/// Starts moving a partition's replicas to the nodes with these labels. Idempotent.
pub async fn reassign(
    LocalNode(cluster_node): &LocalNode,
    name: &TopicPartition,
    labels: &[u64],
    deadline: Instant,
) -> Result<(), ApiError> {
    // The command is rejected unless it names the current placement, so the metadata must be fresh.
    let (metadata, group) = fresh_group(cluster_node, name, deadline).await?;
    let replicas = metadata.groups().get(&group).map_or(&[][..], |record| &record.replicas);
    let expected = Vec::from_iter(replicas.iter().map(|replica| replica.node));
    let nodes = nodes(&metadata, labels)?;
    // A move to a dead node would wait for it.
    let is_down = |node: NodeUuid| cluster_node.liveness().was_found_dead(node);
    if let Some(down) = nodes.iter().find(|node| !expected.contains(node) && is_down(**node)) {
        let label = label(&metadata, *down);
        return Err(ApiError::invalid(format!("nodes: node {label} is down; choose another")));
    }
    let placement = PlaceGroup { group, expected, nodes, removal_of: None };
    place(cluster_node, placement, &name.to_string(), deadline).await
}

/// Undoes the unfinished move of a partition's replicas. Returns whether there was one. Replicas
/// that were added to raise the replication factor stay.
pub async fn cancel_move(
    LocalNode(cluster_node): &LocalNode,
    name: &TopicPartition,
    deadline: Instant,
) -> Result<bool, ApiError> {
    let (metadata, group) = fresh_group(cluster_node, name, deadline).await?;
    if !metadata.can_cancel_move(group) {
        return Ok(false);
    }
    let proposed = cluster_node.propose(MetadataCommand::CancelMove { group }, deadline).await;
    let in_time = Instant::now() < deadline;
    match proposed.map_err(|failure| ApiError::of_proposal(failure, "the cancellation", in_time))? {
        MetadataOutcome::Placed => Ok(true),
        other => Err(ApiError::of_outcome(other, "")),
    }
}

async fn fresh_group(
    cluster_node: &ClusterNode,
    name: &TopicPartition,
    deadline: Instant,
) -> Result<(Arc<MetadataState>, GroupId), ApiError> {
    route::fresh_metadata(cluster_node, deadline).await?;
    let partition = [(&name.topic, name.number)];
    let metadata = route::partitions_exist(cluster_node, partition.into_iter(), deadline).await?;
    let group = metadata.partition_group(&name.topic, name.number);
    Ok((metadata, group.expect("it was just found to be there")))
}

/// Stores the desired placement of a group's replicas. `name` is for error messages.
pub async fn place(
    cluster_node: &ClusterNode,
    placement: PlaceGroup,
    name: &str,
    deadline: Instant,
) -> Result<(), ApiError> {
    let proposed = cluster_node.propose(MetadataCommand::PlaceGroup(placement), deadline).await;
    let in_time = Instant::now() < deadline;
    let what = "the new places of the replicas";
    match proposed.map_err(|failure| ApiError::of_proposal(failure, what, in_time))? {
        MetadataOutcome::Placed => Ok(()),
        MetadataOutcome::NotPlaced { fault } => Err(match fault {
            PlacementError::Changed => ApiError::stale(format!(
                "the replicas of {name} are not where the request says any more; plan again"
            )),
            PlacementError::Busy => ApiError::stale(format!(
                "replicas of {name} are being moved; try again when that is done"
            )),
            PlacementError::Metadata => ApiError::invalid(
                "group: the metadata are on every node, and their voters can be chosen only from \
                 feature level 11 on",
            ),
            PlacementError::Node => ApiError::invalid(
                "nodes: one stands there twice, or takes no replicas; see `quipu node ls`",
            ),
            PlacementError::Count => ApiError::invalid(
                "nodes: a group keeps its number of replicas, or gets 3 or 5 if that is more",
            ),
        }),
        other => Err(ApiError::of_outcome(other, "")),
    }
}

/// Transfers the leadership of the group `name`, which this node leads, and waits for the result.
pub async fn move_leader(
    cluster_node: &ClusterNode,
    group: GroupId,
    name: &str,
    to: NodeUuid,
    deadline: Instant,
) -> Result<(), ApiError> {
    loop {
        let leader = cluster_node.leader_of(group).map(|(replica, _)| replica);
        if leader.is_some_and(|replica| replica.node == to) && to != cluster_node.me() {
            return Ok(());
        }
        let Err(failure) = cluster_node.move_leader(group, to, deadline).boxed().await else {
            return Ok(());
        };
        let in_time = Instant::now() + limits::READ_INDEX_RETRY < deadline;
        match failure {
            // Under load the target often lags a little, so retry until it has caught up.
            RaftGroupError::NoQuorum if in_time => {}
            RaftGroupError::NoQuorum => {
                let label = label(&cluster_node.metadata(), to);
                return Err(ApiError::stale(format!(
                    "node {label} is behind in {name}, or can't be reached; try again later or \
                     choose another"
                )));
            }
            RaftGroupError::NotLeader { leader } => {
                let address = route::leader_address(cluster_node, group, leader);
                return Err(ApiError::not_leader(name, address));
            }
            failure => {
                let what = format!("moving the leader of {name}");
                return Err(ApiError::of_proposal(failure, &what, in_time));
            }
        }
        tokio::time::sleep(limits::READ_INDEX_RETRY).await;
    }
}

/// Like [`move_leader`], but forwards the request if another node leads the group.
pub async fn move_leader_anywhere(
    LocalNode(cluster_node): &LocalNode,
    group: GroupId,
    name: &str,
    to: NodeUuid,
) -> Result<(), ApiError> {
    let leader = cluster_node.live_leader_of(group).map(|(replica, _)| replica.node);
    let Some(link) =
        leader.filter(|node| *node != cluster_node.me()).and_then(|node| cluster_node.peer(node))
    else {
        return move_leader(cluster_node, group, name, to, Instant::now() + limits::CALL_WITHIN)
            .await;
    };
    let to_node = label(&cluster_node.metadata(), to);
    // The timeout is longer than the leader's own, so that its error arrives.
    let moved = link.move_leader(group.0, to_node, limits::PROPOSAL_TIMEOUT).boxed().await;
    moved.map_err(|error| ApiError::stale(error.reason()))
}

/// Resolves node labels to UUIDs.
pub fn nodes(metadata: &MetadataState, labels: &[u64]) -> Result<Vec<NodeUuid>, ApiError> {
    let found = |label: &u64| {
        let found = metadata.node_by_label(NodeLabel(*label)).map(|(node, _)| node);
        found.ok_or_else(|| ApiError::invalid(format!("nodes: there is no node {label}")))
    };
    labels.iter().take(limits::PLACEMENT_NODES_MAX).map(found).collect()
}

/// A node's label; 0 if it is not known.
pub fn label(metadata: &MetadataState, node: NodeUuid) -> u64 {
    metadata.nodes().get(&node).map_or(0, |node| node.label.0)
}
