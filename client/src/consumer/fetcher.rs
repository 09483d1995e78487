//! The task that prefetches one partition, one fetch at a time, following its leader.
//!
//! Fetches long-poll, and the wait doubles while the partition is idle. So an idle partition costs
//! one call in 20 s, while a leader that hangs under traffic is detected quickly. `calls` retries
//! each fetch; this file decides what a final failure means for the partition.
//!
//! If the topic is deleted, the fetcher waits for it to be recreated and then reads from its start,
//! because the old offsets are meaningless in the new topic. If it is restored instead, the fetcher
//! goes on where it was, unless it has read records that the restore has lost.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::calls::CallPolicy;
use crate::client::Client;
use crate::consumer::config::{ConsumerConfig, OutOfRange};
use crate::consumer::missed::Missed;
use crate::consumer::position::{NextFetch, OutOfRangeStep, out_of_range};
use crate::consumer::slot::{PrefetchLimits, Slot};
use crate::error::{CallError, ReadError};
use crate::lineage::Lineage;
use crate::read::{FetchOptions, Position, TopicPartitionRef};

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
    pub(crate) limits: Arc<PrefetchLimits>,
    /// The topic that the offsets belong to; `None` if not known yet.
    pub(crate) lineage: Option<Arc<Lineage>>,
    /// In a consumer group, the coordinator decides where to start in a recreated topic.
    pub(crate) in_group: bool,
    /// Set while the topic is missing: since when, or when that was last reported.
    pub(crate) missing: Option<MissingTopic>,
    pub(crate) filter: Option<Arc<str>>,
}

#[derive(Clone, Copy)]
pub(crate) struct MissingTopic {
    reported_at: Instant,
    pause: Duration,
}

impl Fetcher {
    /// Runs until it is aborted.
    pub(crate) async fn run(mut self) {
        let mut max_wait = self.config.max_wait;
        let slot = Arc::clone(&self.slot);
        let usual_wait = self.config.max_wait;
        loop {
            let next_fetch = slot.next_fetch().await;
            max_wait = tokio::select! {
                biased;
                () = slot.seeked() => usual_wait,
                is_idle = self.fetch(next_fetch, max_wait) => if is_idle {
                    max_wait.max((max_wait * 2).min(IDLE_WAIT_MAX))
                } else {
                    usual_wait
                }
            }
        }
    }

    /// Fetches once. Returns whether the partition is idle.
    async fn fetch(&mut self, next_fetch: NextFetch, max_wait: Duration) -> bool {
        let begun_at = Instant::now();
        let options = FetchOptions {
            level: self.config.level,
            max_bytes: self.limits.fetch_bytes(),
            min_bytes: 1,
            max_wait,
            node: self.config.node,
        };
        let topic_partition = self.topic_partition();
        let policy = self.call_policy();
        let fetched = self
            .client
            .fetch_with_policy(topic_partition, next_fetch.offset, &options, policy)
            .await;
        match fetched {
            // Older nodes don't check the topic id, so check it here.
            Ok(_) if self.is_another_topic() => self.follow_topic(next_fetch).await,
            Ok(fetched) => {
                self.missing = None;
                let is_empty = fetched.next_offset == next_fetch.offset;
                self.slot.put(next_fetch, fetched);
                if is_empty && begun_at.elapsed() < max_wait / 2 {
                    // The node did not long-poll; pause to avoid a busy loop.
                    self.pause().await;
                    return false;
                }
                return is_empty;
            }
            Err(ReadError::OffsetOutOfRange { offset, log_start_offset, .. }) => {
                self.handle_out_of_range(next_fetch, offset, log_start_offset).await;
            }
            Err(ReadError::Corrupt { reason, .. })
                if self.limits.skips_malformed.load(Ordering::Relaxed) =>
            {
                Box::pin(self.skip_malformed(next_fetch, options, reason)).await;
            }
            Err(error) => self.report(next_fetch, error).await,
        }
        false
    }

