//! [`OrderedReader`]: has a node close the present, fetches from the leaders, and waits.
//! `merge` decides what is needed next.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_proto::v1::{self, Hold, HoldReason, OrderedOffsets, SeekRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::describe::ranges_of;
use super::merge::{Merge, Merged, Source, Stop};
use super::position::topic_rank;
use super::{OrderedCursor, OrderedRecord, order_client};
use crate::calls::{CallPolicy, SUSPECT_AFTER, Target};
use crate::client::{Client, millis_u32};
use crate::error::{CallError, ErrorCode, ReadError};
use crate::read::{FetchOptions, ReadLevel, TopicPartitionRef};

/// The pause between two closings, which bounds what a reader costs the nodes.
const CLOSE_INTERVAL: Duration = Duration::from_millis(10);
/// Each record that the last closing has brought adds to the pause, so that a subscriber takes
/// little from busy writers.
const PAUSE_PER_RECORD: Duration = Duration::from_micros(100);
const BUSY_INTERVAL: Duration = Duration::from_millis(30);
/// The pause while a partition has held the read back for longer than [`SETTLES_WITHIN`].
const HELD_INTERVAL: Duration = Duration::from_millis(50);
/// How long a page waits for the markers of an atomic append, and for entries in flight.
const SETTLES_WITHIN: Duration = Duration::from_millis(200);
/// How long a page goes on with fetches, of which a filter may leave little.
const FILLED_WITHIN: Duration = Duration::from_secs(2);
/// As the nodes' limit.
const AWAIT_MAX: Duration = Duration::from_secs(5);
const PAGE_BYTES: usize = 4 << 20;
/// Beyond this, a reader fetches only what it needs next.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
const FETCH_BYTES: std::ops::RangeInclusive<usize> = 1 << 10..=1 << 20;
const FETCHES_AT_ONCE: usize = 16;
/// A page of any limit may grow by this many records to complete an atomic append.
const EXTRA_RECORDS: usize = 1_000;

/// What to read in one order, and from where.
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct OrderedRead {
    start: SeekRequest,
    pub(crate) filter: Option<String>,
    /// A node serves pages to many callers, so it fetches and keeps no more than a page needs.
    is_for_node: bool,
    has_exact_limit: bool,
}

/// The next records of an [`OrderedReader`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct OrderedPage {
    /// Ascending by position.
    pub records: Vec<OrderedRecord>,
    /// False if the reader has all that was acknowledged before it asked for this page.
    pub has_more: bool,
    /// False if the reader has only a part of an atomic append so far.
    pub is_complete: bool,
    /// The partitions for which the reader waits.
    pub held_back_by: Vec<Hold>,
    /// Such as that a read from a position may have missed deleted records.
    pub warnings: Vec<String>,
}

/// Reads topics in the order that every reader gets. It goes on through failovers.
#[derive(Debug)]
pub struct OrderedReader {
    client: Client,
    read: OrderedRead,
    /// The offsets in it are not kept up to date.
    topics: OrderedOffsets,
    merge: Merge,
    page: Merged,
    fetches: JoinSet<(usize, Result<Chunk, ReadError>)>,
    fetching: BTreeSet<usize>,
    /// The mean size of a record so far.
    record_bytes: usize,
    closed_at: Option<Instant>,
    /// From the last closing to the next.
    pause: Duration,
    /// The time of the last closing; 0 if the metadata had no leader.
    closed: u64,
}

/// Records, the offset after them, and the earliest time of those from there on.
type Chunk = (Vec<OrderedRecord>, u64, u64);

impl OrderedRead {
    /// All events of these topics, from the earliest on.
    pub fn new(topics: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let topics = topics.into_iter().map(Into::into).collect();
        Self { start: SeekRequest { topics, ..SeekRequest::default() }, ..Self::default() }
    }

