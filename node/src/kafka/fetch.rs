//! Fetch: records of many partitions in one answer, as whole batches, which are never opened.
//!
//! There are no fetch sessions: every answer says session 0, and clients then name all of their
//! partitions each time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::select_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse, TopicName};
use node_core::ids::RackName;
use node_core::metadata::MetadataState;
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;
use uuid::Uuid;

use super::ahead::{Ahead, Place};
use super::api::{Answering, NotARequest, Request};
use super::connection::Peer;
use super::epochs::Epochs;
use super::led::Led;
use super::near::Reader;
use super::{errors, led, metadata, near};
use crate::limits;
use crate::partition::Partition;
use crate::service::access::{self, Meter, Operation};
use crate::service::names::{self, PartitionName};
use crate::service::read::{self, Fetch, Fetched, Level};
use crate::service::refusal::Refusal;
use crate::service::{Door, route};

/// A topic as it was asked for.
struct Wanted {
    /// Empty where it was asked for by its id.
    name: TopicName,
    id: Uuid,
    partitions: Vec<(FetchPartition, Result<PartitionName, ResponseError>)>,
}

/// Who reads, through which door.
struct Reading<'a> {
    door: &'a Arc<Door>,
    ahead: &'a Ahead,
    /// Where it stands, if it says so.
    rack: Option<RackName>,
}

/// A read of one partition.
enum Read {
    /// Records, with the epochs of their topic.
    Records(Epochs, Fetched),
    /// A replica nearer to the reader, and where the partition begins and ends here.
    Elsewhere { nearer: BrokerId, log_start: u64, high_watermark: u64 },
}

/// How long to wait for how much.
#[derive(Debug, Clone, Copy)]
struct Patience {
    /// Nothing else is asked for in the request.
    is_alone: bool,
    bytes_min: usize,
    wait: Duration,
}

const NOW: Patience = Patience { is_alone: false, bytes_min: 0, wait: Duration::ZERO };

/// One look at all partitions.
struct Look {
    topics: Vec<FetchableTopicResponse>,
    bytes: usize,
    /// Something is to be told at once: an error, or a partition with as much as it may answer.
    is_due: bool,
    /// A batch had no room any more. Nothing else is read.
    is_full: bool,
}

pub(super) fn take(
    door: Arc<Door>,
    peer: Arc<Peer>,
    request: Request,
) -> Result<Answering, NotARequest> {
    let fetch = request.decode()?;
    let answer = async move {
        let fetched = answer((&door, &peer.ahead), fetch, request.version).await;
        request.answer(&fetched)
    };
    Ok(answer.boxed())
}

async fn answer(
    (door, ahead): (&Arc<Door>, &Ahead),
    request: FetchRequest,
    version: i16,
) -> FetchResponse {
    // A rack that can't be one has no replica.
    let rack = RackName::new(request.rack_id.as_str()).ok();
    let reading = Reading { door, ahead, rack };
    if request.session_id != 0 && request.session_epoch > 0 {
        let unknown = ResponseError::FetchSessionIdNotFound.code();
        return FetchResponse::default().with_error_code(unknown);
    }
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let until = Instant::now() + wait.min(limits::FETCH_WAIT_MAX);
    let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0);
    let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0);
    let bytes_max = door.portion(bytes_max).clamp(1, limits::FETCH_BYTES_MAX);
    let wanted = wanted(door, request, version).await;
    let is_alone = wanted.iter().map(|topic| topic.partitions.len()).sum::<usize>() == 1;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let patience = if is_alone { Patience { is_alone, bytes_min, wait: left } } else { NOW };
        let look = look(&reading, &wanted, bytes_max, patience).await;
        let enough = look.is_due || look.bytes >= bytes_min || is_alone;
        if enough || Instant::now() >= until {
            door.charge(Meter::BytesOut, look.bytes);
            let throttle_ms = super::session::throttle_ms(door, Meter::BytesOut);
            return FetchResponse::default()
                .with_throttle_time_ms(throttle_ms)
                .with_responses(look.topics);
        }
        changed(&reading, &wanted, &look, until).await;
    }
}

