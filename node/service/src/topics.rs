//! Lists, describes and deletes topics.
//!
//! `creation` creates topics, `growth` adds partitions, and `settings` reads and changes the
//! settings of topics and the cluster.

mod creation;
mod growth;
mod memory;
pub mod settings;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use node_core::ids::{GroupId, NodeLabel, TopicId, TopicName};
use node_core::limits::{SETTINGS_BYTES_MAX, SETTINGS_SCOPES_MAX};
use node_core::metadata::{
    GroupRecord, Lineage, MetadataCommand, MetadataOutcome, MetadataState, TopicRecord,
};
use node_core::topic_config::TopicConfig;
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

pub use self::creation::{NewTopic, Planned, check_creation, create};
pub use self::growth::{MorePartitions, check_growth, grow};
use super::error::ApiError;
use super::{ApiResult, RequestContext, backup, route};
use crate::access::{self, Operation};
use node_raft::RaftGroupError;
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// A topic as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    pub name: TopicName,
    pub id: TopicId,
    pub lineage: Arc<Lineage>,
    pub replication_factor: u32,
    pub config: TopicConfig,
    /// Indexed by partition number.
    pub partitions: Vec<PartitionInfo>,
}

/// A partition's leader and replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionInfo {
    pub group: GroupId,
    /// `None` during an election, and while the leader is dead.
    pub leader: Option<Leader>,
    /// The nodes that have a replica; the one that should lead comes first.
    pub replicas: Vec<NodeLabel>,
}

/// A partition's leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// `None` if the leader's node is not in this node's metadata yet.
    pub node: Option<NodeLabel>,
    /// "host:port"; `None` in the same case.
    pub address: Option<String>,
    pub epoch: u64,
}

/// An entry in the list of topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSummary {
    pub name: TopicName,
    pub partition_count: u32,
    pub replication_factor: u32,
}

/// Whether a command is idempotent, and so may be proposed again after an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    Harmless,
    Harmful,
}

impl ApiError {
    /// The client's replica assignment for new partitions is invalid.
    pub fn assignment(reason: &str) -> Self {
        Self::new(ErrorCode::InvalidReplication, format!("assignment: {reason}"))
    }

    /// Converts the outcome of a rejected command that creates partitions or changes settings.
    fn of_topic_outcome(outcome: MetadataOutcome, topic: &str) -> Self {
        match outcome {
            MetadataOutcome::NotPlaced { .. } => Self::assignment(
                "each new partition needs as many different nodes as the topic has replicas",
            ),
            MetadataOutcome::SettingsStale => {
                Self::overloaded("others keep changing these settings; try again")
            }
            MetadataOutcome::SettingsFull => Self::new(
                ErrorCode::InvalidConfig,
                format!(
                    "the table of settings is full: it holds {SETTINGS_BYTES_MAX} bytes, and \
                     {SETTINGS_SCOPES_MAX} nodes and groups; delete settings that are not used"
                ),
            ),
            other => Self::of_outcome(other, topic),
        }
    }
}

/// Returns up-to-date metadata, waiting for bootstrap to end: until then it has no feature level.
async fn formed_metadata(
    cluster_node: &ClusterNode,
    deadline: Instant,
) -> Result<Arc<MetadataState>, ApiError> {
    loop {
        let metadata = route::fresh_metadata(cluster_node, deadline).await?;
        if metadata.cluster_id().is_some() {
            return Ok(metadata);
        }
        if Instant::now() + limits::READ_INDEX_RETRY >= deadline {
            return Err(ApiError::of_outcome(MetadataOutcome::NotBootstrapped, ""));
        }
        tokio::time::sleep(limits::READ_INDEX_RETRY).await;
    }
}

/// The result of creating a topic or adding partitions.
struct Created {
    id: TopicId,
    /// The topic now has at least this many partitions.
    partitions: u32,
    /// The name of the operation, for error messages.
    what: &'static str,
}