    /// Only these partitions of each topic.
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = u32>) -> Self {
        self.start.partitions = partitions.into_iter().collect();
        self
    }

    /// Only the events that match this CEL expression.
    pub fn filter(self, filter: impl Into<String>) -> Self {
        Self { filter: Some(filter.into()), ..self }
    }

    /// Without a cursor, starts at `latest`, at `@TIME`, or after an event's position.
    pub fn from(mut self, start: impl ToString) -> Self {
        self.start.from = start.to_string();
        self
    }

    /// Goes on at the [cursor](OrderedReader::cursor) of an earlier read of the same topics.
    pub fn cursor(mut self, cursor: impl ToString) -> Self {
        self.start.cursor = cursor.to_string();
        self
    }

    /// For a node, which has resolved the start itself. No stable API.
    #[doc(hidden)]
    pub fn in_node(
        self,
        client: Client,
        at: OrderedOffsets,
        has_exact_limit: bool,
    ) -> OrderedReader {
        OrderedReader::new(client, Self { is_for_node: true, has_exact_limit, ..self }, at)
    }
}

impl Client {
    /// Starts a read of several topics and partitions in one order.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or `OFFSET_OUT_OF_RANGE` for a cursor whose topic was created again, or
    /// restored without events that it has passed.
    pub async fn read_in_order(&self, read: OrderedRead) -> Result<OrderedReader, ReadError> {
        let offsets = self.seek(&read.start).await?;
        Ok(OrderedReader::new(self.clone(), read, offsets))
    }

    async fn seek(&self, request: &SeekRequest) -> Result<OrderedOffsets, CallError> {
        let seek = |connection| async move { order_client(connection).seek(request.clone()).await };
        let offsets = self.shared.call(&Target::Any, self.shared.call_policy(true), seek).await?;
        if BTreeSet::from_iter(request.topics.iter().map(|it| topic_rank(it))).len()
            < request.topics.len()
        {
            let message =
                "two of the topics have names with the same hash, and so no order".to_owned();
            return Err(CallError::rejected_locally(ErrorCode::InvalidArgument, message));
        }
        Ok(offsets)
    }
}

impl OrderedReader {
    fn new(client: Client, read: OrderedRead, topics: OrderedOffsets) -> Self {
        let mut merge = Merge { complete_at: topics.complete_at, ..Merge::default() };
        for (index, topic) in topics.topics.iter().enumerate() {
            let rank = topic_rank(&topic.topic);
            let source = |(at, offset): (&u32, &u64)| Source::new(index, (rank, *at), *offset);
            merge.sources.extend(topic.offsets.iter().map(source));
        }
        let extra_records = (!read.has_exact_limit).then_some(EXTRA_RECORDS);
        let page = Merged { bytes_max: PAGE_BYTES, extra_records, ..Merged::default() };
        let (fetches, fetching) = Default::default();
        let record_bytes = *FETCH_BYTES.start();
        Self {
            client,
            read,
            topics,
            merge,
            page,
            fetches,
            fetching,
            record_bytes,
            closed_at: None,
            pause: CLOSE_INTERVAL,
            closed: 0,
        }
    }

