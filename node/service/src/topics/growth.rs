//! Adds partitions to a topic. One function in `node/core` decides whether that is possible, so a
//! validate-only request gets the same result as a real one.

use node_core::ids::{NodeLabel, TopicName};
use node_core::metadata::{AddPartitions, MetadataCommand, MetadataOutcome};
use tokio::time::Instant;

use super::creation::assignment;
use super::settings::check_partitions;
use super::{Created, Repeat, Topic, await_leaders, memory, propose};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext, names, route};
use node_runtime::limits;
use node_runtime::metrics::InFlight;

/// A request to add partitions to a topic.
#[derive(Debug)]
pub struct MorePartitions {
    topic: TopicName,
    /// The new total.
    partitions: u32,
    /// The nodes of each new partition; empty: the cluster chooses them.
    nodes: Vec<Vec<NodeLabel>>,
}

/// A validated request to add partitions.
pub struct Growth {
    add: AddPartitions,
    command: MetadataCommand,
    reserved: InFlight,
    /// The topic's current number of partitions.
    pub partitions_now: u32,
}

impl MorePartitions {
    /// `partitions` is the new total, including the existing ones.
    pub fn new(topic: &str, partitions: u32) -> ApiResult<Self> {
        Ok(Self { topic: names::topic(topic)?, partitions, nodes: Vec::new() })
    }

    /// Sets an explicit replica assignment. The first node of each list is the preferred leader.
    pub fn on_nodes(self, nodes: Vec<Vec<NodeLabel>>) -> Self {
        Self { nodes, ..self }
    }
}

/// Validates a request to add partitions. Changes nothing.
pub async fn check_growth(
    ctx: &RequestContext,
    request: ApiResult<MorePartitions>,
) -> Result<Growth, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let MorePartitions { topic: name, partitions, nodes } = request?;
    ctx.allow(Operation::Alter, access::topic(&name))?;
    let metadata =
        route::fresh_metadata(&cluster_node, Instant::now() + limits::CALL_WITHIN).await?;
    let topic = metadata.topics().get(&name);
    let topic = topic.ok_or_else(|| ApiError::unknown_topic(name.as_str()))?;
    check_partitions(&topic.config, partitions)?;
    let add = AddPartitions { name, id: topic.id, partitions };
    let assignment = assignment(&metadata, &nodes)?;
    let possible = metadata.may_add_assigned_partitions(&add, assignment.as_ref());
    let command = match assignment {
        Some(assignment) => MetadataCommand::AddAssignedPartitions(add.clone(), assignment),
        None => MetadataCommand::AddPartitions(add.clone()),
    };
    let possible = metadata.admits(&command).and(possible);
    possible.map_err(|refused| ApiError::of_topic_outcome(refused, add.name.as_str()))?;
    // The cluster adds one node to an even number, as it does for a new topic.
    let replicas = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    if nodes.first().is_some_and(|nodes| nodes.len() != replicas && (nodes.len() | 1) != replicas) {
        return Err(ApiError::assignment(&format!("each partition needs {replicas} nodes")));
    }
    let partitions_now = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let more = partitions.saturating_sub(partitions_now);
    let reserved = memory::reserve(&cluster_node, &metadata, &command, more)?;
    Ok(Growth { add, command, reserved, partitions_now })
}

/// Adds the partitions, and waits for them to elect leaders, until the deadline. Idempotent.
pub async fn grow(ctx: &RequestContext, growth: Growth) -> Result<Topic, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let Growth { add: AddPartitions { name, id, partitions }, command, reserved, .. } = growth;
    let grown = async {
        match propose(&cluster_node, command, Repeat::Harmless, deadline).await? {
            MetadataOutcome::PartitionsAdded => Ok(()),
            other => Err(ApiError::of_topic_outcome(other, name.as_str())),
        }
    };
    let what = format!("grow to {partitions} partitions");
    ctx.run_audited(Operation::Alter, access::topic(&name), what, Box::pin(grown)).await?;
    drop(reserved);
    let created = Created { id, partitions, what: "the creation of the partitions" };
    await_leaders(&cluster_node, &name, created, deadline).await
}