    fn topic_partition(&self) -> TopicPartitionRef<'_> {
        TopicPartitionRef {
            topic: &self.topic,
            topic_id: self.lineage.as_ref().map_or("", |it| &it.topic_id),
            partition: self.partition,
            filter: self.filter.as_deref(),
        }
    }

    async fn skip_malformed(
        &mut self,
        next_fetch: NextFetch,
        options: FetchOptions,
        reason: String,
    ) {
        let offset = next_fetch.offset;
        match self.client.malformed_end_at(self.topic_partition(), offset, options).await {
            Ok(Some(end)) => {
                self.skip(
                    next_fetch,
                    Missed { malformed: Some(reason), ..self.missed(offset, end) },
                );
            }
            Ok(None) => self.report(next_fetch, ReadError::Corrupt { offset, reason }).await,
            // The next fetch applies the out-of-range policy.
            Err(ReadError::OffsetOutOfRange { .. }) => self.pause().await,
            Err(error) => self.report(next_fetch, error).await,
        }
    }

    fn call_policy(&self) -> CallPolicy {
        CallPolicy {
            idempotent: true,
            request_timeout: self.client.shared.config.request_timeout,
            deadline: Instant::now() + self.config.report_after,
            may_wait: Duration::ZERO,
            once: false,
        }
    }

    /// Whether the topic was recreated or restored since the offsets were obtained.
    fn is_another_topic(&mut self) -> bool {
        let Some(known) = self.client.shared.routing().lineage(&self.topic) else { return false };
        let is_another = self.lineage.as_ref().is_some_and(|ours| ours.topic_id != known.topic_id);
        if !is_another {
            self.lineage = Some(known);
        }
        is_another
    }

    /// Handles an `offset` that a replica does not have, by checking the partition's real range.
    async fn handle_out_of_range(
        &mut self,
        next_fetch: NextFetch,
        offset: u64,
        replica_start: u64,
    ) {
        let shared = &self.client.shared;
        // If this refresh fails, the offset lookup below fails too and reports the error.
        let _ = shared.refresh_topic(&self.topic, Instant::now(), shared.deadline()).await;
        if self.is_another_topic() {
            return self.follow_topic(next_fetch).await;
        }
        let lookup = self.client.list_offsets(&self.topic, self.partition, Position::Latest).await;
        let ends = match lookup {
            Ok(ends) => ends,
            Err(error) => return self.report(next_fetch, error).await,
        };
        let start = ends.log_start_offset.max(replica_start);
        match out_of_range(self.config.out_of_range, offset, start, ends.high_watermark) {
            OutOfRangeStep::Retry => self.pause().await,
            OutOfRangeStep::GoTo(to) => self.skip(next_fetch, self.missed(next_fetch.offset, to)),
            OutOfRangeStep::Stop => {
                let error = ReadError::OffsetOutOfRange {
                    offset,
                    log_start_offset: start,
                    high_watermark: ends.high_watermark,
                };
                self.slot.put_error(next_fetch, error, true);
            }
        }
    }

    /// Continues in the topic that has taken the place of ours.
    async fn follow_topic(&mut self, next_fetch: NextFetch) {
        if self.in_group {
            let shared = &self.client.shared;
            // Wait for a new assignment. Also refresh: the cached topic id may be the stale one.
            let _ = shared.refresh_topic(&self.topic, Instant::now(), shared.deadline()).await;
            return self.pause().await;
        }
        let known = self.client.shared.routing().lineage(&self.topic);
        let both = known.as_deref().zip(self.lineage.as_deref());
        let shared_end = both.and_then(|(known, ours)| known.shared_end_with(ours, self.partition));
        let offset = next_fetch.offset;
        if shared_end.is_some_and(|end| offset <= end) {
            self.lineage = known;
            return;
        }
        let ends = self.client.list_offsets(&self.topic, self.partition, Position::Earliest).await;
        let ends = match ends {
            Ok(ends) => ends,
            Err(error) => return self.report(next_fetch, error).await,
        };
        self.lineage = known;
        let Some(shared_end) = shared_end else {
            let missed = Missed { is_new_topic: true, ..self.missed(offset, ends.offset) };
            return self.skip(next_fetch, missed);
        };
        let next_offset = match self.config.out_of_range {
            OutOfRange::Earliest => shared_end,
            OutOfRange::Latest => ends.high_watermark,
            OutOfRange::Error => {
                let error = ReadError::OffsetOutOfRange {
                    offset,
                    log_start_offset: ends.log_start_offset.min(shared_end),
                    high_watermark: shared_end,
                };
                return self.slot.put_error(next_fetch, error, true);
            }
        };
        let missed = self.missed(offset, next_offset);
        self.skip(next_fetch, Missed { lost_offset_first: Some(shared_end), ..missed });
    }

    fn missed(&self, offset: u64, next_offset: u64) -> Missed {
        Missed {
            topic: self.topic.clone(),
            partition: self.partition,
            offset,
            next_offset,
            is_new_topic: false,
            lost_offset_first: None,
            malformed: None,
        }
    }

    fn skip(&self, next_fetch: NextFetch, missed: Missed) {
        tracing::warn!(records = missed.records(), "{missed}");
        self.slot.put_missed(next_fetch, missed);
    }

    /// Reports a read error to the consumer, and stops the partition unless it is retriable.
    async fn report(&mut self, next_fetch: NextFetch, error: ReadError) {
        match error {
            ReadError::Call(error) if error.is_about_existence() => {
                self.wait_for_topic(next_fetch, error).await;
            }
            error => {
                let stop = !error.retriable();
                self.slot.put_error(next_fetch, error, stop);
                self.pause().await;
            }
        }
    }

    /// Waits for a missing topic. A group member gets no error at first, because it is about to
    /// lose the partition and is notified of that.
    async fn wait_for_topic(&mut self, next_fetch: NextFetch, error: CallError) {
        let now = Instant::now();
        let is_due = match self.missing {
            None => !self.in_group,
            Some(missing) => now >= missing.reported_at + self.config.report_after,
        };
        if is_due {
            let error = CallError { retriable: true, ..error };
            self.slot.put_error(next_fetch, error.into(), false);
        }
        let before = self.missing.filter(|_| !is_due).map(|missing| missing.reported_at);
        let pause = self.missing.map_or(TOPIC_PAUSE, |missing| missing.pause + TOPIC_PAUSE);
        let pause = pause.min(TOPIC_PAUSE_MAX);
        self.missing = Some(MissingTopic { reported_at: before.unwrap_or(now), pause });
        sleep(pause).await;
    }

    async fn pause(&self) {
        sleep(self.client.shared.backoff().max).await;
    }
}
