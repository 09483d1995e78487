//! Appends a batch in two steps: [`enqueue`] validates it and queues it on its partition, and
//! [`PendingAppend::answer`] waits for the result. A caller with several batches queues them one by
//! one, which fixes their order in the log, and then awaits all results concurrently.

mod run;
mod target;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::metadata::MetadataOutcome;
use quipu_batch::{BATCH_BYTES_MAX, BatchError, BatchHeader, Compression};
use quipu_event::TagQuery;
use quipu_proto::v1::ErrorCode;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

pub use self::run::AppendRun;
use self::target::{AppendTarget, Expected};
use super::error::{ApiError, Detail};
use super::names::TopicPartition;
use super::unacknowledged::{Arrival, Turn};
use super::validate::{Budget, Protocol, Validated};
use super::{ApiResult, KeyVersion, RequestContext, deadline, keys, route, tags};
use crate::access::{self, Meter, Operation};
use crate::read::tags::check_indexed;
use crate::transactions::{Scope, TransactionalWrite};
pub use node_partition::Appended;
use node_partition::{AppendError, LoadToken, NewAppend, TagCondition, Ticket};
use node_replica::cluster_node::ClusterNode;
use node_runtime::env::lazy_timeout_at;
use node_runtime::limits;
use node_runtime::metrics::{InFlight, Metrics};

/// A request to append a batch. The batch is not parsed yet, as its size limit depends on the
/// topic.
#[derive(Debug)]
pub struct Append {
    pub partition: TopicPartition,
    /// One whole record batch, as received.
    pub batch: Bytes,
    /// If set, the batch is appended only if the partition ends at this offset.
    pub expect_end_offset: Option<u64>,
    /// The batch is appended only if these of its keys have these versions.
    pub expect_versions: Vec<KeyVersion>,
    /// The timeout, capped at [`limits::APPEND_WITHIN_MAX`].
    pub within: Duration,
}

/// No event from `from_offset` on may match `query`.
#[derive(Debug)]
pub struct Condition {
    pub query: TagQuery,
    pub from_offset: u64,
    /// That of the query that has returned the offset, or empty.
    pub token: String,
}

/// State shared by the appends of one request: its protocol, and the budget of bytes that it may
/// still have validated.
pub struct AppendRequest {
    protocol: Protocol,
    scope: Scope,
    load_token: Option<LoadToken>,
    condition: Option<Box<TagCondition>>,
    budget: Mutex<Budget>,
}

/// A batch of an idempotent Kafka producer, tracked until it is acknowledged so that a later batch
/// of a producer that the partition does not know cannot overtake it. See `unacknowledged`.
struct TrackedBatch {
    arrival: Arrival,
    record_count: u32,
}

/// An append that is queued on its partition and awaits its result.
pub struct PendingAppend {
    target: AppendTarget,
    expected: Expected,
    /// Whether the topic uses LogAppendTime: the records' timestamp is then the result's entry
    /// time.
    pub log_append_time: bool,
    tracked: Option<TrackedBatch>,
    /// The batch, if its records expect versions: a conflict names the record's key.
    conditional: Option<Bytes>,
    ticket: Ticket,
    size: Size,
    arrived: Instant,
    /// Counts the batch in the metric of in-flight bytes until the append completes.
    _in_flight: InFlight,
}

#[derive(Debug, Clone, Copy)]
struct Size {
    records: u32,
    bytes: usize,
}

/// Authorizes and validates an append, and queues it on its partition.
pub async fn enqueue(
    ctx: &RequestContext,
    request: ApiResult<Append>,
) -> Result<PendingAppend, ApiError> {
    AppendRequest::new(Protocol::Native).enqueue(ctx, request).await
}

/// Like [`enqueue`], for an append that confirms the load which has returned `load_token`.
/// A load that needs no confirmation returns an empty one.
pub async fn enqueue_after_load(
    ctx: &RequestContext,
    request: ApiResult<Append>,
    load_token: &str,
) -> Result<PendingAppend, ApiError> {
    let mut appends = AppendRequest::new(Protocol::Native);
    let request = request.and_then(|append| {
        appends.load_token = parse_load_token(load_token, append.expect_versions.len())?;
        Ok(append)
    });
    appends.enqueue(ctx, request).await
}

/// Like [`enqueue`], if the condition holds. Its result tells of events, so it needs `read` too.
pub async fn enqueue_if(
    ctx: &RequestContext,
    request: ApiResult<Append>,
    Condition { query, from_offset, token }: Condition,
) -> Result<PendingAppend, ApiError> {
    let mut appends = AppendRequest::new(Protocol::Native);
    let request = request.and_then(|append| {
        ctx.allow(Operation::Read, access::topic(&append.partition.topic))?;
        tags::check_query(&query)?;
        if append.expect_end_offset.is_some() {
            return Err(ApiError::invalid("expect_end_offset: the condition takes its place"));
        }
        let token = tags::parse_token(&token)?;
        let (query, memory) = (Arc::new(query), ctx.read_memory.clone());
        appends.condition = Some(Box::new(TagCondition { query, from_offset, token, memory }));
        Ok(append)
    });
    appends.enqueue(ctx, request).await
}

