//! Checks that reads return only intact records that a client sent and that did not fail
//! definitely.
//!
//! A record that was never sent is corrupt or from another partition. A rejected one violates the
//! guarantee that a `Definite` error has no effect. `ends_are_not_from_the_future` checks that no
//! record is read before it was sent.

use super::layout::{Case, Source, length};
use crate::observations::AppendOutcome;
use crate::violation::{LogPosition, Violation};

/// The client library's error codes for a corrupt response.
const DAMAGE_CODES: [&str; 3] = ["BAD_ANSWER", "Corrupt", "Gap"];

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let damaged = |code: &str| DAMAGE_CODES.contains(&code);
    if let Some(failed) =
        case.observed.failed_reads.iter().find(|failed| damaged(&failed.error.code))
    {
        let reason = failed.error.message.clone();
        return Err(Violation::DamagedRead { read: failed.op, reason });
    }
    answers_fit_themselves(case)?;
    // Visit each offset once; reads that disagree with it are in `contradictions`.
    let known = case.layout.slots().filter(|(_, slot)| slot.source != Source::Acknowledged);
    let known = known.map(|(offset, slot)| (offset, slot.value, slot.operation));
    let others = case.layout.contradictions.iter();
    let others = others.map(|sighting| (sighting.offset, sighting.value, sighting.operation));
    for (offset, value, read) in known.chain(others) {
        let (why, append) = match case.layout.sender(value) {
            None => ("which nobody ever sent", None),
            Some((append, _)) if matches!(append.outcome, AppendOutcome::Refused(_)) => {
                ("which had been refused for good", Some(append.op))
            }
            Some(_) => continue,
        };
        let position = LogPosition { partition: case.number, offset };
        return Err(Violation::PhantomRead { position, value, read, why, append });
    }
    Ok(())
}

/// Checks that no response has records beyond its own end offset.
fn answers_fit_themselves(case: &Case<'_>) -> Result<(), Violation> {
    let reads =
        case.observed.reads.iter().map(|read| (read.op, read.from, read.values.len(), read.end));
    let lagging = case.observed.lagging_reads.iter();
    let lagging = lagging.map(|read| (read.op, read.from, read.values.len(), read.end));
    for (read, from, count, end) in reads.chain(lagging) {
        let last = from.saturating_add(length(count));
        if count > 0 && last > end {
            let reason = format!("it holds records up to offset {last}, and answered end {end}");
            return Err(Violation::DamagedRead { read, reason });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    fn why(scenario: &Scenario) -> &'static str {
        match scenario.run_check(check) {
            Err(Violation::PhantomRead { why, .. }) => why,
            other => panic!("expected a phantom, found {other:?}"),
        }
    }

    #[test]
    fn a_record_that_was_never_sent_is_a_phantom() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        scenario.completed_read(0, &[9], 1);
        assert_eq!(why(&scenario), "which nobody ever sent");
    }

    #[test]
    fn a_record_that_was_refused_for_good_is_a_phantom() {
        let scenario = Scenario::new();
        let refused = scenario.append(&[1]);
        scenario.refused(refused, "OVERLOADED");
        scenario.final_read(1, &[1], "a");
        assert_eq!(why(&scenario), "which had been refused for good");
    }

    #[test]
    fn an_answer_that_fails_its_checksum_is_a_violation() {
        let scenario = Scenario::new();
        let read = scenario.read(0);
        scenario.refused(read, "BAD_ANSWER");
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [read]);
    }

    #[test]
    fn a_record_of_unknown_outcome_may_be_read() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1]);
        scenario.completed_read(0, &[1], 1);
        scenario.unknown(unknown);
        assert_eq!(scenario.run_check(check), Ok(()));
    }

    #[test]
    fn a_lagging_read_and_a_poll_return_nothing_that_was_refused() {
        for lagging in [true, false] {
            let scenario = Scenario::new();
            let refused = scenario.append(&[1]);
            scenario.refused(refused, "OVERLOADED");
            let read = if lagging {
                scenario.completed_read_at(2, 0, &[1], 1)
            } else {
                scenario.polled("c", 0, &[1])
            };
            let found = scenario.run_check(check).expect_err("a violation");
            assert_eq!(found.operations(), [refused, read]);
        }
    }

    #[test]
    fn an_answer_with_records_beyond_its_own_end_is_a_violation() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        let read = scenario.completed_read(0, &[1], 0);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [read]);
    }
}
