//! Processes partitions concurrently, and the records of each partition in order.
//!
//! A partition is paused while its records are being handled, which bounds prefetching for a slow
//! handler. Progress is tracked for each record, so a revoked partition waits only for the current
//! record, not for the rest of its batch.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::sleep_until;

use super::{GroupConsumeError, GroupConsumer, next_batch};
use crate::consumer::StartAt;
use crate::record::{ConsumedRecord, TopicPartition};

/// Why [`GroupConsumer::process`] ended.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ProcessError<E> {
    /// The handler failed. This record and those after it are not committed.
    #[error("topic {topic}, partition {partition}, offset {offset}: {error}")]
    Handler {
        /// The record's topic.
        topic: String,
        /// The record's partition.
        partition: u32,
        /// The record's offset.
        offset: u64,
        /// The error that the handler returned.
        error: E,
    },
    /// The coordinator rejected a request, or a partition cannot be read.
    #[error(transparent)]
    Consume(#[from] GroupConsumeError),
}

/// Progress through a batch of one partition's records.
#[derive(Debug)]
pub(super) struct Work {
    /// Offset of the next record to handle.
    done: AtomicU64,
    /// The offset after the batch's last record.
    end: u64,
    /// Set to stop after the current record.
    halted: AtomicBool,
}

impl Work {
    /// Work that keeps the partition's commits at this offset.
    pub(super) fn at(offset: u64) -> Arc<Work> {
        Arc::new(Work { done: offset.into(), end: offset, halted: false.into() })
    }

    pub(super) fn done(&self) -> u64 {
        self.done.load(Ordering::Acquire)
    }
}

/// The batches being handled, by partition.
pub(super) type InProgress = BTreeMap<TopicPartition, Arc<Work>>;

/// The result of handling a batch: its partition, and the offset and error of a failed record.
struct Ended<E> {
    topic_partition: TopicPartition,
    failed: Option<(u64, E)>,
}

