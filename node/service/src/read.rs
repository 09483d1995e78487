//! Reads a partition from the local replica, leader or follower: fetches, reads by key and offset
//! lookups.
//!
//! A read adds the size of its result to the caller's [`Reservation`]. Keep the reservation until
//! the response is written.

pub mod decode;
pub mod describe;
pub mod events;
mod keys;
pub mod sql_copy;
pub mod tags;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::ids::TopicId;
use tokio::time::Instant;

pub use self::keys::{
    Backward, KeyList, KeyListCursor, KeyRead, ListKeys, ReadKey, RecordRef, erased_version,
    list_keys, load_key, read_key,
};
use super::error::ApiError;
use super::names::TopicPartition;
use super::{ApiResult, RequestContext, route};
use crate::access::{self, Meter, Operation};
pub use node_partition::{
    FetchQuery, Fetched, Isolation, Level, OffsetPosition, OffsetsFound, ReadMemory, Reservation,
};
use node_partition::{OffsetQuery, Partition, ReadError};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;
use node_runtime::metrics;

/// A request for the records from an offset on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    pub partition: TopicPartition,
    /// The id of the topic that the offset refers to, if the caller knows it.
    pub topic_id: Option<TopicId>,
    pub offset: u64,
    /// Capped at [`limits::FETCH_BYTES_MAX`]. The first batch is returned whatever its size.
    pub bytes_max: usize,
    /// The fetch waits for this many bytes, for at most `wait`.
    pub bytes_min: usize,
    /// Capped at [`limits::FETCH_WAIT_MAX`].
    pub wait: Duration,
    pub level: Level,
    pub isolation: Isolation,
}

/// A request to look up an offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindOffset {
    pub partition: TopicPartition,
    pub position: OffsetPosition,
    pub isolation: Isolation,
    pub level: Level,
}

/// Fetches records from one partition.
pub async fn fetch(
    ctx: &RequestContext,
    request: ApiResult<Fetch>,
    memory: &mut Reservation,
) -> Result<Fetched, ApiError> {
    let fetched = async {
        let (source, query) = Source::of_fetch(ctx, request).await?;
        source.read(ctx, query, memory).await
    };
    counted(ctx, ctx.unless_stopped(fetched).await)
}

impl Fetch {
    /// Applies this node's limits to the request.
    fn query(&self, now: Instant) -> FetchQuery {
        let bytes_max = self.bytes_max.min(limits::FETCH_BYTES_MAX);
        let bytes_min = self.bytes_min.min(bytes_max);
        // A minimum of 0 bytes is met at once.
        let wait = if bytes_min == 0 { Duration::ZERO } else { self.wait };
        FetchQuery {
            offset: self.offset,
            bytes_max,
            bytes_min,
            wait_until: now + wait.min(limits::FETCH_WAIT_MAX),
            level: self.level,
            isolation: self.isolation,
            deadline: now + limits::CALL_WITHIN,
        }
    }
}

/// Finds an offset by position or time. A search by time reads the log until `search_until`.
pub async fn find_offset(
    ctx: &RequestContext,
    request: ApiResult<FindOffset>,
    search_until: Instant,
) -> Result<OffsetsFound, ApiError> {
    let found = async {
        ctx.cluster_node()?;
        let FindOffset { partition, position, isolation, level } = request?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open_to(ctx, Operation::Describe, partition, deadline).await?;
        let may_store = source.cluster_node.metadata().level() >= FeatureLevel::TIME_RANGES;
        let query = OffsetQuery { position, isolation, level, deadline, search_until, may_store };
        let wait_max = search_until.saturating_duration_since(Instant::now());
        let mut memory = ctx.read_memory.reservation(wait_max);
        let partition = &source.partition;
        let mut found = partition.find_offset(query, &mut memory).boxed().await;
        if let (Ok(stable), Isolation::ReadCommitted, OffsetPosition::Latest) =
            (&found, isolation, position)
        {
            // AFTER the read barrier, so that the replica knows each transaction that has begun.
            source.cluster_node.coordinators().wait_for_markers(partition).boxed().await;
            if stable.offset < partition.view().stable_offset {
                let query = OffsetQuery { level: Level::Committed, ..query };
                found = partition.find_offset(query, &mut memory).boxed().await;
            }
        }
        found.map_err(|failure| source.map_error(&failure))
    };
    counted(ctx, ctx.unless_stopped(found).await)
}

/// The local replica of a partition, opened for one or many reads.
pub struct Source {
    cluster_node: Arc<ClusterNode>,
    partition: Arc<Partition>,
    name: TopicPartition,
    /// Up to where the partition has the records of the topic that the caller has named.
    shared_end: u64,
}

impl Source {
    pub async fn open(
        ctx: &RequestContext,
        name: TopicPartition,
        deadline: Instant,
    ) -> Result<Self, ApiError> {
        Self::open_to(ctx, Operation::Read, name, deadline).await
    }

    async fn open_to(
        ctx: &RequestContext,
        operation: Operation,
        name: TopicPartition,
        deadline: Instant,
    ) -> Result<Self, ApiError> {
        let cluster_node = ctx.cluster_node()?;
        ctx.allow(operation, access::topic(&name.topic))?;
        let partition = route::partition(&cluster_node, &name, deadline).await?;
        Ok(Self { cluster_node, partition, name, shared_end: u64::MAX })
    }

