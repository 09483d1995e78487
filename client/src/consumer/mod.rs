//! The consumer: delivers the records of many partitions, each in order, without gaps or
//! duplicates.
//!
//! One [`fetcher`] task for each partition prefetches into a [`slot`], from which the application
//! takes the records. [`position`] is the pure state machine that guarantees no gaps, [`missed`]
//! reports records that are gone, and [`follow`] picks up new partitions of followed topics.

mod config;
mod fetcher;
mod follow;
mod missed;
mod position;
mod slot;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::{ConnectError, ConsumeError, ReadError};
use crate::lineage::Lineage;
use crate::read::Position;
use crate::record::{ConsumedRecord, TopicPartition};
use fetcher::Fetcher;
use follow::FollowedTopic;
use missed::MissedCallback;
use position::{Chunk, Deliverable};
use slot::{Assigned, PrefetchLimits, Slot};

pub use config::{ConsumerConfig, OutOfRange, StartAt};
pub use missed::Missed;

/// Number of start offsets that [`Consumer::assign`] looks up concurrently.
const LOOKUPS_AT_ONCE: usize = 16;

/// Reads assigned partitions from a start position, with bounded prefetching.
///
/// Partitions are served round-robin; the records of one fetch are delivered together.
///
/// ```no_run
/// # use quipu_client::{Client, ConsumerConfig, GroupOffset, StartAt};
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut consumer = client.consumer(ConsumerConfig::default())?;
/// consumer.assign(vec![("orders".to_owned(), 0, StartAt::Earliest)]).await?;
/// while let Some(record) = consumer.next().await {
///     let record = record?;
///     println!("{}: {:?}", record.offset, record.value);
///     let next = GroupOffset::new("orders", 0, record.offset + 1);
///     client.groups().commit("billing", vec![next]).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    config: ConsumerConfig,
    /// Sorted by topic and partition.
    assigned: Vec<Assigned>,
    limits: Arc<PrefetchLimits>,
    /// Wakes the consumer when any of its slots has something to deliver.
    ready: Arc<Notify>,
    /// The chunk that is being delivered, and the slot it came from.
    front: Option<(Arc<Slot>, Chunk)>,
    /// Index of the next partition in the round-robin.
    turn: usize,
    /// Called when records are skipped.
    on_missed: MissedCallback,
    /// A group's coordinator assigns the partitions.
    in_group: bool,
    /// Topics whose new partitions are assigned automatically.
    followed: Vec<FollowedTopic>,
    /// A CEL filter; only matching records are read.
    filter: Option<Arc<str>>,
}

/// A partition with its resolved start offset.
#[derive(Debug)]
pub(crate) struct StartOffset {
    pub(crate) topic_partition: TopicPartition,
    pub(crate) offset: u64,
    /// Id of the topic that the offsets belong to; `None` if not known yet.
    pub(crate) topic_id: Option<String>,
}

impl Consumer {
    pub(crate) fn start(client: Client, config: ConsumerConfig) -> Result<Consumer, ConnectError> {
        config.validate()?;
        Ok(Consumer {
            client,
            config,
            assigned: Vec::new(),
            limits: Arc::default(),
            ready: Arc::default(),
            front: None,
            turn: 0,
            on_missed: MissedCallback::noop(),
            in_group: false,
            followed: Vec::new(),
            filter: None,
        })
    }

    /// Marks the consumer as part of a group consumer.
    pub(crate) fn for_group(self) -> Consumer {
        Consumer { in_group: true, ..self }
    }

    /// Sets the filter. Call this BEFORE any partition is assigned.
    pub(crate) fn with_filter(self, filter: Option<&str>) -> Consumer {
        Consumer { filter: filter.map(Arc::from), ..self }
    }

    /// Sets a callback for records that the consumer has to skip. It is called from within
    /// [`Consumer::next`], after the records before the gap and before those after it.
    pub fn on_missed(&mut self, callback: impl Fn(&Missed) + Send + Sync + 'static) {
        self.on_missed = MissedCallback::new(callback);
    }

