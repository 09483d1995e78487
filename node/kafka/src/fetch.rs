//! Fetch: returns the records of many partitions as whole batches.
//!
//! Fetch sessions are not supported: every response has session id 0, so clients name all their
//! partitions in each request.

mod conditions;
mod gaps;
mod requested;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::select_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse};
use node_core::ids::RackName;
use node_core::metadata::TopicRecord;
use parking_lot::Mutex;
use quipu_proto::v1::ErrorCode;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::Instant;

use self::requested::RequestedPartitions;
use super::api::{PendingResponse, Request, RequestError};
use super::connection::Peer;
use super::epochs::Epochs;
use super::follower_fetch::Reader;
use super::read_ahead::{FetchPosition, ReadAhead};
use super::read_replica::ReadReplica;
use super::{errors, follower_fetch, read_replica};
use node_runtime::limits;
use node_service::RequestContext;
use node_service::access::{self, Meter, Operation};
use node_service::error::ApiError;
use node_service::local::PartitionReplica;
use node_service::names::TopicPartition;
use node_service::read::{self, Fetch, Fetched, Isolation, Level, Reservation};

/// The fetch state of one connection, whose fetches run one at a time.
#[derive(Default)]
pub(super) struct Fetches {
    read_ahead: ReadAhead,
    /// The first partition that the last response omitted for lack of memory. The next fetch starts
    /// there, so no partition starves, whatever the order of the client's request.
    left_out: Mutex<Option<TopicPartition>>,
    /// The memory reservation of the response that is written next.
    unwritten: Mutex<Option<Reservation>>,
}

/// The state of one Fetch request.
struct FetchState<'a> {
    ctx: &'a Arc<RequestContext>,
    fetches: &'a Fetches,
    /// The consumer's rack, if it sent one.
    rack: Option<RackName>,
    isolation: Isolation,
    version: i16,
    /// The memory reserved for the response.
    memory: Reservation,
}

/// A replica's state when it was read, so that the fetch can wait for a change.
struct ObservedReplica {
    partition: PartitionReplica,
    high_watermark: u64,
    was_leader: bool,
    /// Whether offsets were read, but the consumer gets no record of them.
    is_gap: bool,
}

/// The result of reading one partition.
enum Read {
    /// Records, with the epochs of their topic.
    Records(Epochs, Fetched, ObservedReplica),
    /// A redirect to a replica in the consumer's rack, with the local replica's range of offsets.
    Redirect { nearer: BrokerId, log_start: u64, stable_offset: u64, high_watermark: u64 },
}

/// How long the read of a partition may wait, and for how many bytes.
#[derive(Debug, Clone, Copy)]
struct WaitPolicy {
    /// Whether this is the request's only partition.
    is_alone: bool,
    bytes_min: usize,
    wait: Duration,
}

const NO_WAIT: WaitPolicy = WaitPolicy { is_alone: false, bytes_min: 0, wait: Duration::ZERO };

/// The result of one pass over all partitions of the request.
#[derive(Default)]
struct FetchPass {
    /// In the order of [`RequestedPartitions::partitions`].
    partitions: Vec<PartitionData>,
    observed: Vec<ObservedReplica>,
    bytes: usize,
    /// Whether to respond without waiting: there is an error or redirect, or a partition has
    /// reached its limit.
    is_due: bool,
    /// Whether a batch did not fit into the response. No further records are read then.
    is_full: bool,
    /// Whether the response is smaller than requested because memory is short.
    is_short: bool,
    /// The first partition that has records but returns none.
    left_out: Option<TopicPartition>,
}

pub(super) fn handle(
    ctx: Arc<RequestContext>,
    peer: Arc<Peer>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    let fetch = request.decode()?;
    let response = async move {
        let fetched = answer(&ctx, &peer.fetches, fetch, request.version).await;
        request.respond(&fetched)
    };
    Ok(response.boxed())
}