/// Waits until all partitions of the topic have a leader, or until the deadline, and describes it.
async fn await_leaders(
    cluster_node: &ClusterNode,
    name: &TopicName,
    created: Created,
    deadline: Instant,
) -> Result<Topic, ApiError> {
    let min = usize::try_from(created.partitions).unwrap_or(usize::MAX);
    let is_created =
        |record: &&TopicRecord| record.id == created.id && record.partitions.len() >= min;
    loop {
        let metadata = cluster_node.metadata();
        let topic = metadata.topics().get(name).filter(is_created);
        let is_late = Instant::now() + limits::LEADERS_POLL >= deadline;
        let has_leaders = |topic: &TopicRecord| {
            topic.partitions.iter().all(|group| cluster_node.leader_of(*group).is_some())
        };
        match topic {
            Some(topic) if is_late || has_leaders(topic) => {
                return Ok(describe_record(cluster_node, &metadata, name, topic));
            }
            // The topic was created, but this node has not applied that yet, or it was deleted
            // since.
            None if is_late => {
                return Err(ApiError::outcome_unknown(created.what, false));
            }
            Some(_) | None => tokio::time::sleep(limits::LEADERS_POLL).await,
        }
    }
}

/// Lists all topics, including every change acknowledged before this call.
pub async fn list(ctx: &RequestContext) -> Result<Vec<TopicSummary>, ApiError> {
    let listed = async {
        let cluster_node = ctx.cluster_node()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let metadata = route::fresh_metadata(&cluster_node, deadline).await?;
        let is_visible = ctx.visibility_filter()?;
        let topics = metadata.topics().iter().filter(|(name, _)| is_visible(access::topic(name)));
        let topics = topics.map(|(name, topic)| TopicSummary {
            name: name.clone(),
            partition_count: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: topic.replication_factor,
        });
        Ok(topics.collect())
    };
    ctx.unless_stopped(listed).await
}

/// Describes the topics in the order of their names in the request, checking `operation` on each.
/// One call for several topics costs no more than one for a single topic.
pub async fn describe(
    ctx: &RequestContext,
    operation: Operation,
    request: ApiResult<Vec<TopicName>>,
) -> Result<Vec<Result<Topic, ApiError>>, ApiError> {
    let described = async {
        let cluster_node = ctx.cluster_node()?;
        let names = request?;
        let metadata = metadata_for_clients(&cluster_node, &names).await?;
        let topics = names.iter().map(|name| {
            ctx.allow(operation, access::topic(name))?;
            describe_in(&cluster_node, &metadata, name)
        });
        Ok(topics.collect())
    };
    ctx.unless_stopped(described).await
}

/// Returns fresh metadata if possible, and otherwise the local copy if it has all these topics.
/// Clients look for new leaders this way during a failover, when the metadata group may have no
/// leader either. Only fresh metadata can prove that a topic does not exist.
async fn metadata_for_clients(
    cluster_node: &ClusterNode,
    names: &[TopicName],
) -> Result<Arc<MetadataState>, ApiError> {
    let now = Instant::now();
    let leader = cluster_node.leader_of(GroupId::METADATA);
    let has_leader =
        leader.is_some_and(|(replica, _)| cluster_node.liveness().is_alive(replica.node));
    let wait = if has_leader { limits::METADATA_FRESH_WITHIN } else { Duration::ZERO };
    if let Ok(fresh) = route::fresh_metadata(cluster_node, now + wait).await {
        return Ok(fresh);
    }
    let own = cluster_node.metadata();
    if names.iter().all(|name| own.topics().contains_key(name)) {
        return Ok(own);
    }
    route::fresh_metadata(cluster_node, now + limits::CALL_WITHIN).await
}

fn describe_in(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    name: &TopicName,
) -> Result<Topic, ApiError> {
    let topic = metadata.topics().get(name);
    let topic = topic.ok_or_else(|| ApiError::unknown_topic(name.as_str()))?;
    Ok(describe_record(cluster_node, metadata, name, topic))
}

/// A topic that was deleted.
pub struct Deleted {
    pub id: TopicId,
    /// Set if the cluster's backup may lack its last records.
    pub warning: Option<String>,
}

/// Deletes a topic, and waits until it can't acknowledge appends any more.
pub async fn delete(
    ctx: &RequestContext,
    request: ApiResult<TopicName>,
    timeout: Option<Duration>,
) -> Result<Deleted, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let request = request?;
    let name = request.clone();
    let what = "delete";
    ctx.run_audited(
        Operation::Delete,
        access::topic(&name),
        what,
        delete_in(cluster_node, request, timeout).boxed(),
    )
    .await
}

