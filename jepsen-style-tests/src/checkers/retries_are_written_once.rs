//! Checks idempotent appends: all retries of a batch get the same offset, a producer's batches are
//! in sequence order, and a fenced session appends nothing.
//!
//! This checker uses only the responses; `one_value_per_offset` checks the log for duplicates. A
//! very old retry is acknowledged without an offset, which is allowed.

use std::collections::BTreeMap;

use super::layout::Case;
use crate::observations::{Attempt, Moment};
use crate::violation::{SeenAt, Violation};

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let attempts = &case.observed.attempts;
    let placed = retries_stand_still(case.number, attempts)?;
    sequences_ascend(case.number, &placed)?;
    zombies_are_refused(case.number, attempts)
}

/// Maps (producer, epoch, sequence) to the offset and the operation that returned it.
type Placed = BTreeMap<(u64, u32, u32), SeenAt>;

fn retries_stand_still(partition: u32, attempts: &[Attempt]) -> Result<Placed, Violation> {
    let mut placed = Placed::new();
    for attempt in attempts {
        let Some((_, Some(offset))) = attempt.acked else { continue };
        let reported = SeenAt { offset, operation: attempt.op };
        let stamp = attempt.stamp;
        let first = placed.entry((stamp.id, stamp.epoch, stamp.sequence_first)).or_insert(reported);
        if first.offset != offset {
            return Err(Violation::RetryMoved { partition, reported: [*first, reported] });
        }
    }
    Ok(placed)
}

fn sequences_ascend(partition: u32, placed: &Placed) -> Result<(), Violation> {
    let mut before: Option<((u64, u32), SeenAt)> = None;
    for ((id, epoch, _), reported) in placed {
        let session = (*id, *epoch);
        if let Some((same, lower)) = before
            && same == session
            && lower.offset >= reported.offset
        {
            let first = lower.operation;
            let second = reported.operation;
            return Err(Violation::SequencesReordered { partition, first, second });
        }
        before = Some((session, *reported));
    }
    Ok(())
}

/// A session is fenced once any batch with a higher epoch has been acknowledged.
fn zombies_are_refused(partition: u32, attempts: &[Attempt]) -> Result<(), Violation> {
    // The first acknowledgement of each (producer, epoch).
    let mut first: BTreeMap<(u64, u32), (Moment, u64)> = BTreeMap::new();
    for attempt in attempts {
        let Some((returned, _)) = attempt.acked else { continue };
        let session = (attempt.stamp.id, attempt.stamp.epoch);
        let known = first.entry(session).or_insert((returned, attempt.op));
        *known = (*known).min((returned, attempt.op));
    }
    for attempt in attempts.iter().filter(|attempt| attempt.acked.is_some()) {
        let id = attempt.stamp.id;
        let epoch = attempt.stamp.epoch;
        let newer = first.range((id, epoch.saturating_add(1))..=(id, u32::MAX));
        if let Some((_, (_, newer))) = newer
            .filter(|((_, newer), (returned, _))| *newer > epoch && *returned < attempt.invoked)
            .min_by_key(|(_, (returned, _))| *returned)
        {
            let newer = *newer;
            let zombie = attempt.op;
            return Err(Violation::ZombieAccepted { partition, newer, zombie });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn a_retry_with_another_offset_is_a_violation() {
        let scenario = Scenario::new();
        let first = scenario.numbered(7, 0, 0, &[1]);
        scenario.acked(first, 0);
        let retry = scenario.numbered(7, 0, 0, &[1]);
        scenario.acked(retry, 1);
        let reported = [(0, first), (1, retry)];
        let reported = reported.map(|(offset, operation)| SeenAt { offset, operation });
        assert_eq!(
            scenario.run_check(check),
            Err(Violation::RetryMoved { partition: 0, reported })
        );
    }

    #[test]
    fn a_retry_returns_the_same_offset_or_none() {
        let scenario = Scenario::new();
        let first = scenario.numbered(7, 0, 0, &[1]);
        scenario.unknown(first);
        let retry = scenario.numbered(7, 0, 0, &[1]);
        scenario.acked(retry, 0);
        let again = scenario.numbered(7, 0, 0, &[1]);
        scenario.acked_somewhere(again);
        scenario.final_read(1, &[1], "a");
        assert_eq!(scenario.verdict(), []);
    }

    #[test]
    fn a_duplicate_is_found_even_if_the_response_had_the_first_offset() {
        let scenario = Scenario::new();
        let first = scenario.numbered(7, 0, 0, &[1]);
        scenario.acked(first, 0);
        scenario.final_read(1, &[1, 1], "a");
        let found = scenario.verdict();
        assert!(found.iter().any(|violation| violation.kind() == "duplicated"), "{found:?}");
    }

    #[test]
    fn a_lower_sequence_behind_a_higher_one_is_a_violation() {
        let scenario = Scenario::new();
        let second = scenario.numbered(7, 0, 1, &[2]);
        let first = scenario.numbered(7, 0, 0, &[1]);
        scenario.acked(second, 0);
        scenario.acked(first, 1);
        let expected = Violation::SequencesReordered { partition: 0, first, second };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn an_old_session_that_is_accepted_after_a_newer_one_is_a_violation() {
        let play = |late: bool| {
            let scenario = Scenario::new();
            let newer = scenario.numbered(7, 1, 0, &[1]);
            let mut zombie = 0;
            if !late {
                zombie = scenario.numbered(7, 0, 0, &[2]);
            }
            scenario.acked(newer, 0);
            if late {
                zombie = scenario.numbered(7, 0, 0, &[2]);
            }
            scenario.acked(zombie, 1);
            (scenario.run_check(check), newer, zombie)
        };
        let (result, newer, zombie) = play(true);
        let expected = Violation::ZombieAccepted { partition: 0, newer, zombie };
        assert_eq!(result, Err(expected));
        assert_eq!(play(false).0, Ok(()), "it may have come first");
    }
}
