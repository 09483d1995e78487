//! The unacknowledged batches of one partition: what to send next, what to retry, and how a
//! response affects the later batches.
//!
//! No I/O: time, randomness and responses are arguments. Invariant: the first `sent` batches have a
//! current attempt in flight, and the others have none. So when a batch fails, all later batches
//! are resent in order after it. Sequence numbers make this safe: a partition accepts a batch only
//! directly after its predecessor, and recognises duplicates.
//!
//! The hard case is a permanent failure, which leaves a gap before the sequences of the later
//! batches. They are renumbered under a new producer id, but only if they are certainly not in the
//! log and can no longer get there:
//!
//! - If the failed batch was definitely not appended, no later batch can ever be, because its
//!   sequence stays missing under the old id.
//! - If its outcome is unknown, so is that of every later batch with an unanswered attempt. Those
//!   fail too, with an unknown outcome. The others are renumbered.
//!
//! Batches with different producer ids are never in flight together, because nothing would keep
//! their order.
//!
//! A batch that is rejected as too large is replaced by its parts, which are renumbered like the
//! later batches.
//!
//! Without sequences (`idempotent: false`), one batch is in flight at a time, and a batch with an
//! unknown outcome fails.

mod parts;
mod verdict;

use std::collections::VecDeque;
use std::time::Duration;

use quipu_batch::{ProducerIdentity, sequence_add};
use quipu_proto::v1::AppendResponse;
use tokio::time::Instant;

use crate::config::Backoff;
use crate::error::{CallError, Outcome, ProduceError};
use crate::retry;
use verdict::Verdict;

/// Queue settings, the same for all partitions of a producer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueConfig {
    pub(crate) in_flight: usize,
    pub(crate) idempotent: bool,
    pub(crate) delivery_timeout: Duration,
    pub(crate) backoff: Backoff,
}

/// The unacknowledged batches of one partition, oldest first. `P` is what a batch carries.
#[derive(Debug)]
pub(crate) struct Queue<P> {
    config: QueueConfig,
    batches: VecDeque<Batch<P>>,
    /// Number of batches at the front that have a current attempt.
    sent: usize,
    producer_id: ProducerIdState,
    /// Sequence of the next record that is numbered under `producer_id`.
    sequence_next: u32,
    /// The producer id used last.
    id_last: Option<u64>,
    /// Number of failures since the last acknowledgement.
    failures: u32,
    not_before: Option<Instant>,
    /// Included in the error of a record that expires.
    last_failure: Option<String>,
}

#[derive(Debug)]
struct Batch<P> {
    number: u64,
    record_count: u32,
    expires_at: Instant,
    /// Assigned on the first send. Invariant: the queue holds batches with older producer ids
    /// first, then those with the current id, then those without an identity.
    identity: Option<ProducerIdentity>,
    /// Request id of the latest attempt. Only its failure triggers a retry.
    current: Option<u64>,
    /// All attempts that have no answer yet, the current one among them.
    unanswered: Vec<u64>,
    /// An attempt ended without a definite answer.
    unresolved: bool,
    /// When the earliest attempt that may have appended the batch was sent.
    doubtful_since: Option<Instant>,
    payload: P,
}

/// The producer id under which new batches are numbered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProducerIdState {
    /// The producer is not idempotent.
    None,
    /// A producer id must be fetched before anything is sent.
    Wanted,
    Given {
        id: u64,
        epoch: u16,
    },
}

/// A batch to send.
#[derive(Debug)]
pub(crate) struct Outgoing<'a, P> {
    pub(crate) number: u64,
    pub(crate) identity: Option<ProducerIdentity>,
    pub(crate) payload: &'a mut P,
}

/// One attempt to send a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// Number of the batch.
    pub(crate) batch: u64,
    pub(crate) request: u64,
}

/// A batch that is acknowledged or has failed permanently.
#[derive(Debug)]
pub(crate) struct Settled<P> {
    pub(crate) number: u64,
    pub(crate) payload: P,
    pub(crate) result: Result<AppendResponse, ProduceError>,
}

