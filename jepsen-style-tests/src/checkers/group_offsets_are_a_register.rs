//! Checks that the commits and fetches of a group offset form a linearizable register.
//!
//! Each commit carries a unique version, so no search is needed, even when resets repeat an offset.
//! The method is from Gibbons and Korach (Testing shared memories, SIAM J. Comput. 1997). A commit
//! and the fetches that saw it form a zone, from the earliest response to the latest invocation. In
//! a forward zone (response before invocation) the commit is the current value throughout. The
//! history is linearizable if and only if no two forward zones overlap and no other zone lies
//! entirely within a forward zone.

use std::collections::BTreeMap;

use crate::observations::{Commit, CommittedFetch, GroupObservations, Moment};
use crate::violation::Violation;

/// The commit and the fetches of one version.
#[derive(Debug, Clone)]
struct Zone {
    first_returned: Moment,
    last_invoked: Moment,
    /// The commit and the operations that define the zone's two ends.
    operations: Vec<u64>,
}

impl Zone {
    /// The interval in which the commit must be the current value, if this is a forward zone.
    fn forward(&self) -> Option<(Moment, Moment)> {
        (self.first_returned < self.last_invoked)
            .then_some((self.first_returned, self.last_invoked))
    }
}

pub fn check(group: &str, partition: u32, observed: &GroupObservations) -> Result<(), Violation> {
    if observed.commits.iter().any(|commit| commit.version.is_none()) {
        return Ok(());
    }
    let disorder = |one: &Zone, other: &Zone| {
        let mut operations: Vec<u64> = one.operations.clone();
        operations.extend(&other.operations);
        operations.sort_unstable();
        operations.dedup();
        Err(Violation::GroupOffsetDisorder { group: group.to_owned(), partition, operations })
    };
    let zones = zones(group, partition, observed)?;
    let mut forward: Vec<(Moment, Moment, &Zone)> = Vec::new();
    for zone in &zones {
        forward.extend(zone.forward().map(|(from, to)| (from, to, zone)));
    }
    forward.sort_unstable_by_key(|(from, ..)| *from);
    for pair in forward.windows(2) {
        let ((_, end, one), (start, _, other)) = (pair[0], pair[1]);
        if start < end {
            return disorder(one, other);
        }
    }
    for zone in zones.iter().filter(|zone| zone.forward().is_none()) {
        let before = forward.partition_point(|(from, ..)| *from < zone.last_invoked);
        if let Some((_, end, around)) = before.checked_sub(1).map(|last| forward[last])
            && zone.first_returned < end
        {
            return disorder(around, zone);
        }
    }
    Ok(())
}

fn zones(
    group: &str,
    partition: u32,
    observed: &GroupObservations,
) -> Result<Vec<Zone>, Violation> {
    let mut commits: BTreeMap<u64, &Commit> = BTreeMap::new();
    commits.extend(observed.commits.iter().filter_map(|commit| Some((commit.version?, commit))));
    let mut fetches: BTreeMap<Option<u64>, Vec<&CommittedFetch>> = BTreeMap::new();
    for fetch in observed.fetches.iter().filter(|fetch| !fetch.is_rejected_commit) {
        let from_nowhere = |seen| Violation::GroupOffsetFromNowhere {
            group: group.to_owned(),
            partition,
            fetch: fetch.op,
            seen,
        };
        match (fetch.version, fetch.offset) {
            (None, Some(seen)) => return Err(from_nowhere(seen)),
            (None, None) => {}
            (Some(version), seen) => {
                let fits = commits.get(&version).is_some_and(|commit| {
                    let sent_by_then = !commit.refused && commit.invoked < fetch.returned;
                    sent_by_then && seen == Some(commit.offset)
                });
                if !fits {
                    return Err(from_nowhere(seen.unwrap_or_default()));
                }
            }
        }
        fetches.entry(fetch.version).or_default().push(fetch);
    }
    let mut zones = Vec::new();
    // Fetches that saw no offset form the zone of the initial value.
    if let Some(seen) = fetches.get(&None)
        && let Some(last) = seen.iter().max_by_key(|fetch| fetch.invoked)
    {
        let operations = vec![last.op];
        zones.push(Zone { first_returned: 0, last_invoked: last.invoked, operations });
    }
    for (version, commit) in commits {
        let seen = fetches.get(&Some(version)).map(Vec::as_slice).unwrap_or_default();
        zones.extend(zone_of(commit, seen));
    }
    Ok(zones)
}

