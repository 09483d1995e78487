//! The state machine of an idempotent Kafka producer for one partition. It does no I/O.
//!
//! The rules are those of Java's `Sender` and `TransactionManager`. Up to five batches are in
//! flight. A failed batch is retried with the same sequence, and while a retry is pending, batches
//! are sent one at a time, oldest first. OUT_OF_ORDER_SEQUENCE_NUMBER is expected for a batch after
//! a failed one, which is then retried. For the oldest batch it means that the partition lost
//! state, so the producer bumps its epoch and restarts the sequences at 0. That duplicates the
//! batch if it was already written.

use std::collections::VecDeque;

use kafka_protocol::error::ResponseError;
use quipu_batch::{ProducerIdentity, sequence_add};

/// `max.in.flight.requests.per.connection`: the highest value that preserves ordering.
const IN_FLIGHT_MAX: usize = 5;

/// The incomplete batches, in sequence order.
#[derive(Debug)]
pub(super) struct BatchQueue<T> {
    producer: u64,
    epoch: u16,
    sequence_next: u32,
    batches: VecDeque<Batch<T>>,
    /// Bump the epoch and renumber the batches once none is in flight.
    wants_epoch: bool,
}

#[derive(Debug)]
struct Batch<T> {
    sequence: u32,
    count: u32,
    state: State,
    /// An earlier attempt has an unknown outcome.
    outcome_unknown: bool,
    what: T,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    InFlight,
    Retry,
}

/// How one attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The batch's base offset.
    Appended(i64),
    /// The error, and the partition's log start offset.
    Refused(ResponseError, i64),
    NoAnswer,
}

/// The outcome of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict<T> {
    Appended(T, Option<i64>),
    /// `outcome_unknown`: an earlier attempt may have been written.
    Failed {
        what: T,
        error: ResponseError,
        outcome_unknown: bool,
    },
    /// The batch will be retried.
    Retry,
}

impl<T> BatchQueue<T> {
    pub(super) fn new(producer: u64) -> Self {
        let batches = VecDeque::new();
        Self { producer, epoch: 0, sequence_next: 0, batches, wants_epoch: false }
    }

    pub(super) fn push(&mut self, count: u32, what: T) {
        let sequence = self.sequence_next;
        let state = State::Waiting;
        self.batches.push_back(Batch { sequence, count, state, outcome_unknown: false, what });
        self.sequence_next = sequence_add(sequence, count);
    }

    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// Returns the next batch that may be sent, and marks it as in flight.
    pub(super) fn next(&mut self) -> Option<(ProducerIdentity, &T)> {
        let in_flight = self.batches.iter().filter(|batch| batch.state == State::InFlight).count();
        if self.wants_epoch && in_flight == 0 {
            self.bump_epoch();
        }
        let needs_retry = |batch: &Batch<T>| batch.state == State::Retry;
        let index = if self.wants_epoch || in_flight >= IN_FLIGHT_MAX {
            None
        } else if self.batches.iter().any(needs_retry) {
            self.batches.front().is_some_and(needs_retry).then_some(0)
        } else {
            self.batches.iter().position(|batch| batch.state == State::Waiting)
        };
        let batch = self.batches.get_mut(index?)?;
        batch.state = State::InFlight;
        let sequence_first = batch.sequence;
        let identity = ProducerIdentity { id: self.producer, epoch: self.epoch, sequence_first };
        Some((identity, &batch.what))
    }

    fn bump_epoch(&mut self) {
        self.wants_epoch = false;
        self.epoch += 1;
        self.sequence_next = 0;
        for batch in &mut self.batches {
            (batch.sequence, batch.state) = (self.sequence_next, State::Waiting);
            self.sequence_next = sequence_add(batch.sequence, batch.count);
        }
    }