impl Fetches {
    /// Writes the connection's next response. One with records fails if the client reads too slowly
    /// while other reads wait for its memory.
    pub(super) async fn write(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        response: &[u8],
    ) -> io::Result<()> {
        let memory = self.unwritten.lock().take();
        let Some(memory) = memory.filter(|memory| memory.bytes() > 0) else {
            return writer.write_all(response).await;
        };
        for step in response.chunks(limits::ANSWER_STEP_BYTES) {
            tokio::select! {
                biased;
                written = writer.write_all(step) => written?,
                () = memory.stalled() => {
                    tracing::info!("a Kafka client is disconnected: it does not take its answer");
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        }
        Ok(())
    }
}

async fn answer(
    ctx: &Arc<RequestContext>,
    fetches: &Fetches,
    request: FetchRequest,
    version: i16,
) -> FetchResponse {
    // An invalid rack name matches no replica, so it is ignored.
    let rack = RackName::new(request.rack_id.as_str()).ok();
    let memory = ctx.read_memory.reservation(limits::READ_WAIT_MAX);
    let isolation = isolation_of(request.isolation_level);
    let mut reading = FetchState { ctx, isolation, version, fetches, rack, memory };
    if request.session_id != 0 && request.session_epoch > 0 {
        let unknown = ResponseError::FetchSessionIdNotFound.code();
        return FetchResponse::default().with_error_code(unknown);
    }
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let until = Instant::now() + wait.min(limits::FETCH_WAIT_MAX);
    let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0);
    let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0);
    let bytes_max = ctx.cap_response_bytes(bytes_max).clamp(1, limits::FETCH_BYTES_MAX);
    let targets = RequestedPartitions::of(ctx, request.topics, version).await;
    let is_alone = targets.partitions.len() == 1;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let wait_policy =
            if is_alone { WaitPolicy { is_alone, bytes_min, wait: left } } else { NO_WAIT };
        let pass = read_all(&mut reading, &targets, bytes_max, wait_policy).await;
        // A single partition has waited already, unless it found only a gap.
        let has_waited = is_alone && !pass.observed.iter().any(|observed| observed.is_gap);
        let enough = pass.is_due || pass.bytes >= bytes_min || has_waited;
        if enough || Instant::now() >= until {
            let left_out = pass.left_out.filter(|_| pass.is_short);
            *fetches.left_out.lock() = left_out;
            *fetches.unwritten.lock() = Some(reading.memory);
            ctx.charge(Meter::BytesOut, pass.bytes);
            let throttle_ms = super::session::throttle_ms(ctx, Meter::BytesOut);
            return FetchResponse::default()
                .with_throttle_time_ms(throttle_ms)
                .with_responses(targets.answer(pass.partitions, isolation));
        }
        // Release the memory while waiting.
        drop(pass.partitions);
        reading.memory.resize(0);
        changed(ctx, &pass.observed, until).await;
    }
}

async fn read_all(
    reading: &mut FetchState<'_>,
    targets: &RequestedPartitions,
    bytes_max: usize,
    wait_policy: WaitPolicy,
) -> FetchPass {
    let allowance = reading.memory.allowance();
    let mut pass = FetchPass { is_short: allowance < bytes_max, ..FetchPass::default() };
    let bytes_max = bytes_max.min(allowance);
    let left_out = reading.fetches.left_out.lock().clone();
    let first = left_out.and_then(|name| targets.position(&name)).unwrap_or(0);
    let (earlier, later) = targets.partitions.split_at(first);
    for (_, requested, name) in later.iter().chain(earlier) {
        let left = if pass.is_full { 0 } else { bytes_max.saturating_sub(pass.bytes) };
        let read = match name {
            Ok(name) => {
                read(reading, name, requested, left, wait_policy).await.map(|read| (name, read))
            }
            Err(error) => Err(*error),
        };
        let data = match read {
            Ok((name, read)) => pass.add(name, requested, read, left),
            Err(error) => {
                pass.is_due = true;
                PartitionData::default()
                    .with_error_code(error.code())
                    .with_high_watermark(-1)
                    .with_records(Some(Bytes::new()))
            }
        };
        pass.partitions.push(data.with_partition_index(requested.partition));
        reading.memory.resize(pass.bytes);
        tokio::task::coop::consume_budget().await;
    }
    pass.partitions.rotate_right(first);
    pass
}

