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
const UNDER_WAY_MAX: usize = 5;

/// The incomplete batches, in sequence order.
#[derive(Debug)]
pub(super) struct Line<T> {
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
    is_doubtful: bool,
    what: T,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    UnderWay,
    Again,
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
    /// `is_doubtful`: an earlier attempt may have been written.
    Failed {
        what: T,
        error: ResponseError,
        is_doubtful: bool,
    },
    /// The batch will be retried.
    Again,
}

impl<T> Line<T> {
    pub(super) fn new(producer: u64) -> Self {
        let batches = VecDeque::new();
        Self { producer, epoch: 0, sequence_next: 0, batches, wants_epoch: false }
    }

    pub(super) fn push(&mut self, count: u32, what: T) {
        let (sequence, state) = (self.sequence_next, State::Waiting);
        self.batches.push_back(Batch { sequence, count, state, is_doubtful: false, what });
        self.sequence_next = sequence_add(sequence, count);
    }

    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// Returns the next batch that may be sent, and marks it as in flight.
    pub(super) fn next(&mut self) -> Option<(ProducerIdentity, &T)> {
        let under_way = self.batches.iter().filter(|it| it.state == State::UnderWay).count();
        if self.wants_epoch && under_way == 0 {
            self.number_anew();
        }
        let is_again = |batch: &Batch<T>| batch.state == State::Again;
        let place = match self.batches.iter().any(is_again) {
            _ if self.wants_epoch || under_way >= UNDER_WAY_MAX => None,
            true => self.batches.front().is_some_and(is_again).then_some(0),
            false => self.batches.iter().position(|it| it.state == State::Waiting),
        };
        let batch = self.batches.get_mut(place?)?;
        batch.state = State::UnderWay;
        let sequence_first = batch.sequence;
        let identity = ProducerIdentity { id: self.producer, epoch: self.epoch, sequence_first };
        Some((identity, &batch.what))
    }

    fn number_anew(&mut self) {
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
        let place = self.batches.iter().position(|it| it.sequence == sequence)?;
        let batch = &mut self.batches[place];
        batch.state = State::Again;
        let (error, log_start) = match attempt {
            Attempt::Appended(offset) => return self.appended(place, Some(offset)),
            // The batch was written so long ago that the broker no longer knows its offset.
            Attempt::Refused(ResponseError::DuplicateSequenceNumber, _) => {
                return self.appended(place, None);
            }
            Attempt::NoAnswer => {
                batch.is_doubtful = true;
                return Some(Verdict::Again);
            }
            Attempt::Refused(error, log_start) => (error, log_start),
        };
        match error {
            ResponseError::OutOfOrderSequenceNumber => self.wants_epoch |= place == 0,
            // Without a log start offset in the response, just retry.
            ResponseError::UnknownProducerId => self.wants_epoch |= log_start >= 0,
            // A leader that was deposed during the append also returns these errors.
            error if error.is_retriable() => batch.is_doubtful = true,
            error => {
                let Batch { what, is_doubtful, .. } = self.batches.remove(place)?;
                let is_doubtful = is_doubtful || error == ResponseError::UnknownServerError;
                // The dropped batch leaves a gap in the sequences.
                self.wants_epoch = true;
                return Some(Verdict::Failed { what, error, is_doubtful });
            }
        }
        Some(Verdict::Again)
    }

    fn appended(&mut self, place: usize, offset: Option<i64>) -> Option<Verdict<T>> {
        Some(Verdict::Appended(self.batches.remove(place)?.what, offset))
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
    fn line(count: u32) -> Line<u32> {
        let mut line = Line::new(7);
        (0..count).for_each(|what| line.push(1, what));
        line
    }

    fn sent(line: &mut Line<u32>) -> Vec<(u16, u32, u32)> {
        let next = || line.next().map(|(it, what)| (it.epoch, it.sequence_first, *what));
        std::iter::from_fn(next).collect()
    }

    fn refused(error: ResponseError) -> Attempt {
        Attempt::Refused(error, 0)
    }

    #[test]
    fn five_batches_are_under_way_and_failed_ones_go_one_by_one() {
        let mut line = line(7);
        assert_eq!(sent(&mut line), [(0, 0, 0), (0, 1, 1), (0, 2, 2), (0, 3, 3), (0, 4, 4)]);
        line.ended(0, refused(ResponseError::NotLeaderOrFollower));
        for sequence in 1..5 {
            line.ended(sequence, refused(ResponseError::OutOfOrderSequenceNumber));
        }
        for sequence in 0..5 {
            assert_eq!(sent(&mut line)[0], (0, sequence, sequence));
            let offset = i64::from(sequence);
            let ended = line.ended(sequence, Attempt::Appended(offset));
            assert_eq!(ended, Some(Verdict::Appended(sequence, Some(offset))));
        }
        assert_eq!(line.len(), 2);
    }

    #[test]
    fn a_duplicate_is_a_success() {
        let mut line = line(1);
        assert_eq!(sent(&mut line), [(0, 0, 0)]);
        assert_eq!(line.ended(0, Attempt::NoAnswer), Some(Verdict::Again));
        assert_eq!(sent(&mut line), [(0, 0, 0)]);
        let ended = line.ended(0, refused(ResponseError::DuplicateSequenceNumber));
        assert_eq!(ended, Some(Verdict::Appended(0, None)));
    }

    #[test]
    fn the_oldest_batch_told_to_be_out_of_order_is_written_with_the_next_epoch() {
        let mut line = line(3);
        assert_eq!(sent(&mut line).len(), 3);
        line.ended(0, refused(ResponseError::OutOfOrderSequenceNumber));
        assert_eq!(sent(&mut line), [], "two are under way");
        line.ended(1, Attempt::NoAnswer);
        line.ended(2, Attempt::NoAnswer);
        assert_eq!(sent(&mut line), [(1, 0, 0), (1, 1, 1), (1, 2, 2)]);
    }

    #[test]
    fn what_can_not_be_repeated_fails_and_leaves_no_gap() {
        let mut line = line(2);
        assert_eq!(sent(&mut line).len(), 2);
        let error = ResponseError::MessageTooLarge;
        let failed = Verdict::Failed { what: 0, error, is_doubtful: false };
        assert_eq!(line.ended(0, refused(error)), Some(failed));
        line.ended(1, refused(ResponseError::OutOfOrderSequenceNumber));
        assert_eq!(sent(&mut line), [(1, 0, 1)]);
        assert_eq!(line.into_rest().collect::<Vec<_>>(), [1]);
    }
}