async fn delete_in(
    cluster_node: Arc<ClusterNode>,
    name: TopicName,
    timeout: Option<Duration>,
) -> Result<Deleted, ApiError> {
    // So that a restore has the topic's last records.
    let arrived = Instant::now();
    let exists = route::fresh_metadata(&cluster_node, arrived + limits::CALL_WITHIN).await?;
    let backup_deadline = backup::wait_deadline(arrived, timeout);
    let warning = match exists.topics().contains_key(&name) {
        true => cluster_node.backups().back_up_topic(&name, backup_deadline).await,
        false => None,
    };
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let metadata = route::fresh_metadata(&cluster_node, deadline).await?;
    let Some(topic) = metadata.topics().get(&name) else {
        // This may be the retry of a deletion whose outcome was unknown.
        let remains = metadata.remains_of(&name).collect();
        return Err(if cluster_node.are_gone(remains, deadline).await {
            ApiError::unknown_topic(name.as_str())
        } else {
            ApiError::topic_not_gone(name.as_str())
        });
    };
    let command = MetadataCommand::DeleteTopic { name: name.clone(), id: topic.id };
    match propose(&cluster_node, command, Repeat::Harmless, deadline).await? {
        // `UnknownTopic` is a success too: the topic with this id is gone for good.
        MetadataOutcome::TopicDeleted | MetadataOutcome::UnknownTopic => {}
        other => return Err(ApiError::of_outcome(other, name.as_str())),
    }
    // Refresh, to include partitions that were added since the lookup.
    let metadata = route::fresh_metadata(&cluster_node, deadline).await;
    let metadata = metadata.map_err(|_| ApiError::topic_not_gone(name.as_str()))?;
    let remains = metadata.remains_of(&name).chain(topic.partitions.iter().copied()).collect();
    if cluster_node.are_gone(remains, deadline).await {
        warning.iter().for_each(|warning| tracing::warn!(warning, "a topic is deleted"));
        Ok(Deleted { id: topic.id, warning })
    } else {
        Err(ApiError::topic_not_gone(name.as_str()))
    }
}

/// Proposes a command to the metadata group. Retries until the deadline during bootstrap, while a
/// deleted topic of the same name still has replicas, and after an unknown outcome if `repeat`
/// allows it.
pub(super) async fn propose(
    cluster_node: &ClusterNode,
    command: MetadataCommand,
    repeat: Repeat,
    deadline: Instant,
) -> Result<MetadataOutcome, ApiError> {
    loop {
        let outcome = cluster_node.propose(command.clone(), deadline).await;
        let may_repeat = match &outcome {
            Ok(outcome) => {
                matches!(outcome, MetadataOutcome::NotBootstrapped | MetadataOutcome::TopicNotGone)
            }
            Err(RaftGroupError::OutcomeUnknown) => repeat == Repeat::Harmless,
            Err(_) => false,
        };
        let in_time = Instant::now() + limits::READ_INDEX_RETRY < deadline;
        if !(may_repeat && in_time) {
            let what = "the change of the metadata";
            return outcome.map_err(|failure| ApiError::of_proposal(failure, what, in_time));
        }
        tokio::time::sleep(limits::READ_INDEX_RETRY).await;
    }
}

fn describe_record(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    name: &TopicName,
    topic: &TopicRecord,
) -> Topic {
    let partitions = topic.partitions.iter();
    let partitions = partitions
        .map(|group| describe_partition(cluster_node, metadata.groups().get(group), *group));
    Topic {
        name: name.clone(),
        id: topic.id,
        lineage: topic.lineage.clone(),
        replication_factor: topic.replication_factor,
        config: topic.config.clone(),
        partitions: partitions.collect(),
    }
}

fn describe_partition(
    cluster_node: &ClusterNode,
    record: Option<&GroupRecord>,
    group: GroupId,
) -> PartitionInfo {
    let leader = cluster_node.live_leader_of(group).map(|(replica, epoch)| Leader {
        node: cluster_node.label_of(replica.node),
        address: cluster_node.address_of(replica.node),
        epoch,
    });
    let replicas = record.map_or(&[][..], |record| &record.replicas).iter();
    let replicas = replicas.filter_map(|replica| cluster_node.label_of(replica.node));
    PartitionInfo { group, leader, replicas: replicas.collect() }
}
