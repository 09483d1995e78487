//! Decides whether a failed attempt leads to a retry, to renumbering or to a permanent failure.
//!
//! An idempotent producer's batches are numbered: they carry a producer id and a sequence number.
//! An index is a position in the partition's queue, where 0 is the oldest batch. A `Definite`
//! outcome means that the batch was not appended.

use quipu_batch::{ProducerIdentity, SEQUENCE_MAX};

use super::{ProducerIdState, Queue};
use crate::error::{CallError, ErrorCode, Outcome};

/// What to do after a batch's current attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Resend the batch at this index, and then all later ones.
    SendAgain(usize),
    /// Resend under a new producer id.
    Renumber,
    /// Fail permanently; the attempt had this outcome.
    Fail(Outcome),
}

impl<P> Queue<P> {
    pub(super) fn classify(&self, index: usize, error: &CallError) -> Verdict {
        let is_numbered = self.producer_id != ProducerIdState::None;
        let definite = error.outcome == Outcome::Definite;
        if is_numbered && definite && error.is(ErrorCode::SequenceOutOfOrder) {
            return self.classify_gap(index, error);
        }
        if is_numbered && definite && error.is(ErrorCode::UnknownProducer) {
            // Only for the queue's oldest batch does this mean that the partition has forgotten the
            // producer. For a later batch it means that the oldest has not arrived.
            return match (index, self.batches[index].outcome()) {
                (0, Outcome::Definite) => self.classify_numbering(0),
                // An earlier attempt may have been appended before the producer was forgotten.
                (0, Outcome::Unknown) => Verdict::Fail(Outcome::Unknown),
                _ => Verdict::SendAgain(0),
            };
        }
        let may_repeat = is_numbered || self.batches[index].outcome() == Outcome::Definite;
        if error.retriable && may_repeat {
            Verdict::SendAgain(index)
        } else {
            Verdict::Fail(error.outcome)
        }
    }

    /// Handles a partition that expects a different sequence than that of the batch at `index`.
    fn classify_gap(&self, index: usize, error: &CallError) -> Verdict {
        let expected = error.detail.as_ref().and_then(|detail| detail.sequence_expected);
        let (Some(expected), Some(identity)) = (expected, self.batches[index].identity) else {
            return if index == 0 { self.classify_numbering(0) } else { Verdict::SendAgain(0) };
        };
        if index > 0 {
            // The partition lacks an earlier batch, although that was sent first.
            let missing = ProducerIdentity { sequence_first: expected, ..identity };
            let before = self.batches.range(..index);
            let at = before.map(|batch| batch.identity).position(|one| one == Some(missing));
            return Verdict::SendAgain(at.unwrap_or(0));
        }
        // Sequences wrap around, so "ahead" means by less than half the range.
        let ahead = expected.wrapping_sub(identity.sequence_first) & SEQUENCE_MAX;
        match ahead {
            0 => Verdict::SendAgain(0),
            // The node is past this sequence, but does not report the batch as a duplicate.
            1..=0x3fff_ffff => Verdict::Fail(Outcome::Unknown),
            _ => self.classify_numbering(index),
        }
    }

    /// Handles a sequence that the partition will never accept, nor any after it. Renumbering
    /// cannot help a batch with sequence 0, which no correct node rejects.
    fn classify_numbering(&self, index: usize) -> Verdict {
        let identity = self.batches[index].identity;
        let is_fresh = identity.is_some_and(|identity| identity.sequence_first == 0);
        if is_fresh { Verdict::Fail(Outcome::Definite) } else { Verdict::Renumber }
    }
}
