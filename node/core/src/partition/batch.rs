//! One batch of an append: whether it is taken, and what that changes.

use std::collections::BTreeSet;

use super::batch_facts::{BatchFacts, batch_facts};
use super::ids::{IdRow, IdWindow, Repeats};
use super::producers::Verdict;
use super::{AppendBatch, BackPointer, BatchOutcome, KeyHash, PartitionState, small};
use crate::ids::ProducerId;
use crate::time::EntryTime;
use crate::zoo::{self, Bug};

/// What the accepted batches of one entry changed.
#[derive(Default)]
pub(super) struct Trail {
    pub(super) producers: BTreeSet<ProducerId>,
    pub(super) keys: BTreeSet<KeyHash>,
    pub(super) back_pointer: BackPointer,
    pub(super) id_rows: Vec<IdRow>,
}

impl PartitionState {
    pub(super) fn apply_batch(
        &mut self,
        batch: &AppendBatch,
        time: EntryTime,
        trail: &mut Trail,
    ) -> BatchOutcome {
        let Some(facts) = batch_facts(&batch.bytes, batch.any_sequence) else {
            return BatchOutcome::Malformed;
        };
        #[cfg(quipu_zoo)]
        let facts = self.overlooking_recent_retries(facts);
        let Some(repeats) = self.repeats_of(batch, facts, time) else {
            return BatchOutcome::Malformed;
        };
        if let Some(outcome) = self.refusal(batch, facts, &repeats) {
            return outcome;
        }
        let base_offset = self.next_offset;
        if let Some(identity) = facts.identity {
            // Where records may be left out, sequences and offsets don't go in step. The ids then
            // say where a retry stands, and the table of producers only counts.
            let counted = batch.ids.as_ref().map(|_| self.producers.end_of(identity.producer));
            self.producers.record(identity, counted.unwrap_or(base_offset), time);
            trail.producers.insert(identity.producer);
        }
        if !repeats.are_all() {
            self.count_keys(batch, &repeats, trail);
            if let (Some(window), Some(ids)) = (&mut self.ids, &batch.ids) {
                trail.id_rows.push(window.record(ids, &repeats, time));
            }
            self.next_offset += u64::from(facts.record_count - small(repeats.places.len()));
            self.chain_hash = self.chain_hash.after(base_offset, &batch.bytes);
            self.timestamp_max = self.timestamp_max.max(facts.timestamp_max);
        }
        match repeats.places.is_empty() {
            true => BatchOutcome::Appended { base_offset },
            false => BatchOutcome::Repeated(repeats),
        }
    }

    /// Which records were taken before. `None`: the ids don't fit the batch or the partition.
    fn repeats_of(
        &mut self,
        batch: &AppendBatch,
        facts: BatchFacts,
        time: EntryTime,
    ) -> Option<Repeats> {
        let Some(ids) = &batch.ids else { return self.ids.is_none().then(Repeats::default) };
        if u32::try_from(ids.records.len()) != Ok(facts.record_count) {
            return None;
        }
        let window = self.ids.get_or_insert_with(|| IdWindow::starting_at(self.next_offset));
        assert_eq!(window.end(), self.next_offset, "the ids were not restored");
        window.forget(time, ids.window_ms);
        Some(window.look_up(ids))
    }

    /// What a batch is answered that changes nothing.
    fn refusal(
        &self,
        batch: &AppendBatch,
        facts: BatchFacts,
        repeats: &Repeats,
    ) -> Option<BatchOutcome> {
        let end_offset = self.next_offset;
        // BEFORE the conditions: the retry of a conditional append that succeeded is a success.
        Some(match facts.identity.map_or(Verdict::New, |it| self.producers.check(it)) {
            Verdict::Duplicate { .. } if repeats.are_all() => {
                BatchOutcome::Repeated(repeats.clone())
            }
            Verdict::Duplicate { base_offset } => {
                BatchOutcome::Duplicate { base_offset: base_offset.filter(|_| batch.ids.is_none()) }
            }
            Verdict::Fenced { epoch_current } => BatchOutcome::Fenced { epoch_current },
            Verdict::OutOfOrder { sequence_expected } => {
                BatchOutcome::OutOfOrder { sequence_expected }
            }
            Verdict::UnknownProducer => BatchOutcome::UnknownProducer,
            Verdict::New if repeats.are_all() => return None,
            Verdict::New if batch.expect_end_offset.is_some_and(|it| !is_met(it, end_offset)) => {
                BatchOutcome::Conflict { end_offset }
            }
            Verdict::New => self.keys.refusal(batch.keys.as_ref()?, facts.record_count)?,
        })
    }

    /// Counts the new records of an accepted batch, BEFORE the end of the log moves.
    fn count_keys(&mut self, batch: &AppendBatch, repeats: &Repeats, trail: &mut Trail) {
        let Some(keys) = &batch.keys else { return };
        for (offset, key) in (self.next_offset..).zip(repeats.new_of(&keys.records)) {
            trail.keys.extend(*key);
            trail.back_pointer.push(key.map(|key| self.keys.count(key, offset)));
        }
    }
}

#[cfg(quipu_zoo)]
impl PartitionState {
    /// [`Bug::RetryCheckedEarly`]: what was appended within the last fifty records
    /// was not yet applied when its retry was looked for.
    fn overlooking_recent_retries(&self, facts: BatchFacts) -> BatchFacts {
        let verdict = facts.identity.map(|identity| self.producers.check(identity));
        match verdict {
            Some(Verdict::Duplicate { base_offset: Some(base_offset) })
                if zoo::is(Bug::RetryCheckedEarly) && self.next_offset - base_offset < 50 =>
            {
                BatchFacts { identity: None, ..facts }
            }
            _ => facts,
        }
    }
}

/// Whether a condition holds where the log ends.
fn is_met(expected: u64, end_offset: u64) -> bool {
    expected == end_offset || zoo::is(Bug::ConditionAtLeast) && expected < end_offset
}
