//! The calls that verify a topic and prove events.
//!
//! - `erasure`: erases a key; `copies`: the other topics that have its events.
//! - `concerns`: the findings for the health check; `repairs`: the events of `_repairs`.
//! - `ancestors`: proofs of restored topics.

mod ancestors;
mod concerns;
pub(crate) mod copies;
mod erasure;
pub(crate) mod repairs;

use std::sync::Arc;

use node_core::features::FeatureLevel;
use node_core::ids::TopicName;
use node_core::metadata::{MetadataCommand, MetadataState, SigningKey};
use quipu_proof::Head;
use quipu_proto::v1::{self, ErrorCode};
use tokio::time::Instant;

pub(crate) use self::concerns::concerns;
pub use self::copies::declare_copies;
pub use self::erasure::{erase, erase_tag, list_erased_keys};
use crate::access::{self, Operation, Resource};
use crate::error::ApiError;
use crate::topics::{Repeat, propose};
use crate::{ApiResult, RequestContext, names, route};
use node_partition::{ProofQuery, ProveError};
use node_replica::cluster_node::ClusterNode;
use node_runtime::env::random_bytes;
use node_runtime::limits;

pub async fn describe(ctx: &RequestContext) -> ApiResult<v1::DescribeIntegrityResponse> {
    ctx.allow(Operation::Describe, Resource::CLUSTER)?;
    let node = ctx.cluster_node()?;
    // Without a majority, what this node knows is better than nothing.
    drop(node.fresh_metadata(Instant::now() + limits::ACCESS_CALL_WITHIN).await);
    check_level(&node.metadata())?;
    let mut response = node.lifecycle().survey(None).await.describe(&node.metadata());
    response
        .erasures
        .iter_mut()
        .for_each(|erasure| node.backups().status().describe_in_store(erasure));
    Ok(response)
}

/// The caller has checked the permission.
pub async fn verify(ctx: &RequestContext, topic: &str) -> ApiResult<v1::DescribeIntegrityResponse> {
    let node = ctx.cluster_node()?;
    let metadata =
        metadata_with(&node, &names::topic(topic)?, Instant::now() + limits::CALL_WITHIN).await?;
    Ok(node.lifecycle().survey(Some(topic)).await.describe(&metadata))
}

/// Signs a head of a partition that this node leads.
pub async fn prove(
    ctx: &RequestContext,
    request: &v1::ProveRequest,
) -> ApiResult<v1::ProveResponse> {
    let (node, name) = (ctx.cluster_node()?, names::partition(&request.topic, request.partition)?);
    ctx.allow(Operation::Read, access::topic(&name.topic))?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let metadata = metadata_with(&node, &name.topic, deadline).await?;
    let (topic, record) = (name.topic.to_string(), &metadata.topics()[&name.topic]);
    if !record.config.has_proofs() {
        let advice =
            format!("topic {topic} has no proofs; run `quipu topic set {topic} proofs=on`");
        return Err(ApiError::new(ErrorCode::InvalidArgument, advice));
    }
    let partition = route::leader_partition(&node, &name, deadline).await?;
    if !partition.leads() || !record.partitions.contains(&partition.group()) {
        let leader = route::leader_address(&node, partition.group(), None);
        return Err(ApiError::not_leader(&name.to_string(), leader));
    }
    let key = signing_key(&node, deadline).await?;
    let query = ProofQuery { offset: request.offset, since_size: request.since_size, deadline };
    let proved = ancestors::prove(&partition, name.number, &record.lineage, query).await;
    let mut proof = proved.map_err(|error| match &error {
        ProveError::Read(failure) => {
            ApiError::of_deleted(failure, &name.to_string(), partition.view().log_start)
                .unwrap_or_else(|| ApiError::of_read(failure, &name.to_string(), None))
        }
        ProveError::Behind { .. } => {
            let why = partition
                .cleaner()
                .clean_failure()
                .map_or("ask again".to_owned(), |it| it.to_string());
            ApiError::new(ErrorCode::TimedOut, format!("{name}: {error}; {why}"))
        }
        ProveError::NoEvent { .. } | ProveError::NotYet { .. } | ProveError::NoHead { .. } => {
            ApiError::invalid(format!("{name}: {error}"))
        }
    })?;
    let (topic_id, time_ms) = (record.id.0.to_string(), node.clock().now_ms());
    proof.head =
        Head { topic, topic_id, partition: name.number, time_ms, ..proof.head }.signed(&key.0);
    Ok(v1::ProveResponse { json: serde_json::to_string(&proof).expect("a proof has no maps") })
}

async fn signing_key(node: &ClusterNode, deadline: Instant) -> ApiResult<SigningKey> {
    if node.metadata().signing_key().is_none() {
        let command = MetadataCommand::InitSigningKey(SigningKey(random_bytes()));
        propose(node, command, Repeat::Harmless, deadline).await?;
        route::fresh_metadata(node, deadline).await?;
    }
    node.metadata().signing_key().ok_or_else(|| ApiError::internal("there is no signing key"))
}

/// The newest metadata, which has the topic and the feature level.
async fn metadata_with(
    node: &ClusterNode,
    topic: &TopicName,
    deadline: Instant,
) -> ApiResult<Arc<MetadataState>> {
    let metadata = route::fresh_metadata(node, deadline).await?;
    check_level(&metadata)?;
    metadata.topics().get(topic).ok_or_else(|| ApiError::unknown_topic(topic.as_str()))?;
    Ok(metadata)
}

fn check_level(metadata: &MetadataState) -> ApiResult<()> {
    let needed = FeatureLevel::BLOCKS;
    if metadata.level() < needed { Err(ApiError::level_too_low(needed)) } else { Ok(()) }
}