    /// Returns about `limit` records, after waiting up to `wait` for the first. A page ends with a
    /// complete atomic append if it can. A cancelled or failed call loses no record.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] if retention has deleted records that the reader lacks, and
    /// as [`Client::read_in_order`]. After a retriable error, call it again.
    pub async fn next_page(
        &mut self,
        limit: usize,
        wait: Duration,
    ) -> Result<OrderedPage, ReadError> {
        let began = Instant::now();
        let deadline = began + wait.min(Duration::from_hours(24 * 365));
        self.page.records_max = limit.max(1);
        loop {
            let stop = self.merge.drain(&mut self.page);
            let (now, has_records) = (Instant::now(), !self.page.records.is_empty());
            let (is_fresh, has_settled) =
                (self.closed_at >= Some(began), now >= began + SETTLES_WITHIN);
            let can_end = has_records && self.merge.is_complete();
            let is_over = match stop {
                Stop::Full => true,
                Stop::Fetch(_) if can_end && !self.read.is_for_node => true,
                Stop::Fetch(_) => now >= began + FILLED_WITHIN && (has_records || now >= deadline),
                Stop::Close(_) if has_records => can_end || has_settled,
                Stop::Close(_) if !is_fresh || now < deadline => false,
                Stop::Close(source) => !self.has_more() || has_settled || self.is_held_long(source),
            };
            self.start_fetches(stop, is_over);
            match stop {
                _ if is_over => return Ok(self.end_page(stop, is_fresh)),
                Stop::Close(source) => {
                    if self.closed_at.is_some() && !has_records && !self.has_more() {
                        self.await_records(deadline.duration_since(now)).await?;
                    }
                    let pause = if self.is_held_long(source) { HELD_INTERVAL } else { self.pause };
                    if let Some(due) =
                        self.closed_at.map(|last| last + pause).filter(|it| *it > Instant::now())
                    {
                        sleep_until(due).await;
                    }
                    self.close().await?;
                }
                Stop::Fetch(_) | Stop::Full => {
                    match timeout(SUSPECT_AFTER, self.fetches.join_next()).await {
                        Ok(Some(Ok((index, chunk)))) => self.take_chunk(index, chunk).await?,
                        Ok(_) => self.release(),
                        // The closing says whether the partition still has a leader.
                        Err(_) => self.close().await?,
                    }
                }
            }
        }
    }

    /// Where another reader goes on after the last page.
    #[must_use]
    pub fn cursor(&self) -> OrderedCursor {
        let mut offsets = self.offsets(Source::offset);
        for OrderedRecord { record, .. } in self.page.records.iter().rev() {
            let topic = offsets.topics.iter_mut().find(|it| it.topic == record.topic);
            topic.map(|topic| topic.offsets.insert(record.partition, record.offset));
        }
        OrderedCursor(offsets)
    }

    /// Waits until there may be further records, or for `wait`, but at most 5 s.
    #[doc(hidden)]
    pub async fn await_records(&self, wait: Duration) -> Result<(), ReadError> {
        let may_wait = wait.min(AWAIT_MAX);
        // Busy partitions have further records by the next closing.
        if may_wait.is_zero() || self.pause == BUSY_INTERVAL {
            return Ok(());
        }
        let from = Some(self.offsets(|source| source.fetched_end));
        let request = v1::AwaitRecordsRequest { from, max_wait_ms: millis_u32(may_wait).max(1) };
        let (shared, request) = (&self.client.shared, &request);
        let call = |connection| async move {
            order_client(connection).await_records(request.clone()).await
        };
        let policy = shared.call_policy(true);
        let policy = CallPolicy { may_wait, deadline: policy.deadline + may_wait, ..policy };
        Ok(shared.call(&Target::Any, policy, call).await.map(drop)?)
    }

    fn offsets(&self, offset_of: impl Fn(&Source) -> u64) -> OrderedOffsets {
        let mut topics = self.topics.topics.clone();
        for source in &self.merge.sources {
            topics[source.topic].offsets.insert(source.rank.1, offset_of(source));
        }
        OrderedOffsets { topics, complete_at: self.topics.complete_at, warnings: Vec::new() }
    }

    fn reads_all(&self) -> bool {
        self.read.start.partitions.is_empty()
    }

    fn lacks_metadata(&self) -> bool {
        self.reads_all() && self.closed == 0
    }

    fn has_more(&self) -> bool {
        self.merge.has_more() || self.lacks_metadata()
    }

    /// Whether the read waits for more than the markers of a recent transaction.
    fn is_held_long(&self, source: Option<usize>) -> bool {
        let Some(source) = source.map(|index| &self.merge.sources[index]) else {
            return self.lacks_metadata();
        };
        let behind_ms = self.closed.saturating_sub(source.key().0) >> 16;
        source.hold().is_some() && u128::from(behind_ms) >= SETTLES_WITHIN.as_millis()
    }

