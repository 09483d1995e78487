//! Checks that a consumer receives every record from its start offset, in order and once.
//!
//! Offsets are dense, so a poll must begin where the previous poll ended or at the latest seek. A
//! jump forward skips records, and a jump back repeats them.

use crate::observations::ConsumerStep;
use crate::violation::{LogPosition, Violation};

pub fn check(consumer: &str, partition: u32, steps: &[ConsumerStep]) -> Result<(), Violation> {
    // The next expected offset, and the operation that set it.
    let mut position: Option<(u64, u64)> = None;
    for step in steps {
        position = match *step {
            ConsumerStep::Seek { op, offset } => Some((offset, op)),
            ConsumerStep::Poll { record_count: 0, .. } => position,
            ConsumerStep::Poll { op, base_offset, record_count } => {
                if let Some((offset, before)) = position
                    && offset != base_offset
                {
                    return Err(Violation::PollJumped {
                        consumer: consumer.to_owned(),
                        position: LogPosition { partition, offset },
                        found: base_offset,
                        before,
                        poll: op,
                    });
                }
                Some((base_offset.saturating_add(record_count), op))
            }
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    fn run_check(scenario: &Scenario) -> Result<(), Violation> {
        check("c", 0, &scenario.consumer("c"))
    }

    #[test]
    fn a_poll_that_leaves_a_record_out_is_a_violation() {
        let scenario = Scenario::new();
        let before = scenario.polled("c", 0, &[1, 2]);
        let poll = scenario.polled("c", 3, &[4]);
        let found = run_check(&scenario).expect_err("a violation");
        assert_eq!(found.operations(), [before, poll]);
        assert!(found.to_string().starts_with("poll skipped"), "{found}");
    }

    #[test]
    fn a_poll_that_repeats_a_record_is_a_violation() {
        let scenario = Scenario::new();
        scenario.polled("c", 0, &[1, 2]);
        scenario.polled("c", 1, &[2]);
        let found = run_check(&scenario).expect_err("a violation");
        assert!(found.to_string().starts_with("poll went back"), "{found}");
    }

    #[test]
    fn a_consumer_continues_exactly_at_its_seek_offset() {
        let scenario = Scenario::new();
        scenario.polled("c", 0, &[1, 2]);
        scenario.seeked("c", 7);
        scenario.polled("c", 7, &[8]);
        scenario.polled("c", 8, &[9]);
        assert_eq!(run_check(&scenario), Ok(()));
        scenario.seeked("c", 0);
        scenario.polled("c", 9, &[10]);
        assert!(run_check(&scenario).is_err());
    }
}