    /// From now on skips the unreadable records of malformed batches, which older nodes accepted,
    /// and reports them to [`Consumer::on_missed`]. By default the partition stops there with
    /// [`ReadError::Corrupt`]. Data that fails its checksum is never skipped.
    pub fn skip_malformed(&mut self) {
        self.limits.skips_malformed.store(true, Ordering::Relaxed);
    }

    /// Replaces the assignment. Each start position is resolved before this returns, so
    /// [`StartAt::Latest`] sees every record appended afterwards. Partitions that stay assigned
    /// restart at their new position. If a partition is listed twice, the last entry wins.
    ///
    /// # Errors
    /// The error of the first partition whose start cannot be resolved; the assignment is then
    /// empty.
    pub async fn assign(
        &mut self,
        partitions: Vec<(String, u32, StartAt)>,
    ) -> Result<(), ConsumeError> {
        self.unassign();
        self.add(partitions).await
    }

    /// Adds partitions to the assignment. Partitions that are already assigned keep their position
    /// and prefetched records, even if they are listed again. If a new partition is listed twice,
    /// the last entry wins.
    ///
    /// # Errors
    /// The error of the first partition whose start cannot be resolved; then none is added.
    pub async fn add(
        &mut self,
        partitions: Vec<(String, u32, StartAt)>,
    ) -> Result<(), ConsumeError> {
        let wanted: BTreeMap<TopicPartition, StartAt> = partitions
            .into_iter()
            .map(|(topic, partition, start)| (TopicPartition { topic, partition }, start))
            .filter(|(topic_partition, _)| {
                self.index(&topic_partition.topic, topic_partition.partition).is_err()
            })
            .collect();
        self.refresh_topics(&wanted).await;
        let found = find_all(&self.client, wanted).await?;
        let known = |(topic_partition, offset): (TopicPartition, u64)| {
            let topic_id = self.client.shared.routing().topic_id(&topic_partition.topic);
            StartOffset { topic_partition, offset, topic_id }
        };
        let found = found.into_iter().map(known).collect();
        self.add_resolved(found);
        Ok(())
    }

    /// Refreshes cached topic metadata, which may describe a topic that was deleted since.
    async fn refresh_topics(&self, wanted: &BTreeMap<TopicPartition, StartAt>) {
        let shared = &self.client.shared;
        let now = Instant::now();
        for topic in wanted.keys().map(|topic_partition| &topic_partition.topic) {
            if shared.routing().learned_at(topic).is_some_and(|at| at < now) {
                // A failure is ignored here: resolving the start offset contacts the cluster again.
                let _ = shared.refresh_topic(topic, now, shared.deadline()).await;
            }
        }
    }

    /// Starts reading these partitions, which must not be assigned yet.
    pub(crate) fn add_resolved(&mut self, found: Vec<StartOffset>) {
        self.divide_prefetch(self.assigned.len() + found.len());
        let begun: Vec<Assigned> = found.into_iter().map(|found| self.begin(found)).collect();
        self.assigned.extend(begun);
        self.assigned.sort_by(|a, b| a.topic_partition.cmp(&b.topic_partition));
    }

    /// Stops reading these partitions, without affecting the others.
    pub fn remove(&mut self, partitions: &[TopicPartition]) {
        if let Some((slot, _)) = &self.front
            && let Some(owner) =
                self.assigned.iter().find(|assigned| Arc::ptr_eq(&assigned.slot, slot))
            && partitions.contains(&owner.topic_partition)
        {
            self.front = None;
        }
        self.assigned.retain(|assigned| !partitions.contains(&assigned.topic_partition));
        self.turn = 0;
        self.divide_prefetch(self.assigned.len());
    }

    fn divide_prefetch(&self, count: usize) {
        self.limits.divide(count, self.config.prefetch_bytes, self.config.fetch_bytes);
        for assigned in &self.assigned {
            assigned.slot.wake_fetcher();
        }
    }

