//! Orders the events of a trace as trees of causes and effects.

use std::collections::BTreeMap;

use quipu_batch::names;
use quipu_client::ConsumedRecord;

/// An event in [`causal_order`].
pub struct Step<'a> {
    pub record: &'a ConsumedRecord,
    /// The index of the step with the event's cause.
    pub cause: Option<usize>,
    pub sibling: Sibling,
}

/// Where an event stands among the effects of its cause.
pub enum Sibling {
    Only,
    Earlier,
    Last,
}

/// Orders events in binary mode depth-first: each after its cause, siblings by time.
pub fn causal_order(records: &[ConsumedRecord]) -> Vec<Step<'_>> {
    let mut records = Vec::from_iter(records);
    records.sort_by_key(|record| {
        (record.timestamp_ms, &record.topic, record.partition, record.offset)
    });
    let mut ids = BTreeMap::new();
    for (at, record) in records.iter().enumerate().rev() {
        ids.extend(qualified(record.envelope().id, record).map(|id| (id, at)));
    }
    let mut effects = vec![Vec::new(); records.len()];
    let mut roots = Vec::new();
    for (at, record) in records.iter().enumerate() {
        match qualified(record.envelope().cause, record).find_map(|id| ids.get(&id)) {
            Some(cause) => effects[*cause].push(at),
            None => roots.push(at),
        }
    }
    let mut steps = Vec::new();
    let mut is_visited = vec![false; records.len()];
    // Events in a causal cycle have no root, so afterwards try every event as one.
    for root in roots.into_iter().chain(0..records.len()) {
        let mut open = vec![(root, None, Sibling::Only)];
        while let Some((at, cause, sibling)) = open.pop() {
            if std::mem::replace(&mut is_visited[at], true) {
                continue;
            }
            for (number, effect) in effects[at].iter().rev().enumerate() {
                let sibling = match number {
                    0 if effects[at].len() == 1 => Sibling::Only,
                    0 => Sibling::Last,
                    _ => Sibling::Earlier,
                };
                open.push((*effect, Some(steps.len()), sibling));
            }
            steps.push(Step { record: records[at], cause, sibling });
        }
    }
    steps
}

/// Returns an id with the record's correlation and source, with one of them, and alone. A cause is
/// named only by its id, which several sources may use, so the closest of these decides.
fn qualified<'a>(
    id: Option<&'a [u8]>,
    record: &'a ConsumedRecord,
) -> impl Iterator<Item = [Option<&'a [u8]>; 3]> {
    let (correlation, source) = (record.envelope().correlation, record.header(names::SOURCE));
    let all =
        [[id, correlation, source], [id, correlation, None], [id, None, source], [id, None, None]];
    all.into_iter().filter(move |_| id.is_some())
}