pub(crate) fn parse_load_token(text: &str, expected_count: usize) -> ApiResult<Option<LoadToken>> {
    match (!text.is_empty()).then(|| text.parse()).transpose() {
        Err(error) => Err(ApiError::invalid(format!("load_token: {error}"))),
        Ok(Some(_)) if expected_count == 0 => {
            Err(ApiError::invalid("load_token: needs an expected version"))
        }
        Ok(token) => Ok(token),
    }
}

/// Like [`enqueue`], without authorization and quotas, for the node's own records.
pub async fn validate_and_enqueue(
    cluster_node: Arc<ClusterNode>,
    append: Append,
    arrived: Instant,
) -> Result<PendingAppend, ApiError> {
    AppendRequest::new(Protocol::Native)
        .validate_and_enqueue(cluster_node, append, None, arrived, None)
        .await
}

impl AppendRequest {
    pub fn of_kafka(write: Option<TransactionalWrite>) -> Self {
        Self { scope: write.map_or(Scope::Plain, Scope::Kafka), ..Self::new(Protocol::Kafka) }
    }

    pub(crate) fn within(scope: Scope, load_token: Option<LoadToken>) -> Self {
        Self { scope, load_token, ..Self::new(Protocol::Native) }
    }

    fn new(protocol: Protocol) -> Self {
        let (scope, budget) = (Scope::Plain, Mutex::default());
        Self { protocol, scope, load_token: None, condition: None, budget }
    }

    /// Like [`enqueue`], for one of the request's batches.
    pub async fn enqueue(
        &self,
        ctx: &RequestContext,
        request: ApiResult<Append>,
    ) -> Result<PendingAppend, ApiError> {
        let mut tracked = None;
        let queued = async {
            let cluster_node = ctx.cluster_node()?;
            let append = request?;
            if let Scope::Kafka(write) = &self.scope {
                write.allow(ctx).boxed().await?;
            }
            ctx.allow(Operation::Write, access::topic(&append.partition.topic))?;
            if self.protocol == Protocol::Kafka
                && cluster_node.metadata().level() >= FeatureLevel::FORGOTTEN_PRODUCERS
            {
                tracked = TrackedBatch::of(ctx, &append);
            }
            if ctx.window(Meter::BytesIn).is_some() {
                ctx.throttle(Meter::BytesIn, append.batch.len()).await?;
                // The permission may have been revoked during the wait.
                ctx.allow(Operation::Write, access::topic(&append.partition.topic))?;
            }
            let turn = tracked.as_ref().map(|tracked| tracked.arrival.turn);
            self.validate_and_enqueue(cluster_node, append, ctx.user(), Instant::now(), turn).await
        };
        match queued.await {
            Ok(appending) => Ok(PendingAppend { tracked, ..appending }),
            Err(error) => {
                count_error(&ctx.node_ctx.metrics, &error);
                Err(map_error(tracked.as_ref(), error))
            }
        }
    }

    pub(crate) async fn validate_and_enqueue(
        &self,
        cluster_node: Arc<ClusterNode>,
        append: Append,
        user: Option<&str>,
        arrived: Instant,
        turn: Option<Turn>,
    ) -> Result<PendingAppend, ApiError> {
        let routed_by = routing_deadline(&append, arrived);
        let name = append.partition.clone();
        let partition = route::partition_to_append_to(&cluster_node, &name, routed_by).await?;
        if self.condition.is_some() {
            check_indexed(&cluster_node, &partition, routed_by).await?;
        }
        let target = AppendTarget::new(cluster_node, partition, name, self, user)?;
        self.enqueue_at(target, append, arrived, turn).await
    }

