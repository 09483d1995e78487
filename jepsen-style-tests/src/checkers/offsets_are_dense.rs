//! Checks that offsets are dense: there is no hole below any acknowledged or observed offset.
//!
//! A hole would make a consumer wait forever. An append with an unknown outcome can fill all or
//! part of a hole if it fits, if its condition allows that offset, and if it was invoked before
//! anything after the hole returned. Assigning appends to holes is a packing problem. With many
//! candidates only the total lengths are compared, which can miss a violation but never reports a
//! false one. `one_value_per_offset` checks that no offset is assigned twice.

use super::layout::{Case, length};
use crate::observations::{Append, Moment};
use crate::violation::{LogPosition, Violation};

/// The most candidates for which the packing search runs.
const CANDIDATES_MAX: usize = 14;
/// The search gives up after this many steps and assumes that the holes can be filled.
const STEPS_MAX: u32 = 20_000;

/// A range of offsets that no located append covers.
#[derive(Debug, Clone, Copy)]
struct Hole {
    start: u64,
    end: u64,
    /// The earliest response that proves that the log extends past the hole.
    filled_before: Moment,
    /// The operation with that response.
    shown_by: u64,
}

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let holes = holes(case);
    let missing = |hole: &Hole| Violation::OffsetMissing {
        position: LogPosition { partition: case.number, offset: hole.start },
        shown_by: hole.shown_by,
    };
    let mut candidates = case.layout.unplaced.clone();
    candidates.sort_unstable_by_key(|append| append.invoked);
    let mut records_wanted: u64 = 0;
    let mut records_ready: u64 = 0;
    let mut ready = candidates.iter().peekable();
    for hole in &holes {
        records_wanted = records_wanted.saturating_add(hole.end - hole.start);
        while let Some(append) = ready.next_if(|append| append.invoked < hole.filled_before) {
            records_ready += length(append.values.len());
        }
        if records_wanted > records_ready {
            return Err(missing(hole));
        }
    }
    if let Some(first) = holes.first()
        && candidates.len() <= CANDIDATES_MAX
    {
        let mut packing = Packing { candidates, holes: &holes, steps: 0 };
        if !packing.fills(0, first.start, 0) {
            return Err(missing(first));
        }
    }
    Ok(())
}

/// Returns all holes in ascending order. A known batch boundary splits a hole in two.
fn holes(case: &Case<'_>) -> Vec<Hole> {
    let reported_ends = &case.layout.reported_ends;
    let mut holes = gaps(case);
    if holes.is_empty() {
        return holes;
    }
    let mut dividers = Vec::new();
    for reported in reported_ends {
        let hole = holes.partition_point(|hole| hole.end <= reported.end);
        if holes.get(hole).is_some_and(|hole| hole.start < reported.end) {
            dividers.push(reported.end);
        }
    }
    for divider in dividers {
        let index = holes.partition_point(|hole| hole.end < divider);
        let Some(hole) = holes.get_mut(index) else { continue };
        if hole.start < divider && divider < hole.end {
            let rest = Hole { start: divider, ..*hole };
            hole.end = divider;
            holes.insert(index + 1, rest);
        }
    }
    let mut show = |end: u64, returned: Moment, operation: u64| {
        let behind = holes.partition_point(|hole| hole.end <= end);
        if let Some(hole) = behind.checked_sub(1).and_then(|last| holes.get_mut(last))
            && (returned < hole.filled_before || hole.shown_by == 0)
        {
            (hole.filled_before, hole.shown_by) = (returned, operation);
        }
    };
    for reported in reported_ends {
        show(reported.end, reported.returned, reported.operation);
    }
    for batch in &case.layout.batches {
        show(batch.base, batch.returned().unwrap_or(Moment::MAX), batch.shown_by);
    }
    // Evidence that a hole was filled also applies to all earlier holes.
    let mut earliest: Option<Hole> = None;
    for hole in holes.iter_mut().rev() {
        if let Some(later) = earliest
            && (later.filled_before <= hole.filled_before || hole.shown_by == 0)
        {
            (hole.filled_before, hole.shown_by) = (later.filled_before, later.shown_by);
        }
        earliest = Some(*hole);
    }
    holes
}

