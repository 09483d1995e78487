//! Checks ordering: an append acknowledged before another was invoked has the lower offset.
//!
//! One pass in log order finds any append that returned before an append with a lower offset was
//! invoked. An append with an unknown outcome never returned, but once a read has located it, it
//! constrains the appends after it.

use super::layout::{Batch, Case};
use crate::violation::Violation;

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let mut latest: Option<&Batch<'_>> = None;
    for batch in &case.layout.batches {
        if let Some(before) = latest
            && batch.returned().is_some_and(|returned| returned < before.append.invoked)
        {
            return Err(Violation::AppendsReordered {
                partition: case.number,
                first: batch.append.op,
                second: before.append.op,
                shown_by: [batch.shown_by, before.shown_by],
            });
        }
        if latest.is_none_or(|latest| latest.append.invoked < batch.append.invoked) {
            latest = Some(batch);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn a_later_append_in_front_of_an_acknowledged_one_is_a_violation() {
        let scenario = Scenario::new();
        let first = scenario.appended(&[1], 5);
        let second = scenario.appended(&[2], 4);
        let shown_by = [first, second];
        let expected = Violation::AppendsReordered { partition: 0, first, second, shown_by };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn concurrent_appends_may_have_any_order() {
        let scenario = Scenario::new();
        let first = scenario.append(&[1]);
        let second = scenario.append(&[2]);
        scenario.acked(first, 1);
        scenario.acked(second, 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }

    #[test]
    fn an_append_of_unknown_outcome_that_was_seen_in_front_counts() {
        let scenario = Scenario::new();
        let first = scenario.appended(&[1], 1);
        let second = scenario.append(&[2]);
        scenario.unknown(second);
        let read = scenario.completed_read(0, &[2, 1], 2);
        let shown_by = [first, read];
        let expected = Violation::AppendsReordered { partition: 0, first, second, shown_by };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn the_violation_is_found_over_any_distance() {
        let scenario = Scenario::new();
        let first = scenario.appended(&[1], 9);
        let second = scenario.append(&[2]);
        let third = scenario.append(&[3]);
        scenario.acked(second, 0);
        scenario.acked(third, 1);
        let found = scenario.run_check(check);
        let shown_by = [first, third];
        let expected = Violation::AppendsReordered { partition: 0, first, second: third, shown_by };
        assert_eq!(found, Err(expected));
    }
}
