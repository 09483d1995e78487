//! Runs one job: calls the handler until it succeeds or its attempts are used, and writes the dead
//! letters. A job that pauses between attempts leaves its place to other keys.
//!
//! A call that may crash the process is marked first. A record whose mark is still there at the
//! next start runs alone, so that the next crash is known to be its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::config::{Failure, HandlerConfig, HandlerError};
use super::schedule::{Job, Step};
use crate::dead_letters::index::{Index, Sequence};
use crate::{Client, ConsumedRecord, DeadLetter, DeadLetterError, TopicPartition};

/// The pause after the dead letters' topic was unavailable.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(250);

/// A record is blamed for crashes only if it has run alone at least once.
const CRASHES_MIN: u32 = 2;
/// Limits `at_once`, so that one call can take all permits.
const PERMITS_MAX: u32 = 1 << 28;

pub(super) struct Worker<'a, H> {
    client: Client,
    config: HandlerConfig,
    index: &'a Index,
    permits: Semaphore,
    permit_count: u32,
    handle: H,
}

/// The state of a job's partition.
struct Signals<'a> {
    topic_partition: &'a TopicPartition,
    is_halted: &'a watch::Receiver<bool>,
    is_stuck: &'a AtomicBool,
}

/// Why a job has ended before it was done.
enum Interruption {
    Halted,
    Failed(DeadLetterError),
}

impl<'a, H, W, E> Worker<'a, H>
where
    H: Fn(ConsumedRecord, Option<String>) -> W,
    W: Future<Output = Result<(), E>>,
    E: Into<HandlerError>,
{
    pub(super) fn new(client: Client, config: HandlerConfig, index: &'a Index, handle: H) -> Self {
        let permit_count = u32::try_from(config.at_once).unwrap_or(u32::MAX).clamp(1, PERMITS_MAX);
        let permits = Semaphore::new(permit_count as usize);
        Worker { client, config, index, permits, permit_count, handle }
    }

    /// Returns the job's sequence, and the offsets that it has finished.
    pub(super) async fn run(&self, job: Job) -> (Sequence, Result<Vec<u64>, DeadLetterError>) {
        let Job { sequence, step, is_halted, is_stuck } = job;
        let topic_partition = &sequence.topic_partition;
        let signals = Signals { topic_partition, is_halted: &is_halted, is_stuck: &is_stuck };
        let finished = match self.step(step, &signals).await {
            Ok(offsets) => Ok(offsets),
            Err(Interruption::Halted) => Ok(Vec::new()),
            Err(Interruption::Failed(error)) => Err(error),
        };
        (sequence, finished)
    }

    async fn step(&self, step: Step, signals: &Signals<'_>) -> Result<Vec<u64>, Interruption> {
        let (index, is_halted) = (self.index, signals.is_halted);
        let (letter, is_stored, finished) = match step {
            Step::Handle(record) => {
                let (is_stored, finished) = (index.has(&record), vec![record.offset]);
                (Some(index.letter(record)), is_stored, finished)
            }
            Step::HandleLetter(origin) => {
                (persist(|| index.get(&origin), is_halted).await?, true, Vec::new())
            }
            Step::Store(records) => {
                persist(|| index.store(&records), is_halted).await?;
                (None, false, records.iter().map(|record| record.offset).collect())
            }
        };
        if let Some(letter) = letter {
            match self.attempt(&letter, is_stored, signals).await? {
                None if !is_stored => return Ok(finished),
                None => {
                    let handled = [letter];
                    persist(|| index.topic.remove(&handled), is_halted).await?;
                }
                Some(_) if is_stored && self.is_dropped(&letter, is_halted).await? => {}
                Some((failures, error)) => {
                    let attempts = letter.attempts.saturating_add(failures);
                    let fail = || index.fail(letter.clone(), attempts, error.clone());
                    if persist(fail, is_halted).await? {
                        let origin = letter.origin();
                        tracing::warn!(origin, attempts, error, "a record is a dead letter");
                    }
                }
            }
        }
        // The sequence's next job depends on what this one has written.
        persist(|| index.refresh(), is_halted).await?;
        Ok(finished)
    }

    /// Whether a letter was dropped during its attempts.
    async fn is_dropped(
        &self,
        letter: &DeadLetter,
        is_halted: &watch::Receiver<bool>,
    ) -> Result<bool, Interruption> {
        let origin = letter.origin();
        Ok(persist(|| self.index.get(&origin), is_halted).await?.is_none())
    }

    /// Returns the count of failures and the last error, unless the handler has succeeded.
    async fn attempt(
        &self,
        letter: &DeadLetter,
        is_stored: bool,
        Signals { topic_partition, is_halted, is_stuck }: &Signals<'_>,
    ) -> Result<Option<(u32, String)>, Interruption> {
        let offset = letter.record.offset;
        let crashes = self.index.crashes(topic_partition, offset);
        if crashes >= self.config.attempts.max(CRASHES_MIN) {
            return Ok(Some((
                crashes,
                format!("the member has crashed in {crashes} calls for it"),
            )));
        }
        let (mut failures, mut backoff) = (0, self.config.backoff.initial);
        loop {
            let permits =
                self.permits.acquire_many(if crashes > 0 { self.permit_count } else { 1 });
            let permits = unless_halted(permits, is_halted).await?;
            // No committed offset shows that a stored letter keeps crashing the process.
            let is_marked = crashes > 0 || is_stored || is_stuck.load(Ordering::Relaxed);
            if is_marked {
                Box::pin(self.index.set_crashes(topic_partition, offset, crashes + 1)).await;
            }
            let (record, topic_id) = (letter.record.clone(), letter.topic_id.clone());
            let call = async { (self.handle)(record, topic_id).await.map_err(Into::into) };
            let result = letter.record.as_cause().during(call).await;
            if is_marked {
                Box::pin(self.index.set_crashes(topic_partition, offset, 0)).await;
            }
            drop(permits);
            let Err(HandlerError(failure)) = result else { return Ok(None) };
            let pause = match failure {
                Failure::Postponed(pause) => pause,
                Failure::Retriable(_) if failures + 1 < self.config.attempts => {
                    failures += 1;
                    let pause = backoff.min(self.config.backoff.max);
                    backoff = pause.saturating_mul(2);
                    pause - (pause / 4).mul_f64(self.client.shared.fork_rng().f64())
                }
                Failure::Retriable(error) | Failure::Permanent(error) => {
                    return Ok(Some((failures + 1, error)));
                }
            };
            unless_halted(sleep(pause), is_halted).await?;
        }
    }
}

/// Repeats a call of the dead letters' topic while that is unavailable.
async fn persist<T, F>(
    call: impl Fn() -> F,
    is_halted: &watch::Receiver<bool>,
) -> Result<T, Interruption>
where
    F: Future<Output = Result<T, DeadLetterError>>,
{
    loop {
        match Box::pin(call()).await {
            Err(error) if error.retriable() => tracing::warn!(%error, "dead letters wait"),
            ended => return ended.map_err(Interruption::Failed),
        }
        unless_halted(sleep(UNAVAILABLE_PAUSE), is_halted).await?;
    }
}

async fn unless_halted<T>(
    work: impl Future<Output = T>,
    is_halted: &watch::Receiver<bool>,
) -> Result<T, Interruption> {
    let mut is_halted = is_halted.clone();
    tokio::select! {
        biased;
        _ = is_halted.wait_for(|is_set| *is_set) => Err(Interruption::Halted),
        done = work => Ok(done),
    }
}