impl<P> Queue<P> {
    /// Creates an empty queue. An idempotent queue needs a producer id before it can send.
    pub(crate) fn new(config: QueueConfig) -> Queue<P> {
        let producer_id =
            if config.idempotent { ProducerIdState::Wanted } else { ProducerIdState::None };
        Queue {
            config,
            batches: VecDeque::new(),
            sent: 0,
            producer_id,
            sequence_next: 0,
            id_last: None,
            failures: 0,
            not_before: None,
            last_failure: None,
        }
    }

    /// Adds a batch behind all others. `number` is greater than that of any before.
    pub(crate) fn push(&mut self, number: u64, record_count: u32, expires_at: Instant, payload: P) {
        assert!(self.batches.back().is_none_or(|last| last.number < number), "batches in order");
        self.batches.push_back(Batch::new(number, record_count, expires_at, payload));
    }

    /// Whether a new batch could be sent immediately.
    pub(crate) fn has_capacity(&self) -> bool {
        self.batches.len() < self.window() && self.not_before.is_none()
    }

    #[cfg(test)]
    fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the queue needs a new producer id, one that it [accepts](Queue::accepts).
    pub(crate) fn needs_producer_id(&self) -> bool {
        self.producer_id == ProducerIdState::Wanted
            && self.batches.iter().any(|one| one.identity.is_none())
    }

    /// Whether the batches to come may be numbered under this producer id.
    pub(crate) fn accepts(&self, id: u64) -> bool {
        self.id_last != Some(id)
    }

    /// Adopts a producer id, if one is needed.
    pub(crate) fn on_producer_id(&mut self, id: u64, epoch: u16) {
        if self.producer_id == ProducerIdState::Wanted && self.accepts(id) {
            self.producer_id = ProducerIdState::Given { id, epoch };
            self.sequence_next = 0;
            self.id_last = Some(id);
        }
    }

    /// Whether [`Queue::send_next`] would give a batch.
    pub(crate) fn can_send(&self, now: Instant) -> bool {
        let Some(next) = self.batches.get(self.sent) else { return false };
        let in_time = self.not_before.is_none_or(|at| at <= now);
        in_time && self.sent < self.window() && self.follows_those_sent(next)
    }

    /// Whether `next` has the same producer id as the batches in flight.
    fn follows_those_sent(&self, next: &Batch<P>) -> bool {
        let id_next = match (next.identity, self.producer_id) {
            (Some(identity), _) => Some(identity.id),
            (None, ProducerIdState::Given { id, .. }) => Some(id),
            (None, ProducerIdState::None) => None,
            (None, ProducerIdState::Wanted) => return false,
        };
        let first = self.batches.front().filter(|_| self.sent > 0);
        first.is_none_or(|first| first.identity.map(|identity| identity.id) == id_next)
    }

