//! More partitions for a topic. Which a topic can have is decided in `node/core`, by the same
//! function whether it is asked for or carried out.

use node_core::ids::{NodeLabel, TopicName};
use node_core::metadata::{AddPartitions, MetadataCommand, MetadataOutcome};
use tokio::time::Instant;

use super::creation::assignment;
use super::{Made, Repeat, Topic, propose, served};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext, names, route};
use node_runtime::limits;

/// More partitions for a topic.
#[derive(Debug)]
pub struct MorePartitions {
    topic: TopicName,
    /// How many it has then.
    partitions: u32,
    /// The nodes of each new partition; empty: the cluster chooses them.
    nodes: Vec<Vec<NodeLabel>>,
}

/// What more partitions would change.
pub struct Growth {
    add: AddPartitions,
    command: MetadataCommand,
    /// How many the topic has.
    pub partitions_now: u32,
}

impl MorePartitions {
    /// The topic has so many then, those of before included.
    pub fn new(topic: &str, partitions: u32) -> ApiResult<Self> {
        Ok(Self { topic: names::topic(topic)?, partitions, nodes: Vec::new() })
    }

    /// Puts each new partition on the nodes of its list, of which the first should lead it.
    pub fn on_nodes(self, nodes: Vec<Vec<NodeLabel>>) -> Self {
        Self { nodes, ..self }
    }
}

/// Whether a topic can get more partitions. Changes nothing.
pub async fn check_growth(
    ctx: &RequestContext,
    asked: ApiResult<MorePartitions>,
) -> Result<Growth, ApiError> {
    let member = ctx.member()?;
    let MorePartitions { topic: name, partitions, nodes } = asked?;
    ctx.allow(Operation::Alter, access::topic(&name))?;
    let metadata = route::fresh_metadata(&member, Instant::now() + limits::CALL_WITHIN).await?;
    let topic = metadata.topics().get(&name);
    let topic = topic.ok_or_else(|| ApiError::unknown_topic(name.as_str()))?;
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
    Ok(Growth { add, command, partitions_now })
}

/// Gives a topic more partitions, and waits for their leaders as long as there is time. Harmless if
/// it has them already.
pub async fn grow(ctx: &RequestContext, growth: Growth) -> Result<Topic, ApiError> {
    let member = ctx.member()?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let Growth { add: AddPartitions { name, id, partitions }, command, .. } = growth;
    let grown = async {
        match propose(&member, command, Repeat::Harmless, deadline).await? {
            MetadataOutcome::PartitionsAdded => Ok(()),
            other => Err(ApiError::of_topic_outcome(other, name.as_str())),
        }
    };
    let what = format!("grow to {partitions} partitions");
    ctx.act((Operation::Alter, access::topic(&name)), what, Box::pin(grown)).await?;
    let made = Made { id, partitions, what: "the creation of the partitions" };
    served(&member, &name, made, deadline).await
}
