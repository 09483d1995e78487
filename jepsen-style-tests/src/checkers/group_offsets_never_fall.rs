//! Checks that committed group offsets are monotonic.
//!
//! A fetch sees at least every offset committed or fetched before its invocation, and only offsets
//! that were committed. A commit is rejected as a regression if and only if it would lower the
//! offset.
//!
//! Only an explicit reset may lower the offset. Offsets observed before or during a reset do not
//! constrain later operations, and nothing is required while a reset with an unknown outcome may
//! still take effect. `group_offsets_are_a_register` checks the order around resets.

use std::collections::BTreeMap;

use crate::observations::{GroupObservations, Moment};
use crate::violation::Violation;

/// An offset that was current at some instant during an operation.
struct Observed {
    invoked: Moment,
    returned: Moment,
    offset: u64,
    operation: u64,
}

/// An operation whose offset must be at least the highest one observed before it.
struct Requirement {
    invoked: Moment,
    returned: Moment,
    seen: Option<u64>,
    operation: u64,
    is_commit: bool,
}

pub fn check(group: &str, partition: u32, observed: &GroupObservations) -> Result<(), Violation> {
    let mut shown = shown(observed);
    shown.sort_unstable_by_key(|shown| shown.returned);
    let mut requirements = requirements(observed);
    requirements.sort_unstable_by_key(|requirement| requirement.invoked);
    let resets = Resets::of(observed);
    let mut shown = shown.into_iter().peekable();
    let mut highest: Option<(u64, u64)> = None;
    let mut begun = 0;
    for requirement in requirements {
        let (resets_begun, barrier) = resets.before(requirement.invoked);
        if resets_begun > begun {
            (begun, highest) = (resets_begun, None);
        }
        while let Some(next) = shown.next_if(|next| next.returned < requirement.invoked) {
            let counts = barrier.is_none_or(|barrier| next.invoked > barrier);
            if counts && highest.is_none_or(|(highest, _)| highest < next.offset) {
                highest = Some((next.offset, next.operation));
            }
        }
        if let Some((needed, shown_by)) = highest
            && requirement.seen.is_none_or(|seen| seen < needed)
            && !resets.any_within(requirement.invoked, requirement.returned)
        {
            return Err(fell(group, partition, &requirement, needed, shown_by));
        }
    }
    check_rejections(group, partition, observed)?;
    check_offsets_were_committed(group, partition, observed)
}

fn fell(group: &str, partition: u32, requirement: &Requirement, needed: u64, by: u64) -> Violation {
    let group = group.to_owned();
    if requirement.is_commit {
        let why = "went back and was accepted";
        let commit = requirement.operation;
        return Violation::CommitMisjudged { group, partition, commit, shown_by: by, why };
    }
    let fetch = requirement.operation;
    let seen = requirement.seen;
    Violation::GroupOffsetFell { group, partition, fetch, seen, needed, shown_by: by }
}

fn shown(observed: &GroupObservations) -> Vec<Observed> {
    let commits = observed.commits.iter().filter_map(|commit| {
        let invoked = commit.invoked;
        let offset = commit.offset;
        let operation = commit.op;
        Some(Observed { invoked, returned: commit.returned?, offset, operation })
    });
    let fetches = observed.fetches.iter().filter_map(|fetch| {
        let invoked = fetch.invoked;
        let returned = fetch.returned;
        let operation = fetch.op;
        Some(Observed { invoked, returned, offset: fetch.offset?, operation })
    });
    commits.chain(fetches).collect()
}

fn requirements(observed: &GroupObservations) -> Vec<Requirement> {
    let fetches = observed.fetches.iter().map(|fetch| {
        let invoked = fetch.invoked;
        let returned = fetch.returned;
        let operation = fetch.op;
        Requirement { invoked, returned, seen: fetch.offset, operation, is_commit: false }
    });
    let commits = observed.commits.iter().filter(|commit| !commit.reset).filter_map(|commit| {
        let invoked = commit.invoked;
        let seen = Some(commit.offset);
        let operation = commit.op;
        Some(Requirement { invoked, returned: commit.returned?, seen, operation, is_commit: true })
    });
    fetches.chain(commits).collect()
}

/// Checks that a commit was rejected as a regression only if the current offset was higher.
fn check_rejections(
    group: &str,
    partition: u32,
    observed: &GroupObservations,
) -> Result<(), Violation> {
    for rejection in observed.fetches.iter().filter(|fetch| fetch.is_rejected_commit) {
        let commit = observed.commits.iter().find(|commit| commit.op == rejection.op);
        if let (Some(commit), Some(in_force)) = (commit, rejection.offset)
            && in_force <= commit.offset
        {
            let group = group.to_owned();
            let why = "did not go back and was refused";
            let (commit, shown_by) = (commit.op, commit.op);
            return Err(Violation::CommitMisjudged { group, partition, commit, shown_by, why });
        }
    }
    Ok(())
}

