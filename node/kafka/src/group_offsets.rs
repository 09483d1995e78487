//! OffsetCommit and FindCoordinator. OffsetFetch is in `fetch`.

mod fetch;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, OffsetCommitRequest,
    OffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;
use node_core::features::FeatureLevel;
use node_core::groups::{KafkaFields, OffsetCommit};
use node_core::transactions::{Owner, Session};
use quipu_proto::v1::ErrorCode;
use tokio::time::{Instant, sleep};

pub(super) use self::fetch::fetch;
use super::groups::allowed_partitions;
use super::{classic_protocol, errors, metadata};
use node_runtime::limits;
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::groups::{self, ClassicCommit, ClassicGroupError};
use node_service::names::TopicPartition;
use node_service::transactions::TransactionalWrite;
use node_service::{ApiResult, RequestContext, names};

/// The key types of FindCoordinator.
const KEY_OF_GROUP: i8 = 0;
const KEY_OF_TRANSACTION: i8 = 1;
/// The first version of FindCoordinator that has several keys.
const FINDS_MANY: i16 = 4;

type InTransaction = ApiResult<Option<(TransactionalWrite, Session)>>;

pub(super) async fn commit(
    ctx: &RequestContext,
    request: OffsetCommitRequest,
    transaction: InTransaction,
) -> OffsetCommitResponse {
    let (own_codes, committed) = match offsets_of(ctx, &request).await {
        Ok(offsets) => {
            let codes = offsets.iter().map(|offset| offset.as_ref().err().copied()).collect();
            let offsets: Vec<OffsetCommit> = offsets.into_iter().flatten().collect();
            if offsets.is_empty() {
                (codes, Ok(()))
            } else {
                (
                    codes,
                    groups::commit_classic(ctx, commit_of(&request, offsets, transaction)).await,
                )
            }
        }
        Err(error) => (Vec::new(), Err(error.into())),
    };
    let code = committed.err().map_or(0, |error| commit_error(&error).code());
    let mut own_codes = own_codes.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(own_codes.next().flatten().unwrap_or(code))
        });
        let partitions = partitions.collect();
        OffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// Maps the error of a commit. One that is too large or finds the table full gets Kafka's error for
/// a commit that can't be stored, which clients report to the application and don't retry.
fn commit_error(error: &ClassicGroupError) -> ResponseError {
    match error {
        ClassicGroupError::Call(cause)
            if cause.code == ErrorCode::GroupFull || cause.message.starts_with("offsets:") =>
        {
            ResponseError::InvalidCommitOffsetSize
        }
        _ => errors::of_group(error),
    }
}

/// A caller without a generation is not in the group, even if it has a member id or an instance
/// id: it is an operator's tool, or a consumer that assigns partitions to itself.
fn commit_of(
    request: &OffsetCommitRequest,
    offsets: Vec<OffsetCommit>,
    transaction: InTransaction,
) -> ApiResult<ClassicCommit> {
    let OffsetCommitRequest { member_id, group_instance_id, .. } = request;
    let generation = request.generation_id_or_member_epoch;
    let caller = || classic_protocol::caller(member_id, group_instance_id.as_ref(), generation);
    let group = names::group(&request.group_id)?;
    Ok(ClassicCommit {
        group,
        transaction: transaction?,
        offsets,
        caller: (generation >= 0).then(caller).transpose()?,
    })
}

/// Validates each offset of the request, and returns it or its error code.
async fn offsets_of(
    ctx: &RequestContext,
    request: &OffsetCommitRequest,
) -> Result<Vec<Result<OffsetCommit, i16>>, ApiError> {
    ctx.allow_reading(&names::group(&request.group_id)?, [])?;
    let level = ctx.local_node()?.metadata().level();
    let named = request.topics.iter().map(|topic| {
        (
            &topic.name,
            topic.partitions.iter().map(|partition| partition.partition_index).collect::<Vec<_>>(),
        )
    });
    let named: Vec<_> = named.collect();
    let partitions = allowed_partitions(ctx, Operation::Read, &named).await?.into_iter();
    let wanted = request.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.zip(wanted).map(|(name, wanted)| offset_of(&name?, wanted, level)).collect())
}

