//! Checks that event indexes, filtered reads and filtering consumer groups return exactly the
//! matching events, and that each event id has one offset.
//!
//! Acknowledgements and unfiltered reads establish the log's contents. Each query result is
//! compared with them over the offsets that it covers. Replicas therefore agree on the same
//! offsets.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::violation::Violation;

/// Event `n` is caused by event `n / 2`, and has the correlation id `n / TRACE_EVENTS`.
pub const TRACE_EVENTS: u64 = 8;

/// The CEL expression of [`Query::Filter`].
pub const FILTER: &str = "type == 't0' && data.n % 2 == 0";

/// Which events a query selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// This event, the events that it caused, and those with its correlation id.
    Around(u64),
    /// The events with these ids.
    Ids(Range<u64>),
    /// The events that match [`FILTER`].
    Filter,
}

/// A query result, which claims to contain every matching event in `offsets`.
#[derive(Debug, Clone)]
pub struct QueryResult {
    /// The source of the result, for error messages.
    pub by: String,
    pub partition: u32,
    pub offsets: Range<u64>,
    pub query: Query,
    /// Event numbers by offset.
    pub events: BTreeMap<u64, u64>,
}

/// Everything that clients observed about events in a run.
#[derive(Debug, Clone, Default)]
pub struct EventObservations {
    /// (partition, offset, event), from acknowledgements and unfiltered reads.
    pub observed_events: Vec<(u32, u64, u64)>,
    /// The final end offset of each partition.
    pub ends: BTreeMap<u32, u64>,
    /// The events delivered to the consumer group, by partition and offset.
    pub delivered: BTreeMap<u32, BTreeMap<u64, u64>>,
    /// Query results in the order of their arrival.
    pub results: Vec<QueryResult>,
}

impl Query {
    fn wants(&self, event: u64) -> bool {
        match self {
            Self::Around(center) => {
                event / 2 == *center || event / TRACE_EVENTS == center / TRACE_EVENTS
            }
            Self::Ids(ids) => ids.contains(&event),
            Self::Filter => event.is_multiple_of(6),
        }
    }
}

/// Returns the first violation.
pub fn check(observed: &EventObservations) -> Option<Violation> {
    let broken = |kind, what| Some(Violation::Other { kind, what });
    let mut log = BTreeMap::new();
    let mut positions = BTreeMap::new();
    for &(partition, offset, event) in &observed.observed_events {
        let position = (partition, offset);
        if let Some(other) = positions.insert(event, position).filter(|other| *other != position) {
            return broken(
                "id-twice",
                format!("event {event} is at {other:?} and at {position:?}"),
            );
        }
        if let Some(other) = log.insert(position, event).filter(|other| *other != event) {
            return broken(
                "inconsistent",
                format!("events {other} and {event} are at {position:?}"),
            );
        }
    }
    for QueryResult { by, partition, offsets, query, events } in &observed.results {
        let about = || format!("{by}, asked for {query:?} in {offsets:?} of {partition},");
        for (offset, event) in events {
            let is_beyond = observed.ends.get(partition).is_some_and(|end| offset >= end);
            let is_other = log.get(&(*partition, *offset)).is_some_and(|logged| logged != event);
            if is_beyond || is_other || !query.wants(*event) {
                return broken("event-invented", format!("{} gave {event} at {offset}", about()));
            }
        }
        let covered = (*partition, offsets.start)..(*partition, offsets.end.max(offsets.start));
        for ((_, offset), event) in log.range(covered) {
            if query.wants(*event) && !events.contains_key(offset) {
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
        let by = String::new();
        let events = events.iter().copied().collect();
        let observed = EventObservations {
            observed_events: (0..).zip(log).map(|(offset, event)| (0, offset, *event)).collect(),
            ends: [(0, 3)].into(),
            results: vec![QueryResult { by, partition: 0, offsets, query: Query::Filter, events }],
            ..EventObservations::default()
        };
        check(&observed).map(|violation| violation.kind())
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