    async fn of_fetch(
        ctx: &RequestContext,
        request: ApiResult<Fetch>,
    ) -> Result<(Self, FetchQuery), ApiError> {
        ctx.cluster_node()?;
        let mut fetch = request?;
        ctx.throttle(Meter::BytesOut, 0).await?;
        fetch.bytes_max = ctx.cap_response_bytes(fetch.bytes_max);
        let now = Instant::now();
        let query = fetch.query(now);
        let mut source = Source::open(ctx, fetch.partition, query.deadline).await?;
        if let Some(topic) = fetch.topic_id {
            source.belongs_to(topic, fetch.offset)?;
        }
        Ok((source, query))
    }

    /// Returns OFFSET_OUT_OF_RANGE if the offset is from a deleted topic of the same name, or from
    /// the part of an ancestor that a restore has lost.
    fn belongs_to(&mut self, topic_id: TopicId, offset: u64) -> Result<(), ApiError> {
        let metadata = self.cluster_node.metadata();
        let topic = metadata.topics().get(&self.name.topic);
        let Some(topic) = topic.filter(|topic| topic.id != topic_id) else { return Ok(()) };
        let shared_end = topic.lineage.shared_end(topic_id, self.name.number);
        self.shared_end = shared_end.ok_or_else(|| self.out_of_range(offset))?;
        self.check_shared(offset, offset)
    }

    /// Refuses a read by an ancestor's id that leaves the shared records. Its caller would pair the
    /// next offset with that id, and could not tell it from the offset of a lost record.
    fn check_shared(&self, offset: u64, next_offset: u64) -> Result<(), ApiError> {
        if next_offset <= self.shared_end { Ok(()) } else { Err(self.out_of_range(offset)) }
    }

    fn out_of_range(&self, offset: u64) -> ApiError {
        let view = self.partition.view();
        let (log_start, high_watermark) = (view.log_start, view.high_watermark);
        self.map_error(&ReadError::OutOfRange { offset, log_start, high_watermark })
    }

    /// Fetches records. The caller must pass an error to [`counted`], so it is counted once.
    pub async fn read(
        &self,
        ctx: &RequestContext,
        query: FetchQuery,
        memory: &mut Reservation,
    ) -> Result<Fetched, ApiError> {
        let fetched = self.partition.fetch_within(query, memory).boxed().await;
        let fetched = fetched.map_err(|failure| self.map_error(&failure))?;
        self.check_shared(query.offset, fetched.next_offset)?;
        self.authorize_and_count(ctx, query.level, fetched.record_set.len())?;
        Ok(fetched)
    }

    /// Checks the permission again, since the read may have waited long, and then charges the quota
    /// and updates the metrics.
    fn authorize_and_count(
        &self,
        ctx: &RequestContext,
        level: Level,
        bytes: usize,
    ) -> Result<(), ApiError> {
        ctx.allow(Operation::Read, access::topic(&self.name.topic))?;
        ctx.charge_read(bytes);
        let level = match level {
            Level::Linearizable => metrics::Level::Linearizable,
            Level::Committed => metrics::Level::Committed,
            Level::Bounded(_) => metrics::Level::Bounded,
        };
        let metrics = &self.cluster_node.metrics().fetch;
        metrics.requests.at(level).inc();
        metrics.bytes.at(level).inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
        Ok(())
    }

    fn map_error(&self, failure: &ReadError) -> ApiError {
        let leader = match failure {
            ReadError::NoLeader { leader } => {
                route::leader_address(&self.cluster_node, self.partition.group(), *leader)
            }
            _ => None,
        };
        let name = self.name.to_string();
        ApiError::of_deleted(failure, &name, self.partition.view().log_start)
            .unwrap_or_else(|| ApiError::of_read(failure, &name, leader))
    }
}

/// Counts a failed read in the metrics, and passes the result through.
pub fn counted<T>(ctx: &RequestContext, read: Result<T, ApiError>) -> Result<T, ApiError> {
    if let Err(error) = &read {
        ctx.node_ctx.metrics.fetch.errors.at(error.code).inc();
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names;

    fn fetch() -> Fetch {
        Fetch {
            isolation: Isolation::Native,
            partition: names::partition("t", 0).expect("a name"),
            topic_id: None,
            offset: 7,
            bytes_max: usize::MAX,
            bytes_min: usize::MAX,
            wait: Duration::MAX,
            level: Level::Linearizable,
        }
    }

    #[tokio::test]
    async fn a_fetch_is_capped_by_the_nodes_limits() {
        let now = Instant::now();
        let query = fetch().query(now);
        assert_eq!(query.bytes_max, limits::FETCH_BYTES_MAX);
        assert_eq!(query.bytes_min, limits::FETCH_BYTES_MAX);
        assert_eq!(query.wait_until, now + limits::FETCH_WAIT_MAX);
    }

    #[tokio::test]
    async fn a_fetch_with_a_minimum_of_zero_bytes_does_not_wait() {
        let now = Instant::now();
        let wait = Duration::from_millis(500);
        let until = |bytes_min| Fetch { bytes_min, wait, ..fetch() }.query(now).wait_until;
        assert_eq!((until(0), until(1)), (now, now + wait));
    }
}
