//! Checks conditional appends: one is written only at its expected end offset, and is rejected only
//! if the end offset differs.
//!
//! Of two racing appends with the same expectation, exactly one wins. Two winners would share an
//! offset, which `one_value_per_offset` detects. Zero winners are detected because the end offset
//! returned to a loser counts as a linearizable read.

use super::layout::Case;
use crate::violation::Violation;

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let partition = case.number;
    for batch in &case.layout.batches {
        let Some(expected) = batch.append.expects else { continue };
        let append = batch.append.op;
        let found = batch.base;
        let shown_by = batch.shown_by;
        if found != expected {
            let ignored =
                Violation::ConditionIgnored { partition, append, expected, found, shown_by };
            return Err(ignored);
        }
    }
    match case.observed.conflicts.iter().find(|conflict| conflict.end == conflict.expected) {
        Some(held) => Err(Violation::ConditionHeld { partition, append: held.op, end: held.end }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn an_append_at_another_offset_than_expected_is_a_violation() {
        let scenario = Scenario::new();
        let append = scenario.append_if(&[1], 0);
        scenario.acked(append, 1);
        let expected = Violation::ConditionIgnored {
            partition: 0,
            append,
            expected: 0,
            found: 1,
            shown_by: append,
        };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn of_two_that_expect_the_same_exactly_one_wins() {
        let race = |first_wins: bool, second_wins: bool| {
            let scenario = Scenario::new();
            let first = scenario.append_if(&[1], 0);
            let second = scenario.append_if(&[2], 0);
            for (append, wins) in [(first, first_wins), (second, second_wins)] {
                if wins { scenario.acked(append, 0) } else { scenario.conflicted(append, 1) }
            }
            scenario.verdict()
        };
        assert_eq!(race(true, false), []);
        assert_eq!(race(false, true), []);
        let both = race(true, true);
        assert!(both.iter().any(|violation| violation.kind() == "inconsistent"), "{both:?}");
        // Both conflicts imply that another append was written, but there was none.
        let none = race(false, false);
        assert!(none.iter().any(|violation| violation.kind() == "hole"), "{none:?}");
    }

    #[test]
    fn a_conflict_with_the_expected_end_offset_is_a_violation() {
        let scenario = Scenario::new();
        let append = scenario.append_if(&[1], 0);
        scenario.conflicted(append, 0);
        let expected = Violation::ConditionHeld { partition: 0, append, end: 0 };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn a_read_locates_a_conditional_append_of_unknown_outcome() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        let append = scenario.append_if(&[2], 0);
        scenario.unknown(append);
        let read = scenario.completed_read(0, &[1, 2], 2);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [append, read]);
    }
}
