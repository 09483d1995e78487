//! Handles the records of different keys concurrently, with retries and dead letters.
//!
//! `schedule` orders the jobs of each key, and `worker` runs them. This file feeds the schedule
//! from the consumer, and keeps the commits behind its first unfinished record.

mod config;
mod schedule;
mod worker;

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::schedule::{Schedule, Unfinished};
use self::worker::Worker;
use super::handled::Handled;
use super::membership::text_of_id;
use super::process::Work;
use super::{GroupConsumeError, GroupConsumer, next_batch};
use crate::dead_letters::index::Index;
use crate::{ConsumedRecord, DeadLetterError, StartAt, TopicPartition};

pub use config::{AfterFailure, HandlerConfig, HandlerError, ProcessByKeyError};

/// How often a member looks for dead letters that were retried or dropped.
const REFRESH_EVERY: Duration = Duration::from_secs(1);

impl GroupConsumer {
    /// Calls `handle` for each record: for different keys concurrently, and for one key in order.
    /// A record on which it keeps failing, or crashing the process, becomes a
    /// [dead letter](crate::DeadLetters). Returns after `stop` completes and the running handlers
    /// have finished.
    ///
    /// Delivery is at least once. The group's offset never passes a record that is neither handled
    /// nor a dead letter. A commit also says which later records are finished, and the next owner
    /// skips those. As in [`GroupConsumer::process`], this call polls the handlers, and a lost
    /// session drops them.
    ///
    /// ```no_run
    /// # use quipu_client::{Client, ConsumedRecord, GroupConfig, HandlerConfig};
    /// # async fn charge(_: ConsumedRecord) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut consumer = client.group_consumer(GroupConfig::new("billing", ["orders"]))?;
    /// let config = HandlerConfig { at_once: 200, ..HandlerConfig::default() };
    /// consumer.process_by_key(config, std::future::pending(), charge).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// An error of the cluster that is not retriable. Errors of the handler don't end this call.
    pub async fn process_by_key<H, W, E>(
        &mut self,
        config: HandlerConfig,
        stop: impl Future<Output = ()>,
        handle: H,
    ) -> Result<(), ProcessByKeyError>
    where
        H: Fn(ConsumedRecord) -> W,
        W: Future<Output = Result<(), E>>,
        E: Into<HandlerError>,
    {
        self.process_by_key_with_topic_id(config, stop, |record, _| handle(record)).await
    }

    /// Like [`GroupConsumer::process_by_key`], but `handle` also gets the id of the topic to which
    /// the record was [first appended](crate::Lineage::first_topic_id). With the partition and the
    /// offset, that recognizes a repeat across restores. Only a dead letter of an earlier release
    /// has none.
    ///
    /// # Errors
    /// As [`GroupConsumer::process_by_key`].
    pub async fn process_by_key_with_topic_id<H, W, E>(
        &mut self,
        config: HandlerConfig,
        stop: impl Future<Output = ()>,
        handle: H,
    ) -> Result<(), ProcessByKeyError>
    where
        H: Fn(ConsumedRecord, Option<String>) -> W,
        W: Future<Output = Result<(), E>>,
        E: Into<HandlerError>,
    {
        let mut stop = pin!(stop);
        loop {
            match self.process_with_index(config.clone(), stop.as_mut(), &handle).await {
                Err(ProcessByKeyError::DeadLetters(error)) if error.is_topic_gone() => {
                    tracing::warn!(%error, "the topic of the dead letters was deleted or replaced");
                    if timeout(REFRESH_EVERY, stop.as_mut()).await.is_ok() {
                        return Ok(());
                    }
                }
                ended => return ended,
            }
        }
    }