    /// Returns the next batch to send, and records `request` as its current attempt.
    pub(crate) fn send_next(&mut self, request: u64, now: Instant) -> Option<Outgoing<'_, P>> {
        if !self.can_send(now) {
            return None;
        }
        self.not_before = None;
        let batch = self.batches.get_mut(self.sent)?;
        if let (None, ProducerIdState::Given { id, epoch }) = (batch.identity, self.producer_id) {
            let sequence_first = self.sequence_next;
            self.sequence_next = sequence_add(sequence_first, batch.record_count);
            batch.identity = Some(ProducerIdentity { id, epoch, sequence_first });
        }
        assert_eq!(batch.current, None, "a batch has one current attempt");
        if batch.outcome() == Outcome::Definite {
            batch.doubtful_since = Some(now);
        }
        batch.current = Some(request);
        batch.unanswered.push(request);
        self.sent += 1;
        let Batch { number, identity, payload, .. } = batch;
        Some(Outgoing { number: *number, identity: *identity, payload })
    }

    /// Handles the acknowledgement of batch `number`, from any of its attempts.
    pub(crate) fn on_appended(
        &mut self,
        number: u64,
        response: AppendResponse,
    ) -> Option<Settled<P>> {
        let index = self.index_of(number)?;
        self.failures = 0;
        Some(self.remove(index).settled(Ok(response)))
    }

    /// Handles a failed attempt. Returns the batches that fail permanently as a result.
    pub(crate) fn on_failed(
        &mut self,
        Attempt { batch: number, request }: Attempt,
        error: CallError,
        now: Instant,
        rng: &mut fastrand::Rng,
    ) -> Vec<Settled<P>> {
        let Some(index) = self.index_of(number) else { return Vec::new() };
        let batch = &mut self.batches[index];
        let known = batch.unanswered.len();
        batch.unanswered.retain(|unanswered| *unanswered != request);
        if batch.unanswered.len() < known && error.outcome == Outcome::Unknown {
            batch.unresolved = true;
        }
        if batch.current != Some(request) {
            return Vec::new();
        }
        self.last_failure = Some(error.to_string());
        match self.classify(index, &error) {
            Verdict::SendAgain(from) => {
                self.take_back(from);
                self.postpone(&error, now, rng);
                Vec::new()
            }
            Verdict::Renumber => {
                self.renumber(index);
                self.postpone(&error, now, rng);
                Vec::new()
            }
            Verdict::Fail(outcome) => {
                self.batches[index].unresolved |= outcome == Outcome::Unknown;
                self.fail(index, |outcome| ProduceError::Call(CallError { outcome, ..error }))
            }
        }
    }

    /// Handles a failure to find the leader or get a producer id, which prevents any attempt.
    /// Returns the batches that fail permanently as a result.
    pub(crate) fn on_blocked(
        &mut self,
        error: &CallError,
        now: Instant,
        rng: &mut fastrand::Rng,
    ) -> Vec<Settled<P>> {
        self.last_failure = Some(error.to_string());
        if error.retriable {
            self.postpone(error, now, rng);
            return Vec::new();
        }
        let mut settled = Vec::new();
        while !self.batches.is_empty() {
            let error = error.clone();
            settled
                .extend(self.fail(0, |outcome| ProduceError::Call(CallError { outcome, ..error })));
        }
        settled
    }

    /// Removes and returns the batches whose delivery timeout has passed.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Settled<P>> {
        let mut settled = Vec::new();
        let after = self.config.delivery_timeout;
        while self.batches.front().is_some_and(|first| first.ends_at(after) <= now) {
            let last = self.last_failure.clone().unwrap_or_else(|| "no answer yet".to_owned());
            settled.extend(self.fail(0, |outcome| ProduceError::Expired { after, outcome, last }));
        }
        settled
    }

    /// Returns the next backoff or expiry time.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let expires_at = self.batches.front()?.ends_at(self.config.delivery_timeout);
        let unsent = self.sent < self.batches.len();
        Some(self.not_before.filter(|_| unsent).map_or(expires_at, |at| at.min(expires_at)))
    }

    /// Marks the batch at `index` and all later ones for resending.
    fn take_back(&mut self, index: usize) {
        for batch in self.batches.range_mut(index..) {
            batch.current = None;
        }
        self.sent = self.sent.min(index);
    }

    fn renumber(&mut self, index: usize) {
        let id = self.batches[index].identity.map(|identity| identity.id);
        if matches!(self.producer_id, ProducerIdState::Given { id: given, .. } if Some(given) == id)
        {
            self.producer_id = ProducerIdState::Wanted;
        }
        self.forget_numbers(index);
    }

    /// Clears the identities of the batches from `index` on. The caller guarantees that no earlier
    /// attempt can still append one of them.
    fn forget_numbers(&mut self, index: usize) {
        self.take_back(index);
        for batch in self.batches.range_mut(index..) {
            batch.identity = None;
            batch.unanswered.clear();
            batch.unresolved = false;
        }
    }

    /// Fails the batch at `index`, and the later batches whose outcome it makes unknown.
    fn fail(
        &mut self,
        index: usize,
        error: impl FnOnce(Outcome) -> ProduceError,
    ) -> Vec<Settled<P>> {
        let failed = self.remove(index);
        let outcome = failed.outcome();
        let missing = failed.identity;
        let error = error(outcome);
        let cause = error.to_string();
        let mut settled = vec![failed.settled(Err(error))];
        let Some(missing) = missing else { return settled };

        let mut at = index;
        while outcome == Outcome::Unknown && at < self.batches.len() {
            match self.batches[at].outcome() {
                Outcome::Definite => at += 1,
                Outcome::Unknown => {
                    let error = ProduceError::BehindUnknown { cause: cause.clone() };
                    settled.push(self.remove(at).settled(Err(error)));
                }
            }
        }
        self.close_gap(index, missing, outcome);
        settled
    }

    /// Renumbers the batches from `index` on, after a removed batch has left a sequence gap.
    fn close_gap(&mut self, index: usize, missing: ProducerIdentity, outcome: Outcome) {
        // The missing sequence can be reused only if no attempt that would follow it may still
        // arrive.
        let nothing_lingers =
            self.batches.range(index..).all(|batch| batch.outcome() == Outcome::Definite);
        let is_current_id =
            matches!(self.producer_id, ProducerIdState::Given { id, .. } if id == missing.id);
        self.forget_numbers(index);
        if is_current_id && outcome == Outcome::Definite && nothing_lingers {
            self.sequence_next = missing.sequence_first;
        } else if is_current_id {
            self.producer_id = ProducerIdState::Wanted;
        }
    }

    fn postpone(&mut self, error: &CallError, now: Instant, rng: &mut fastrand::Rng) {
        self.failures = self.failures.saturating_add(1);
        let wait = retry::wait_after(error, self.config.backoff, self.failures, rng);
        self.not_before = (!wait.is_zero()).then(|| now + wait);
    }

    fn remove(&mut self, index: usize) -> Batch<P> {
        let batch = self.batches.remove(index).expect("the caller has found it");
        if index < self.sent {
            self.sent -= 1;
        }
        if self.batches.is_empty() {
            // The backoff applied to batches that are gone.
            self.not_before = None;
        }
        batch
    }

    fn index_of(&self, number: u64) -> Option<usize> {
        // Try the few batches in flight first: a hundred thousand may be queued behind them.
        let sent = self.batches.iter().take(self.sent).position(|batch| batch.number == number);
        sent.or_else(|| self.batches.binary_search_by_key(&number, |batch| batch.number).ok())
    }

    fn window(&self) -> usize {
        if self.config.idempotent { self.config.in_flight } else { 1 }
    }
}

impl<P> Batch<P> {
    fn new(number: u64, record_count: u32, expires_at: Instant, payload: P) -> Batch<P> {
        Batch {
            number,
            record_count,
            expires_at,
            identity: None,
            current: None,
            unanswered: Vec::new(),
            unresolved: false,
            doubtful_since: None,
            payload,
        }
    }

    /// Unknown if an attempt may have appended the batch, or still may.
    fn outcome(&self) -> Outcome {
        if self.unresolved || !self.unanswered.is_empty() {
            Outcome::Unknown
        } else {
            Outcome::Definite
        }
    }

    /// Returns when the batch expires. One that may be in the log is retried for at most
    /// `retry_window`, because the partition eventually stops recognising duplicates.
    fn ends_at(&self, retry_window: Duration) -> Instant {
        let doubtful_since = self.doubtful_since.filter(|_| self.outcome() == Outcome::Unknown);
        doubtful_since.map_or(self.expires_at, |since| self.expires_at.min(since + retry_window))
    }

    fn settled(self, result: Result<AppendResponse, ProduceError>) -> Settled<P> {
        Settled { number: self.number, payload: self.payload, result }
    }
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
