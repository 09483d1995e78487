//! Checks that every record that a read returned is at its offset in the final log.
//!
//! Reads at every level and consumers see only committed data, so a record that was read must
//! survive even if its append was never acknowledged. Otherwise the read was dirty or data was
//! lost.

use super::layout::{Case, Source};
use crate::violation::{LogPosition, Violation};

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let observed = case.observed;
    let returned_before = |read: u64, moment: usize| {
        let reads = observed.reads.iter().map(|read| (read.op, read.returned));
        let lagging = observed.lagging_reads.iter().map(|read| (read.op, read.returned));
        reads.chain(lagging).any(|(op, returned)| op == read && returned < moment)
    };
    for final_read in &observed.final_reads {
        for (offset, slot) in case.layout.slots() {
            if slot.source != Source::Read {
                continue;
            }
            let Some(index) = offset.checked_sub(final_read.start) else { continue };
            let found = final_read.values.get(usize::try_from(index).unwrap_or(usize::MAX));
            if found != Some(&slot.value) && returned_before(slot.operation, final_read.invoked) {
                return Err(Violation::SeenThenGone {
                    position: LogPosition { partition: case.number, offset },
                    value: slot.value,
                    read: slot.operation,
                    final_read: final_read.op,
                    node: final_read.node,
                });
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
    fn a_record_returned_by_a_lagging_read_must_survive() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1]);
        scenario.unknown(unknown);
        let read = scenario.completed_read_at(2, 0, &[1], 1);
        let final_read = scenario.final_read(1, &[], "a");
        let position = LogPosition { partition: 0, offset: 0 };
        let gone = Violation::SeenThenGone { position, value: 1, read, final_read, node: 1 };
        assert_eq!(scenario.run_check(check), Err(gone));
    }

    #[test]
    fn a_consumed_record_must_not_be_replaced() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1]);
        scenario.unknown(unknown);
        let poll = scenario.polled("c", 0, &[1]);
        scenario.appended(&[2], 0);
        let final_read = scenario.final_read(1, &[2], "a");
        let found = scenario.verdict();
        assert!(found.iter().any(|violation| violation.kind() == "inconsistent"), "{found:?}");
        let repaired = Scenario::new();
        let unknown = repaired.append(&[1]);
        repaired.unknown(unknown);
        repaired.polled("c", 0, &[1]);
        repaired.appended(&[2], 1);
        repaired.final_read(1, &[1, 2], "a");
        assert_eq!(repaired.verdict(), []);
        assert!(poll < final_read);
    }

    #[test]
    fn a_record_may_be_written_between_two_final_reads() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1]);
        scenario.unknown(unknown);
        scenario.final_read(1, &[], "a");
        scenario.final_read(2, &[1], "b");
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
