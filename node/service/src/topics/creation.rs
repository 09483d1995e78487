//! Creates topics. One function in `node/core` decides whether a topic can be created, so a
//! validate-only request gets the same result as a real one.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::ids::{NodeLabel, TopicId, TopicName};
use node_core::limits::TOPIC_PARTITIONS_MAX;
use node_core::metadata::{
    Assignment, CreateTopic, MetadataCommand, MetadataOutcome, MetadataState, NodeState,
};
use node_core::settings::{Edit, Overrides};
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use tokio::time::Instant;

use super::settings::{check_level, check_partitions, invalid_config, is_dropped};
use super::{Created, Repeat, Topic, await_leaders, formed_metadata, memory, propose};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext, names};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// A request to create a topic.
#[derive(Debug)]
pub struct NewTopic {
    name: TopicName,
    /// `None`: the cluster's `num.partitions`.
    partitions: Option<u32>,
    replication_factor: u32,
    edits: Vec<Edit>,
    /// The nodes of each partition; empty: the cluster chooses them.
    nodes: Vec<Vec<NodeLabel>>,
}

/// The topic that a request would create.
#[derive(Debug)]
pub struct Planned {
    pub id: TopicId,
    pub partitions: u32,
    pub replication_factor: u32,
    pub config: TopicConfig,
}

impl NewTopic {
    /// A replication factor of 0 means three if the cluster has three nodes, and otherwise one.
    /// Settings without an edit get the cluster's defaults.
    pub fn new(
        name: &str,
        partitions: Option<u32>,
        replication_factor: u32,
        edits: Vec<Edit>,
    ) -> ApiResult<Self> {
        let name = names::topic(name)?;
        if let Some(wanted) = partitions.filter(|count| !(1..=TOPIC_PARTITIONS_MAX).contains(count))
        {
            let refused =
                MetadataOutcome::InvalidPartitions { wanted, limit: TOPIC_PARTITIONS_MAX };
            return Err(ApiError::of_topic_outcome(refused, name.as_str()));
        }
        Ok(Self { name, partitions, replication_factor, edits, nodes: Vec::new() })
    }

    /// Sets an explicit replica assignment. The first node of each list is the preferred leader.
    pub fn on_nodes(self, nodes: Vec<Vec<NodeLabel>>) -> Self {
        Self { nodes, ..self }
    }
}

/// Creates a topic, and waits for its partitions to elect leaders, until the deadline.
pub async fn create(ctx: &RequestContext, request: ApiResult<NewTopic>) -> Result<Topic, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let request = request?;
    let count =
        request.partitions.unwrap_or(cluster_node.metadata().settings().partitions_default());
    let what = format!("create with {count} partitions");
    let created = create_in(&cluster_node, &request).boxed();
    ctx.run_audited(Operation::Create, access::topic(&request.name), what, created).await
}

/// Checks all that [`create`] checks. Changes nothing.
pub async fn check_creation(
    ctx: &RequestContext,
    request: ApiResult<NewTopic>,
) -> Result<Planned, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let request = request?;
    ctx.allow(Operation::Create, access::topic(&request.name))?;
    let metadata = formed_metadata(&cluster_node, Instant::now() + limits::CALL_WITHIN).await?;
    let (planned, command) = plan(&cluster_node, &metadata, &request)?;
    memory::reserve(&cluster_node, &metadata, &command, planned.partitions).map(|_| planned)
}

async fn create_in(cluster_node: &ClusterNode, request: &NewTopic) -> Result<Topic, ApiError> {
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let metadata = formed_metadata(cluster_node, deadline).await?;
    let (Planned { id, partitions, .. }, command) = plan(cluster_node, &metadata, request)?;
    let reserved = memory::reserve(cluster_node, &metadata, &command, partitions)?;
    // A retry is safe: the topic id distinguishes it from a second topic of the same name.
    match propose(cluster_node, command, Repeat::Harmless, deadline).await? {
        MetadataOutcome::TopicCreated => {}
        other => return Err(ApiError::of_topic_outcome(other, request.name.as_str())),
    }
    drop(reserved);
    if metadata.level() < FeatureLevel::SETTINGS && request.edits.iter().any(is_dropped) {
        let topic = request.name.as_str();
        tracing::warn!(topic, "settings without effect are not stored before feature level 5");
    }
    let created = Created { id, partitions, what: "the creation of the topic" };
    await_leaders(cluster_node, &request.name, created, deadline).await
}

fn plan(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    request: &NewTopic,
) -> Result<(Planned, MetadataCommand), ApiError> {
    let refused = |outcome| ApiError::of_topic_outcome(outcome, request.name.as_str());
    // Checked BEFORE the settings: programs that create their topics at each start ignore this
    // error.
    if let Some(topic) = metadata.topics().get(&request.name) {
        return Err(refused(MetadataOutcome::TopicExists { id: topic.id }));
    }
    let mut config =
        TopicConfig::of_new_topic(&request.edits, metadata.settings(), metadata.level())
            .map_err(|error| invalid_config(&error))?;
    check_level(metadata, &config)?;
    if metadata.level() < FeatureLevel::SETTINGS {
        config.overrides = Overrides::default();
    }
    let id = TopicId(node_runtime::env::random_uuid());
    let default = if config.has_tags() { 1 } else { metadata.settings().partitions_default() };
    let partitions = request.partitions.unwrap_or(default);
    check_partitions(&config, partitions)?;
    let create = CreateTopic {
        name: request.name.clone(),
        id,
        partitions,
        replication_factor: request.replication_factor,
        config: config.clone(),
        time: EntryTime::from_ms(cluster_node.clock().now_ms()),
    };
    let assignment = assignment(metadata, &request.nodes)?;
    let possible = metadata.may_create_topic(&create, assignment.as_ref());
    let command = match assignment {
        Some(assignment) => MetadataCommand::CreateAssignedTopic(create, assignment),
        None => MetadataCommand::CreateTopic(create),
    };
    let replication_factor = metadata.admits(&command).and(possible).map_err(refused)?;
    Ok((Planned { id, partitions, replication_factor, config }, command))
}

/// Validates a replica assignment and resolves its labels. Returns `None` if `lists` is empty.
pub(super) fn assignment(
    metadata: &MetadataState,
    lists: &[Vec<NodeLabel>],
) -> Result<Option<Assignment>, ApiError> {
    let Some(first) = lists.first() else { return Ok(None) };
    let uuid = |label: &NodeLabel| match metadata.node_by_label(*label) {
        Some((uuid, node)) if node.node_state != NodeState::Removing => Ok(uuid),
        _ => Err(ApiError::assignment(&format!("node {label} is unknown, or is being removed"))),
    };
    let nodes = |labels: &Vec<NodeLabel>| {
        if labels.is_empty() || labels.len() != first.len() {
            return Err(ApiError::assignment(
                "each partition needs the same number of nodes, from 1",
            ));
        }
        if labels.iter().collect::<BTreeSet<_>>().len() < labels.len() {
            return Err(ApiError::assignment("a partition names one node twice"));
        }
        labels.iter().map(uuid).collect::<ApiResult<Vec<_>>>()
    };
    lists.iter().map(nodes).collect::<ApiResult<Vec<_>>>().map(|lists| Some(Assignment(lists)))
}