    fn end_page(&mut self, stop: Stop, is_fresh: bool) -> OrderedPage {
        let mut held_back_by = Vec::new();
        let mut hold = |topic: usize, partition, reason: HoldReason| {
            let topic = self.topics.topics[topic].topic.clone();
            held_back_by.push(Hold { topic, partition, reason: reason.into() });
        };
        if matches!(stop, Stop::Close(_)) {
            for source in &self.merge.sources {
                source.hold().inspect(|reason| hold(source.topic, source.rank.1, *reason));
            }
            if self.lacks_metadata() {
                hold(0, 0, HoldReason::NoMetadataLeader);
            }
        }
        let (has_more, is_complete) = (!is_fresh || self.has_more(), self.merge.is_complete());
        self.topics.complete_at = if is_complete { 0 } else { self.merge.complete_at };
        self.page.bytes = 0;
        if self.read.is_for_node {
            self.release();
        }
        let (records, warnings) =
            (std::mem::take(&mut self.page.records), std::mem::take(&mut self.topics.warnings));
        OrderedPage { records, has_more, is_complete, held_back_by, warnings }
    }

    /// Ends the fetches, and frees their records.
    fn release(&mut self) {
        (self.fetches, self.fetching) = Default::default();
        (0..self.merge.sources.len()).for_each(|index| self.merge.release(index));
    }

    async fn close(&mut self) -> Result<(), ReadError> {
        let began = Instant::now();
        let (shared, request) = (&self.client.shared, &self.offsets(Source::offset));
        let call =
            |connection| async move { order_client(connection).close(request.clone()).await };
        let closed = shared.call(&Target::Any, shared.call_policy(true), call).await?;
        if closed.topics.len() != request.topics.len() {
            return Err(CallError::wrong_response_kind().into());
        }
        let is_other = |(own, now): (&v1::TopicOffsets, &v1::ClosedTopic)| {
            (&own.topic_id, own.partition_count) != (&now.topic_id, now.partition_count)
        };
        if closed.closed > 0 && request.topics.iter().zip(&closed.topics).any(is_other) {
            self.seek_again().await?;
            // Its node may lag behind the one that has closed.
            sleep_until(began + CLOSE_INTERVAL).await;
            return Ok(());
        }
        let mut count = 0_u64;
        for source in &mut self.merge.sources {
            let closed = closed.topics[source.topic].partitions.get(&source.rank.1);
            count = count.saturating_add(source.close(closed.copied()));
        }
        let longer = PAUSE_PER_RECORD * count.try_into().unwrap_or(u32::MAX);
        self.pause = BUSY_INTERVAL.min(CLOSE_INTERVAL + longer);
        self.merge.closed =
            if self.reads_all() { self.merge.closed.max(closed.closed) } else { u64::MAX };
        (self.closed_at, self.closed) = (Some(began), closed.closed);
        Ok(())
    }

    /// Goes on in a topic that was restored or has more partitions, if its cursor allows that.
    async fn seek_again(&mut self) -> Result<(), ReadError> {
        let cursor = self.cursor().to_string();
        let offsets = self.client.seek(&SeekRequest { cursor, ..self.read.start.clone() }).await?;
        let records_max = self.page.records_max;
        *self = Self::new(self.client.clone(), self.read.clone(), offsets);
        self.page.records_max = records_max;
        Ok(())
    }

