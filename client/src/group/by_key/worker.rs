//! Runs one job: calls the handler until it succeeds or its attempts are used, and writes the dead
//! letters. A job that pauses between attempts leaves its place to other keys.

use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::config::{Failure, HandlerConfig, HandlerError};
use super::schedule::{Job, Step};
use crate::dead_letters::{Index, Sequence};
use crate::{Client, ConsumedRecord, DeadLetter, DeadLetterError, DeadLetterStatus};

/// The pause after the dead letters' topic was unavailable.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Worker<'a, H> {
    pub(super) client: Client,
    pub(super) config: HandlerConfig,
    pub(super) index: &'a Index,
    pub(super) permits: Semaphore,
    pub(super) handle: H,
}

/// Why a job has ended before it was done.
enum Interruption {
    Halted,
    Failed(DeadLetterError),
}

impl<H, W, E> Worker<'_, H>
where
    H: Fn(ConsumedRecord, Option<String>) -> W,
    W: Future<Output = Result<(), E>>,
    E: Into<HandlerError>,
{
    /// Returns the job's sequence, and the offsets that it has finished.
    pub(super) async fn run(&self, job: Job) -> (Sequence, Result<Vec<u64>, DeadLetterError>) {
        let Job { sequence, step, is_halted } = job;
        let finished = match self.step(&sequence, step, &is_halted).await {
            Ok(offsets) => Ok(offsets),
            Err(Interruption::Halted) => Ok(Vec::new()),
            Err(Interruption::Failed(error)) => Err(error),
        };
        (sequence, finished)
    }

    async fn step(
        &self,
        sequence: &Sequence,
        step: Step,
        is_halted: &watch::Receiver<bool>,
    ) -> Result<Vec<u64>, Interruption> {
        let topic = &self.index.topic;
        let finished = match step {
            Step::Handle(record) => {
                let offset = record.offset;
                let letter = self.index.letter(record, DeadLetterStatus::Failed);
                let Some(failed) = self.attempt(letter, is_halted).await? else {
                    return Ok(vec![offset]);
                };
                let failed = [failed];
                persist(|| topic.put(&failed), is_halted).await?;
                vec![offset]
            }
            Step::HandleLetter(stored_at) => {
                if let Some(letter) = persist(|| topic.get(stored_at), is_halted).await? {
                    let handled = [letter.clone()];
                    match self.attempt(letter, is_halted).await?.map(|failed| [failed]) {
                        Some(failed) => persist(|| topic.put(&failed), is_halted).await?,
                        None => persist(|| topic.remove(&handled), is_halted).await?,
                    }
                } else {
                    self.index.forget(sequence, stored_at);
                }
                Vec::new()
            }
            Step::Store(records) => {
                let waiting = |record| self.index.letter(record, DeadLetterStatus::Waiting);
                let letters = Vec::from_iter(records.into_iter().map(waiting));
                persist(|| topic.put(&letters), is_halted).await?;
                letters.iter().map(|letter| letter.record.offset).collect()
            }
        };
        // The sequence's next job depends on what this one has written.
        persist(|| self.index.refresh(), is_halted).await?;
        Ok(finished)
    }

    /// Returns the letter with its new attempts and error, unless the handler has succeeded.
    async fn attempt(
        &self,
        letter: DeadLetter,
        is_halted: &watch::Receiver<bool>,
    ) -> Result<Option<DeadLetter>, Interruption> {
        let (mut failures, mut backoff) = (0, self.config.backoff.initial);
        let error = loop {
            let permit = unless_halted(self.permits.acquire(), is_halted).await?;
            let (record, topic_id) = (letter.record.clone(), letter.topic_id.clone());
            let call = async { (self.handle)(record, topic_id).await.map_err(Into::into) };
            let Err(HandlerError(failure)) = letter.record.as_cause().during(call).await else {
                return Ok(None);
            };
            drop(permit);
            let pause = match failure {
                Failure::Postponed(pause) => pause,
                Failure::Retriable(_) if failures + 1 < self.config.attempts => {
                    failures += 1;
                    let pause = backoff.min(self.config.backoff.max);
                    backoff = pause.saturating_mul(2);
                    pause - (pause / 4).mul_f64(self.client.shared.fork_rng().f64())
                }
                Failure::Retriable(error) | Failure::Permanent(error) => break error,
            };
            unless_halted(sleep(pause), is_halted).await?;
        };
        let attempts = letter.attempts.saturating_add(failures + 1);
        tracing::warn!(origin = letter.origin(), attempts, error, "a record is a dead letter");
        Ok(Some(DeadLetter { status: DeadLetterStatus::Failed, attempts, error, ..letter }))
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
