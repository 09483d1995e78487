//! Reads partitions in rounds, and merges them by event time.
//!
//! Invariant: an event is given out only when each partition has a later one, or was read to its
//! end AFTER the event was fetched. So a partition that lags or is unavailable holds the time back,
//! and can't make its own events late or a deadline pass.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quipu_client::{
    Client, ConsumedRecord, EventReader, FetchOptions, GroupOffset, Position, ReadError,
};
use tokio::time::sleep;

use crate::engine::checked_time;

/// What one round fetches from all partitions together, and the limits for each.
const ROUND_BYTES: usize = 16 << 20;
const FETCH_BYTES: std::ops::RangeInclusive<usize> = 32 << 10..=1 << 20;
const FETCHES_AT_ONCE: usize = 64;
/// A reader that has caught up pauses for this time, so that it fetches several events at once.
const LINGER: Duration = Duration::from_millis(5);

/// How exactly the time of the last append is searched.
const APPEND_TIME_STEP_MS: i64 = 250;

pub(crate) struct Inputs {
    client: Client,
    partitions: Vec<Partition>,
    /// Whether the order across partitions matters. If not, no event's time is read.
    is_merged: bool,
    round: u64,
    /// Whether the last round has got an event.
    has_fetched: bool,
    /// Offsets that retention had deleted, until the caller takes the count.
    pub(crate) missed_count: u64,
}

struct Partition {
    topic: String,
    number: u32,
    /// Where the next fetch begins.
    next_offset: u64,
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    /// The last round that read it to its end.
    ended_in: u64,
}

pub(crate) struct Queued {
    pub(crate) record: ConsumedRecord,
    pub(crate) reader: Arc<EventReader>,
    /// Its [`checked_time`]. An event without one goes first.
    pub(crate) time_ms: Option<i64>,
    round: u64,
}

impl Inputs {
    pub(crate) fn new(client: Client, starts: Vec<GroupOffset>, is_merged: bool) -> Inputs {
        let partition = |start: GroupOffset| Partition {
            topic: start.topic,
            number: start.partition,
            next_offset: start.offset,
            queue: VecDeque::new(),
            queued_bytes: 0,
            ended_in: 0,
        };
        let partitions = starts.into_iter().map(partition).collect();
        Inputs { client, partitions, is_merged, round: 0, has_fetched: true, missed_count: 0 }
    }

    /// Fetches from each partition that has little queued, and returns whether it has got an event.
    /// It waits for up to `max_wait` only if the last round has got none.
    pub(crate) async fn fetch(
        &mut self,
        max_wait: Duration,
        now_ms: i64,
    ) -> Result<bool, ReadError> {
        if self.has_fetched && self.partitions.iter().all(|it| it.ended_in == self.round) {
            sleep(LINGER).await;
        }
        self.round += 1;
        let count = self.partitions.len().max(1);
        let bytes = (ROUND_BYTES / count).clamp(*FETCH_BYTES.start(), *FETCH_BYTES.end());
        let turns = u32::try_from(count.div_ceil(FETCHES_AT_ONCE)).unwrap_or(u32::MAX);
        let max_wait = if self.has_fetched { Duration::ZERO } else { max_wait / turns };
        let max_bytes = bytes.try_into().expect("it is clamped");
        let options = FetchOptions { max_bytes, min_bytes: 1, max_wait, ..FetchOptions::default() };
        let (client, round, now_ms) = (&self.client, self.round, self.is_merged.then_some(now_ms));
        let wanting = self.partitions.iter_mut().filter(|it| it.queued_bytes < bytes / 2);
        let fetches = Vec::from_iter(wanting.map(|it| it.fetch(client, &options, round, now_ms)));
        let missed: Vec<u64> =
            stream::iter(fetches).buffer_unordered(FETCHES_AT_ONCE).try_collect().await?;
        self.missed_count += missed.iter().sum::<u64>();
        let is_new = |last: &Queued| last.round == round;
        self.has_fetched = self.partitions.iter().any(|it| it.queue.back().is_some_and(is_new));
        Ok(self.has_fetched)
    }