/// Returns the gaps between batches, up to the highest reported end offset.
fn gaps(case: &Case<'_>) -> Vec<Hole> {
    let filled_before = Moment::MAX;
    let shown_by = 0;
    let mut gaps = Vec::new();
    let mut reach = 0;
    let mut skip_to = |start: u64, gaps: &mut Vec<Hole>, end: u64| {
        if start > reach {
            gaps.push(Hole { start: reach, end: start, filled_before, shown_by });
        }
        reach = end.max(reach);
    };
    for batch in &case.layout.batches {
        skip_to(batch.base, &mut gaps, batch.end());
    }
    let reported_end =
        case.layout.reported_ends.iter().map(|reported| reported.end).max().unwrap_or(0);
    skip_to(reported_end, &mut gaps, reported_end);
    gaps
}

/// A backtracking search that fills all holes with candidate appends.
struct Packing<'a> {
    candidates: Vec<&'a Append>,
    holes: &'a [Hole],
    steps: u32,
}

impl Packing<'_> {
    /// Whether the candidates not in the bit set `used` can fill hole `hole` from `offset`, and all
    /// later holes.
    fn fills(&mut self, hole: usize, offset: u64, used: u32) -> bool {
        let Some(current) = self.holes.get(hole).copied() else { return true };
        if offset == current.end {
            let start = self.holes.get(hole + 1).map_or(0, |next| next.start);
            return self.fills(hole + 1, start, used);
        }
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return true;
        }
        for index in 0..self.candidates.len() {
            let append = self.candidates[index];
            let end = offset.saturating_add(length(append.values.len()));
            let fits = used & (1 << index) == 0
                && end > offset
                && end <= current.end
                && append.invoked < current.filled_before
                && append.expects.is_none_or(|expected| expected == offset);
            if fits && self.fills(hole, end, used | 1 << index) {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn a_hole_is_a_violation() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        let shown_by = scenario.appended(&[2], 2);
        let position = LogPosition { partition: 0, offset: 1 };
        assert_eq!(scenario.run_check(check), Err(Violation::OffsetMissing { position, shown_by }));
    }

    #[test]
    fn a_log_that_does_not_begin_at_0_has_a_hole() {
        let scenario = Scenario::new();
        let shown_by = scenario.appended(&[1], 1);
        let position = LogPosition { partition: 0, offset: 0 };
        assert_eq!(scenario.run_check(check), Err(Violation::OffsetMissing { position, shown_by }));
    }

    #[test]
    fn an_append_of_unknown_outcome_may_fill_a_hole_of_its_size_and_no_larger_one() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        let unknown = scenario.append(&[2]);
        scenario.unknown(unknown);
        scenario.appended(&[3], 2);
        assert_eq!(scenario.run_check(check), Ok(()));
        scenario.appended(&[4], 4);
        assert!(scenario.run_check(check).is_err());
    }

    #[test]
    fn a_refused_append_fills_nothing() {
        let scenario = Scenario::new();
        let refused = scenario.append(&[1]);
        scenario.refused(refused, "OVERLOADED");
        scenario.appended(&[2], 1);
        assert!(scenario.run_check(check).is_err());
    }

    #[test]
    fn an_append_that_began_only_later_fills_no_hole() {
        let scenario = Scenario::new();
        let read = scenario.completed_read(1, &[], 1);
        let unknown = scenario.append(&[1]);
        scenario.unknown(unknown);
        let position = LogPosition { partition: 0, offset: 0 };
        let expected = Violation::OffsetMissing { position, shown_by: read };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn a_batch_that_is_too_long_fills_no_hole_and_two_short_ones_do() {
        let scenario = Scenario::new();
        let long = scenario.append(&[1, 2, 3]);
        scenario.unknown(long);
        scenario.appended(&[9], 2);
        assert!(scenario.run_check(check).is_err());
        for value in [4, 5] {
            let scenario = &scenario;
            let short = scenario.append(&[value]);
            scenario.unknown(short);
        }
        // Both appends were invoked after the acknowledgement that reveals the hole.
        assert!(scenario.run_check(check).is_err());
        let repaired = Scenario::new();
        for value in [4, 5] {
            let short = repaired.append(&[value]);
            repaired.unknown(short);
        }
        repaired.appended(&[9], 2);
        assert_eq!(repaired.run_check(check), Ok(()));
    }

    #[test]
    fn a_conditional_append_fills_a_hole_only_at_its_expected_offset() {
        for (expected, fills) in [(0, true), (1, false)] {
            let scenario = Scenario::new();
            let unknown = scenario.append_if(&[1], expected);
            scenario.unknown(unknown);
            scenario.appended(&[2], 1);
            assert_eq!(scenario.run_check(check).is_ok(), fills);
        }
    }

    #[test]
    fn an_end_beyond_all_that_was_sent_is_a_violation() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        let read = scenario.completed_read(1, &[], 2);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [read]);
    }
}