    async fn enqueue_at(
        &self,
        target: AppendTarget,
        append: Append,
        arrived: Instant,
        turn: Option<Turn>,
    ) -> Result<PendingAppend, ApiError> {
        let routed_by = routing_deadline(&append, arrived);
        let Append { batch, expect_end_offset, expect_versions, within, .. } = append;
        let deadline = deadline(arrived, within);
        let in_flight = target.cluster_node.metrics().append.in_flight_bytes.hold(batch.len());
        // AFTER it counts as in flight, which a hand-over waits for.
        crate::backup::check_fence(&target.cluster_node, &target.rules.name.topic).await?;
        let expected =
            Expected { versions: expect_versions, confirms_load: self.load_token.is_some() };
        let (rules, partition) = (&target.rules, target.partition());
        let has_records = !(rules.is_atomic && batch.is_empty());
        let header =
            has_records.then(|| check(&batch, rules.config.max_batch_bytes)).transpose()?;
        check_codec(&target.cluster_node, header.map(|it| it.compression).unwrap_or_default())?;
        let step =
            self.scope.step(&target.cluster_node, partition, header.as_ref(), routed_by).await?;
        let size = Size { records: header.map_or(0, |it| it.record_count), bytes: batch.len() };
        let log_append_time = has_records && rules.config.timestamps.log_append_time;
        // Every batch is validated, but only from this level on can its log entry say so.
        let validated = rules.level >= FeatureLevel::FORGOTTEN_PRODUCERS;
        let has_disk_tables = rules.level >= FeatureLevel::KEYS_ON_DISK;
        let busy = |_| ApiError::overloaded("too many batches wait to be validated on this node");
        // The lock is held until the batch is queued, which is when its key hashes start to count
        // against the limit on append bytes in flight. So a request has at most one batch waiting
        // for the decoding threads, and at most one whose key hashes are not counted.
        let mut budget = lazy_timeout_at(deadline, pin!(self.budget.lock())).await.map_err(busy)?;
        let validating = Instant::now();
        let checked = {
            let checking = budget.validate(batch, header.as_ref(), rules, &expected.versions);
            lazy_timeout_at(deadline, pin!(checking)).await
        };
        if !rules.config.keys_indexed
            && matches!(&checked, Ok(Err(error)) if error.code == ErrorCode::KeysNotIndexed)
        {
            // The setting may have been acknowledged before this node has heard of it.
            route::fresh_metadata(&target.cluster_node, deadline).boxed().await?;
            if target.has_become_indexed(self)? {
                return Err(ApiError::too_late("reading the topic's new settings"));
            }
        }
        let Validated { batch, keys, ids, terms } = checked.map_err(busy)??;
        let validating = validating.elapsed();
        let on_disk = has_disk_tables && (keys.is_some() || ids.is_some());
        let mut conditional = None;
        if let Some(keys) = keys.as_ref().filter(|keys| on_disk && keys.has_conditions()) {
            conditional = (!keys.conditions.is_empty()).then(|| batch.clone());
            // From the arrival, so that the batches of one request don't wait one after the other.
            let until = deadline.min(arrived + limits::KEY_INDEX_WAIT);
            partition.keys().wait_for_key_index(until).boxed().await;
        }
        let any_sequence = turn.is_some_and(|turn| target.takes_any_sequence(turn));
        let append = NewAppend {
            batch: self.scope.stamp(batch),
            step,
            waits_for_locks: !matches!(self.scope, Scope::Atomic { waits: false, .. }),
            expect_end_offset,
            keys,
            ids,
            deadline,
            validating,
            any_sequence,
            validated,
            on_disk,
            log_append_time,
            load_token: self.load_token,
            terms,
            condition: self.condition.clone(),
        };
        let ticket = partition.enqueue(append).await;
        let ticket = ticket.map_err(|failure| target.map_error(failure, &expected))?;
        let tracked = None;
        Ok(PendingAppend {
            ticket,
            target,
            expected,
            log_append_time,
            tracked,
            conditional,
            size,
            arrived,
            _in_flight: in_flight,
        })
    }
}

/// Until when an append may wait for metadata and for its transaction's coordinator.
fn routing_deadline(append: &Append, arrived: Instant) -> Instant {
    deadline(arrived, append.within.min(limits::CALL_WITHIN))
}

/// Checks the batch's size against the topic's limit, and parses its header as a producer's.
fn check(bytes: &[u8], max_batch_bytes: u32) -> Result<BatchHeader, ApiError> {
    let bytes_max = usize::try_from(max_batch_bytes).unwrap_or(usize::MAX).min(BATCH_BYTES_MAX);
    if bytes.len() > bytes_max {
        return Err(ApiError::batch_too_large(bytes.len(), max_batch_bytes));
    }
    match BatchHeader::parse(bytes) {
        Ok(header) if header.is_control() => Err(ApiError::of_batch(&BatchError::Control)),
        Ok(header) if header.log_append_time => Err(ApiError::of_batch(&BatchError::LogAppendTime)),
        parsed => {
            let dense = parsed.and_then(|header| header.check_dense().map(|()| header));
            dense.map_err(|error| ApiError::of_batch(&error))
        }
    }
}

impl TrackedBatch {
    fn of(ctx: &RequestContext, append: &Append) -> Option<Self> {
        let header = BatchHeader::parse(&append.batch).ok()?;
        let arrival = ctx.unacknowledged.arrive(&append.partition, header.producer()?);
        Some(Self { arrival, record_count: header.record_count })
    }
}

