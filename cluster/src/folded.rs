//! Folds a key's events into a JSON state (an `Aggregate` of the client library), and diffs states.

use std::sync::Arc;

use bytes::Bytes;
use node_core::partition::KeyHash;
use quipu_cel::{Event, Fold, FoldError};
use quipu_client::{Aggregate, Client, ConsumedRecord, Repository, Snapshots};
use serde::Serialize;
use serde_json::Value;

/// Events after which a load stores a snapshot.
const SNAPSHOT_EVERY: u64 = 100;

/// The state that results from folding a sequence of events.
#[derive(Clone)]
pub(crate) struct Folded {
    fold: Arc<Fold>,
    pub(crate) json: Value,
    /// Number of events skipped because they could not be merged.
    pub(crate) unused: u64,
}

/// One field that differs. A side that lacks it is `None`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Change<'a> {
    /// The field names from the root to this field.
    pub(crate) path: Vec<String>,
    pub(crate) from: Option<&'a Value>,
    pub(crate) to: Option<&'a Value>,
}

impl Folded {
    pub(crate) fn repository(
        client: &Client,
        topic: &str,
        fold: Fold,
        snapshots: Option<String>,
    ) -> Repository<Folded> {
        let hash = u128::from_be_bytes(KeyHash::of(fold.text().as_bytes()).to_bytes());
        let name = format!("fold-{hash:032x}");
        let every = SNAPSHOT_EVERY;
        let empty = Folded { fold: Arc::new(fold), json: Value::Null, unused: 0 };
        let repository = Repository::new(client, topic, empty);
        match snapshots {
            Some(topic) => repository.with_snapshots(Snapshots { topic, name, every }),
            None => repository,
        }
    }
}

impl Aggregate for Folded {
    type Error = FoldError;

    fn apply(&mut self, event: &ConsumedRecord) -> Result<(), FoldError> {
        let event = Event { partition: event.partition, record: event.view() };
        self.unused += u64::from(!self.fold.apply(&mut self.json, &event)?);
        Ok(())
    }

    fn snapshot(&self) -> Option<Bytes> {
        serde_json::to_vec(&(&self.json, self.unused)).ok().map(Bytes::from)
    }

    fn restored(&self, snapshot: &[u8]) -> Option<Folded> {
        let (json, unused) = serde_json::from_slice(snapshot).ok()?;
        Some(Folded { fold: self.fold.clone(), json, unused })
    }
}

/// The fields that differ, by their paths. A list counts as one value.
pub(crate) fn changes<'a>(from: &'a Value, to: &'a Value) -> Vec<Change<'a>> {
    let state = |value: &'a Value| Some(value).filter(|value| !value.is_null());
    let mut open = vec![Change { path: Vec::new(), from: state(from), to: state(to) }];
    let mut found = Vec::new();
    while let Some(change) = open.pop() {
        let sides = || change.from.into_iter().chain(change.to);
        let names = sides().filter_map(Value::as_object).flat_map(|fields| fields.keys());
        let names = std::collections::BTreeSet::from_iter(names);
        if names.is_empty() || !sides().all(Value::is_object) {
            found.extend((change.from != change.to).then_some(change));
            continue;
        }
        for name in names.into_iter().rev() {
            let [from, to] = [change.from, change.to].map(|side| side?.get(name));
            if from != to {
                let path = change.path.iter().chain([name]).cloned().collect();
                open.push(Change { path, from, to });
            }
        }
    }
    found
}