/// The topics with their names, which a request of version 13 does not have.
async fn wanted(door: &Door, request: FetchRequest, version: i16) -> Vec<Wanted> {
    let Ok(member) = door.member() else { return Vec::new() };
    let mut metadata = member.metadata();
    let by_id = version >= 13;
    let is_known = |metadata: &MetadataState, id| metadata::by_id(metadata, id).is_some();
    if by_id && !request.topics.iter().all(|topic| is_known(&metadata, topic.topic_id)) {
        let deadline = Instant::now() + limits::METADATA_FRESH_WITHIN;
        metadata = route::fresh_metadata(&member, deadline).await.unwrap_or(metadata);
    }
    let topics = request.topics.into_iter().map(|topic| {
        let name = match by_id {
            true => metadata::by_id(&metadata, topic.topic_id)
                .map(|(name, _)| name.clone())
                .ok_or(ResponseError::UnknownTopicId),
            false => names::topic(&topic.topic).map_err(|_| ResponseError::UnknownTopicOrPartition),
        };
        let partitions = topic.partitions.into_iter().map(|partition| {
            let number = u32::try_from(partition.partition).unwrap_or(u32::MAX);
            let name = name.clone().map(|topic| PartitionName { topic, number });
            (partition, name)
        });
        Wanted { name: topic.topic, id: topic.topic_id, partitions: partitions.collect() }
    });
    topics.collect()
}

async fn look(
    reading: &Reading<'_>,
    wanted: &[Wanted],
    bytes_max: usize,
    patience: Patience,
) -> Look {
    let topics = Vec::with_capacity(wanted.len());
    let mut look = Look { topics, bytes: 0, is_due: false, is_full: false };
    for topic in wanted {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (asked, name) in &topic.partitions {
            let left = if look.is_full { 0 } else { bytes_max.saturating_sub(look.bytes) };
            let data = PartitionData::default().with_partition_index(asked.partition);
            let read = match name {
                Ok(name) => read(reading, name, asked, left, patience).await,
                Err(error) => Err(*error),
            };
            partitions.push(match read {
                Ok(Read::Elsewhere { nearer, log_start, high_watermark }) => {
                    look.is_due = true;
                    data.with_high_watermark(offset(high_watermark))
                        .with_last_stable_offset(offset(high_watermark))
                        .with_log_start_offset(offset(log_start))
                        .with_preferred_read_replica(nearer)
                        .with_records(Some(Bytes::new()))
                }
                Ok(Read::Records(epochs, mut fetched)) => {
                    // The first batch comes whole whatever its size, but only once in an answer.
                    if look.bytes > 0 && fetched.record_set.len() > left {
                        fetched.record_set = Bytes::new();
                        (look.is_full, look.is_due) = (true, true);
                    }
                    // What is at its maximum does not grow by waiting.
                    look.is_due |= fetched.next_offset < fetched.high_watermark
                        || fetched.record_set.len() >= most(asked, left);
                    look.bytes += fetched.record_set.len();
                    let end = offset(fetched.high_watermark);
                    data.with_high_watermark(end)
                        .with_last_stable_offset(end)
                        .with_log_start_offset(offset(fetched.log_start))
                        .with_aborted_transactions(Some(Vec::new()))
                        .with_records(Some(epochs.place(fetched.record_set)))
                }
                Err(error) => {
                    look.is_due = true;
                    data.with_error_code(error.code())
                        .with_high_watermark(-1)
                        .with_records(Some(Bytes::new()))
                }
            });
        }
        let answered = FetchableTopicResponse::default().with_partitions(partitions);
        look.topics.push(answered.with_topic(topic.name.clone()).with_topic_id(topic.id));
    }
    look
}

fn offset(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}

/// Bytes that a partition may answer: at least one, or nobody would wait for it.
fn most(asked: &FetchPartition, left: usize) -> usize {
    usize::try_from(asked.partition_max_bytes).unwrap_or(0).min(left).max(1)
}