    fn begin(&self, StartOffset { topic_partition, offset, topic_id }: StartOffset) -> Assigned {
        let slot = Slot::new(offset, Arc::clone(&self.ready), Arc::clone(&self.limits));

        let slot = Arc::new(slot);
        let known = self.client.shared.routing().lineage(&topic_partition.topic);
        let lineage = topic_id.map(|id| {
            let known = known.filter(|known| known.topic_id == id);
            known.unwrap_or_else(|| Arc::new(Lineage::new(id, Vec::new())))
        });
        let fetcher = Fetcher {
            client: self.client.clone(),
            config: self.config.clone(),
            topic: topic_partition.topic.clone(),
            partition: topic_partition.partition,
            slot: Arc::clone(&slot),
            limits: Arc::clone(&self.limits),
            lineage,
            in_group: self.in_group,
            missing: None,
            filter: self.filter.clone(),
        };
        let fetcher = tokio::spawn(fetcher.run()).abort_handle();
        Assigned { topic_partition, slot, fetcher }
    }

    /// Stops reading, and clears the assignment.
    pub fn unassign(&mut self) {
        self.assigned.clear();
        self.followed.clear();
        self.front = None;
        self.turn = 0;
    }

    /// Waits for the next record of any partition. Returns `None` if there is nothing to wait for,
    /// because no partition is assigned or all are paused or stopped.
    ///
    /// Cancel safe: dropping the future loses no record.
    pub async fn next(&mut self) -> Option<Result<ConsumedRecord, ConsumeError>> {
        loop {
            if let Some((_, chunk)) = &mut self.front {
                match chunk.records.next() {
                    Some(record) => return Some(Ok(record)),
                    None => self.front = None,
                }
            }
            if let Err(error) = self.fill_front().await? {
                return Some(Err(error));
            }
        }
    }

    /// Like [`Consumer::next`], but returns the records of one fetch of one partition, at least
    /// one.
    pub async fn next_batch(&mut self) -> Option<Result<Vec<ConsumedRecord>, ConsumeError>> {
        loop {
            if let Some((_, chunk)) = self.front.take() {
                let records: Vec<ConsumedRecord> = chunk.records.collect();
                if !records.is_empty() {
                    return Some(Ok(records));
                }
            }
            if let Err(error) = self.fill_front().await? {
                return Some(Err(error));
            }
        }
    }

    /// Waits for the next chunk and stores it in `front`, or returns a partition's error.
    async fn fill_front(&mut self) -> Option<Result<(), ConsumeError>> {
        loop {
            self.take_new_partitions();
            let count = self.assigned.len();
            let from = self.turn;
            let taken = (from..from + count).find_map(|at| {
                let at = at % count;
                Some((at, self.assigned[at].slot.take()?))
            });
            if let Some((at, item)) = taken {
                self.turn = (at + 1) % count;
                let Assigned { topic_partition, slot, .. } = &self.assigned[at];
                match item {
                    Deliverable::Records(chunk) => {
                        self.front = Some((Arc::clone(slot), chunk));
                        return Some(Ok(()));
                    }
                    Deliverable::Missed(missed) => {
                        self.on_missed.call(&missed);
                        continue;
                    }
                    Deliverable::Error { error, stopped } => {
                        return Some(Err(read_error(topic_partition, error, stopped)));
                    }
                }
            }
            let is_awaited =
                self.assigned.iter().any(|assigned| assigned.slot.buffer().is_awaited());
            if !is_awaited && self.followed.is_empty() {
                return None;
            }
            self.ready.notified().await;
        }
    }

