//! Folds a key's events into a JSON state (an `Aggregate` of the client library), and diffs states.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use node_core::partition::KeyHash;
use quipu_cel::{Fold, FoldError};
use quipu_client::{Aggregate, Client, ConsumedRecord, Repository, Snapshots};
use quipu_event::{Event, EventError};
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use crate::summary::{EventSummary, cell, position};

/// Events after which a load stores a snapshot.
const SNAPSHOT_EVERY: u64 = 100;

/// The state that results from folding a sequence of events.
#[derive(Clone)]
pub struct Folded {
    fold: Arc<Fold>,
    pub json: Value,
    /// Whether `last_event` is kept.
    pub keeps_event: bool,
    pub last_event: Option<EventSummary>,
    /// The numbers of the rules that have applied to an event; `None` after a snapshot that lacks
    /// them.
    applied_rules: Option<BTreeSet<usize>>,
    unreadable_count: u64,
    /// Where the first unreadable event since the snapshot is, and the reason.
    first_unreadable: Option<String>,
    /// An event could not be decoded, but may be later, so this state must not be stored.
    lacks_schema: bool,
    limits: Option<FoldLimits>,
    /// An upper bound on the values that were added since the state was last measured.
    growth: usize,
}

/// What a node spends on a client's fold.
#[derive(Debug, Clone, Copy)]
pub struct FoldLimits {
    /// The JSON values in a state, where 16 bytes of text count as one. Also the steps that the
    /// rules may take for one event.
    pub values_max: usize,
    pub deadline: Instant,
}

/// Why an event was not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error(transparent)]
    Rule(#[from] FoldError),
    #[error("the state is too large for a node; `quipu state` has no limit")]
    TooLarge,
    #[error("the fold takes too long for a node; `quipu state` has no limit")]
    TooSlow,
}

/// One field that differs. A side that lacks it is `None`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Change<'a> {
    /// The field names from the root to this field.
    pub path: Vec<String>,
    pub from: Option<&'a Value>,
    pub to: Option<&'a Value>,
}

impl Folded {
    /// The state before the first event.
    pub fn new(fold: Fold) -> Folded {
        Folded {
            fold: Arc::new(fold),
            json: Value::Null,
            keeps_event: false,
            last_event: None,
            applied_rules: Some(BTreeSet::new()),
            unreadable_count: 0,
            first_unreadable: None,
            lacks_schema: false,
            limits: None,
            growth: 0,
        }
    }

    pub fn within(self, limits: FoldLimits) -> Folded {
        Folded { limits: Some(limits), ..self }
    }

    pub fn repository(
        self,
        client: &Client,
        topic: &str,
        snapshots: Option<String>,
    ) -> Repository<Folded> {
        let hash = u128::from_be_bytes(KeyHash::of(self.fold.text().as_bytes()).to_bytes());
        let name = format!("fold-{hash:032x}");
        let every = SNAPSHOT_EVERY;
        let repository = Repository::new(client, topic, self);
        match snapshots {
            Some(topic) => repository.with_snapshots(Snapshots { topic, name, every }),
            None => repository,
        }
    }

    /// Describes the events and the rules that had no effect on the state.
    pub fn warnings(&self) -> Vec<String> {
        let unapplied = self.applied_rules.iter().flat_map(|applied| self.fold.unapplied(applied));
        let mut warnings = Vec::from_iter(unapplied.map(|rule| {
            let hint = if rule.contains("state.") { "; `+=` needs no first value" } else { "" };
            format!(
                "the rule `{rule}` never applied, because a field that it names is missing{hint}"
            )
        }));
        if self.unreadable_count > 0 {
            let first = self.first_unreadable.as_ref().map(|first| format!(", such as {first}"));
            let (count, first) = (self.unreadable_count, first.unwrap_or_default());
            warnings.push(format!("events that could not be read: {count}{first}"));
        }
        warnings
    }

    /// The memory for the paths of changes: as much as the largest state takes.
    pub(crate) fn path_bytes_max(&self) -> usize {
        self.limits.map_or(usize::MAX, |limits| limits.values_max * size_of::<Value>())
    }