impl GroupConsumer {
    /// Calls `handle` for each record, for at most `at_once` partitions concurrently and in order
    /// within each partition. Handled records are committed according to the
    /// [mode](crate::CommitMode); with `Manual`, nothing is committed. Returns after `stop`
    /// completes and the running handlers have finished.
    ///
    /// This call polls the handlers, so one that computes for long should spawn a task, or it
    /// blocks the others. If the session ends, running handlers are dropped at their await point,
    /// because other members now process their records.
    ///
    /// # Errors
    /// The first error of a handler, after the other handlers have finished, or an error that is
    /// not [retriable](GroupConsumeError::retriable).
    pub async fn process<H, W, E>(
        &mut self,
        at_once: usize,
        stop: impl Future<Output = ()>,
        handle: H,
    ) -> Result<(), ProcessError<E>>
    where
        H: Fn(ConsumedRecord) -> W,
        W: Future<Output = Result<(), E>>,
    {
        let mut stop = pin!(stop);
        let mut working = FuturesUnordered::new();
        let mut failure = None;
        let mut is_stopping = false;
        loop {
            if is_stopping && working.is_empty() {
                break;
            }
            if self.is_another_membership() {
                working = FuturesUnordered::new();
                self.in_progress.clear();
            }
            if !is_stopping && let Err(error) = self.reconcile_while_processing() {
                if !error.retriable() {
                    failure = Some(ProcessError::Consume(error));
                    is_stopping = true;
                    self.halt_all();
                    continue;
                }
                tracing::debug!(%error, "consuming goes on");
            }
            let takes = !is_stopping && working.len() < at_once.max(1);
            tokio::select! {
                biased;
                () = &mut stop, if !is_stopping => {
                    is_stopping = true;
                    self.halt_all();
                }
                Some(ended) = working.next(), if !working.is_empty() => {
                    let error = self.finish_batch(ended).await;
                    if let Some(error) = error {
                        is_stopping = true;
                        self.halt_all();
                        failure.get_or_insert(error);
                    }
                }
                () = self.heartbeat.changed.notified() => {}
                () = sleep_until(self.commit_at), if !is_stopping => {}
                () = self.background.ended(), if !is_stopping => {}
                batch = next_batch(&mut self.consumer), if takes => match batch {
                    Ok(records) => {
                        if let Some((topic_partition, work)) = self.start_batch(&records) {
                            working.push(handle_all(topic_partition, records, work, &handle));
                        }
                    }
                    Err(error) if error.retriable() => tracing::debug!(%error, "read on"),
                    Err(error) => {
                        failure = Some(ProcessError::Consume(error.into()));
                        is_stopping = true;
                        self.halt_all();
                    }
                }
            }
        }
        drop(working);
        if self.commits_itself() {
            let committed = self.commit().await;
            if failure.is_none()
                && let Err(error) = committed
            {
                return Err(ProcessError::Consume(error));
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Applies assignment changes once no revoked partition is being handled, and starts due
    /// commits.
    fn reconcile_while_processing(&mut self) -> Result<(), GroupConsumeError> {
        let revoking = self.revoked();
        let mut is_free = true;
        for work in
            revoking.iter().filter_map(|topic_partition| self.in_progress.get(topic_partition))
        {
            work.halted.store(true, Ordering::Release);
            is_free = false;
        }
        if is_free || self.heartbeat.ended().is_some() {
            return self.reconcile();
        }
        self.apply_task_results()?;
        self.commit_what_is_due();
        Ok(())
    }

    fn halt_all(&self) {
        for work in self.in_progress.values() {
            work.halted.store(true, Ordering::Release);
        }
    }

    fn start_batch(&mut self, records: &[ConsumedRecord]) -> Option<(TopicPartition, Arc<Work>)> {
        let first = records.first()?;
        let topic_partition =
            TopicPartition { topic: first.topic.clone(), partition: first.partition };
        // This cannot fail: the partition has just delivered records, so it is assigned.
        self.consumer.pause(&topic_partition.topic, topic_partition.partition).ok()?;
        let end = records.last()?.offset + 1;
        let work = Work { done: AtomicU64::new(first.offset), end, halted: AtomicBool::new(false) };
        let work = Arc::new(work);
        self.in_progress.insert(topic_partition.clone(), Arc::clone(&work));
        Some((topic_partition, work))
    }

    async fn finish_batch<E>(&mut self, ended: Ended<E>) -> Option<ProcessError<E>> {
        let Ended { topic_partition, failed } = ended;
        let work = self.in_progress.remove(&topic_partition)?;
        self.commits.done(&topic_partition, work.done());
        let TopicPartition { topic, partition } = topic_partition;
        if work.done() < work.end {
            // Seek back, so that this member or the next owner gets the unhandled records again. An
            // explicit offset needs no lookup, so this can't fail.
            let again = StartAt::Offset(work.done());
            if let Err(error) = self.consumer.seek(&topic, partition, again).await {
                tracing::debug!(%error, "it is not read any more");
            }
        }
        if !self.is_paused(&topic, partition)
            && let Err(error) = self.consumer.resume(&topic, partition)
        {
            tracing::debug!(%error, "it is not read any more");
        }
        let (offset, error) = failed?;
        Some(ProcessError::Handler { topic, partition, offset, error })
    }
}

async fn handle_all<H, W, E>(
    topic_partition: TopicPartition,
    records: Vec<ConsumedRecord>,
    work: Arc<Work>,
    handle: &H,
) -> Ended<E>
where
    H: Fn(ConsumedRecord) -> W,
    W: Future<Output = Result<(), E>>,
{
    for record in records {
        if work.halted.load(Ordering::Acquire) {
            break;
        }
        let offset = record.offset;
        if let Err(error) = record.as_cause().during(async { handle(record).await }).await {
            return Ended { topic_partition, failed: Some((offset, error)) };
        }
        work.done.store(offset + 1, Ordering::Release);
    }
    Ended { topic_partition, failed: None }
}