/// Maps the error of a tracked batch, and stops tracking it if the producer won't send it again.
fn map_error(tracked: Option<&TrackedBatch>, error: ApiError) -> ApiError {
    let Some(TrackedBatch { arrival, record_count }) = tracked else { return error };
    let will_be_resent = match error.code {
        // Reported as a timeout, so that the producer resends its batches in order.
        ErrorCode::UnknownProducer => {
            let message =
                "an earlier batch of this producer may be missing; send them again in order";
            return ApiError::new(ErrorCode::TimedOut, message);
        }
        ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => true,
        // Without a detail, the batch may have been damaged in transit, and is retried.
        ErrorCode::BatchCorrupt => error.detail == Detail::None,
        // The producer splits the batch and sends the parts.
        ErrorCode::BatchTooLarge => *record_count > 1,
        _ => error.retriable(),
    };
    if !will_be_resent {
        arrival.failed();
    }
    error
}

/// Rejects a codec that nodes at the cluster's feature level may be unable to read.
fn check_codec(cluster_node: &ClusterNode, codec: Compression) -> Result<(), ApiError> {
    let needed = match codec {
        Compression::None | Compression::Lz4 | Compression::Zstd => return Ok(()),
        Compression::Gzip | Compression::Snappy => FeatureLevel::KAFKA,
    };
    if needed <= cluster_node.metadata().level() {
        Ok(())
    } else {
        Err(ApiError::of_outcome(MetadataOutcome::LevelTooLow { needed }, ""))
    }
}

impl PendingAppend {
    /// Waits until the batch is committed, and returns its offsets. Dropping the future does not
    /// cancel the append.
    pub async fn answer(self) -> Result<Appended, ApiError> {
        let target = self.target;
        let response = match self.ticket.answer().await {
            Ok(appended) => Ok(target.partition().complete_duplicate(appended).await),
            Err(AppendError::RecordConflict { record, version }) => {
                let key = keys::key_of(self.conditional.unwrap_or_default(), record).boxed().await;
                Err(ApiError::record_conflict(&target.rules.name.to_string(), record, key, version))
            }
            Err(failure) => Err(target.map_error(failure, &self.expected)),
        };
        count(target.cluster_node.metrics(), &response, self.size, self.arrived);
        if let (Ok(_), Some(tracked)) = (&response, &self.tracked) {
            tracked.arrival.acknowledged();
        }
        response.map_err(|error| map_error(self.tracked.as_ref(), error))
    }
}

fn count_error(metrics: &Metrics, error: &ApiError) {
    metrics.append.errors.at(error.code).inc();
}

fn count(all: &Metrics, response: &Result<Appended, ApiError>, size: Size, arrived: Instant) {
    let metrics = &all.append;
    match response {
        Ok(appended) if appended.duplicate => {
            metrics.duplicates.inc();
            metrics.duration.observe(arrived.elapsed());
        }
        Ok(appended) => {
            let repeats = u32::try_from(appended.repeats.indexes.len()).unwrap_or(u32::MAX);
            metrics.batches.inc();
            metrics.records.inc_by(size.records.saturating_sub(repeats).into());
            metrics.bytes.inc_by(u64::try_from(size.bytes).unwrap_or(u64::MAX));
            metrics.duration.observe(arrived.elapsed());
        }
        Err(error) => count_error(all, error),
    }
}

/// Allocates a producer id that is unique in the cluster. Its first epoch is 0.
pub async fn new_producer(ctx: &RequestContext) -> Result<u64, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let given = timeout_at(deadline, cluster_node.new_producer(deadline).boxed()).await;
    match given {
        Ok(Ok(producer_id)) => Ok(producer_id),
        Ok(Err(failure)) => Err(ApiError::of_proposal(
            failure,
            "giving out a producer id",
            Instant::now() < deadline,
        )),
        // Reported as a definite failure: an id that was allocated but never returned is harmless.
        Err(_) => Err(ApiError::too_late("giving out a producer id")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_over_the_topics_limit_is_rejected_before_it_is_parsed() {
        let code = |bytes: &[u8], limit| check(bytes, limit).expect_err("no batch").code;
        assert_eq!(code(&[0; 129], 128), ErrorCode::BatchTooLarge);
        assert_eq!(code(&[0; 128], 128), ErrorCode::BatchUnsupported);
        assert_eq!(code(&[], 128), ErrorCode::BatchCorrupt);
        let beyond = vec![0; BATCH_BYTES_MAX + 1];
        assert_eq!(code(&beyond, u32::MAX), ErrorCode::BatchTooLarge);
    }
}
