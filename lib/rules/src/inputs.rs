//! Reads partitions in rounds, and merges them by event time.
//!
//! Invariant: an event is given out only when each partition has a later one, or was read to its
//! end AFTER the event was fetched. So a partition that lags or is unavailable holds the time back,
//! and can't make its own events late or a deadline pass.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quipu_client::{Client, FetchOptions, GroupOffset, ReadError, RecordView};
use tokio::time::{Instant, sleep};

use crate::append_time::{Span, last_append_ms, limit_times};
use crate::queue::{Fetch, Queue};
use crate::rule::{Kind, Rule};

/// What one round fetches from all partitions together, and the limits for each.
const ROUND_BYTES: usize = 16 << 20;
const FETCH_BYTES: std::ops::RangeInclusive<usize> = 32 << 10..=512 << 10;
const FETCHES_AT_ONCE: usize = 64;
/// A reader that has caught up pauses for this time, so that it fetches several events at once.
const LINGER: Duration = Duration::from_millis(5);

/// An event that is fetched this soon after its partition's end was read counts as appended now.
pub(crate) const LIVE_MS_MAX: i64 = 1_000;

pub(crate) struct Inputs {
    client: Client,
    partitions: Vec<Partition>,
    order: Order,
    round: u64,
    /// Whether the last round has got an event.
    has_fetched: bool,
    /// Offsets that retention had deleted, until the caller takes the count.
    pub(crate) missed_count: u64,
}

/// The order of events across partitions.
#[derive(Clone, Copy)]
pub(crate) enum Order {
    /// No event's time is read.
    Any,
    /// If it `waits`, an event is held until its lateness has passed on the clock, unless each
    /// partition has a later one.
    ByTime { lateness_ms: i64, waits: bool },
}

struct Partition {
    topic: String,
    /// The offsets belong to the topic with this id.
    topic_id: String,
    number: u32,
    /// Where the next fetch begins.
    next_offset: u64,
    queue: Queue,
    /// The last round that read it to its end, and when that began.
    ended_in: u64,
    ended_ms: i64,
    /// Since when its fetches stop short of its end, at the same offset.
    held_since: Option<Instant>,
}

struct Round<'a> {
    client: &'a Client,
    options: FetchOptions,
    number: u64,
    began_ms: i64,
    order: Order,
}

impl Order {
    pub(crate) fn of(rule: &Rule) -> Order {
        // The other kinds have timers that wait, and the order does not change their results.
        let waits = matches!(rule.kind, Kind::States(_) | Kind::Threshold { .. });
        let by_time = Order::ByTime { lateness_ms: rule.lateness_ms, waits };
        if rule.is_merged() { by_time } else { Order::Any }
    }
}

impl Inputs {
    /// Each start comes with the id of its topic.
    pub(crate) fn new(client: Client, starts: Vec<(String, GroupOffset)>, order: Order) -> Inputs {
        let partition = |(topic_id, start): (String, GroupOffset)| Partition {
            topic_id,
            topic: start.topic,
            number: start.partition,
            next_offset: start.offset,
            queue: Queue::default(),
            ended_in: 0,
            ended_ms: i64::MIN,
            held_since: None,
        };
        let partitions = starts.into_iter().map(partition).collect();
        Inputs { client, partitions, order, round: 0, has_fetched: true, missed_count: 0 }
    }

    /// Fetches from each partition that has little queued, and returns whether it has got an event.
    /// It waits for up to `max_wait` only if the last round has got none.
    pub(crate) async fn fetch(
        &mut self,
        max_wait: Duration,
        now_ms: i64,
    ) -> Result<bool, ReadError> {
        if self.has_fetched
            && self.partitions.iter().all(|partition| partition.ended_in == self.round)
        {
            sleep(LINGER).await;
        }
        self.round += 1;
        let count = self.partitions.len().max(1);
        let bytes = (ROUND_BYTES / count).clamp(*FETCH_BYTES.start(), *FETCH_BYTES.end());
        let turns = u32::try_from(count.div_ceil(FETCHES_AT_ONCE)).unwrap_or(u32::MAX);
        let max_wait = if self.has_fetched { Duration::ZERO } else { max_wait / turns };
        let max_bytes = bytes.try_into().expect("it is clamped");
        let options = FetchOptions { max_bytes, min_bytes: 1, max_wait, ..FetchOptions::default() };
        let Inputs { ref client, round, order, .. } = *self;
        let this = &Round { client, options, number: round, began_ms: now_ms, order };
        let wanting =
            self.partitions.iter_mut().filter(|partition| partition.queue.bytes() < bytes / 2);
        let fetches = Vec::from_iter(wanting.map(|partition| partition.fetch(this)));
        let missed: Vec<u64> =
            stream::iter(fetches).buffer_unordered(FETCHES_AT_ONCE).try_collect().await?;
        self.missed_count += missed.iter().sum::<u64>();
        self.has_fetched =
            self.partitions.iter().any(|partition| partition.queue.last_round() == Some(round));
        Ok(self.has_fetched)
    }

