//! Reading a partition on this node's replica, leader or not: once, by key, and finding offsets.
//!
//! A read adds its answer to the caller's [`Reservation`]. Keep that until the answer is written.

pub(crate) mod events;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::ids::TopicId;
use tokio::time::Instant;

use super::names::PartitionName;
use super::refusal::Refusal;
use super::{Asked, Door, route};
use crate::member::Member;
pub(crate) use crate::partition::{
    FetchQuery, Fetched, KeyRead, Level, OffsetPosition, OffsetsFound, ReadMemory, Reservation,
};
use crate::partition::{KeyQuery, OffsetQuery, Partition, ReadFailure};
use crate::service::access::{self, Meter, Operation};
use crate::{limits, metrics};

/// A read from an offset on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fetch {
    pub(crate) partition: PartitionName,
    /// The topic that the offset is of, where the caller knows it.
    pub(crate) topic_id: Option<TopicId>,
    pub(crate) offset: u64,
    /// Cut to [`limits::FETCH_BYTES_MAX`]; one batch is returned whatever its size.
    pub(crate) bytes_max: usize,
    /// Waited for, as long as `wait`.
    pub(crate) bytes_min: usize,
    /// Cut to [`limits::FETCH_WAIT_MAX`].
    pub(crate) wait: Duration,
    pub(crate) level: Level,
}

/// A search for an offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FindOffset {
    pub(crate) partition: PartitionName,
    pub(crate) position: OffsetPosition,
    pub(crate) level: Level,
}

/// A read of the records of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadKey {
    pub(crate) partition: PartitionName,
    pub(crate) key: Bytes,
    /// Those after this version.
    pub(crate) after_version: u64,
    /// Cut to [`limits::FETCH_BYTES_MAX`]; one record is returned whatever its size.
    pub(crate) bytes_max: usize,
    pub(crate) level: Level,
}

/// Reads once.
pub(crate) async fn fetch(
    door: &Door,
    asked: Asked<Fetch>,
    memory: &mut Reservation,
) -> Result<Fetched, Refusal> {
    let fetched = async {
        let (source, query) = Source::of_fetch(door, asked).await?;
        source.read(door, query, memory).await
    };
    counted(door, door.unless_stopped(fetched).await)
}

impl Fetch {
    /// It within the bounds of this node.
    fn query(&self, now: Instant) -> FetchQuery {
        let bytes_max = self.bytes_max.min(limits::FETCH_BYTES_MAX);
        let bytes_min = self.bytes_min.min(bytes_max);
        // Who asks for no bytes has them already.
        let wait = if bytes_min == 0 { Duration::ZERO } else { self.wait };
        FetchQuery {
            offset: self.offset,
            bytes_max,
            bytes_min,
            wait_until: now + wait.min(limits::FETCH_WAIT_MAX),
            level: self.level,
            deadline: now + limits::CALL_WITHIN,
        }
    }
}

/// Finds an offset by position or time. A search by time reads the log until `search_until`.
pub(crate) async fn find_offset(
    door: &Door,
    asked: Asked<FindOffset>,
    search_until: Instant,
) -> Result<OffsetsFound, Refusal> {
    let found = async {
        door.member()?;
        let FindOffset { partition, position, level } = asked?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open_to(door, Operation::Describe, partition, deadline).await?;
        let may_store = source.member.metadata().level() >= FeatureLevel::TIME_RANGES;
        let query = OffsetQuery { position, level, deadline, search_until, may_store };
        let wait_max = search_until.saturating_duration_since(Instant::now());
        let mut memory = door.read_memory.reservation(wait_max);
        let found = source.partition.find_offset(query, &mut memory).boxed().await;
        found.map_err(|failure| source.refused(&failure))
    };
    counted(door, door.unless_stopped(found).await)
}

/// Reads the records of one key.
pub(crate) async fn read_key(
    door: &Door,
    asked: Asked<ReadKey>,
    memory: &mut Reservation,
) -> Result<KeyRead, Refusal> {
    let found = async {
        door.member()?;
        let ReadKey { partition, key, after_version, bytes_max, level } = asked?;
        door.pace(Meter::BytesOut, 0).await?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let bytes_max = door.portion(bytes_max).min(limits::FETCH_BYTES_MAX);
        let query = KeyQuery { key, after_version, bytes_max, level, deadline };
        let source = Source::open(door, partition, deadline).await?;
        if !source.partition.config().keys_indexed {
            return Err(Refusal::keys_not_indexed(source.name.topic.as_str()));
        }
        let found = source.partition.read_key(query, memory).boxed().await;
        let found = found.map_err(|failure| source.refused(&failure))?;
        source.hand_out(door, level, found.record_set.len())?;
        Ok(found)
    };
    counted(door, door.unless_stopped(found).await)
}

