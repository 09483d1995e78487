//! Checks liveness: once a majority is healed, the cluster serves again within a deadline, even if
//! the other nodes stay down.
//!
//! Every partition must accept appends and serve linearizable reads on every healed node, and
//! offset commits and topic creation must succeed. An operation that no client attempted counts as
//! not served, which exposes a harness that forgets to try.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Answer, Call, Failure, History, What};
use crate::violation::Violation;

/// When the faults were healed, and what must work afterwards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Healing {
    /// The simulated time at which the last fault was healed.
    pub healed_us: u64,
    /// Each operation must succeed within this time after `healed_us`.
    pub within_us: u64,
    /// The ids of the nodes that are up and connected: a majority of every group.
    pub core: BTreeSet<u64>,
    /// Partitions that must be served.
    pub partitions: BTreeSet<u32>,
    /// Groups for which a commit must succeed, in any partition.
    pub groups: BTreeSet<String>,
    /// A topic must be created.
    pub topic: bool,
}

/// An operation that must succeed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Requirement {
    Append { partition: u32 },
    Read { node: u64, partition: u32 },
    Commit { group: String },
    CreateTopic,
}

#[derive(Debug, Clone, Default)]
enum Progress<'a> {
    #[default]
    NotTried,
    Tried(Option<&'a Failure>),
    Met,
}

/// Returns a violation for each required operation that did not succeed in time after healing.
pub fn check(history: &History, healing: &Healing) -> Vec<Violation> {
    let mut requirements: BTreeMap<Requirement, Progress<'_>> = healing
        .requirements()
        .into_iter()
        .map(|requirement| (requirement, Progress::NotTried))
        .collect();
    let deadline_us = healing.healed_us.saturating_add(healing.within_us);
    let mut open: BTreeMap<u64, Requirement> = BTreeMap::new();
    for event in history.events.iter().filter(|event| event.at_us >= healing.healed_us) {
        let (op, met, failure) = match &event.what {
            What::Invoke { op, call } => {
                if let Some(requirement) = Requirement::of(call)
                    && let Some(progress) = requirements.get_mut(&requirement)
                {
                    if let Progress::NotTried = progress {
                        *progress = Progress::Tried(None);
                    }
                    open.insert(*op, requirement);
                }
                continue;
            }
            What::Ok { op, answer } => {
                (*op, event.at_us <= deadline_us && is_success(answer), None)
            }
            What::Fail { op, error } | What::Unknown { op, error } => (*op, false, Some(error)),
            What::Fault { .. } | What::Started { .. } => continue,
        };
        let progress = open.remove(&op).and_then(|requirement| requirements.get_mut(&requirement));
        match progress {
            Some(Progress::Met) | None => {}
            Some(progress) if met => *progress = Progress::Met,
            Some(progress) => *progress = Progress::Tried(failure),
        }
    }
    let unmet = requirements.into_iter().filter_map(|(requirement, progress)| {
        let within_ms = healing.within_us / 1_000;
        let last = match progress {
            Progress::Met => return None,
            Progress::NotTried => "nobody tried".to_owned(),
            Progress::Tried(None) => "there was no answer in time".to_owned(),
            Progress::Tried(Some(error)) => format!("last: {}: {}", error.code, error.message),
        };
        let what = format!("{} was not had within {within_ms} ms; {last}", requirement.describe());
        Some(Violation::NotServing { what })
    });
    unmet.collect()
}

fn is_success(answer: &Answer) -> bool {
    // A conflict or a regression shows a live cluster, but not the required successful write.
    !matches!(answer, Answer::Conflict { .. } | Answer::Regression { .. })
}

impl Healing {
    fn requirements(&self) -> BTreeSet<Requirement> {
        let mut requirements = BTreeSet::new();
        for &partition in &self.partitions {
            requirements.insert(Requirement::Append { partition });
            requirements
                .extend(self.core.iter().map(|&node| Requirement::Read { node, partition }));
        }
        requirements
            .extend(self.groups.iter().map(|group| Requirement::Commit { group: group.clone() }));
        requirements.extend(self.topic.then_some(Requirement::CreateTopic));
        requirements
    }
}