    /// Returns the index of the next event's partition, its topic and its fetch, unless another
    /// round must come first.
    pub(crate) fn peek(&self) -> Option<(usize, &str, &Fetch)> {
        let heads = self.partitions.iter().enumerate();
        let heads = heads.filter_map(|(at, partition)| {
            Some((at, partition.topic.as_str(), partition.queue.front()?))
        });
        let next @ (.., head) = heads.min_by_key(|(.., head)| head.times().reached_ms)?;
        let Order::ByTime { lateness_ms, waits } = self.order else { return Some(next) };
        let held_ms = head.times().reached_ms.filter(|_| waits);
        let until_ms = held_ms.map_or(i64::MIN, |ms| ms + lateness_ms);
        let has_ended = |partition: &Partition| {
            partition.ended_in > head.round && partition.ended_ms >= until_ms
        };
        self.partitions
            .iter()
            .all(|partition| !partition.queue.is_empty() || has_ended(partition))
            .then_some(next)
    }

    /// Drops the event that [`Inputs::peek`] has returned.
    pub(crate) fn pop(&mut self, at: usize) {
        self.partitions[at].queue.pop();
    }

    /// Has the next round fetch a partition's events again if one of them may be erased.
    pub(crate) fn refetch(&mut self, may_be_erased: impl Fn(&str, &RecordView<'_>) -> bool) {
        for partition in &mut self.partitions {
            if let Some(head) = partition.queue.front()
                && partition.queue.records().any(|it| may_be_erased(&partition.topic, it))
            {
                partition.next_offset = head.record().offset;
                partition.queue = Queue::default();
                partition.ended_in = 0;
                self.has_fetched = true;
            }
        }
    }

    /// Whether a partition has more than the last round could fetch.
    pub(crate) fn is_behind(&self) -> bool {
        self.partitions.iter().any(|partition| partition.ended_in < self.round)
    }

    /// Returns where an open transaction has held a partition back for at least this time.
    pub(crate) fn held_for(&self, time: Duration) -> Option<String> {
        let is_held = |partition: &&Partition| {
            partition.held_since.is_some_and(|since| since.elapsed() >= time)
        };
        let Partition { topic, number, next_offset, .. } = self.partitions.iter().find(is_held)?;
        Some(format!("{topic}/{number}:{next_offset}"))
    }

    /// Whether all events from before the last round have been taken.
    pub(crate) fn is_at_end(&self) -> bool {
        self.partitions
            .iter()
            .all(|partition| partition.queue.is_empty() && partition.ended_in == self.round)
    }

    /// The offsets of the first events that were not taken.
    pub(crate) fn positions(&self) -> Vec<GroupOffset> {
        let position = |partition: &Partition| {
            let offset =
                partition.queue.front().map_or(partition.next_offset, |head| head.record().offset);
            GroupOffset::new(&partition.topic, partition.number, offset)
        };
        self.partitions.iter().map(position).collect()
    }

    /// Searches when the last event that was fetched was appended, at `before_ms` at the latest.
    pub(crate) async fn last_append_ms(&self, before_ms: i64) -> Result<i64, ReadError> {
        let spans = Vec::from_iter(self.partitions.iter().map(Partition::span));
        last_append_ms(&self.client, &spans, before_ms).await
    }
}

impl Partition {
    /// Returns how many offsets retention had deleted.
    async fn fetch(&mut self, round: &Round<'_>) -> Result<u64, ReadError> {
        let Round { client, ref options, began_ms, order, .. } = *round;
        let began_at = Instant::now();
        let id = &self.topic_id;
        let source = (self.topic.as_str(), self.number);
        let fetch = client.fetch_batches_of(id, source, self.next_offset, options.clone());
        let fetched = match Box::pin(fetch).await {
            Err(error @ ReadError::OffsetOutOfRange { log_start_offset, .. })
                if self.next_offset < log_start_offset =>
            {
                // The start may be that of another topic, to which this offset does not apply.
                let described = Box::pin(client.admin().describe_topic(&self.topic)).await;
                if described.is_ok_and(|topic| topic.topic_id != *id) {
                    return Err(error);
                }
                let missed = log_start_offset - self.next_offset;
                self.next_offset = log_start_offset;
                return Ok(missed);
            }
            fetched => fetched?,
        };
        let now_ms = began_ms + began_at.elapsed().as_millis().try_into().unwrap_or(0);
        let next_offset = fetched.next_offset;
        let end_offset = fetched.high_watermark;
        let mut fetch =
            Fetch::new(client, (&self.topic, self.number), fetched, round.number).await?;
        let is_held = next_offset == self.next_offset && next_offset < end_offset;
        self.held_since = is_held.then(|| self.held_since.unwrap_or(began_at));
        self.next_offset = next_offset;
        if let Order::ByTime { lateness_ms, .. } = order {
            let times = fetch.read_times(now_ms);
            if self.ended_ms < now_ms - LIVE_MS_MAX {
                let limited =
                    limit_times(client, self.span(), times.collect(), lateness_ms, now_ms);
                Box::pin(limited).await?;
            }
        }
        self.queue.push(fetch);
        if next_offset >= end_offset {
            (self.ended_in, self.ended_ms) = (round.number, began_ms);
        }
        Ok(0)
    }

    fn span(&self) -> Span<'_> {
        Span { topic: &self.topic, partition: self.number, end_offset: self.next_offset }
    }
}