    /// Moves the position in a partition. Prefetched records are dropped, and a partition that had
    /// stopped with an error resumes.
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`], or a failure to resolve the position; then nothing changes.
    pub async fn seek(
        &mut self,
        topic: &str,
        partition: u32,
        to: StartAt,
    ) -> Result<(), ConsumeError> {
        let Assigned { topic_partition, slot, .. } =
            &self.assigned[self.index(topic, partition)?];
        let found = find(&self.client, topic_partition, to).await;
        let offset = found.map_err(|source| read_error(topic_partition, source, false))?;
        self.front.take_if(|(of, _)| Arc::ptr_eq(of, slot));
        slot.seek(offset);
        Ok(())
    }

    /// Stops delivering the partition until [`Consumer::resume`]. Prefetched records are kept.
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn pause(&mut self, topic: &str, partition: u32) -> Result<(), ConsumeError> {
        let slot = Arc::clone(self.slot(topic, partition)?);
        let front = self.front.take_if(|(of, _)| Arc::ptr_eq(of, &slot));
        let mut buffer = slot.buffer();
        if let Some((_, chunk)) = front {
            buffer.put_back(chunk);
        }
        buffer.set_paused(true);
        Ok(())
    }

    /// Undoes [`Consumer::pause`].
    ///
    /// # Errors
    /// [`ConsumeError::NotAssigned`].
    pub fn resume(&mut self, topic: &str, partition: u32) -> Result<(), ConsumeError> {
        self.slot(topic, partition)?.buffer().set_paused(false);
        Ok(())
    }

    /// Returns the assigned partitions, sorted.
    #[must_use]
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.assigned.iter().map(|assigned| assigned.topic_partition.clone()).collect()
    }

    /// Returns the offset after the last delivered record, which is the offset to commit. `None` if
    /// the partition is not assigned.
    #[must_use]
    pub fn position(&self, topic: &str, partition: u32) -> Option<u64> {
        let slot = self.slot(topic, partition).ok()?;
        let front = self.front.as_ref().filter(|(of, _)| Arc::ptr_eq(of, slot));
        let next = front.and_then(|(_, chunk)| chunk.records.as_slice().first());
        Some(next.map_or_else(|| slot.buffer().offset(), |record| record.offset))
    }

    /// Returns the partition's end offset (exclusive) as of the last fetch; `None` before the
    /// first.
    #[must_use]
    pub fn high_watermark(&self, topic: &str, partition: u32) -> Option<u64> {
        self.slot(topic, partition).ok()?.buffer().high_watermark()
    }

    fn slot(&self, topic: &str, partition: u32) -> Result<&Arc<Slot>, ConsumeError> {
        Ok(&self.assigned[self.index(topic, partition)?].slot)
    }

    fn index(&self, topic: &str, partition: u32) -> Result<usize, ConsumeError> {
        let found = self.assigned.binary_search_by(|of| {
            (of.topic_partition.topic.as_str(), of.topic_partition.partition)
                .cmp(&(topic, partition))
        });
        found.map_err(|_| ConsumeError::NotAssigned { topic: topic.to_owned(), partition })
    }
}

/// Resolves start positions to offsets, keeping their order. Fails if any lookup fails.
pub(crate) async fn find_all(
    client: &Client,
    wanted: impl IntoIterator<Item = (TopicPartition, StartAt)>,
) -> Result<Vec<(TopicPartition, u64)>, ConsumeError> {
    let lookups = wanted.into_iter().map(|(topic_partition, start)| async move {
        match find(client, &topic_partition, start).await {
            Ok(offset) => Ok((topic_partition, offset)),
            Err(source) => Err(read_error(&topic_partition, source, true)),
        }
    });
    futures::stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).try_collect().await
}

/// Resolves a start position to an offset.
async fn find(
    client: &Client,
    topic_partition: &TopicPartition,
    at: StartAt,
) -> Result<u64, ReadError> {
    let position = match at {
        StartAt::Offset(offset) => return Ok(offset),
        StartAt::Earliest => Position::Earliest,
        StartAt::Latest | StartAt::Tail(_) => Position::Latest,
        StartAt::EntryTime(ms) => Position::EntryTime(ms),
        StartAt::EventTime(ms) => Position::EventTime(ms),
    };
    let found =
        client.list_offsets(&topic_partition.topic, topic_partition.partition, position).await?;
    Ok(match at {
        StartAt::Tail(count) => found.offset.saturating_sub(count).max(found.log_start_offset),
        _ => found.offset,
    })
}

fn read_error(topic_partition: &TopicPartition, source: ReadError, stopped: bool) -> ConsumeError {
    let TopicPartition { topic, partition } = topic_partition.clone();
    ConsumeError::Read { topic, partition, stopped, source }
}