    /// Returns the next event and its partition's index, unless another round must come first.
    pub(crate) fn peek(&self) -> Option<(usize, &Queued)> {
        let heads = self.partitions.iter().enumerate();
        let heads = heads.filter_map(|(at, partition)| Some((at, partition.queue.front()?)));
        let (at, head) = heads.min_by_key(|(_, head)| head.time_ms)?;
        let is_known = |other: &Partition| !other.queue.is_empty() || other.ended_in > head.round;
        (!self.is_merged || self.partitions.iter().all(is_known)).then_some((at, head))
    }

    /// Drops the event that [`Inputs::peek`] has returned.
    pub(crate) fn pop(&mut self, at: usize) {
        let partition = &mut self.partitions[at];
        if let Some(taken) = partition.queue.pop_front() {
            partition.queued_bytes -= taken.record.view().size_bytes();
        }
    }

    /// Whether all events from before the last round have been taken.
    pub(crate) fn is_at_end(&self) -> bool {
        self.partitions.iter().all(|it| it.queue.is_empty() && it.ended_in == self.round)
    }

    /// The offsets of the first events that were not taken.
    pub(crate) fn positions(&self) -> Vec<GroupOffset> {
        let position = |it: &Partition| {
            let offset = it.queue.front().map_or(it.next_offset, |head| head.record.offset);
            GroupOffset::new(&it.topic, it.number, offset)
        };
        self.partitions.iter().map(position).collect()
    }

    /// Searches when the last event that was fetched was appended, at `before_ms` at the latest.
    /// Records don't carry that time, but a partition can be asked for its first one after a time.
    pub(crate) async fn last_append_ms(&self, before_ms: i64) -> Result<i64, ReadError> {
        let (mut earliest_ms, mut latest_ms) = (None, before_ms);
        let mut step_ms = APPEND_TIME_STEP_MS;
        while latest_ms - earliest_ms.unwrap_or(0) > APPEND_TIME_STEP_MS {
            let guess_ms =
                earliest_ms.map_or((latest_ms - step_ms).max(0), |it| latest_ms.midpoint(it));
            step_ms = step_ms.saturating_mul(8);
            match self.has_append_since(guess_ms).await? {
                true => earliest_ms = Some(guess_ms),
                // Retention has left no record to ask for.
                false if guess_ms == 0 => return Ok(before_ms),
                false => latest_ms = guess_ms,
            }
        }
        Ok(latest_ms)
    }

    async fn has_append_since(&self, time_ms: i64) -> Result<bool, ReadError> {
        for it in &self.partitions {
            let since = Position::EntryTime(time_ms.unsigned_abs());
            if self.client.list_offsets(&it.topic, it.number, since).await?.offset < it.next_offset
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Partition {
    /// Returns how many offsets retention had deleted. Times are read only with a `now_ms`.
    async fn fetch(
        &mut self,
        client: &Client,
        options: &FetchOptions,
        round: u64,
        now_ms: Option<i64>,
    ) -> Result<u64, ReadError> {
        let fetch = client.fetch(&self.topic, self.number, self.next_offset, options.clone());
        let fetched = match Box::pin(fetch).await {
            Err(ReadError::OffsetOutOfRange { log_start_offset, .. })
                if self.next_offset < log_start_offset =>
            {
                let missed = log_start_offset - self.next_offset;
                self.next_offset = log_start_offset;
                return Ok(missed);
            }
            fetched => fetched?,
        };
        let reader = Arc::new(Box::pin(client.event_reader(&self.topic, &fetched.records)).await?);
        for record in fetched.records {
            let time_ms = now_ms.and_then(|now_ms| checked_time(&reader.event(&record), now_ms));
            self.queued_bytes += record.view().size_bytes();
            self.queue.push_back(Queued { record, reader: reader.clone(), time_ms, round });
        }
        self.next_offset = fetched.next_offset;
        if fetched.next_offset >= fetched.high_watermark {
            self.ended_in = round;
        }
        Ok(0)
    }
}