/// Returns `None` for an unacknowledged commit that no fetch saw.
fn zone_of(commit: &Commit, seen: &[&CommittedFetch]) -> Option<Zone> {
    let returns = seen.iter().map(|fetch| (fetch.returned, fetch.op));
    let acked = commit.returned.map(|returned| (returned, commit.op));
    let (first_returned, first) = returns.chain(acked).min()?;
    let invocations = seen.iter().map(|fetch| (fetch.invoked, fetch.op));
    let begun = Some((commit.invoked, commit.op));
    let (last_invoked, last) = invocations.chain(begun).max()?;
    Some(Zone { first_returned, last_invoked, operations: vec![commit.op, first, last] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    fn run_check(scenario: &Scenario) -> Result<(), Violation> {
        check("g", 0, &scenario.group())
    }

    /// Records a commit and its acknowledgement.
    fn committed(scenario: &Scenario, offset: u64, version: u64, reset: bool) -> u64 {
        let op = scenario.commit_version(offset, version, reset);
        scenario.committed(op);
        op
    }

    #[test]
    fn a_fetch_that_sees_the_commit_before_the_last_is_a_violation() {
        let scenario = Scenario::new();
        let first = committed(&scenario, 5, 1, false);
        let second = committed(&scenario, 3, 2, true);
        let stale = scenario.fetched_version(5, 1);
        let found = run_check(&scenario).expect_err("a violation");
        assert_eq!(found.operations(), [first, second, stale]);
        let repaired = Scenario::new();
        committed(&repaired, 5, 1, false);
        committed(&repaired, 3, 2, true);
        repaired.fetched_version(3, 2);
        assert_eq!(run_check(&repaired), Ok(()));
    }

    #[test]
    fn two_commits_that_are_seen_in_turns_are_a_violation() {
        let scenario = Scenario::new();
        let a = scenario.commit_version(5, 1, true);
        let b = scenario.commit_version(5, 2, true);
        scenario.fetched_version(5, 1);
        scenario.fetched_version(5, 2);
        scenario.fetched_version(5, 1);
        scenario.committed(a);
        scenario.committed(b);
        assert_eq!(
            run_check(&scenario).map_err(|violation| violation.kind()),
            Err("group-offset-disorder")
        );
        let repaired = Scenario::new();
        let a = repaired.commit_version(5, 1, true);
        let b = repaired.commit_version(5, 2, true);
        repaired.fetched_version(5, 2);
        repaired.fetched_version(5, 1);
        repaired.fetched_version(5, 1);
        repaired.committed(a);
        repaired.committed(b);
        assert_eq!(run_check(&repaired), Ok(()));
    }

    #[test]
    fn nothing_is_seen_after_something_was() {
        let scenario = Scenario::new();
        let commit = scenario.commit_version(5, 1, false);
        scenario.fetched_version(5, 1);
        scenario.fetched(None);
        scenario.unknown(commit);
        assert_eq!(
            run_check(&scenario).map_err(|violation| violation.kind()),
            Err("group-offset-disorder")
        );
    }

    #[test]
    fn a_version_with_another_offset_is_a_violation() {
        let scenario = Scenario::new();
        committed(&scenario, 5, 1, false);
        scenario.fetched_version(6, 1);
        assert_eq!(
            run_check(&scenario).map_err(|violation| violation.kind()),
            Err("group-offset-from-nowhere")
        );
    }

    #[test]
    fn a_commit_of_unknown_outcome_may_come_late_or_never() {
        let scenario = Scenario::new();
        let late = scenario.commit_version(7, 1, false);
        scenario.unknown(late);
        let never = scenario.commit_version(8, 2, false);
        scenario.unknown(never);
        scenario.fetched(None);
        scenario.fetched_version(7, 1);
        assert_eq!(run_check(&scenario), Ok(()));
    }
}
