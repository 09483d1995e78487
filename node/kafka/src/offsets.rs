//! ListOffsets: a partition's first and last offset, or the offset at a time. OffsetForLeaderEpoch:
//! the end offset of a leader epoch.

use std::collections::BTreeMap;

use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
};
use node_core::ids::TopicName;
use tokio::time::Instant;

use super::fetch::isolation_of;
use super::{errors, read_replica};
use node_runtime::limits;
use node_service::RequestContext;
use node_service::access::{self, Operation};
use node_service::names::{self, TopicPartition};
use node_service::read::{self, FindOffset, Isolation, Level, OffsetPosition};

/// Special timestamps, which stand for a position.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const GREATEST_TIME: i64 = -3;
/// For tiered storage. Here all records are local, and none is tiered.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// A parsed topic name, or the error for an invalid one.
type Topic = Result<TopicName, ResponseError>;

/// An offset, its record's timestamp and its leader epoch. Each is -1 if there is none.
struct Found {
    offset: i64,
    timestamp_ms: i64,
    epoch: i32,
}

const NOTHING: Found = Found { offset: -1, timestamp_ms: -1, epoch: -1 };

pub(super) async fn list(
    ctx: &RequestContext,
    request: ListOffsetsRequest,
    version: i16,
) -> ListOffsetsResponse {
    let until = Instant::now() + limits::READ_WAIT_MAX;
    let names = Vec::from_iter(request.topics.iter().map(|topic| topic_of(&topic.name)));
    // As in Kafka, a repeated partition gets one error, so a request can't repeat a search.
    let mut all = Vec::new();
    let isolation = isolation_of(request.isolation_level);
    let mut counts = BTreeMap::new();
    for (position, (topic, name)) in request.topics.iter().zip(&names).enumerate() {
        for requested in &topic.partitions {
            let key = (name.as_ref().map_err(|_| position), requested.partition_index);
            let count = counts.entry(key).or_insert(0_usize);
            all.extend((*count == 0).then_some((position, key, requested)));
            *count += 1;
        }
    }
    let empty = |name| ListOffsetsTopicResponse::default().with_name(name);
    let mut topics = Vec::from_iter(request.topics.iter().map(|topic| empty(topic.name.clone())));
    for some in all.chunks(limits::OFFSET_LOOKUPS_AT_ONCE) {
        let mut lookups = Vec::new();
        for (position, key, requested) in some {
            let name = &names[*position];
            let is_repeated = counts[key] > 1;
            lookups.push(async move {
                let found = if is_repeated {
                    Err(ResponseError::InvalidRequest)
                } else {
                    find(ctx, name, requested, version, isolation, until).await
                };
                (*position, answer(requested, found, version))
            });
        }
        for (position, response) in join_all(lookups).await {
            topics[position].partitions.push(response);
        }
    }
    topics.retain(|topic| !topic.partitions.is_empty());
    ListOffsetsResponse::default().with_topics(topics)
}

fn answer(
    requested: &ListOffsetsPartition,
    found: Result<Found, ResponseError>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let error_code = found.as_ref().err().map_or(0, ResponseError::code);
    let found = found.unwrap_or(NOTHING);
    ListOffsetsPartitionResponse::default()
        .with_partition_index(requested.partition_index)
        .with_error_code(error_code)
        .with_offset(found.offset)
        .with_timestamp(found.timestamp_ms)
        // Older versions lack this field.
        .with_leader_epoch(if version >= 4 { found.epoch } else { -1 })
}

fn topic_of(name: &str) -> Topic {
    names::topic(name).map_err(|_| ResponseError::UnknownTopicOrPartition)
}

fn partition(topic: &Topic, number: i32) -> Result<TopicPartition, ResponseError> {
    Ok(TopicPartition { topic: topic.clone()?, number: u32::try_from(number).unwrap_or(u32::MAX) })
}