    /// Processes with one topic of dead letters, which it finds or creates. When it returns, the
    /// consumer is at the first unfinished records.
    async fn process_with_index<H, W, E>(
        &mut self,
        config: HandlerConfig,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        handle: &H,
    ) -> Result<(), ProcessByKeyError>
    where
        H: Fn(ConsumedRecord, Option<String>) -> W,
        W: Future<Output = Result<(), E>>,
        E: Into<HandlerError>,
    {
        let index = Index::new(self.client.dead_letters(&self.config.group), usize::MAX);
        let in_order = config.after_failure == AfterFailure::Wait;
        let worker = Worker::new(self.client.clone(), config, &index, handle);
        let (mut schedule, mut jobs) = (Schedule::new(&index, in_order), FuturesUnordered::new());
        // The earlier owner of a partition may have written dead letters, so nothing starts until
        // the index was refreshed AFTER the partition was assigned.
        let mut refresh = refreshed(&index, self.topic_ids(), Duration::ZERO).boxed();
        let mut is_fresh = false;
        let mut ending: Option<Result<(), ProcessByKeyError>> = None;
        loop {
            if self.is_another_membership() || self.heartbeat.ended().is_some() {
                (schedule, jobs) = (Schedule::new(&index, in_order), FuturesUnordered::new());
            } else {
                self.note_progress(&schedule);
            }
            let mut halted = self.revoked();
            let ends =
                |owned: &&TopicPartition| ending.is_some() || !self.current.contains_key(owned);
            halted.extend(schedule.owned().filter(ends).cloned());
            let is_idle = self.halt(&mut schedule, &halted).await;
            if is_idle && ending.is_some() {
                break;
            }
            let followed = if is_idle { self.reconcile() } else { self.commit_meanwhile() };
            if let Some(error) = followed.err().filter(|error| !error.retriable()) {
                ending.get_or_insert(Err(error.into()));
                if is_idle {
                    continue;
                }
            }
            let is_new = |it: &&TopicPartition| schedule.own(it, || self.start_of(it));
            if self.current.keys().filter(is_new).count() > 0 {
                refresh = refreshed(&index, self.topic_ids(), Duration::ZERO).boxed();
                is_fresh = false;
            }
            let takes = is_fresh && ending.is_none() && schedule.has_room();
            tokio::select! {
                biased;
                () = &mut stop, if ending.is_none() => ending = Some(Ok(())),
                () = self.heartbeat.changed.notified() => {}
                () = sleep_until(self.commit_at) => {}
                () = self.background.ended() => {}
                result = &mut refresh => {
                    match result {
                        Ok(()) => {
                            is_fresh = true;
                            Box::pin(self.mark_starts(&mut schedule)).await;
                            let due = schedule.due_letters();
                            jobs.extend(due.into_iter().map(|job| worker.run(job)));
                        }
                        Err(error) if error.retriable() => tracing::debug!(%error, "read again"),
                        Err(error) => drop(ending.get_or_insert(Err(error.into()))),
                    }
                    refresh = refreshed(&index, self.topic_ids(), REFRESH_EVERY).boxed();
                }
                batch = next_batch(&mut self.consumer), if takes => match batch {
                    Ok(records) => {
                        let new = records.into_iter().filter_map(|record| schedule.add(record));
                        jobs.extend(new.map(|job| worker.run(job)));
                    }
                    Err(error) if error.retriable() => tracing::debug!(%error, "read on"),
                    Err(error) => ending = Some(Err(GroupConsumeError::from(error).into())),
                },
                Some(first) = jobs.next() => {
                    let ready = std::iter::from_fn(|| jobs.next().now_or_never().flatten());
                    for (sequence, finished) in Vec::from_iter([first].into_iter().chain(ready)) {
                        let finished = finished.unwrap_or_else(|error| {
                            schedule.halt(&sequence.topic_partition);
                            ending.get_or_insert(Err(error.into()));
                            Vec::new()
                        });
                        jobs.extend(schedule.next(sequence, &finished).map(|job| worker.run(job)));
                    }
                }
            }
        }
        let committed = if self.commits_itself() { self.commit().await } else { Ok(()) };
        ending.unwrap_or(Ok(())).and(committed.map_err(Into::into))
    }

