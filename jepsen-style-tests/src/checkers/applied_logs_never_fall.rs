//! Checks that reads from one node process are monotonic: the end offset never decreases.
//!
//! Committed reads guarantee an "applied prefix". A restarted node re-applies its log and may
//! return a lower end offset for a while. Reads are therefore compared only within one run of a
//! node, and a read that overlaps a restart is ignored.

use std::collections::BTreeMap;

use super::layout::Case;
use crate::observations::Moment;
use crate::violation::Violation;

/// A read served entirely within one run of a node.
struct Answered {
    invoked: Moment,
    returned: Moment,
    end: u64,
    read: u64,
    may_lag: bool,
}

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    if case.observed.lagging_reads.is_empty() {
        return Ok(());
    }
    for ((node, _), mut answered) in by_run(case) {
        answered.sort_unstable_by_key(|read| read.invoked);
        let mut shown: Vec<(Moment, u64, u64)> =
            answered.iter().map(|read| (read.returned, read.end, read.read)).collect();
        shown.sort_unstable();
        let mut shown = shown.into_iter().peekable();
        let mut highest: Option<(u64, u64)> = None;
        for read in answered {
            while let Some((_, end, by)) = shown.next_if(|(at, ..)| *at < read.invoked) {
                if highest.is_none_or(|(highest, _)| highest < end) {
                    highest = Some((end, by));
                }
            }
            // Linearizable reads have a stronger guarantee and their own checker.
            if let Some((needed, shown_by)) = highest
                && read.may_lag
                && read.end < needed
            {
                let partition = case.number;
                let end = read.end;
                let read = read.read;
                return Err(Violation::AppliedFell {
                    partition,
                    node,
                    read,
                    end,
                    needed,
                    shown_by,
                });
            }
        }
    }
    Ok(())
}

/// Groups the reads by node id and the number of times that the node had started.
fn by_run(case: &Case<'_>) -> BTreeMap<(u64, usize), Vec<Answered>> {
    let reads = case.observed.reads.iter();
    let reads =
        reads.map(|read| (read.node, read.invoked, read.returned, read.end, read.op, false));
    let lagging = case.observed.lagging_reads.iter();
    let lagging =
        lagging.map(|read| (read.node, read.invoked, read.returned, read.end, read.op, true));
    let mut runs: BTreeMap<(u64, usize), Vec<Answered>> = BTreeMap::new();
    for (node, invoked, returned, end, read, may_lag) in reads.chain(lagging) {
        let Some(node) = node else { continue };
        let starts =
            case.observed.timeline.starts.get(&node).map(Vec::as_slice).unwrap_or_default();
        let run = starts.partition_point(|start| *start < invoked);
        if run == starts.partition_point(|start| *start < returned) {
            let answered = Answered { invoked, returned, end, read, may_lag };
            runs.entry((node, run)).or_default().push(answered);
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn a_node_that_shows_less_than_before_is_a_violation() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        let shown_by = scenario.completed_read_at(2, 0, &[1], 1);
        let read = scenario.completed_read_at(2, 0, &[], 0);
        let expected =
            Violation::AppliedFell { partition: 0, node: 2, read, end: 0, needed: 1, shown_by };
        assert_eq!(scenario.run_check(check), Err(expected));
    }

    #[test]
    fn a_node_that_was_started_again_may_show_less() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        scenario.completed_read_at(2, 0, &[1], 1);
        scenario.started(2);
        scenario.completed_read_at(2, 0, &[], 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }

    #[test]
    fn another_node_may_show_less() {
        let scenario = Scenario::new();
        scenario.appended(&[1], 0);
        scenario.completed_read_at(2, 0, &[1], 1);
        scenario.completed_read_at(3, 0, &[], 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
