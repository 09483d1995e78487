//! Renders the events of a trace as trees of causes and effects, or as a Mermaid diagram.

use std::fmt::Write as _;

use quipu_client::ConsumedRecord;
use quipu_command::output::table::{Column, table};
use quipu_query::summary::{EventSummary, cell};
use quipu_query::trace::{Sibling, Step, causal_order};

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
        let mut rows = Vec::new();
        // For each row, the prefix of the rows of its effects.
        let mut indents: Vec<String> = Vec::new();
        for Step { record, cause, sibling } in causal_order(records) {
            // A sole effect is not indented, so that long chains stay narrow.
            let (twig, space) = match sibling {
                Sibling::Only => ("", ""),
                Sibling::Last => ("└─", "  "),
                Sibling::Earlier => ("├─", "│ "),
            };
            let indent = cause.map(|cause| indents[cause].clone()).unwrap_or_default();
            indents.push(indent.chars().chain(space.chars()).take(INDENT_MAX).collect());
            rows.push(Row { event: EventSummary::of(record), cause, branch: indent + twig });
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

/// Returns an event's table cells in column order.
pub(crate) fn cells(event: &EventSummary) -> Vec<String> {
    let [kind, source, key, id] =
        [&event.kind, &event.source, &event.key, &event.id].map(|text| cell(text.as_ref()));
    vec![kind, source, key, event.time.clone(), event.position(), id]
}