async fn read(
    reading: &Reading<'_>,
    name: &PartitionName,
    asked: &FetchPartition,
    left: usize,
    patience: Patience,
) -> Result<Read, ResponseError> {
    let door = reading.door;
    door.allow(Operation::Read, access::topic(&name.topic)).map_err(|it| errors::of_read(&it))?;
    let member = door.member().map_err(|refusal| errors::of_read(&refusal))?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let epoch = asked.current_leader_epoch;
    let offset = u64::try_from(asked.fetch_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
    let Led { partition, epochs, level, .. } = match &reading.rack {
        None => led::find(&member, name, epoch, deadline).await?,
        Some(rack) => {
            let reader = Reader { rack, offset };
            let (led, nearer) = near::find(&member, name, epoch, reader, deadline).await?;
            if let Some(nearer) = nearer {
                let view = led.partition.view();
                let (log_start, high_watermark) = (view.log_start, view.high_watermark);
                return Ok(Read::Elsewhere { nearer, log_start, high_watermark });
            }
            led
        }
    };
    if left == 0 {
        let view = partition.view();
        let (log_start, high_watermark) = (view.log_start, view.high_watermark);
        let (record_set, next_offset, staleness) = (Bytes::new(), offset, None);
        let none = Fetched { record_set, next_offset, log_start, high_watermark, staleness };
        return Ok(Read::Records(epochs, none));
    }
    let fetch = Fetch {
        partition: name.clone(),
        topic_id: None,
        offset,
        bytes_max: most(asked, left),
        bytes_min: patience.bytes_min,
        wait: patience.wait,
        level,
    };
    if patience.is_alone {
        return Ok(Read::Records(epochs, read_on(reading, &partition, fetch).await?));
    }
    Ok(Read::Records(epochs, read_now(door, fetch).await?))
}

/// Reads of one partition, one after the other: the next one is begun before it is asked for.
async fn read_on(
    reading: &Reading<'_>,
    partition: &Partition,
    fetch: Fetch,
) -> Result<Fetched, ResponseError> {
    let Reading { door, ahead, .. } = reading;
    let bytes_max = fetch.bytes_max;
    let place = |offset| Place { partition: partition.group(), offset, bytes_max };
    let (found, goes_on) = ahead.take(place(fetch.offset)).await;
    let view = partition.view();
    let found = found.filter(|it| !it.record_set.is_empty() && view.log_start <= fetch.offset);
    let next = |offset| Fetch { offset, bytes_min: 0, wait: Duration::ZERO, ..fetch.clone() };
    let fetched = match found {
        Some(found) => {
            let (log_start, high_watermark) = (view.log_start, view.high_watermark);
            Fetched { log_start, high_watermark, ..found }
        }
        None => read_now(door, fetch.clone()).await?,
    };
    let offset = fetched.next_offset;
    let has_more = offset < fetched.high_watermark && bytes_max <= limits::KAFKA_AHEAD_BYTES_MAX;
    ahead.expect(place(offset), (goes_on && has_more).then(|| (Arc::clone(door), next(offset))));
    Ok(fetched)
}

async fn read_now(door: &Door, fetch: Fetch) -> Result<Fetched, ResponseError> {
    let level = fetch.level;
    let fetched = match read::fetch(door, Ok(fetch.clone())).await {
        // A leader that was deposed and has not heard of it may miss the end. Clients throw their
        // position away for this error, so it is made sure of.
        Err(Refusal { code: ErrorCode::OffsetOutOfRange, .. }) if level == Level::Committed => {
            read::fetch(door, Ok(Fetch { level: Level::Linearizable, ..fetch })).await
        }
        other => other,
    };
    fetched.map_err(|refusal| errors::of_read(&refusal))
}

/// Waits until a partition has more than at the last look, or can't be read any more.
async fn changed(reading: &Reading<'_>, wanted: &[Wanted], last: &Look, until: Instant) {
    let wait = until.saturating_duration_since(Instant::now());
    let had = last.topics.iter().flat_map(|topic| &topic.partitions);
    let partitions = wanted.iter().flat_map(|topic| &topic.partitions);
    let more = partitions.zip(had).filter_map(|((asked, name), had)| {
        let bytes = had.records.as_ref().map_or(0, Bytes::len);
        let patience = Patience { is_alone: false, bytes_min: bytes + 1, wait };
        let name = name.as_ref().ok()?;
        Some(read(reading, name, asked, limits::FETCH_BYTES_MAX, patience).boxed())
    });
    let more: Vec<_> = more.collect();
    if more.is_empty() {
        tokio::time::sleep_until(until).await;
    } else {
        drop(select_all(more).await);
    }
}
