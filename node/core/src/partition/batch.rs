//! Applies one batch of an append: decides whether it is accepted, and updates the state.

use std::collections::BTreeSet;

use super::batch_facts::{BatchFacts, batch_facts};
use super::ids::{IdRow, IdWindow, Repeats};
use super::producers::Verdict;
use super::{AppendBatch, BackPointer, BatchOutcome, KeyHash, PartitionState, to_u32};
use crate::ids::ProducerId;
use crate::time::EntryTime;
use crate::zoo::{self, Bug};

/// The changes made by the accepted batches of one entry.
#[derive(Default)]
pub(super) struct EntryChanges {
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
        changes: &mut EntryChanges,
    ) -> BatchOutcome {
        let Some(facts) = batch_facts(&batch.bytes, batch.any_sequence) else {
            return BatchOutcome::Malformed;
        };
        #[cfg(quipu_zoo)]
        let facts = self.overlooking_recent_retries(facts);
        let Some(repeats) = self.repeats_of(batch, facts, time) else {
            return BatchOutcome::Malformed;
        };
        if let Some(outcome) = self.rejection(batch, facts, &repeats) {
            return outcome;
        }
        let base_offset = self.next_offset;
        if let Some(identity) = facts.identity {
            // With deduplication, records may be skipped, so sequences and offsets don't advance
            // together. A retry then gets its offsets from the ids, and the producer table only
            // counts records.
            let counted = batch.ids.as_ref().map(|_| self.producers.end_of(identity.producer));
            self.producers.record(identity, counted.unwrap_or(base_offset), time);
            changes.producers.insert(identity.producer);
        }
        if !repeats.are_all() {
            self.count_keys(batch, &repeats, changes);
            if let (Some(window), Some(ids)) = (&mut self.ids, &batch.ids) {
                changes.id_rows.push(window.record(ids, &repeats, time));
            }
            self.next_offset += u64::from(facts.record_count - to_u32(repeats.indexes.len()));
            self.chain_hash = self.chain_hash.after(base_offset, &batch.bytes);
            self.timestamp_max = self.timestamp_max.max(facts.timestamp_max);
        }
        if repeats.indexes.is_empty() {
            BatchOutcome::Appended { base_offset }
        } else {
            BatchOutcome::Repeated(repeats)
        }
    }

    /// Finds the records with duplicate event ids. `None` if the ids don't match the batch, or are
    /// missing in a partition that needs them.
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

    /// The outcome of a batch that must not be appended; `None` if the batch is accepted.
    fn rejection(
        &self,
        batch: &AppendBatch,
        facts: BatchFacts,
        repeats: &Repeats,
    ) -> Option<BatchOutcome> {
        let end_offset = self.next_offset;
        // BEFORE the conditions: a retry of a successful conditional append must succeed too.
        Some(match facts.identity.map_or(Verdict::New, |identity| self.producers.check(identity)) {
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
            Verdict::New
                if batch
                    .expect_end_offset
                    .is_some_and(|expected| !end_offset_matches(expected, end_offset)) =>
            {
                BatchOutcome::Conflict { end_offset }
            }
            Verdict::New => self.keys.rejection(batch.keys.as_ref()?, facts.record_count)?,
        })
    }

    /// Updates the key versions for an accepted batch. Call it BEFORE `next_offset` advances.
    fn count_keys(&mut self, batch: &AppendBatch, repeats: &Repeats, changes: &mut EntryChanges) {
        let Some(keys) = &batch.keys else { return };
        for (offset, key) in (self.next_offset..).zip(repeats.new_of(&keys.records)) {
            changes.keys.extend(*key);
            changes.back_pointer.push(key.map(|key| self.keys.count(key, offset)));
        }
    }
}

#[cfg(quipu_zoo)]
impl PartitionState {
    /// [`Bug::RetryCheckedEarly`]: misses duplicates within the last fifty records, as if the check
    /// had run before they were applied.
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

/// Whether an expected end offset matches the actual one.
fn end_offset_matches(expected: u64, end_offset: u64) -> bool {
    expected == end_offset || zoo::is(Bug::ConditionAtLeast) && expected < end_offset
}
