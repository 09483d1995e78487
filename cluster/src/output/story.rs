//! The events of a story, drawn as trees of causes and effects, or as a Mermaid diagram.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quipu_client::ConsumedRecord;

use super::event::{Brief, cell};
use super::table::{Column, table};

/// Characters of a branch's drawing, beyond which it is not indented further.
const INDENT_MAX: usize = 60;

/// Events, each after its cause and else by time.
pub(crate) struct Story(Vec<Line>);

struct Line {
    event: Brief,
    /// The line of its cause.
    cause: Option<usize>,
    /// What is drawn before it.
    branch: String,
}

impl Story {
    pub(crate) fn of(records: &[ConsumedRecord]) -> Story {
        let mut records = Vec::from_iter(records);
        records.sort_by_key(|it| (it.timestamp_ms, &it.topic, it.partition, it.offset));
        let ids = records.iter().enumerate().rev();
        let ids: BTreeMap<_, _> =
            ids.filter_map(|(at, it)| Some((it.envelope().id?, at))).collect();
        let (mut effects, mut roots) = (vec![Vec::new(); records.len()], Vec::new());
        for (at, record) in records.iter().enumerate() {
            match record.envelope().cause.and_then(|id| ids.get(id)) {
                Some(cause) => effects[*cause].push(at),
                None => roots.push(at),
            }
        }
        let (mut lines, mut is_drawn) = (Vec::new(), vec![false; records.len()]);
        // Events that name each other as causes have no root.
        for root in roots.into_iter().chain(0..records.len()) {
            let mut open = vec![(root, None, String::new(), String::new())];
            while let Some((at, cause, branch, below)) = open.pop() {
                if std::mem::replace(&mut is_drawn[at], true) {
                    continue;
                }
                let below: String = below.chars().take(INDENT_MAX).collect();
                for (number, effect) in effects[at].iter().rev().enumerate() {
                    // An only effect stands right below its cause, so long chains stay narrow.
                    let (twig, space) = match number {
                        0 if effects[at].len() == 1 => ("", ""),
                        0 => ("└─", "  "),
                        _ => ("├─", "│ "),
                    };
                    open.push((
                        *effect,
                        Some(lines.len()),
                        below.clone() + twig,
                        below.clone() + space,
                    ));
                }
                lines.push(Line { event: Brief::of(records[at]), cause, branch });
            }
        }
        Story(lines)
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = &Brief> {
        self.0.iter().map(|line| &line.event)
    }

    /// A table with a mark at the event `id`. `○` begins a tree.
    pub(crate) fn tree(&self, id: &str) -> String {
        let columns = ["event", "source", "key", "time", "place", "id", ""].map(Column::Text);
        let rows = self.0.iter().map(|Line { event, cause, branch }| {
            let mut row = cells(event);
            row[0] = format!("{branch}{} {}", if cause.is_some() { '●' } else { '○' }, row[0]);
            row.extend((event.id.as_deref() == Some(id)).then(|| "◀".to_owned()));
            row
        });
        table(&columns, rows)
    }

    pub(crate) fn mermaid(&self, id: &str) -> String {
        let plain = |it: char| match it.is_alphanumeric() || " ./-".contains(it) {
            true => it.to_string(),
            false => format!("#{};", u32::from(it)),
        };
        let mut text = "flowchart TD\n".to_owned();
        for (at, Line { event, cause, .. }) in self.0.iter().enumerate() {
            let label = cells(event).into_iter().map(|it| it.chars().map(plain).collect());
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

/// What is told of an event, in the order of the table.
pub(crate) fn cells(event: &Brief) -> Vec<String> {
    let [kind, source, key, id] =
        [&event.kind, &event.source, &event.key, &event.id].map(|it| cell(it.as_ref()));
    vec![kind, source, key, event.time.clone(), event.place(), id]
}