    /// Measures the state only after it may have grown by half its limit, to keep a fold linear.
    fn check_limits(&mut self, growth: usize) -> Result<(), ApplyError> {
        let Some(FoldLimits { values_max, deadline }) = self.limits else { return Ok(()) };
        self.growth += growth;
        if self.growth > values_max / 2 {
            self.growth = 0;
            if value_count(&self.json) > values_max {
                return Err(ApplyError::TooLarge);
            }
        }
        if Instant::now() < deadline { Ok(()) } else { Err(ApplyError::TooSlow) }
    }
}

impl Aggregate for Folded {
    type Error = ApplyError;

    fn apply(&mut self, record: &ConsumedRecord) -> Result<(), ApplyError> {
        self.apply_event(record, &Event::new(record.partition, record.view()))
    }

    fn reads_decoded_data(&self) -> bool {
        true
    }

    fn apply_event(
        &mut self,
        record: &ConsumedRecord,
        event: &Event<'_>,
    ) -> Result<(), ApplyError> {
        // The event's time decides whether it belongs to a moment, so an invalid one is reported.
        event.time_ms();
        let mut forgotten = BTreeSet::new();
        let applied = self.applied_rules.as_mut().unwrap_or(&mut forgotten);
        let steps_max = self.limits.map_or(usize::MAX, |limits| limits.values_max);
        let mut steps_left = steps_max;
        let error = self.fold.apply_within(&mut self.json, event, applied, &mut steps_left)?;
        self.check_limits(steps_max - steps_left + event.record.size_bytes())?;
        if let Some(error) = error.as_ref().or(event.error()) {
            self.unreadable_count += 1;
            self.lacks_schema |= matches!(event.error(), Some(EventError::Undecodable(_)));
            let first = || format!("{}: {}", position(record), cell(Some(&error.to_string())));
            self.first_unreadable.get_or_insert_with(first);
        }
        self.last_event = self.keeps_event.then(|| EventSummary::of(&record.in_binary_mode(event)));
        Ok(())
    }

    fn snapshot(&self) -> Option<Bytes> {
        let stored = (&self.json, self.unreadable_count, &self.applied_rules);
        serde_json::to_vec(&stored).ok().filter(|_| !self.lacks_schema).map(Bytes::from)
    }

    fn restored(&self, snapshot: &[u8]) -> Option<Folded> {
        let of_release_0_3 = |_| serde_json::from_slice(snapshot).map(|(json, n)| (json, n, None));
        let (json, unreadable_count, applied_rules) =
            serde_json::from_slice(snapshot).or_else(of_release_0_3).ok()?;
        Some(Folded { json, unreadable_count, applied_rules, ..self.clone() })
    }
}

/// The fields that differ, by their paths. A list counts as one value. Each path repeats the names
/// of the enclosing objects, so together they can be far larger than the states.
pub(crate) fn changes<'a>(
    from: &'a Value,
    to: &'a Value,
    mut bytes_left: usize,
) -> Result<Vec<Change<'a>>, ApplyError> {
    let state = |value: &'a Value| Some(value).filter(|value| !value.is_null());
    let mut open = vec![Change { path: Vec::new(), from: state(from), to: state(to) }];
    let mut found = Vec::new();
    while let Some(change) = open.pop() {
        let sides = || change.from.into_iter().chain(change.to);
        let names = sides().filter_map(Value::as_object).flat_map(|fields| fields.keys());
        let names = BTreeSet::from_iter(names);
        if names.is_empty() || !sides().all(Value::is_object) {
            found.extend((change.from != change.to).then_some(change));
            continue;
        }
        for name in names.into_iter().rev() {
            let [from, to] = [change.from, change.to].map(|side| side?.get(name));
            if from != to {
                let path = Vec::from_iter(change.path.iter().chain([name]).cloned());
                bytes_left =
                    bytes_left.checked_sub(path_bytes(&path)).ok_or(ApplyError::TooLarge)?;
                open.push(Change { path, from, to });
            }
        }
    }
    Ok(found)
}

pub(crate) fn path_bytes(path: &[String]) -> usize {
    size_of_val(path) + path.iter().map(String::len).sum::<usize>()
}

fn value_count(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len() / 16,
        Value::Array(items) => items.iter().map(value_count).sum(),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| name.len() / 16 + value_count(value)).sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}