fn offset_of(
    partition: &TopicPartition,
    wanted: &OffsetCommitRequestPartition,
    level: FeatureLevel,
) -> Result<OffsetCommit, i16> {
    let offset = wanted.committed_offset;
    let kafka = if level >= FeatureLevel::KAFKA_OFFSETS {
        KafkaFields {
            leader_epoch: u32::try_from(wanted.committed_leader_epoch).ok(),
            negative_offset: (offset < 0).then_some(offset),
        }
    } else if offset < 0 {
        return Err(ResponseError::OffsetOutOfRange.code());
    } else {
        KafkaFields::default()
    };
    let text = wanted.committed_metadata.as_ref().map(ToString::to_string);
    let metadata = text.filter(|text| !text.is_empty());
    let offset = u64::try_from(offset).unwrap_or(0);
    let commit =
        groups::offset_commit(partition.topic.as_str(), partition.number, offset, metadata);
    let commit = commit.map_err(|_| ResponseError::OffsetMetadataTooLarge.code())?;
    Ok(OffsetCommit { kafka, ..commit })
}

/// Waits a while during an election, because after an error kafka-go leaves its group, and sarama
/// looks for the offsets topic.
pub(super) async fn find_coordinator(
    ctx: &RequestContext,
    request: FindCoordinatorRequest,
    version: i16,
) -> FindCoordinatorResponse {
    let keys = if version >= FINDS_MANY { request.coordinator_keys } else { vec![request.key] };
    let deadline = Instant::now() + limits::KAFKA_COORDINATOR_WITHIN;
    // Of a producer's first requests, only this one's response has room for the reason.
    let level = match ctx.local_node() {
        Ok(node) if request.key_type == KEY_OF_TRANSACTION => node.check_transactions().await,
        _ => Ok(()),
    };
    let unsupported = level.err().filter(|error| !error.retriable());
    let mut found = Vec::with_capacity(keys.len());
    for key in keys {
        let coordinator = match request.key_type {
            _ if let Some(error) = unsupported.clone() => Err(refused(error)),
            KEY_OF_GROUP | KEY_OF_TRANSACTION => {
                coordinator_by(ctx, request.key_type, &key, deadline).await
            }
            _ => Err((
                ResponseError::InvalidRequest,
                "this cluster does not support share groups".to_owned(),
            )),
        };
        let response = Coordinator::default().with_key(key);
        found.push(match coordinator {
            Ok((node, host, port)) => response.with_node_id(node).with_host(host).with_port(port),
            Err((error, message)) => response
                .with_node_id(BrokerId(-1))
                .with_port(-1)
                .with_error_code(error.code())
                .with_error_message(Some(message.into())),
        });
        tokio::task::coop::consume_budget().await;
    }
    if version >= FINDS_MANY {
        return FindCoordinatorResponse::default().with_coordinators(found);
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } =
        found.pop().unwrap_or_default();
    FindCoordinatorResponse::default()
        .with_node_id(node_id)
        .with_host(host)
        .with_port(port)
        .with_error_code(error_code)
        .with_error_message(error_message)
}

/// A coordinator's broker id, host and port, or an error.
type Found = Result<(BrokerId, StrBytes, i32), (ResponseError, String)>;

async fn coordinator_by(ctx: &RequestContext, key_type: i8, key: &str, deadline: Instant) -> Found {
    loop {
        let found = coordinator(ctx, key_type, key);
        let is_over = Instant::now() >= deadline;
        if is_over || !matches!(found, Err((ResponseError::CoordinatorNotAvailable, _))) {
            return found;
        }
        sleep(limits::LEADERS_POLL).await;
    }
}

/// Returns the node that leads the group's coordinator.
fn coordinator(ctx: &RequestContext, key_type: i8, key: &str) -> Found {
    let local_node = ctx.local_node().map_err(refused)?;
    let coordinator = if key_type == KEY_OF_GROUP {
        let group = names::group(key).map_err(refused)?;
        ctx.allow(Operation::Describe, access::group(&group)).map_err(refused)?;
        local_node.group_coordinator(&group)
    } else {
        // librdkafka silently retries all but this error.
        let invalid =
            |error: ApiError| (ResponseError::TransactionalIdAuthorizationFailed, error.message);
        let id = names::transactional_id(key).map_err(invalid)?;
        ctx.allow(Operation::Describe, access::transactional_id(&id)).map_err(refused)?;
        local_node.transaction_coordinator(&Owner::Kafka(id))
    };
    let later = || (ResponseError::CoordinatorNotAvailable, "no node leads it now".to_owned());
    let coordinator = coordinator.ok_or_else(later)?;
    let (leader, _) = local_node.live_leader_of(coordinator).ok_or_else(later)?;
    let metadata = local_node.metadata();
    let node = metadata.nodes().get(&leader.node).ok_or_else(later)?;
    let broker =
        metadata::broker(&local_node, leader.node, node, ctx.listener).ok_or_else(later)?;
    Ok((broker.node_id, broker.host, broker.port))
}

fn refused(error: ApiError) -> (ResponseError, String) {
    (errors::of_transaction(error.clone(), true), error.message)
}