/// A partition's replica on this node, for who reads it.
pub(crate) struct Source {
    member: Arc<Member>,
    partition: Arc<Partition>,
    name: PartitionName,
}

impl Source {
    pub(crate) async fn open(
        door: &Door,
        name: PartitionName,
        deadline: Instant,
    ) -> Result<Self, Refusal> {
        Self::open_to(door, Operation::Read, name, deadline).await
    }

    async fn open_to(
        door: &Door,
        operation: Operation,
        name: PartitionName,
        deadline: Instant,
    ) -> Result<Self, Refusal> {
        let member = door.member()?;
        door.allow(operation, access::topic(&name.topic))?;
        let partition = route::partition(&member, &name, deadline).await?;
        Ok(Self { member, partition, name })
    }

    async fn of_fetch(door: &Door, asked: Asked<Fetch>) -> Result<(Self, FetchQuery), Refusal> {
        door.member()?;
        let mut fetch = asked?;
        door.pace(Meter::BytesOut, 0).await?;
        fetch.bytes_max = door.portion(fetch.bytes_max);
        let now = Instant::now();
        let query = fetch.query(now);
        let source = Source::open(door, fetch.partition, query.deadline).await?;
        if let Some(topic) = fetch.topic_id {
            source.belongs_to(topic, fetch.offset)?;
        }
        Ok((source, query))
    }

    /// An offset that was learned of an earlier topic of this name says nothing about this one.
    fn belongs_to(&self, topic_id: TopicId, offset: u64) -> Result<(), Refusal> {
        let metadata = self.member.metadata();
        let topic = metadata.topics().get(&self.name.topic);
        if topic.is_none_or(|topic| topic.id == topic_id) {
            return Ok(());
        }
        let view = self.partition.view();
        let (log_start, high_watermark) = (view.log_start, view.high_watermark);
        Err(self.refused(&ReadFailure::OutOfRange { offset, log_start, high_watermark }))
    }

    /// Reads once. Who refuses it, and nobody else, has it [`counted`].
    pub(crate) async fn read(
        &self,
        door: &Door,
        query: FetchQuery,
        memory: &mut Reservation,
    ) -> Result<Fetched, Refusal> {
        let fetched = self.partition.fetch_within(query, memory).boxed().await;
        let fetched = fetched.map_err(|failure| self.refused(&failure))?;
        self.hand_out(door, query.level, fetched.record_set.len())?;
        Ok(fetched)
    }

    /// Counts what was read, if the caller may still have it: a read may have waited for long.
    fn hand_out(&self, door: &Door, level: Level, bytes: usize) -> Result<(), Refusal> {
        door.allow(Operation::Read, access::topic(&self.name.topic))?;
        door.charge_read(bytes);
        let level = match level {
            Level::Linearizable => metrics::Level::Linearizable,
            Level::Committed => metrics::Level::Committed,
            Level::Bounded(_) => metrics::Level::Bounded,
        };
        let metrics = &self.member.metrics().fetch;
        metrics.requests.at(level).inc();
        metrics.bytes.at(level).inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
        Ok(())
    }

    fn refused(&self, failure: &ReadFailure) -> Refusal {
        let leader = match failure {
            ReadFailure::NoLeader { leader } => {
                route::leader_address(&self.member, self.partition.group(), *leader)
            }
            _ => None,
        };
        Refusal::of_read(failure, &self.name.to_string(), leader)
    }
}

/// Counts a read that failed.
pub(crate) fn counted<T>(door: &Door, read: Result<T, Refusal>) -> Result<T, Refusal> {
    if let Err(refusal) = &read {
        door.ground.metrics.fetch.errors.at(refusal.code).inc();
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::names;

    fn fetch() -> Fetch {
        Fetch {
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
    async fn a_fetch_is_cut_to_what_the_node_gives() {
        let now = Instant::now();
        let query = fetch().query(now);
        assert_eq!(query.bytes_max, limits::FETCH_BYTES_MAX);
        assert_eq!(query.bytes_min, limits::FETCH_BYTES_MAX);
        assert_eq!(query.wait_until, now + limits::FETCH_WAIT_MAX);
    }

    #[tokio::test]
    async fn who_asks_for_no_bytes_does_not_wait() {
        let now = Instant::now();
        let wait = Duration::from_millis(500);
        let until = |bytes_min| Fetch { bytes_min, wait, ..fetch() }.query(now).wait_until;
        assert_eq!((until(0), until(1)), (now, now + wait));
    }
}
