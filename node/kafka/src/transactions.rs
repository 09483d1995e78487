//! The requests of a transactional producer. Its batches are in `produce`.

use std::sync::Arc;

use futures::FutureExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, ApiKey, EndTxnRequest, EndTxnResponse, InitProducerIdRequest,
    OffsetCommitRequest, ProducerId, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use node_core::metadata::MetadataState;
use node_core::transactions::{Decision, KafkaAction, Outcome, Refusal, Session};
use tokio::time::Instant;

use super::api::{PendingResponse, Request, RequestError};
use super::groups::allowed_partitions;
use super::{admin, errors, group_offsets, transaction_admin};
use node_runtime::limits;
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::transactions::{self, TransactionalWrite};
use node_service::{ApiResult, RequestContext, names};

/// From this version on, EndTxn raises the epoch and TxnOffsetCommit enlists its group.
const KIP_890_PART_2: i16 = 5;

pub(super) fn handle(
    ctx: Arc<RequestContext>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    let version = request.version;
    Ok(match request.api.key {
        ApiKey::AddPartitionsToTxn => {
            let body = request.decode()?;
            async move { request.respond(&add_partitions(&ctx, body, version).await) }.boxed()
        }
        ApiKey::AddOffsetsToTxn => {
            let body = request.decode()?;
            async move { request.respond(&add_offsets(&ctx, body, version).await) }.boxed()
        }
        ApiKey::TxnOffsetCommit => {
            let body = request.decode()?;
            async move { request.respond(&commit_offsets(&ctx, body, version).await) }.boxed()
        }
        ApiKey::EndTxn => {
            let body = request.decode()?;
            async move { request.respond(&end(&ctx, body, version).await) }.boxed()
        }
        ApiKey::ListTransactions => {
            let body = request.decode()?;
            async move { request.respond(&transaction_admin::list(&ctx, body).await) }.boxed()
        }
        ApiKey::DescribeTransactions => {
            let body = request.decode()?;
            async move { request.respond(&transaction_admin::describe(&ctx, body).await) }.boxed()
        }
        ApiKey::WriteTxnMarkers => {
            let body = request.decode()?;
            async move { request.respond(&transaction_admin::abort(&ctx, body).await) }.boxed()
        }

        _ => return admin::handle(ctx, request),
    })
}

pub(super) async fn init(
    ctx: &RequestContext,
    id: &str,
    request: &InitProducerIdRequest,
    version: i16,
) -> Result<(ProducerId, i16), ResponseError> {
    let timeout_ms = u32::try_from(request.transaction_timeout_ms).unwrap_or(0);
    let refused = |error| errors::of_transaction(error, version >= 4);
    if timeout_ms == 0 || !allows_timeout(ctx, timeout_ms).await.map_err(refused)? {
        return Err(ResponseError::InvalidTransactionTimeout);
    }
    // A new producer of @platformatic/kafka sends id 0 instead of -1. Allocated ids begin at 1.
    let own = Session::new(request.producer_id.0, request.producer_epoch)
        .filter(|session| session.producer.0 != 0);
    execute(ctx, id, KafkaAction::Init { timeout_ms, own }).await.map_err(refused)
}

/// A refusal ends the producer, so it needs current metadata: the limit may just have been raised.
async fn allows_timeout(ctx: &RequestContext, timeout_ms: u32) -> ApiResult<bool> {
    let allows = |metadata: Arc<MetadataState>| {
        u64::from(timeout_ms) <= metadata.settings().transaction_timeout_ms_max()
    };
    let (node, deadline) = (ctx.local_node()?, Instant::now() + limits::CALL_WITHIN);
    Ok(allows(node.metadata()) || allows(node.fresh_metadata(deadline).await?))
}

pub(super) fn session_out(Session { producer, epoch }: Session) -> (ProducerId, i16) {
    (ProducerId(producer.0.cast_signed()), epoch.0.cast_signed())
}