impl Requirement {
    fn of(call: &Call) -> Option<Self> {
        Some(match call {
            Call::Append { partition, .. } | Call::AppendWith { partition, .. } => {
                Self::Append { partition: *partition }
            }
            Call::Read { partition, node, .. } | Call::Survey { partition, node } => {
                Self::Read { node: *node, partition: *partition }
            }
            Call::Commit { group, .. } | Call::CommitVersion { group, .. } => {
                Self::Commit { group: group.clone() }
            }
            Call::CreateTopic { .. } => Self::CreateTopic,
            _ => return None,
        })
    }

    fn describe(&self) -> String {
        match self {
            Self::Append { partition } => format!("an append to partition {partition}"),
            Self::Read { node, partition } => {
                format!("a linearizable read of partition {partition} at node {node}")
            }
            Self::Commit { group } => format!("a commit of group {group}"),
            Self::CreateTopic => "a new topic".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Event;

    fn event(at_us: u64, what: What) -> Event {
        Event { at_us, process: "t".to_owned(), what }
    }

    fn healing() -> Healing {
        Healing {
            healed_us: 1_000_000,
            within_us: 500_000,
            core: BTreeSet::from([1, 3]),
            partitions: BTreeSet::from([0]),
            groups: BTreeSet::from(["g".to_owned()]),
            topic: true,
        }
    }

    /// A history in which every required operation succeeds `after_us` after the healing.
    fn served(after_us: u64) -> History {
        let append = Call::Append { partition: 0, values: vec![1] };
        let read = |node| Call::Read { partition: 0, node, from: 0 };
        let commit = Call::Commit { group: "g".to_owned(), partition: 0, offset: 1 };
        let topic = Call::CreateTopic { topic: "new".to_owned(), partitions: 1 };
        let records = || Answer::Records { values: vec![1], end: 1 };
        let operations = [
            (append, Answer::Appended { base_offset: Some(0) }),
            (read(1), records()),
            (read(3), records()),
            (commit, Answer::Committed),
            (topic, Answer::Done),
        ];
        let mut history = History::default();
        for ((call, answer), op) in operations.into_iter().zip(1..) {
            history.events.push(event(1_000_000, What::Invoke { op, call }));
            history.events.push(event(1_000_000 + after_us, What::Ok { op, answer }));
        }
        history
    }

    #[test]
    fn a_cluster_that_serves_in_time_has_recovered() {
        assert_eq!(check(&served(500_000), &healing()), []);
    }

    #[test]
    fn late_or_untried_operations_count_as_not_served() {
        assert_eq!(check(&served(500_001), &healing()).len(), 5);
        assert_eq!(check(&History::default(), &healing()).len(), 5);
    }

    #[test]
    fn a_node_of_the_core_that_can_not_be_read_is_named_with_its_last_error() {
        let mut history = served(1);
        let read = |event: &Event| matches!(&event.what, What::Ok { op: 3, .. });
        let index = history.events.iter().position(read).expect("it was asked");
        let error = Failure { code: "NO_LEADER".to_owned(), message: "nobody leads".to_owned() };
        history.events[index].what = What::Fail { op: 3, error };
        let found = check(&history, &healing());
        let [Violation::NotServing { what }] = found.as_slice() else {
            panic!("expected one violation, found {found:?}");
        };
        assert!(what.contains("partition 0 at node 3"), "{what}");
        assert!(what.contains("nobody leads"), "{what}");
    }

    #[test]
    fn one_success_is_enough_whatever_failed_before_and_after() {
        let mut history = served(1);
        let error = Failure { code: "NO_LEADER".to_owned(), message: "nobody leads".to_owned() };
        let call = Call::Append { partition: 0, values: vec![2] };
        history.events.push(event(1_000_002, What::Invoke { op: 9, call }));
        history.events.push(event(1_000_003, What::Fail { op: 9, error }));
        assert_eq!(check(&history, &healing()), []);
    }
}
