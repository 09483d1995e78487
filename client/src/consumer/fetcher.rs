//! The task that prefetches one partition, one fetch at a time, following its leader.
//!
//! Fetches long-poll, and the wait doubles while the partition is idle. So an idle partition costs
//! one call in 20 s, while a leader that hangs under traffic is detected quickly. `calls` retries
//! each fetch; this file decides what a final failure means for the partition.
//!
//! If the topic is deleted, the fetcher waits for it to be recreated and then reads from its start,
//! because the old offsets are meaningless in the new topic.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::calls::Patience;
use crate::client::Client;
use crate::consumer::config::ConsumerConfig;
use crate::consumer::missed::Missed;
use crate::consumer::position::{OutOfRangeStep, Wanted, out_of_range};
use crate::consumer::slot::{Share, Slot};
use crate::error::{CallError, ReadError};
use crate::read::{FetchOptions, Place, Position};

/// Longest poll of an idle partition, unless the configured wait is longer. A long poll hides no
/// failure: keep-alive detects a hung connection, and a deposed leader responds immediately. Must
/// stay below the 30 s that nodes and proxies allow.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(20);

/// Delay before retrying a missing topic. Each retry adds the same amount.
const TOPIC_PAUSE: Duration = Duration::from_secs(1);
const TOPIC_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The fetcher of one slot.
pub(crate) struct Fetcher {
    pub(crate) client: Client,
    pub(crate) config: ConsumerConfig,
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) slot: Arc<Slot>,
    pub(crate) share: Arc<Share>,
    /// Id of the topic that the offsets belong to; `None` if not known yet.
    pub(crate) topic_id: Option<String>,
    /// In a consumer group, the coordinator decides where to start in a recreated topic.
    pub(crate) is_of_group: bool,
    /// Set while the topic is missing: since when, or when that was last reported.
    pub(crate) gone: Option<Gone>,
    pub(crate) filter: Option<Arc<str>>,
}

#[derive(Clone, Copy)]
pub(crate) struct Gone {
    reported_at: Instant,
    pause: Duration,
}

impl Fetcher {
    /// Runs until it is aborted.
    pub(crate) async fn run(mut self) {
        let mut max_wait = self.config.max_wait;
        let (slot, usual_wait) = (Arc::clone(&self.slot), self.config.max_wait);
        loop {
            let wanted = slot.wanted().await;
            max_wait = tokio::select! {
                biased;
                () = slot.jumped() => usual_wait,
                is_idle = self.fetch(wanted, max_wait) => match is_idle {
                    true => max_wait.max((max_wait * 2).min(IDLE_WAIT_MAX)),
                    false => usual_wait,
                }
            }
        }
    }

    /// Fetches once. Returns whether the partition is idle.
    async fn fetch(&mut self, wanted: Wanted, max_wait: Duration) -> bool {
        let begun_at = Instant::now();
        let options = FetchOptions {
            level: self.config.level,
            max_bytes: self.share.fetch_bytes(),
            min_bytes: 1,
            max_wait,
            node: self.config.node,
        };
        let (place, patience) = (self.place(), self.patience());
        let fetched = self.client.fetch_patiently(place, wanted.offset, &options, patience).await;
        match fetched {
            // Older nodes don't check the topic id, so check it here.
            Ok(_) if self.is_another_topic() => self.begin_anew(wanted).await,
            Ok(fetched) => {
                self.gone = None;
                let is_empty = fetched.next_offset == wanted.offset;
                self.slot.put(wanted, fetched);
                if is_empty && begun_at.elapsed() < max_wait / 2 {
                    // The node did not long-poll; pause to avoid a busy loop.
                    self.pause().await;
                    return false;
                }
                return is_empty;
            }
            Err(ReadError::OffsetOutOfRange { offset, log_start_offset, .. }) => {
                self.find_place(wanted, offset, log_start_offset).await;
            }
            Err(ReadError::Corrupt { reason, .. })
                if self.share.skips_malformed.load(Ordering::Relaxed) =>
            {
                Box::pin(self.skip_malformed(wanted, options, reason)).await;
            }
            Err(error) => self.report(wanted, error).await,
        }
        false
    }