fn check_offsets_were_committed(
    group: &str,
    partition: u32,
    observed: &GroupObservations,
) -> Result<(), Violation> {
    let mut first_invoked: BTreeMap<u64, Moment> = BTreeMap::new();
    for commit in observed.commits.iter().filter(|commit| !commit.refused) {
        let known = first_invoked.entry(commit.offset).or_insert(commit.invoked);
        *known = commit.invoked.min(*known);
    }
    for fetch in &observed.fetches {
        let Some(seen) = fetch.offset else { continue };
        if first_invoked.get(&seen).is_none_or(|invoked| *invoked > fetch.returned) {
            let group = group.to_owned();
            let fetch = fetch.op;
            return Err(Violation::GroupOffsetFromNowhere { group, partition, fetch, seen });
        }
    }
    Ok(())
}

/// The resets that may have taken effect.
struct Resets {
    /// Sorted by invocation: each reset's invocation, and the latest response of the resets up to
    /// it.
    begun: Vec<(Moment, Moment)>,
}

impl Resets {
    fn of(observed: &GroupObservations) -> Self {
        let resets = observed.commits.iter().filter(|commit| commit.reset && !commit.refused);
        let mut begun: Vec<(Moment, Moment)> =
            resets.map(|reset| (reset.invoked, reset.returned.unwrap_or(Moment::MAX))).collect();
        begun.sort_unstable();
        let mut latest = 0;
        for (_, over) in &mut begun {
            latest = latest.max(*over);
            *over = latest;
        }
        Self { begun }
    }

    /// The number of resets invoked before `moment`, and when the last of them finished.
    fn before(&self, moment: Moment) -> (usize, Option<Moment>) {
        let count = self.begun.partition_point(|(begun, _)| *begun < moment);
        (count, count.checked_sub(1).map(|last| self.begun[last].1))
    }

    fn any_within(&self, from: Moment, to: Moment) -> bool {
        self.before(from).0 != self.before(to).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    fn run_check(scenario: &Scenario) -> Result<(), Violation> {
        check("g", 0, &scenario.group())
    }

    #[test]
    fn a_fetch_that_misses_an_acknowledged_commit_is_a_violation() {
        let scenario = Scenario::new();
        let first = scenario.commit(5);
        scenario.committed(first);
        let second = scenario.commit(8);
        scenario.committed(second);
        let fetch = scenario.fetched(Some(5));
        let expected = Violation::GroupOffsetFell {
            group: "g".to_owned(),
            partition: 0,
            fetch,
            seen: Some(5),
            needed: 8,
            shown_by: second,
        };
        assert_eq!(run_check(&scenario), Err(expected));
    }

    #[test]
    fn a_fetch_that_sees_less_than_an_earlier_one_is_a_violation() {
        let scenario = Scenario::new();
        let commit = scenario.commit(5);
        let first = scenario.fetched(Some(5));
        let second = scenario.fetched(None);
        scenario.unknown(commit);
        let found = run_check(&scenario).expect_err("a violation");
        assert_eq!(found.operations(), [first, second]);
    }

    #[test]
    fn an_offset_that_was_never_committed_is_a_violation() {
        let scenario = Scenario::new();
        let commit = scenario.commit(5);
        scenario.refused(commit, "OVERLOADED");
        scenario.fetched(Some(5));
        let found = run_check(&scenario).expect_err("a violation");
        assert_eq!(found.kind(), "group-offset-from-nowhere");
    }

    #[test]
    fn a_commit_in_flight_may_be_seen_or_not() {
        let scenario = Scenario::new();
        let first = scenario.commit(5);
        scenario.committed(first);
        let second = scenario.commit(8);
        scenario.fetched(Some(5));
        scenario.fetched(Some(8));
        scenario.committed(second);
        assert_eq!(run_check(&scenario), Ok(()));
    }

    #[test]
    fn a_commit_that_goes_back_must_be_refused() {
        let scenario = Scenario::new();
        let first = scenario.commit(8);
        scenario.committed(first);
        let second = scenario.commit(5);
        scenario.committed(second);
        let found = run_check(&scenario).expect_err("a violation");
        assert_eq!((found.kind(), found.operations()), ("commit-misjudged", vec![first, second]));
        let repaired = Scenario::new();
        let first = repaired.commit(8);
        repaired.committed(first);
        let second = repaired.commit(5);
        repaired.regressed(second, 8);
        assert_eq!(run_check(&repaired), Ok(()));
    }

    #[test]
    fn a_commit_that_goes_forward_must_not_be_refused_as_one_that_goes_back() {
        let scenario = Scenario::new();
        let first = scenario.commit(5);
        scenario.committed(first);
        let second = scenario.commit(8);
        scenario.regressed(second, 5);
        let found = run_check(&scenario).expect_err("a violation");
        assert_eq!(found.operations(), [second]);
    }

    #[test]
    fn only_a_reset_may_go_back() {
        let scenario = Scenario::new();
        let commit = scenario.commit_version(8, 1, false);
        scenario.committed(commit);
        let reset = scenario.commit_version(2, 2, true);
        scenario.committed(reset);
        scenario.fetched_version(2, 2);
        assert_eq!(run_check(&scenario), Ok(()));
        let commit = scenario.commit_version(4, 3, false);
        scenario.committed(commit);
        scenario.fetched_version(2, 2);
        let found = run_check(&scenario).expect_err("a violation");
        assert_eq!(found.kind(), "group-offset-fell");
    }
}