/// Looks up one offset. `until` is the deadline of the whole request.
async fn find(
    ctx: &RequestContext,
    topic: &Topic,
    requested: &ListOffsetsPartition,
    version: i16,
    isolation: Isolation,
    until: Instant,
) -> Result<Found, ResponseError> {
    let refused = |error| errors::of_read(&error);
    let local_node = ctx.local_node().map_err(refused)?;
    let partition = partition(topic, requested.partition_index)?;
    ctx.allow(Operation::Describe, access::topic(&partition.topic)).map_err(refused)?;
    let position = match (requested.timestamp, version) {
        (LATEST, _) => Some(OffsetPosition::Latest),
        (EARLIEST, _) | (EARLIEST_LOCAL, 8..) => Some(OffsetPosition::Earliest),
        (GREATEST_TIME, 7..) => Some(OffsetPosition::GreatestTime),
        (LATEST_TIERED, 9..) => None,
        (ms @ 0.., _) => Some(OffsetPosition::EventTime(ms)),
        _ => return Err(ResponseError::UnsupportedVersion),
    };
    let deadline = until.min(Instant::now() + limits::CALL_WITHIN);
    // Any replica can answer, because the read is linearizable. aiokafka needs that: it keeps
    // asking the former leader until its metadata is five minutes old.
    let replica = local_node.replica(&partition, deadline).await.map_err(refused)?;
    let local =
        read_replica::in_epoch(&local_node, &partition, replica, requested.current_leader_epoch)?;
    let Some(position) = position else { return Ok(NOTHING) };
    let query = FindOffset { partition, position, isolation, level: Level::Linearizable };
    let found = read::find_offset(ctx, Ok(query), until).await.map_err(refused)?;
    // Read the term again: a follower may have learned of a new leader during the lookup.
    let current = local.partition.summary().term;
    let (timestamp_ms, term) = match (position, found.record) {
        (_, Some(record)) => (record.timestamp_ms, Some(record.term)),
        (OffsetPosition::Earliest, _) if found.offset < found.high_watermark => {
            (-1, local.partition.term_at(found.offset).await)
        }
        (OffsetPosition::Earliest | OffsetPosition::Latest, _) => (-1, Some(current)),
        // There is no such record.
        _ => return Ok(NOTHING),
    };
    let offset = i64::try_from(found.offset).unwrap_or(i64::MAX);
    Ok(Found { offset, timestamp_ms, epoch: term.map_or(-1, |term| local.epochs.epoch(term)) })
}

/// OffsetForLeaderEpoch. Clients use it to detect log truncation, so only committed records count.
pub(super) async fn ends_of_epochs(
    ctx: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let until = Instant::now() + limits::READ_WAIT_MAX;
    let names = Vec::from_iter(request.topics.iter().map(|topic| topic_of(&topic.topic)));
    let mut all = Vec::new();
    for (topic, name) in request.topics.iter().zip(&names) {
        all.extend(topic.partitions.iter().map(|requested| (name, requested)));
    }
    let mut responses = Vec::with_capacity(all.len());
    for some in all.chunks(limits::OFFSET_LOOKUPS_AT_ONCE) {
        let mut lookups = Vec::new();
        for (name, requested) in some.iter().copied() {
            lookups.push(async move {
                let response = EpochEndOffset::default().with_partition(requested.partition);
                match end_of_epoch(ctx, name, requested, until).await {
                    Ok((epoch, end)) => response.with_leader_epoch(epoch).with_end_offset(end),
                    Err(error) => response.with_error_code(error.code()),
                }
            });
        }
        responses.extend(join_all(lookups).await);
    }
    let mut responses = responses.into_iter();
    let topics = request.topics.iter().map(|topic| {
        let ends = responses.by_ref().take(topic.partitions.len()).collect();
        OffsetForLeaderTopicResult::default().with_topic(topic.topic.clone()).with_partitions(ends)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

async fn end_of_epoch(
    ctx: &RequestContext,
    topic: &Topic,
    requested: &OffsetForLeaderPartition,
    until: Instant,
) -> Result<(i32, i64), ResponseError> {
    let refused = |error| errors::of_read(&error);
    let local_node = ctx.local_node().map_err(refused)?;
    let partition = partition(topic, requested.partition)?;
    ctx.allow(Operation::Describe, access::topic(&partition.topic)).map_err(refused)?;
    let deadline = until.min(Instant::now() + limits::CALL_WITHIN);
    let local =
        read_replica::find(&local_node, &partition, requested.current_leader_epoch, deadline)
            .await?;
    if requested.leader_epoch > local.epoch {
        return Ok((-1, -1));
    }
    // An epoch from a deleted topic of the same name ends where the current topic begins.
    let term = local.epochs.term(requested.leader_epoch).unwrap_or(0);
    let end = local.partition.end_of_term(term, deadline).await;
    let end = end.ok_or(ResponseError::NotLeaderOrFollower)?;
    let epoch = end.term.map_or(requested.leader_epoch, |term| local.epochs.epoch(term));
    Ok((epoch, i64::try_from(end.offset).unwrap_or(i64::MAX)))
}