    /// A prefetch moves the consumer's position past compacted records, whose letters are due.
    fn start_of(&self, owned: &TopicPartition) -> (u64, Option<Handled>) {
        let position = self.consumer.position(&owned.topic, owned.partition);
        let start = position.into_iter().chain(self.commits.processed(owned)).min();
        (start.unwrap_or(0), self.commits.handled(owned))
    }

    /// Marks the start of the work on new partitions, and tells the schedule how far all are.
    async fn mark_starts(&mut self, schedule: &mut Schedule<'_>) {
        let position = |it: &TopicPartition| self.consumer.position(&it.topic, it.partition);
        schedule.advance(|it| [position(it), self.commits.committed(it)]);
        let starts = schedule.unbegun();
        for ((partition, _), begun) in starts.iter().zip(schedule.index.begin(&starts).await) {
            if let Some(begun) = begun {
                schedule.begin(partition, begun.is_stuck);
            }
        }
    }

    /// Keeps the commits at the first unfinished records, and tells a due one what is finished.
    fn note_progress(&mut self, schedule: &Schedule<'_>) {
        let hold = |(key, offset): (&TopicPartition, u64)| (key.clone(), Work::at(offset));
        self.in_progress = schedule.unfinished().map(hold).collect();
        if Instant::now() >= self.commit_at {
            for (topic_partition, handled) in schedule.handled() {
                self.commits.set_handled(topic_partition, handled);
            }
        }
    }

    /// Starts no more handlers in these partitions. Once all have finished, moves the consumer back
    /// to the first unfinished records, and returns `true`.
    async fn halt(&mut self, schedule: &mut Schedule<'_>, partitions: &[TopicPartition]) -> bool {
        // The consumer's calls fail only for a partition that it does not read any more.
        for halted in partitions {
            schedule.halt(halted);
            drop(self.consumer.pause(&halted.topic, halted.partition));
        }
        let unbegun = BTreeMap::from_iter(schedule.unbegun());
        let Some(halted) = schedule.take_halted() else { return false };
        let begun = halted.iter().map(|(it, _)| it).filter(|it| !unbegun.contains_key(it));
        let begun = Vec::from_iter(begun.cloned());
        if !begun.is_empty() {
            Box::pin(schedule.index.end(&begun)).await;
        }
        for (halted, unfinished) in halted {
            let TopicPartition { topic, partition } = &halted;
            if let Some(Unfinished { offset_first, handled }) = unfinished {
                let first = StartAt::Offset(offset_first);
                drop(Box::pin(self.consumer.seek(topic, *partition, first)).await);
                if let Some(handled) = handled {
                    self.commits.set_handled(&halted, handled);
                }
            }
            self.in_progress.remove(&halted);
            if !self.is_paused(topic, *partition) {
                drop(self.consumer.resume(topic, *partition));
            }
        }
        true
    }

    /// The assigned topics, with the ids under which they are read.
    fn topic_ids(&self) -> BTreeMap<String, Option<String>> {
        let ids = BTreeMap::from_iter(self.current.iter().map(|(it, id)| (&it.topic, id)));
        ids.into_iter().map(|(topic, id)| (topic.clone(), text_of_id(id))).collect()
    }

    /// Does the part of [`GroupConsumer::reconcile`] that gives no partition up.
    fn commit_meanwhile(&mut self) -> Result<(), GroupConsumeError> {
        self.commit_what_is_due();
        self.apply_task_results()
    }
}

async fn refreshed(
    index: &Index,
    topic_ids: BTreeMap<String, Option<String>>,
    pause: Duration,
) -> Result<(), DeadLetterError> {
    sleep(pause).await;
    index.bind_to_topic().await?;
    for (topic, id) in topic_ids {
        index.follow(&topic, id.as_deref()).await?;
    }
    index.refresh().await
}