    fn start_fetches(&mut self, stop: Stop, is_over: bool) {
        let needed = if let Stop::Fetch(index) = stop { Some(index) } else { None };
        if self.read.is_for_node && (is_over || needed.is_none()) {
            return;
        }
        let sources = &self.merge.sources;
        let behind = sources.iter().filter(|source| source.can_fetch()).count().max(1);
        let left = self.page.records_max.saturating_sub(self.page.records.len());
        let (wanted, ahead) = match self.read.is_for_node {
            true => (left.max(1).saturating_mul(self.record_bytes).min(PAGE_BYTES), 0),
            false => (BUFFERED_BYTES_MAX / 2, 1),
        };
        // Each further fetch for a page is larger, because most records may be in one partition.
        let share = wanted.div_ceil(behind).max(self.page.bytes / 4);
        let share = share.clamp(*FETCH_BYTES.start(), *FETCH_BYTES.end());
        let has_room = self.merge.buffered_bytes < self.buffered_bytes_max();
        let others = (0..sources.len()).filter(|index| {
            let source = &sources[*index];
            has_room && source.can_fetch() && source.buffered_bytes <= ahead * share
        });
        for index in needed.into_iter().chain(others) {
            let may_start = Some(index) == needed || self.fetching.len() < FETCHES_AT_ONCE;
            if may_start && self.fetching.insert(index) {
                let source = &sources[index];
                let topic = &self.topics.topics[source.topic];
                let (client, filter) = (self.client.clone(), self.read.filter.clone());
                let (topic, id) = (topic.topic.clone(), topic.topic_id.clone());
                let (partition, offset) = (source.rank.1, source.fetched_end);
                self.fetches.spawn(Box::pin(async move {
                    let at = TopicPartitionRef {
                        topic: &topic,
                        topic_id: &id,
                        partition,
                        filter: filter.as_deref(),
                    };
                    (index, fetch(&client, at, offset, share).await)
                }));
            }
        }
    }

    fn buffered_bytes_max(&self) -> usize {
        if self.read.is_for_node { 2 * PAGE_BYTES } else { BUFFERED_BYTES_MAX }
    }

    async fn take_chunk(
        &mut self,
        index: usize,
        chunk: Result<Chunk, ReadError>,
    ) -> Result<(), ReadError> {
        self.fetching.remove(&index);
        let source = &self.merge.sources[index];
        let (records, end, next_time) = match chunk {
            Ok(chunk) => chunk,
            Err(error) if error.retriable() && !source.can_fetch() => return Ok(()),
            Err(error @ ReadError::OffsetOutOfRange { .. }) => {
                let (topic, id) = (source.topic, self.topics.topics[source.topic].topic_id.clone());
                self.seek_again().await?;
                return if self.topics.topics[topic].topic_id == id { Err(error) } else { Ok(()) };
            }
            Err(error) => return Err(error),
        };
        let (count, key, before) = (records.len(), source.key(), self.merge.buffered_bytes);
        self.merge.fetched(index, records, end, next_time);
        let bytes = self.merge.buffered_bytes - before;
        self.record_bytes = bytes.checked_div(count).map_or(self.record_bytes, |it| it + 64);
        // Without room, the fetch has only served to learn when the partition's turn comes.
        if before >= self.buffered_bytes_max() && self.merge.sources[index].key() > key {
            self.merge.release(index);
        }
        Ok(())
    }
}

/// Fetches from an offset below the partition's stable offset.
async fn fetch(
    client: &Client,
    at: TopicPartitionRef<'_>,
    offset: u64,
    bytes: usize,
) -> Result<Chunk, ReadError> {
    let max_bytes = bytes.try_into().unwrap_or(u32::MAX);
    // A deposed leader has the same records, but also those that were erased or compacted since.
    let level = ReadLevel::Linearizable;
    let options = FetchOptions { level, max_bytes, min_bytes: 1, ..FetchOptions::default() };
    let fetched = client.fetch_at(at, offset, &options).await?;
    let ranges = ranges_of(fetched.records.iter().map(|record| record.offset));
    let mut spans = client.spans(at, ranges, Some(fetched.next_offset)).await?;
    let mut records = Vec::with_capacity(fetched.records.len());
    for record in fetched.records {
        // Otherwise compaction or an erasure has just removed it.
        records.extend(spans.info_of(record.offset).map(|info| OrderedRecord { record, info }));
    }
    Ok((records, fetched.next_offset, spans.next_time))
}
