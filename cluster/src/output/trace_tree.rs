//! Renders the events of a trace as trees of causes and effects, or as a Mermaid diagram.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quipu_batch::names;
use quipu_client::ConsumedRecord;

use super::event::{EventSummary, cell};
use super::table::{Column, table};

/// Maximum indentation in characters. Deeper branches are not indented further.
const INDENT_MAX: usize = 60;

/// The events of a trace in depth-first order: each after its cause, siblings by time.
pub(crate) struct TraceTree(Vec<Row>);

struct Row {
    event: EventSummary,
    /// The row index of the event's cause.
    cause: Option<usize>,
    /// The tree-drawing prefix.
    branch: String,
}

impl TraceTree {
    pub(crate) fn of(records: &[ConsumedRecord]) -> TraceTree {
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
        let mut rows = Vec::new();
        let mut is_drawn = vec![false; records.len()];
        // Events in a causal cycle have no root, so afterwards try every event as one.
        for root in roots.into_iter().chain(0..records.len()) {
            let mut open = vec![(root, None, String::new(), String::new())];
            while let Some((at, cause, branch, below)) = open.pop() {
                if std::mem::replace(&mut is_drawn[at], true) {
                    continue;
                }
                let below: String = below.chars().take(INDENT_MAX).collect();
                for (number, effect) in effects[at].iter().rev().enumerate() {
                    // A sole effect is not indented, so that long chains stay narrow.
                    let (twig, space) = match number {
                        0 if effects[at].len() == 1 => ("", ""),
                        0 => ("└─", "  "),
                        _ => ("├─", "│ "),
                    };
                    open.push((
                        *effect,
                        Some(rows.len()),
                        below.clone() + twig,
                        below.clone() + space,
                    ));
                }
                rows.push(Row { event: EventSummary::of(records[at]), cause, branch });
            }
        }
        TraceTree(rows)
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = &EventSummary> {
        self.0.iter().map(|line| &line.event)
    }

    /// Renders a table that marks the event `id`. `○` marks the root of a tree.
    pub(crate) fn tree(&self, id: &str) -> String {
        let columns = ["event", "source", "key", "time", "place", "id", ""].map(Column::Text);
        let rows = self.0.iter().map(|Row { event, cause, branch }| {
            let mut row = cells(event);
            row[0] = format!("{branch}{} {}", if cause.is_some() { '●' } else { '○' }, row[0]);
            row.extend((event.id.as_deref() == Some(id)).then(|| "◀".to_owned()));
            row
        });
        table(&columns, rows)
    }

    pub(crate) fn mermaid(&self, id: &str) -> String {
        let plain = |c: char| {
            if c.is_alphanumeric() || " ./-".contains(c) {
                c.to_string()
            } else {
                format!("#{};", u32::from(c))
            }
        };
        let mut text = "flowchart TD\n".to_owned();
        for (at, Row { event, cause, .. }) in self.0.iter().enumerate() {
            let label = cells(event).into_iter().map(|text| text.chars().map(plain).collect());
            let label = label.collect::<Vec<String>>().join("<br>");
            let arrow = cause.map(|cause| format!("e{cause} --> ")).unwrap_or_default();
            let _ = writeln!(text, "  {arrow}e{at}[\"{label}\"]");
            if event.id.as_deref() == Some(id) {
                let _ = writeln!(text, "  style e{at} stroke-width:4px");
            }
        }
        text
    }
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

/// Returns an event's table cells in column order.
pub(crate) fn cells(event: &EventSummary) -> Vec<String> {
    let [kind, source, key, id] =
        [&event.kind, &event.source, &event.key, &event.id].map(|text| cell(text.as_ref()));
    vec![kind, source, key, event.time.clone(), event.position(), id]
}