/// As in Kafka, no partition is added if one of them can't be.
async fn add_partitions(
    ctx: &RequestContext,
    request: AddPartitionsToTxnRequest,
    version: i16,
) -> AddPartitionsToTxnResponse {
    let topics = &request.v3_and_below_topics;
    let mut partitions = Vec::new();
    let added = async {
        let id = names::transactional_id(&request.v3_and_below_transactional_id)?;
        ctx.allow(Operation::Write, access::transactional_id(&id))?;
        let named = Vec::from_iter(topics.iter().map(|it| (&it.name, it.partitions.clone())));
        partitions = allowed_partitions(ctx, Operation::Write, &named).await?;
        let metadata = ctx.local_node()?.metadata();
        let groups = partitions.iter().map(|name| {
            name.as_ref().ok().and_then(|name| metadata.partition_group(&name.topic, name.number))
        });
        let Some(participants) = groups.collect() else {
            return Ok(ResponseError::OperationNotAttempted.code());
        };
        let session =
            session(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch)?;
        transactions::execute(ctx, id, KafkaAction::Enlist { session, participants })
            .await
            .map(|_| 0)
    };
    let code = added.await.unwrap_or_else(|error| code_of(error, version));
    let mut codes = partitions.into_iter().map(Result::err);
    let results = topics.iter().map(|topic| {
        let results = topic.partitions.iter().map(|number| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*number)
                .with_partition_error_code(codes.next().flatten().unwrap_or(code))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(results.collect())
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results.collect())
}

async fn add_offsets(
    ctx: &RequestContext,
    request: AddOffsetsToTxnRequest,
    version: i16,
) -> AddOffsetsToTxnResponse {
    let added = async {
        let group = names::group(&request.group_id)?;
        ctx.allow_reading(&group, [])?;
        let participants = Vec::from_iter(ctx.local_node()?.group_coordinator(&group));
        let session = session(request.producer_id, request.producer_epoch)?;
        execute(ctx, &request.transactional_id, KafkaAction::Enlist { session, participants }).await
    };
    let code = added.await.map_or_else(|error| code_of(error, version), |_| 0);
    AddOffsetsToTxnResponse::default().with_error_code(code)
}

/// Handles the request as an OffsetCommit, which has the same fields.
async fn commit_offsets(
    ctx: &RequestContext,
    request: TxnOffsetCommitRequest,
    version: i16,
) -> TxnOffsetCommitResponse {
    let transaction = names::transactional_id(&request.transactional_id).and_then(|id| {
        let write = TransactionalWrite { id, enlists: version >= KIP_890_PART_2 };
        Ok(Some((write, session(request.producer_id, request.producer_epoch)?)))
    });
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(partition.partition_index)
                .with_committed_offset(partition.committed_offset)
                .with_committed_leader_epoch(partition.committed_leader_epoch)
                .with_committed_metadata(partition.committed_metadata)
        });
        OffsetCommitRequestTopic::default()
            .with_name(topic.name)
            .with_partitions(partitions.collect())
    });
    // A member that has lost its generation must not pass as a client that names no member.
    let generation = request.generation_id_or_member_epoch.max(if request.member_id.is_empty() {
        -1
    } else {
        0
    });
    let commit = OffsetCommitRequest::default()
        .with_group_id(request.group_id)
        .with_generation_id_or_member_epoch(generation)
        .with_member_id(request.member_id)
        .with_group_instance_id(request.group_instance_id)
        .with_topics(topics.collect());
    let topics =
        group_offsets::commit(ctx, commit, transaction).await.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                // Producers know only the errors of classic groups.
                let is_stale = partition.error_code == ResponseError::StaleMemberEpoch.code();
                let code = if is_stale {
                    ResponseError::IllegalGeneration.code()
                } else {
                    partition.error_code
                };
                TxnOffsetCommitResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code)
            });
            TxnOffsetCommitResponseTopic::default()
                .with_partitions(partitions.collect())
                .with_name(topic.name)
        });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

async fn end(ctx: &RequestContext, request: EndTxnRequest, version: i16) -> EndTxnResponse {
    let (decision, raises_epoch) =
        (Decision::commit_if(request.committed), version >= KIP_890_PART_2);
    let ended = async {
        let session = session(request.producer_id, request.producer_epoch)?;
        let action = KafkaAction::End { session, decision, raises_epoch };
        let next = execute(ctx, &request.transactional_id, action).await?;
        // A timeout or an operator has aborted first, and raised the epoch. Older responses can't
        // carry the new one, so after a success the producer would fail and abort for ever.
        if !raises_epoch && next != session_out(session) {
            return Err(Refusal::Fenced.into());
        }
        Ok(next)
    };
    match ended.await {
        Ok((id, epoch)) => {
            EndTxnResponse::default().with_producer_id(id).with_producer_epoch(epoch)
        }
        Err(error) => EndTxnResponse::default().with_error_code(code_of(error, version)),
    }
}

/// Returns the producer's next session, if the action gives it one.
async fn execute(
    ctx: &RequestContext,
    id: &str,
    action: KafkaAction,
) -> ApiResult<(ProducerId, i16)> {
    Ok(match transactions::execute(ctx, names::transactional_id(id)?, action).await? {
        Outcome::Session(session) => session_out(session),
        _ => (ProducerId(-1), -1),
    })
}

fn session(id: ProducerId, epoch: i16) -> ApiResult<Session> {
    Ok(Session::new(id.0, epoch).ok_or(Refusal::UnknownProducer)?)
}

fn code_of(error: ApiError, version: i16) -> i16 {
    errors::of_transaction(error, version >= 2).code()
}