    /// Handles the result of an attempt to send the batch with this sequence.
    pub(super) fn ended(&mut self, sequence: u32, attempt: Attempt) -> Option<Verdict<T>> {
        let index = self.batches.iter().position(|batch| batch.sequence == sequence)?;
        let batch = &mut self.batches[index];
        batch.state = State::Retry;
        let (error, log_start) = match attempt {
            Attempt::Appended(offset) => return self.appended(index, Some(offset)),
            // The batch was written so long ago that the broker no longer knows its offset.
            Attempt::Refused(ResponseError::DuplicateSequenceNumber, _) => {
                return self.appended(index, None);
            }
            Attempt::NoAnswer => {
                batch.outcome_unknown = true;
                return Some(Verdict::Retry);
            }
            Attempt::Refused(error, log_start) => (error, log_start),
        };
        match error {
            ResponseError::OutOfOrderSequenceNumber => self.wants_epoch |= index == 0,
            // Without a log start offset in the response, just retry.
            ResponseError::UnknownProducerId => self.wants_epoch |= log_start >= 0,
            // A leader that was deposed during the append also returns these errors.
            error if error.is_retriable() => batch.outcome_unknown = true,
            error => {
                let Batch { what, outcome_unknown, .. } = self.batches.remove(index)?;
                let outcome_unknown = outcome_unknown || error == ResponseError::UnknownServerError;
                // The dropped batch leaves a gap in the sequences.
                self.wants_epoch = true;
                return Some(Verdict::Failed { what, error, outcome_unknown });
            }
        }
        Some(Verdict::Retry)
    }

    fn appended(&mut self, index: usize, offset: Option<i64>) -> Option<Verdict<T>> {
        Some(Verdict::Appended(self.batches.remove(index)?.what, offset))
    }

    /// The incomplete batches.
    pub(super) fn into_rest(self) -> impl Iterator<Item = T> {
        self.batches.into_iter().map(|batch| batch.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A queue of `count` batches with one record each.
    fn queue(count: u32) -> BatchQueue<u32> {
        let mut queue = BatchQueue::new(7);
        (0..count).for_each(|what| queue.push(1, what));
        queue
    }

    fn sent(queue: &mut BatchQueue<u32>) -> Vec<(u16, u32, u32)> {
        let next = || {
            queue.next().map(|(identity, what)| (identity.epoch, identity.sequence_first, *what))
        };
        std::iter::from_fn(next).collect()
    }

    fn refused(error: ResponseError) -> Attempt {
        Attempt::Refused(error, 0)
    }

    #[test]
    fn five_batches_are_in_flight_and_retries_go_one_by_one() {
        let mut queue = queue(7);
        assert_eq!(sent(&mut queue), [(0, 0, 0), (0, 1, 1), (0, 2, 2), (0, 3, 3), (0, 4, 4)]);
        queue.ended(0, refused(ResponseError::NotLeaderOrFollower));
        for sequence in 1..5 {
            queue.ended(sequence, refused(ResponseError::OutOfOrderSequenceNumber));
        }
        for sequence in 0..5 {
            assert_eq!(sent(&mut queue)[0], (0, sequence, sequence));
            let offset = i64::from(sequence);
            let ended = queue.ended(sequence, Attempt::Appended(offset));
            assert_eq!(ended, Some(Verdict::Appended(sequence, Some(offset))));
        }
        assert_eq!(queue.len(), 2);
    }

    #[test]
    fn a_duplicate_is_a_success() {
        let mut queue = queue(1);
        assert_eq!(sent(&mut queue), [(0, 0, 0)]);
        assert_eq!(queue.ended(0, Attempt::NoAnswer), Some(Verdict::Retry));
        assert_eq!(sent(&mut queue), [(0, 0, 0)]);
        let ended = queue.ended(0, refused(ResponseError::DuplicateSequenceNumber));
        assert_eq!(ended, Some(Verdict::Appended(0, None)));
    }

    #[test]
    fn a_sequence_error_for_the_oldest_batch_bumps_the_epoch() {
        let mut queue = queue(3);
        assert_eq!(sent(&mut queue).len(), 3);
        queue.ended(0, refused(ResponseError::OutOfOrderSequenceNumber));
        assert_eq!(sent(&mut queue), [], "two are under way");
        queue.ended(1, Attempt::NoAnswer);
        queue.ended(2, Attempt::NoAnswer);
        assert_eq!(sent(&mut queue), [(1, 0, 0), (1, 1, 1), (1, 2, 2)]);
    }

    #[test]
    fn a_fatal_error_fails_the_batch_and_leaves_no_sequence_gap() {
        let mut queue = queue(2);
        assert_eq!(sent(&mut queue).len(), 2);
        let error = ResponseError::MessageTooLarge;
        let failed = Verdict::Failed { what: 0, error, outcome_unknown: false };
        assert_eq!(queue.ended(0, refused(error)), Some(failed));
        queue.ended(1, refused(ResponseError::OutOfOrderSequenceNumber));
        assert_eq!(sent(&mut queue), [(1, 0, 1)]);
        assert_eq!(queue.into_rest().collect::<Vec<_>>(), [1]);
    }
}
