//! The calls that erase a key, verify a topic and prove events.
//!
//! - `concerns`: their findings for the health check; `repairs`: the events of `_repairs`.
//! - `ancestors`: proofs of restored topics.

mod ancestors;
mod concerns;
pub(crate) mod repairs;

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::try_join_all;
use node_core::features::FeatureLevel;
use node_core::ids::TopicName;
use node_core::metadata::{
    Erase, EraseRelatives, MetadataCommand, MetadataOutcome, MetadataState, SigningKey,
    salt_of_name,
};
use node_core::partition::KeyDigest;
use quipu_proof::Head;
use quipu_proto::v1::{self, ErrorCode};
use tokio::time::{Instant, sleep};

pub(crate) use self::concerns::concerns;
use crate::access::{self, Operation, Resource};
use crate::error::ApiError;
use crate::topics::{Repeat, propose};
use crate::{ApiResult, RequestContext, names, route};
use node_replica::cluster_node::ClusterNode;
use node_replica::partition::{ProofQuery, ProveError};
use node_runtime::env::random_bytes;
use node_runtime::limits;

/// Begins an erasure, and returns once every partition hides the key. The audit never gets the key.
pub async fn erase(ctx: &RequestContext, request: &v1::EraseRequest) -> ApiResult<v1::Erasure> {
    let (node, topic) = (ctx.cluster_node()?, names::topic(&request.topic)?);
    let requested_ms = node.clock().now_ms();
    let erased = async {
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let (id, requests) = loop {
            let metadata = metadata_with(&node, &topic, deadline).await?;
            let (command, requests) = erase_command(&metadata, &topic, request, requested_ms);
            for relative in &requests[1..] {
                ctx.allow(Operation::Delete, access::topic(&relative.topic))?;
            }
            match propose(&node, command, Repeat::Harmless, deadline).await? {
                MetadataOutcome::ErasureBegun { id } => break (id, requests),
                MetadataOutcome::SettingsStale if Instant::now() < deadline => {}
                MetadataOutcome::SettingsStale => return Err(ApiError::too_late("the erasure")),
                refused => return Err(ApiError::of_outcome(refused, topic.as_str())),
            }
        };
        let hidden =
            (id..).zip(&requests).map(|(id, it)| wait_until_hidden(&node, id, it, deadline));
        // A restore hides the key once the backup has the erasure.
        let (hidden, ()) = futures::join!(try_join_all(hidden), node.try_to_back_up());
        let mut erasure = hidden?.swap_remove(0);
        erasure.relatives.extend(requests[1..].iter().map(|it| it.topic.to_string()));
        node.describe_in_store(&mut erasure);
        Ok(erasure)
    };
    let what = format!("erase a key, requested_ms={requested_ms}");
    ctx.run_audited(
        Operation::Delete,
        access::topic(&topic),
        what,
        ctx.unless_stopped(erased).boxed(),
    )
    .await
}

pub async fn describe(ctx: &RequestContext) -> ApiResult<v1::DescribeIntegrityResponse> {
    ctx.allow(Operation::Describe, Resource::CLUSTER)?;
    let node = ctx.cluster_node()?;
    // Without a majority, what this node knows is better than nothing.
    drop(node.fresh_metadata(Instant::now() + limits::ACCESS_CALL_WITHIN).await);
    check_level(&node.metadata())?;
    let mut response = node.survey_integrity(None).await.describe(&node.metadata());
    response.erasures.iter_mut().for_each(|erasure| node.describe_in_store(erasure));
    Ok(response)
}

/// The caller has checked the permission.
pub async fn verify(ctx: &RequestContext, topic: &str) -> ApiResult<v1::DescribeIntegrityResponse> {
    let node = ctx.cluster_node()?;
    let metadata =
        metadata_with(&node, &names::topic(topic)?, Instant::now() + limits::CALL_WITHIN).await?;
    Ok(node.survey_integrity(Some(topic)).await.describe(&metadata))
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
        ProveError::Read(failure) => ApiError::of_read(failure, &name.to_string(), None),
        ProveError::Behind { .. } => {
            let why = partition.clean_failure().map_or("ask again".to_owned(), |it| it.to_string());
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

/// Also returns its request for each topic that it reaches; that of `topic` is the first.
fn erase_command(
    metadata: &MetadataState,
    topic: &TopicName,
    request: &v1::EraseRequest,
    requested_ms: u64,
) -> (MetadataCommand, Vec<Erase>) {
    let relatives = metadata.relatives(topic);
    let requests = Vec::from_iter(relatives.iter().map(|(name, record)| Erase {
        topic: (*name).clone(),
        topic_id: record.id,
        partitions: u32::try_from(record.partitions.len()).unwrap_or(u32::MAX),
        key: KeyDigest::of(record.salt(), &request.key),
        requested_ms,
        within_ms: if request.now { 0 } else { metadata.settings().erase_within_ms() },
    }));
    if metadata.level() < FeatureLevel::BACKUP_RECORD {
        return (MetadataCommand::Erase(requests[0].clone()), requests);
    }
    let salts = relatives[0].1.names(topic).into_iter().map(salt_of_name);
    let names = salts.map(|salt| (salt, KeyDigest::of(salt, &request.key))).collect();
    (
        MetadataCommand::EraseRelatives(EraseRelatives { requests: requests.clone(), names }),
        requests,
    )
}

/// Waits for a commit in each partition, and until the deadline also for the replicas that lag.
async fn wait_until_hidden(
    node: &ClusterNode,
    id: u64,
    erase: &Erase,
    deadline: Instant,
) -> ApiResult<v1::Erasure> {
    loop {
        let (survey, metadata) = (node.survey_integrity(None).await, node.metadata());
        let (visible, all_hide) = survey.hiding(id, erase);
        let is_late = Instant::now() + limits::CLEANER_INTERVAL >= deadline;
        // It is deleted, or its restore finishes only when its partitions hide the key.
        let is_unread =
            metadata.topics().get(&erase.topic).is_none_or(|it| it.id != erase.topic_id);
        match metadata.erasures().get(&id) {
            Some(erasure)
                if erasure.done_ms.is_some()
                    || is_unread
                    || (visible == 0 && (all_hide || is_late)) =>
            {
                return Ok(survey.describe_erasure(&metadata, id, erasure));
            }
            _ if is_late => {
                let what =
                    format!("erasure {id}, which goes on and waits for {visible} partitions,");
                return Err(ApiError::outcome_unknown(&what, false));
            }
            _ => sleep(limits::INTEGRITY_POLL).await,
        }
    }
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
