//! Measures append timeliness in a history: missed deadlines, and the longest stall of a partition.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{Call, History, What};

/// Timeliness statistics of the appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Timeliness {
    /// Appends that were invoked.
    pub(super) invoked: usize,
    /// Appends that were not acknowledged within the deadline.
    pub(super) late: usize,
    /// The longest time between two acknowledgements of one partition.
    pub(super) stall: Duration,
}

impl Timeliness {
    pub(super) fn of(history: &History, deadline: Duration) -> Timeliness {
        let deadline_us = u64::try_from(deadline.as_micros()).unwrap_or(u64::MAX);
        let mut waiting: BTreeMap<u64, (u32, u64)> = BTreeMap::new();
        let mut last: BTreeMap<u32, u64> = BTreeMap::new();
        let mut found = Timeliness::default();
        let mut stall_us = 0;
        for event in &history.events {
            match &event.what {
                What::Invoke { op, call: Call::Append { partition, .. } } => {
                    found.invoked += 1;
                    waiting.insert(*op, (*partition, event.at_us));
                }
                What::Ok { op, .. } => {
                    let Some((partition, invoked_us)) = waiting.remove(op) else { continue };
                    found.late += usize::from(event.at_us.saturating_sub(invoked_us) > deadline_us);
                    let before = last.insert(partition, event.at_us).unwrap_or(event.at_us);
                    stall_us = event.at_us.saturating_sub(before).max(stall_us);
                }
                _ => {}
            }
        }
        // Failed and incomplete appends also count as late.
        found.late += waiting.len();
        found.stall = Duration::from_micros(stall_us);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Answer, Event};

    fn at(at_ms: u64, what: What) -> Event {
        Event { at_us: at_ms * 1_000, process: "p".to_owned(), what }
    }

    fn invoked(op: u64, partition: u32) -> What {
        What::Invoke { op, call: Call::Append { partition, values: vec![op] } }
    }

    fn acked(op: u64) -> What {
        What::Ok { op, answer: Answer::Appended { base_offset: Some(op) } }
    }

    #[test]
    fn late_and_unanswered_appends_are_counted_and_the_longest_stall_is_of_one_partition() {
        let events = vec![
            at(0, invoked(1, 0)),
            at(0, invoked(2, 1)),
            at(10, acked(1)),
            at(20, acked(2)),
            at(30, invoked(3, 0)),
            at(40, invoked(4, 1)),
            at(50, acked(4)),
            at(2_100, acked(3)),
            at(2_200, invoked(5, 0)),
        ];
        let found = Timeliness::of(&History { events }, Duration::from_secs(2));
        let stall = Duration::from_millis(2_090);
        assert_eq!(found, Timeliness { invoked: 5, late: 2, stall });
    }
}