impl FetchPass {
    /// Builds the response for a partition that was read with `left` bytes of the size limit
    /// remaining.
    fn add(
        &mut self,
        name: &TopicPartition,
        requested: &FetchPartition,
        read: Read,
        left: usize,
    ) -> PartitionData {
        let data = |log_start, stable_offset, high_watermark| {
            PartitionData::default()
                .with_high_watermark(offset(high_watermark))
                .with_last_stable_offset(offset(stable_offset))
                .with_log_start_offset(offset(log_start))
        };
        let (epochs, mut fetched, observed) = match read {
            Read::Records(epochs, fetched, observed) => (epochs, fetched, observed),
            Read::Redirect { nearer, log_start, stable_offset, high_watermark } => {
                self.is_due = true;
                return data(log_start, stable_offset, high_watermark)
                    .with_preferred_read_replica(nearer)
                    .with_records(Some(Bytes::new()));
            }
        };
        let has_more = fetched.has_more();
        let is_denied = has_more && fetched.record_set.is_empty();
        // Only the first batch of a response may exceed the size limit.
        if self.bytes > 0 && (is_denied || fetched.record_set.len() > left) {
            self.is_short |= is_denied && left > 0;
            self.left_out.get_or_insert_with(|| name.clone());
            self.is_full = true;
            self.is_due = true;
            fetched.record_set = Bytes::new();
        }
        // Waiting adds nothing to a partition that has reached its limit.
        self.is_due |= has_more || fetched.record_set.len() >= partition_bytes_max(requested, left);
        self.bytes += fetched.record_set.len();
        self.observed.push(observed);
        let aborted = fetched.aborted.iter().map(|aborted| {
            AbortedTransaction::default()
                .with_producer_id(aborted.producer.0.cast_signed().into())
                .with_first_offset(offset(aborted.offsets.start))
        });
        data(fetched.log_start, fetched.stable_offset, fetched.high_watermark)
            .with_aborted_transactions(Some(aborted.collect()))
            .with_records(Some(epochs.stamp(fetched.record_set)))
    }
}