    fn place(&self) -> Place<'_> {
        Place {
            topic: &self.topic,
            topic_id: self.topic_id.as_deref().unwrap_or_default(),
            partition: self.partition,
            filter: self.filter.as_deref(),
        }
    }

    async fn skip_malformed(&mut self, wanted: Wanted, options: FetchOptions, reason: String) {
        let offset = wanted.offset;
        match self.client.malformed_end_at(self.place(), offset, options).await {
            Ok(Some(end)) => self.go_on(wanted, end, false, Some(reason)),
            Ok(None) => self.report(wanted, ReadError::Corrupt { offset, reason }).await,
            // The next fetch applies the out-of-range policy.
            Err(ReadError::OffsetOutOfRange { .. }) => self.pause().await,
            Err(error) => self.report(wanted, error).await,
        }
    }

    fn patience(&self) -> Patience {
        Patience {
            repeatable: true,
            request_timeout: self.client.shared.config.request_timeout,
            deadline: Instant::now() + self.config.report_after,
            may_wait: Duration::ZERO,
            once: false,
        }
    }

    /// Whether the topic was recreated since the offsets were obtained.
    fn is_another_topic(&mut self) -> bool {
        let known = self.client.shared.routing().topic_id(&self.topic);
        match (&self.topic_id, known) {
            (Some(ours), Some(known)) => *ours != known,
            (None, known) => {
                self.topic_id = known;
                false
            }
            (Some(_), None) => false,
        }
    }

    /// Handles an `offset` that a replica does not have, by checking the partition's real range.
    async fn find_place(&mut self, wanted: Wanted, offset: u64, replica_start: u64) {
        let shared = &self.client.shared;
        // If this refresh fails, the offset lookup below fails too and reports the error.
        let _ = shared.refresh_topic(&self.topic, Instant::now(), shared.deadline()).await;
        if self.is_another_topic() {
            return self.begin_anew(wanted).await;
        }
        let asked = self.client.list_offsets(&self.topic, self.partition, Position::Latest).await;
        let ends = match asked {
            Ok(ends) => ends,
            Err(error) => return self.report(wanted, error).await,
        };
        let start = ends.log_start_offset.max(replica_start);
        match out_of_range(self.config.out_of_range, offset, start, ends.high_watermark) {
            OutOfRangeStep::AskAgain => self.pause().await,
            OutOfRangeStep::GoTo(to) => self.go_on(wanted, to, false, None),
            OutOfRangeStep::Stop => {
                let error = ReadError::OffsetOutOfRange {
                    offset,
                    log_start_offset: start,
                    high_watermark: ends.high_watermark,
                };
                self.slot.put_error(wanted, error, true);
            }
        }
    }

    /// Continues at the start of a recreated topic.
    async fn begin_anew(&mut self, wanted: Wanted) {
        if self.is_of_group {
            let shared = &self.client.shared;
            // Wait for a new assignment. Also refresh: the cached topic id may be the stale one.
            let _ = shared.refresh_topic(&self.topic, Instant::now(), shared.deadline()).await;
            return self.pause().await;
        }
        match self.client.list_offsets(&self.topic, self.partition, Position::Earliest).await {
            Ok(found) => {
                self.topic_id = self.client.shared.routing().topic_id(&self.topic);
                self.go_on(wanted, found.offset, true, None);
            }
            Err(error) => self.report(wanted, error).await,
        }
    }

    fn go_on(
        &self,
        wanted: Wanted,
        next_offset: u64,
        is_new_topic: bool,
        malformed: Option<String>,
    ) {
        let missed = Missed {
            topic: self.topic.clone(),
            partition: self.partition,
            offset: wanted.offset,
            next_offset,
            is_new_topic,
            malformed,
        };
        tracing::warn!(records = missed.records(), "{missed}");
        self.slot.put_missed(wanted, missed);
    }

    /// Reports a read error to the consumer, and stops the partition unless it is retriable.
    async fn report(&mut self, wanted: Wanted, error: ReadError) {
        match error {
            ReadError::Call(error) if error.is_about_existence() => {
                self.wait_for_topic(wanted, error).await;
            }
            error => {
                let stop = !error.retriable();
                self.slot.put_error(wanted, error, stop);
                self.pause().await;
            }
        }
    }

    /// Waits for a missing topic. A group member gets no error at first, because it is about to
    /// lose the partition and is notified of that.
    async fn wait_for_topic(&mut self, wanted: Wanted, error: CallError) {
        let now = Instant::now();
        let is_due = match self.gone {
            None => !self.is_of_group,
            Some(gone) => now >= gone.reported_at + self.config.report_after,
        };
        if is_due {
            let error = CallError { retriable: true, ..error };
            self.slot.put_error(wanted, error.into(), false);
        }
        let before = self.gone.filter(|_| !is_due).map(|gone| gone.reported_at);
        let pause = self.gone.map_or(TOPIC_PAUSE, |gone| gone.pause + TOPIC_PAUSE);
        let pause = pause.min(TOPIC_PAUSE_MAX);
        self.gone = Some(Gone { reported_at: before.unwrap_or(now), pause });
        sleep(pause).await;
    }

    async fn pause(&self) {
        sleep(self.client.shared.backoff().max).await;
    }
}
