//! Indexes, filters and groups that filter give exactly the events that are there, and each event
//! id has one offset.
//!
//! Acknowledgements and plain reads say what is there. Every answer is compared with that, for the
//! offsets that it claims to cover. So two replicas that cover the same offsets give the same.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::violation::Violation;

/// Event `n` is caused by `n / 2`, and belongs to the story `n / STORY_EVENTS`.
pub const STORY_EVENTS: u64 = 8;

/// What [`Question::Filter`] asks, in CEL.
pub const FILTER: &str = "type == 't0' && data.n % 2 == 0";

/// Which events were asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// This one, its effects, and its story.
    Around(u64),
    /// Those with these ids.
    Ids(Range<u64>),
    /// Those that [`FILTER`] wants.
    Filter,
}

/// "These are all such events at these offsets."
#[derive(Debug, Clone)]
pub struct Claim {
    /// For people: who says so.
    pub by: String,
    /// Where.
    pub partition: u32,
    /// What it covers.
    pub offsets: Range<u64>,
    /// What was asked.
    pub question: Question,
    /// By offset.
    pub events: BTreeMap<u64, u64>,
}

/// What clients have learned in a run.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    /// Partition, offset and event, as acknowledged or read without a filter.
    pub sightings: Vec<(u32, u64, u64)>,
    /// By partition: where its log ended at last.
    pub ends: BTreeMap<u32, u64>,
    /// By partition and offset: what the members of the group were given.
    pub delivered: BTreeMap<u32, BTreeMap<u64, u64>>,
    /// In the order in which they were made.
    pub claims: Vec<Claim>,
}

impl Question {
    fn wants(&self, event: u64) -> bool {
        match self {
            Self::Around(it) => event / 2 == *it || event / STORY_EVENTS == it / STORY_EVENTS,
            Self::Ids(ids) => ids.contains(&event),
            Self::Filter => event.is_multiple_of(6),
        }
    }
}

/// The first violation.
pub fn check(ledger: &Ledger) -> Option<Violation> {
    let broken = |kind, what| Some(Violation::Told { kind, what });
    let (mut log, mut places) = (BTreeMap::new(), BTreeMap::new());
    for &(partition, offset, event) in &ledger.sightings {
        let place = (partition, offset);
        if let Some(other) = places.insert(event, place).filter(|other| *other != place) {
            return broken("id-twice", format!("event {event} is at {other:?} and at {place:?}"));
        }
        if let Some(other) = log.insert(place, event).filter(|other| *other != event) {
            return broken("inconsistent", format!("events {other} and {event} are at {place:?}"));
        }
    }
    for Claim { by, partition, offsets, question, events } in &ledger.claims {
        let about = || format!("{by}, asked for {question:?} in {offsets:?} of {partition},");
        for (offset, event) in events {
            let is_beyond = ledger.ends.get(partition).is_some_and(|end| offset >= end);
            let is_other = log.get(&(*partition, *offset)).is_some_and(|it| it != event);
            if is_beyond || is_other || !question.wants(*event) {
                return broken("event-invented", format!("{} gave {event} at {offset}", about()));
            }
        }
        let covered = (*partition, offsets.start)..(*partition, offsets.end.max(offsets.start));
        for ((_, offset), event) in log.range(covered) {
            if question.wants(*event) && !events.contains_key(offset) {
                return broken("event-left-out", format!("{} lacks {event} at {offset}", about()));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(log: &[u64], offsets: Range<u64>, events: &[(u64, u64)]) -> Option<&'static str> {
        let (by, events) = (String::new(), events.iter().copied().collect());
        let ledger = Ledger {
            sightings: (0..).zip(log).map(|(offset, event)| (0, offset, *event)).collect(),
            ends: [(0, 3)].into(),
            claims: vec![Claim { by, partition: 0, offsets, question: Question::Filter, events }],
            ..Ledger::default()
        };
        check(&ledger).map(|violation| violation.kind())
    }

    #[test]
    fn an_answer_has_exactly_what_is_at_the_offsets_that_it_covers() {
        assert_eq!(verdict(&[6, 7, 12], 0..2, &[(0, 6)]), None);
        assert_eq!(verdict(&[6, 7, 12], 0..3, &[(0, 6)]), Some("event-left-out"));
        for wrong in [(1, 7), (1, 12), (3, 18)] {
            assert_eq!(verdict(&[6, 7, 12], 0..2, &[(0, 6), wrong]), Some("event-invented"));
        }
        assert_eq!(verdict(&[6, 7, 7], 0..0, &[]), Some("id-twice"));
    }
}