pub(super) fn isolation_of(level: i8) -> Isolation {
    if level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

fn offset(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}

/// Returns a partition's size limit. It is at least 1, or an empty read would count as full and
/// never wait.
fn partition_bytes_max(requested: &FetchPartition, left: usize) -> usize {
    usize::try_from(requested.partition_max_bytes).unwrap_or(0).min(left).max(1)
}

async fn read(
    reading: &mut FetchState<'_>,
    name: &TopicPartition,
    requested: &FetchPartition,
    left: usize,
    wait_policy: WaitPolicy,
) -> Result<Read, ResponseError> {
    let ctx = reading.ctx;
    ctx.allow(Operation::Read, access::topic(&name.topic))
        .map_err(|error| errors::of_read(&error))?;
    let local_node = ctx.local_node().map_err(|api_error| errors::of_read(&api_error))?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let epoch = requested.current_leader_epoch;
    let offset =
        u64::try_from(requested.fetch_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
    let ReadReplica { partition, epochs, level, .. } = match &reading.rack {
        None => read_replica::find(&local_node, name, epoch, deadline).await?,
        Some(rack) => {
            let reader = Reader { rack, offset, listener: ctx.listener };
            let (local, nearer) =
                follower_fetch::find(&local_node, name, epoch, reader, deadline).await?;
            if let Some(nearer) = nearer {
                let view = local.partition.view();
                let (log_start, high_watermark) = (view.log_start, view.high_watermark);
                return Ok(Read::Redirect {
                    nearer,
                    log_start,
                    stable_offset: view.stable_offset,
                    high_watermark,
                });
            }
            local
        }
    };
    let was_leader = partition.leads();
    let fetch = Fetch {
        partition: name.clone(),
        topic_id: None,
        offset,
        bytes_max: partition_bytes_max(requested, left),
        bytes_min: wait_policy.bytes_min,
        wait: wait_policy.wait,
        isolation: reading.isolation,
        level,
    };
    let memory_bytes = reading.memory.bytes();
    let mut fetched = if left == 0 {
        let view = partition.view();
        Fetched {
            record_set: Bytes::new(),
            next_offset: offset,
            log_start: view.log_start,
            high_watermark: view.high_watermark,
            staleness: None,
            stable_offset: view.stable_offset,
            readable_end: reading.isolation.end(&view),
            aborted: Vec::new(),
            is_validated: false,
        }
    } else if wait_policy.is_alone {
        read_sequentially(reading, &partition, &fetch).await?
    } else {
        read_now(reading, &fetch).await?
    };
    let is_gap = gaps::has_any(&fetched.record_set)
        && !gaps::skip(reading, &fetch, &mut fetched, memory_bytes).boxed().await?;
    let renames = |topic: &TopicRecord| topic.config.renames_stored_conditions();
    if !fetched.record_set.is_empty()
        && local_node.metadata().topics().get(&name.topic).is_some_and(renames)
    {
        conditions::rename(&mut fetched).boxed().await;
    }
    let observed =
        ObservedReplica { partition, high_watermark: fetched.high_watermark, was_leader, is_gap };
    Ok(Read::Records(epochs, fetched, observed))
}

/// Reads the only partition of a request, with read-ahead.
async fn read_sequentially(
    reading: &mut FetchState<'_>,
    partition: &PartitionReplica,
    fetch: &Fetch,
) -> Result<Fetched, ResponseError> {
    let ctx = reading.ctx;
    let Fetches { read_ahead, .. } = reading.fetches;
    let bytes_max = fetch.bytes_max;
    let position = |offset| FetchPosition {
        partition: partition.group(),
        offset,
        bytes_max,
        isolation: fetch.isolation,
        erasure_id: partition.view().erasure_id(),
    };
    let (found, is_sequential) = read_ahead.take(position(fetch.offset)).await;
    let view = partition.view();
    let found = found
        .filter(|(fetched, _)| !fetched.record_set.is_empty() && view.log_start <= fetch.offset);
    let next = |offset| Fetch { offset, bytes_min: 0, wait: Duration::ZERO, ..fetch.clone() };
    let fetched = match found {
        Some((found, memory)) => {
            reading.memory = memory;
            let (log_start, high_watermark) = (view.log_start, view.high_watermark);
            let (stable_offset, readable_end) = (view.stable_offset, fetch.isolation.end(&view));
            Fetched { log_start, stable_offset, readable_end, high_watermark, ..found }
        }
        None => read_now(reading, fetch).await?,
    };
    let offset = fetched.next_offset;
    let has_more = fetched.has_more() && bytes_max <= limits::KAFKA_AHEAD_BYTES_MAX;
    read_ahead.expect(
        position(offset),
        (is_sequential && has_more).then(|| (Arc::clone(ctx), next(offset))),
    );
    Ok(fetched)
}

async fn read_now(reading: &mut FetchState<'_>, fetch: &Fetch) -> Result<Fetched, ResponseError> {
    let ctx = reading.ctx;
    let memory = &mut reading.memory;
    let level = fetch.level;
    let fetched = match read::fetch(ctx, Ok(fetch.clone()), memory).await {
        // A deposed leader that does not know it yet may lack the latest records. Clients reset
        // their position on this error, so confirm it with a linearizable read.
        Err(ApiError { code: ErrorCode::OffsetOutOfRange, .. }) if level == Level::Committed => {
            read::fetch(ctx, Ok(Fetch { level: Level::Linearizable, ..fetch.clone() }), memory)
                .await
        }
        other => other,
    };
    fetched.map_err(|error| errors::of_read(&error))
}

/// Waits until a partition has new records or can't be read any more, the node stops, or `until`.
async fn changed(ctx: &RequestContext, observed: &[ObservedReplica], until: Instant) {
    let mut changes = vec![tokio::time::sleep_until(until).boxed()];
    changes.push(ctx.node_ctx.stop.cancelled().boxed());
    for ObservedReplica { partition, high_watermark, was_leader, .. } in observed {
        changes.push(partition.changed(*high_watermark, *was_leader));
    }
    drop(select_all(changes).await);
}
