//! Checks that every append below a returned end offset was invoked before the read returned.
//!
//! This includes appends whose records the read did not return. One pass over the log finds the
//! latest invocation in each prefix.

use super::layout::Case;
use crate::violation::Violation;

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let batches = &case.layout.batches;
    let mut latest: Vec<usize> = Vec::with_capacity(batches.len());
    for (index, batch) in batches.iter().enumerate() {
        let before = latest.last().copied().unwrap_or(index);
        let later = batches[before].append.invoked < batch.append.invoked;
        latest.push(if later { index } else { before });
    }
    for reported in &case.layout.reported_ends {
        let below = case.layout.batches_below(reported.end);
        let Some(last) = below.checked_sub(1).and_then(|last| latest.get(last)) else { continue };
        let batch = batches[*last];
        if batch.append.invoked > reported.returned {
            return Err(Violation::EndFromFuture {
                partition: case.number,
                read: reported.operation,
                end: reported.end,
                append: batch.append.op,
                shown_by: batch.shown_by,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn an_end_offset_that_includes_a_later_append_is_a_violation() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1]);
        scenario.unknown(unknown);
        let read = scenario.completed_read(1, &[], 1);
        let append = scenario.appended(&[2], 0);
        let expected =
            Violation::EndFromFuture { partition: 0, read, end: 1, append, shown_by: append };
        assert_eq!(scenario.run_check(check), Err(expected));
        let repaired = Scenario::new();
        let unknown = repaired.append(&[1]);
        repaired.unknown(unknown);
        repaired.completed_read(1, &[], 1);
        repaired.appended(&[2], 1);
        assert_eq!(repaired.run_check(check), Ok(()));
    }

    #[test]
    fn a_record_that_is_read_before_it_was_sent_is_a_violation() {
        let scenario = Scenario::new();
        let read = scenario.completed_read(0, &[1], 1);
        let append = scenario.appended(&[1], 0);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [read, append]);
    }

    #[test]
    fn a_read_that_ends_after_an_append_began_may_take_it_in() {
        let scenario = Scenario::new();
        let read = scenario.read(0);
        let append = scenario.append(&[1]);
        scenario.records(read, &[1], 1);
        scenario.acked(append, 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
