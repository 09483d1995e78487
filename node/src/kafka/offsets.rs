//! ListOffsets: where a partition begins and ends, and what was there at a time.
//! OffsetForLeaderEpoch: where the records of a leader end.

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
    OffsetForLeaderEpochResponse, TopicName,
};
use tokio::time::Instant;

use super::{errors, led};
use crate::limits;
use crate::service::access::{self, Operation};
use crate::service::names::{self, PartitionName};
use crate::service::read::{self, Fetch, FindOffset, Level, OffsetPosition};
use crate::service::{Asked, Door, route};

/// Numbers that stand for a place and not for a time.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const GREATEST_TIME: i64 = -3;

/// An offset, the time of its record, and the epoch of its leader; -1 for what there is not.
struct Found {
    offset: i64,
    timestamp_ms: i64,
    epoch: i32,
}

const NOTHING: Found = Found { offset: -1, timestamp_ms: -1, epoch: -1 };

pub(super) async fn list(
    door: &Door,
    request: ListOffsetsRequest,
    version: i16,
) -> ListOffsetsResponse {
    let topics = request.topics.into_iter().map(async |topic| {
        let name = &topic.name;
        let partitions = topic.partitions.into_iter().map(async |asked| {
            let response =
                ListOffsetsPartitionResponse::default().with_partition_index(asked.partition_index);
            let (found, error) = match find(door, name, &asked).await {
                Ok(found) => (found, 0),
                Err(error) => (NOTHING, error.code()),
            };
            response
                .with_error_code(error)
                .with_offset(found.offset)
                .with_timestamp(found.timestamp_ms)
                // Older versions have no place for it.
                .with_leader_epoch(if version >= 4 { found.epoch } else { -1 })
        });
        let partitions = join_all(partitions).await;
        ListOffsetsTopicResponse::default().with_name(name.clone()).with_partitions(partitions)
    });
    ListOffsetsResponse::default().with_topics(join_all(topics).await)
}

fn partition(topic: &TopicName, number: i32) -> Asked<PartitionName> {
    names::partition(topic, u32::try_from(number).unwrap_or(u32::MAX))
}

async fn find(
    door: &Door,
    topic: &TopicName,
    asked: &ListOffsetsPartition,
) -> Result<Found, ResponseError> {
    let refused = |refusal| errors::of_read(&refusal);
    let member = door.member().map_err(refused)?;
    let partition = partition(topic, asked.partition_index).map_err(refused)?;
    door.allow(Operation::Describe, access::topic(&partition.topic)).map_err(refused)?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    // Any replica can tell, as it asks the leader first. aiokafka needs that: it asks the one that
    // led before until its metadata is five minutes old.
    let replica = route::partition(&member, &partition, deadline).await.map_err(refused)?;
    let led = led::in_epoch(&member, &partition, replica, asked.current_leader_epoch)?;
    let position = match asked.timestamp {
        LATEST => OffsetPosition::Latest,
        EARLIEST => OffsetPosition::Earliest,
        GREATEST_TIME => OffsetPosition::GreatestTime,
        ms if ms >= 0 => OffsetPosition::EventTime(ms),
        _ => return Err(ResponseError::InvalidRequest),
    };
    let level = Level::Linearizable;
    let sought = FindOffset { partition: partition.clone(), position, level };
    let found = read::find_offset(door, Ok(sought)).await.map_err(refused)?;
    let offset = i64::try_from(found.offset).unwrap_or(i64::MAX);
    match position {
        OffsetPosition::Earliest => Ok(Found { offset, ..NOTHING }),
        OffsetPosition::Latest => {
            // A follower may have learned of a newer leader only now, when it asked it.
            let epoch = led.epochs.epoch(led.partition.raft().brief().term);
            Ok(Found { offset, epoch, ..NOTHING })
        }
        // There is no such record.
        _ if found.offset >= found.high_watermark => Ok(NOTHING),
        _ => {
            // Its time is told too, and only the record itself has it.
            let fetch = Fetch {
                partition,
                topic_id: None,
                offset: found.offset,
                bytes_max: 1,
                bytes_min: 0,
                wait: std::time::Duration::ZERO,
                level: Level::Committed,
            };
            let fetched = read::fetch(door, Ok(fetch)).await.map_err(refused)?;
            let records = quipu_batch::records(led.epochs.place(fetched.record_set));
            let mut records = records.map_err(|_| ResponseError::CorruptMessage)?;
            let epoch = records.header().partition_leader_epoch;
            let record = records.find_map(|it| it.ok().filter(|it| it.offset == found.offset));
            let timestamp_ms = record.map_or(-1, |it| it.record.timestamp_ms);
            Ok(Found { offset, timestamp_ms, epoch })
        }
    }
}

/// Where the records of leaders up to an epoch end. By this a client finds out whether what it has
/// read is still there, so only what is committed counts.
pub(super) async fn ends_of_epochs(
    door: &Door,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.into_iter().map(async |topic| {
        let name = &topic.topic;
        let ends = topic.partitions.into_iter().map(async |asked| {
            let response = EpochEndOffset::default().with_partition(asked.partition);
            match end_of_epoch(door, name, &asked).await {
                Ok((epoch, end)) => response.with_leader_epoch(epoch).with_end_offset(end),
                Err(error) => response.with_error_code(error.code()),
            }
        });
        let ends = join_all(ends).await;
        OffsetForLeaderTopicResult::default().with_topic(name.clone()).with_partitions(ends)
    });
    OffsetForLeaderEpochResponse::default().with_topics(join_all(topics).await)
}

async fn end_of_epoch(
    door: &Door,
    topic: &TopicName,
    asked: &OffsetForLeaderPartition,
) -> Result<(i32, i64), ResponseError> {
    let refused = |refusal| errors::of_read(&refusal);
    let member = door.member().map_err(refused)?;
    let partition = partition(topic, asked.partition).map_err(refused)?;
    door.allow(Operation::Describe, access::topic(&partition.topic)).map_err(refused)?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let led = led::find(&member, &partition, asked.current_leader_epoch, deadline).await?;
    if asked.leader_epoch > led.epoch {
        return Ok((-1, -1));
    }
    // Of an earlier topic of this name nothing is left: it ends where this one begins.
    let term = led.epochs.term(asked.leader_epoch).unwrap_or(0);
    let end = led.partition.end_of_term(term, deadline).await;
    let end = end.map_err(|_| ResponseError::NotLeaderOrFollower)?;
    let epoch = end.term.map_or(asked.leader_epoch, |term| led.epochs.epoch(term));
    Ok((epoch, i64::try_from(end.offset).unwrap_or(i64::MAX)))
}
