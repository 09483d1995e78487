//! Checks batch atomicity: the records of an append are contiguous and become visible together.
//!
//! No read returns an end offset inside a batch or only a prefix of a batch, and no two batches
//! overlap. An append with an unknown outcome is located as soon as a read returns one of its
//! records.

use std::collections::BTreeMap;

use super::layout::{Batch, Case};
use crate::violation::Violation;

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    records_are_neighbours(case)?;
    batches_keep_apart(case)?;
    ends_are_between_batches(case)
}

fn torn(case: &Case<'_>, append: u64, operation: u64, shown_by: u64) -> Violation {
    Violation::TornBatch { partition: case.number, append, operation, shown_by }
}

fn records_are_neighbours(case: &Case<'_>) -> Result<(), Violation> {
    // For each append, its base offset and the operation that revealed it.
    let mut bases: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for (offset, slot) in case.layout.slots() {
        let Some((append, at)) = case.layout.sender(slot.value) else { continue };
        // Nothing to check for a single record, or for one at its acknowledged offset.
        let acked = append.offsets().next().map(|(base, _)| base + at);
        if append.values.len() < 2 || acked == Some(offset) {
            continue;
        }
        if acked.is_some() {
            return Err(torn(case, append.op, slot.operation, append.op));
        }
        let base = offset.checked_sub(at);
        let base = base.ok_or_else(|| torn(case, append.op, slot.operation, slot.operation))?;
        let (first, shown_by) = *bases.entry(append.op).or_insert((base, slot.operation));
        if first != base {
            return Err(torn(case, append.op, slot.operation, shown_by));
        }
    }
    Ok(())
}

fn batches_keep_apart(case: &Case<'_>) -> Result<(), Violation> {
    let mut reaches: Option<&Batch<'_>> = None;
    for batch in &case.layout.batches {
        if let Some(before) = reaches
            && batch.base < before.end()
        {
            return Err(Violation::BatchesOverlap {
                partition: case.number,
                appends: [before.append.op, batch.append.op],
                shown_by: [before.shown_by, batch.shown_by],
            });
        }
        reaches = Some(batch);
    }
    Ok(())
}

fn ends_are_between_batches(case: &Case<'_>) -> Result<(), Violation> {
    let batches = &case.layout.batches;
    for reported in &case.layout.reported_ends {
        let below = case.layout.batches_below(reported.end);
        if let Some(last) = below.checked_sub(1).and_then(|last| batches.get(last))
            && reported.end < last.end()
        {
            return Err(torn(case, last.append.op, reported.operation, last.shown_by));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn an_end_inside_a_batch_is_a_violation() {
        let scenario = Scenario::new();
        let append = scenario.append(&[1, 2, 3]);
        let operation = scenario.completed_read(2, &[], 2);
        scenario.acked(append, 0);
        let torn = Violation::TornBatch { partition: 0, append, operation, shown_by: append };
        assert_eq!(scenario.run_check(check), Err(torn));
    }

    #[test]
    fn a_reader_that_gets_only_the_first_part_of_a_batch_is_a_violation() {
        let scenario = Scenario::new();
        let append = scenario.appended(&[1, 2, 3], 0);
        let operation = scenario.completed_read(0, &[1, 2], 3);
        let torn = Violation::TornBatch { partition: 0, append, operation, shown_by: append };
        assert_eq!(scenario.run_check(check), Err(torn));
    }

    #[test]
    fn records_of_one_append_that_are_not_neighbours_are_a_violation() {
        let scenario = Scenario::new();
        let append = scenario.append(&[1, 2]);
        scenario.unknown(append);
        scenario.appended(&[3], 1);
        let operation = scenario.final_read(1, &[1, 3, 2], "a");
        let torn = Violation::TornBatch { partition: 0, append, operation, shown_by: operation };
        assert_eq!(scenario.run_check(check), Err(torn));
    }

    #[test]
    fn overlapping_batches_are_a_violation_even_if_no_read_saw_both() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1, 2, 3]);
        scenario.unknown(unknown);
        let read = scenario.completed_read(1, &[2, 3], 3);
        let acked = scenario.append(&[4]);
        scenario.acked(acked, 0);
        let expected = Violation::BatchesOverlap {
            partition: 0,
            appends: [unknown, acked],
            shown_by: [read, acked],
        };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn a_reader_may_begin_inside_a_batch() {
        let scenario = Scenario::new();
        scenario.appended(&[1, 2, 3], 0);
        scenario.appended(&[4], 3);
        scenario.completed_read(1, &[2, 3], 4);
        scenario.final_read(1, &[1, 2, 3, 4], "a");
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
