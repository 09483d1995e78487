//! Checks that a linearizable read, on any node, sees everything acknowledged or read before it was
//! invoked.
//!
//! One pass in real-time order: each response raises the end offset that later reads must reach. A
//! read that may lag also raises it, because it returns committed data, but need not reach it.
//! Listing offsets counts as a read, and so does the conflict response to a conditional append.
//! `reads_return_what_was_sent` checks that reads return only records that were sent.

use super::layout::Case;
use crate::observations::{AppendOutcome, Moment, PartitionObservations};
use crate::violation::Violation;

/// The end offset that an operation proved when it returned.
struct Observed {
    at: Moment,
    end: u64,
    operation: u64,
}

/// A read's invocation, and the end offset that it returned.
struct Requirement {
    at: Moment,
    end: u64,
    node: Option<u64>,
    read: u64,
}

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let observed = case.observed;
    let mut shown = shown(observed);
    shown.sort_unstable_by_key(|shown| shown.at);
    let requirements = observed.reads.iter();
    let requirements = requirements.map(|read| Requirement {
        at: read.invoked,
        end: read.end,
        node: read.node,
        read: read.op,
    });
    let mut requirements: Vec<Requirement> = requirements.collect();
    requirements.sort_unstable_by_key(|requirement| requirement.at);

    let mut shown = shown.into_iter().peekable();
    let mut highest: Option<Observed> = None;
    for requirement in requirements {
        while let Some(next) = shown.next_if(|next| next.at < requirement.at) {
            if highest.as_ref().is_none_or(|highest| highest.end < next.end) {
                highest = Some(next);
            }
        }
        if let Some(highest) = &highest
            && requirement.end < highest.end
        {
            let Requirement { end, node, read, .. } = requirement;
            let needed = highest.end;
            let shown_by = highest.operation;
            let partition = case.number;
            return Err(Violation::StaleRead { partition, read, node, end, needed, shown_by });
        }
    }
    Ok(())
}

fn shown(observed: &PartitionObservations) -> Vec<Observed> {
    let appends = observed.appends.iter().filter_map(|append| match append.outcome {
        AppendOutcome::Acked { returned, .. } => {
            let (last, _) = append.offsets().last()?;
            Some(Observed { at: returned, end: last + 1, operation: append.op })
        }
        AppendOutcome::Refused(_) | AppendOutcome::Unknown => None,
    });
    let reads = observed.reads.iter();
    let reads = reads.map(|read| Observed { at: read.returned, end: read.end, operation: read.op });
    let lagging = observed.lagging_reads.iter();
    let lagging =
        lagging.map(|read| Observed { at: read.returned, end: read.end, operation: read.op });
    appends.chain(reads).chain(lagging).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn a_read_that_misses_an_acknowledged_append_is_stale() {
        let scenario = Scenario::new();
        let append = scenario.appended(&[1, 2], 0);
        let read = scenario.completed_read(0, &[1], 1);
        let expected = Violation::StaleRead {
            partition: 0,
            read,
            node: Some(1),
            end: 1,
            needed: 2,
            shown_by: append,
        };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn a_read_that_sees_less_than_an_earlier_read_is_stale() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1]);
        scenario.unknown(unknown);
        let first = scenario.completed_read(0, &[1], 1);
        let second = scenario.completed_read(0, &[], 0);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [first, second]);
    }

    #[test]
    fn a_read_that_began_before_the_acknowledgement_may_miss_it() {
        let scenario = Scenario::new();
        let append = scenario.append(&[1]);
        let read = scenario.read(0);
        scenario.acked(append, 0);
        scenario.records(read, &[], 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }

    #[test]
    fn reads_at_the_same_time_may_see_different_ends() {
        let scenario = Scenario::new();
        let append = scenario.append(&[1]);
        let early = scenario.read(0);
        let late = scenario.read(0);
        scenario.records(late, &[1], 1);
        scenario.records(early, &[], 0);
        scenario.acked(append, 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }

    #[test]
    fn list_offsets_must_not_return_a_stale_end_offset() {
        let scenario = Scenario::new();
        let append = scenario.appended(&[1], 0);
        let listed_op = scenario.listed(0);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [append, listed_op]);
        let repaired = Scenario::new();
        repaired.appended(&[1], 0);
        repaired.listed(1);
        assert_eq!(repaired.run_check(check), Ok(()));
    }

    #[test]
    fn later_reads_must_see_what_a_lagging_read_returned() {
        let scenario = Scenario::new();
        let unknown = scenario.append(&[1]);
        scenario.unknown(unknown);
        let lagging = scenario.completed_read_at(2, 0, &[1], 1);
        let read = scenario.completed_read(0, &[], 0);
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [lagging, read]);
    }

    #[test]
    fn a_lagging_read_may_lag() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        scenario.completed_read_at(2, 0, &[], 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
