//! Checks durability: every acknowledged record is at its offset in every node's final log.
//!
//! The final logs are read after all faults are healed. Records below a node's log start offset
//! were deleted by retention and are skipped; a run that needs all of them disables retention.

use super::layout::Case;
use crate::violation::{LogPosition, Violation};

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    for final_read in &case.observed.final_reads {
        for append in &case.observed.appends {
            for (offset, value) in append.offsets() {
                let Some(index) = offset.checked_sub(final_read.start) else { continue };
                let index = usize::try_from(index).unwrap_or(usize::MAX);
                if final_read.values.get(index) != Some(&value) {
                    let position = LogPosition { partition: case.number, offset };
                    let (append, final_read, node) = (append.op, final_read.op, final_read.node);
                    return Err(Violation::Lost { position, value, append, final_read, node });
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn an_acknowledged_record_that_one_node_lacks_at_the_end_is_lost() {
        let scenario = Scenario::new();
        scenario.appended(&[1, 2], 0);
        let append = scenario.appended(&[3], 2);
        scenario.final_read(1, &[1, 2, 3], "a");
        let final_read = scenario.final_read(2, &[1, 2], "b");
        let position = LogPosition { partition: 0, offset: 2 };
        let lost = Violation::Lost { position, value: 3, append, final_read, node: 2 };
        assert_eq!(scenario.run_check(check), Err(lost));
    }

    #[test]
    fn an_acknowledged_record_that_was_replaced_is_lost() {
        let scenario = Scenario::new();
        let append = scenario.appended(&[1], 0);
        let other = scenario.append(&[2]);
        scenario.unknown(other);
        let final_read = scenario.final_read(1, &[2], "a");
        let position = LogPosition { partition: 0, offset: 0 };
        let lost = Violation::Lost { position, value: 1, append, final_read, node: 1 };
        assert_eq!(scenario.run_check(check), Err(lost));
    }

    #[test]
    fn a_record_of_unknown_outcome_may_be_there_or_not() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        let unknown = scenario.append(&[2]);
        scenario.unknown(unknown);
        scenario.final_read(1, &[1], "a");
        scenario.final_read(2, &[1, 2], "b");
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
