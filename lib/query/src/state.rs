//! A key's state at a moment, the changes that each event made, and the diff of two moments.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quipu_client::{
    Client, Loaded, Moment, ReadError, ReadKeyOptions, Repository, RepositoryError, VersionedRecord,
};
use serde::Serialize;
use serde_json::Value;

use crate::folded::{ApplyError, Change, Folded, changes, path_bytes};
use crate::summary::{EventSummary, cell};

/// Folds the events of one key.
pub struct KeyQuery {
    client: Client,
    topic: String,
    key: Bytes,
    repository: Repository<Folded>,
    /// Its states keep their last event, also the empty one that follows an erasure.
    of_history: Repository<Folded>,
    snapshots: Option<String>,
    /// Where an invalid time has decided the end of a state, and what erasures don't reach.
    notes: Vec<String>,
}

/// A field that differs between two moments, with the last event that changed it.
#[derive(Debug, Serialize)]
pub struct Difference {
    pub path: Vec<String>,
    pub from: Option<Value>,
    pub to: Option<Value>,
    pub version: u64,
    pub event: EventSummary,
}

/// Why there is no state.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("{topic} has no events with the key {key:?}")]
    UnknownKey { topic: String, key: String },
    #[error("{key:?} has only {version} versions")]
    UnknownVersion { key: String, version: u64 },
    #[error("{0}")]
    Changes(#[from] ApplyError),
    #[error("{0}")]
    Load(#[from] RepositoryError<ApplyError>),
}

impl KeyQuery {
    /// `empty` is the state before the first event; `snapshots` names a topic for snapshots.
    pub fn new(
        client: &Client,
        topic: &str,
        key: Bytes,
        empty: Folded,
        snapshots: Option<String>,
    ) -> KeyQuery {
        let mut keeping = empty.clone();
        keeping.keeps_event = true;
        let of_history = keeping.repository(client, topic, None);
        let repository = empty.repository(client, topic, snapshots.clone());
        let (client, topic) = (client.clone(), topic.to_owned());
        KeyQuery { client, topic, key, repository, of_history, snapshots, notes: Vec::new() }
    }

    /// The key's current version.
    pub async fn version(&self) -> Result<u64, ReadError> {
        let no_records = ReadKeyOptions { after_version: u64::MAX, ..ReadKeyOptions::default() };
        Ok(self.client.read_key(&self.topic, self.key.clone(), no_records).await?.version)
    }

    pub async fn state(&mut self, at: Moment) -> Result<Loaded<Folded>, StateError> {
        let loaded = Box::pin(self.repository.load(self.key.clone(), at)).await?;
        self.check_reached(&loaded, at).await?;
        if let Some(snapshots) = self.snapshots.as_ref().filter(|_| loaded.snapshot_version > 0) {
            let (admin, topic) = (self.client.admin(), self.topic.as_str());
            if let Err(error) = Box::pin(admin.declare_copies(snapshots, &[topic])).await {
                self.notes.push(format!(
                    "erasures don't reach topic {snapshots} until it has copies.of={topic}: {error}"
                ));
            }
        }
        Ok(loaded)
    }

    /// Advances `loaded`, and calls `each` with the version, summary and changes of every event.
    pub async fn history(
        &mut self,
        loaded: &mut Loaded<Folded>,
        to: Moment,
        each: &mut (dyn FnMut(u64, &EventSummary, Vec<Change<'_>>) + Send),
    ) -> Result<(), StateError> {
        loaded.state.keeps_event = true;
        let mut last = loaded.state.json.clone();
        let (mut compared, mut version, mut erased) = (Ok(()), loaded.version, None);
        // Versions are skipped where an erasure has emptied the state.
        let mut reach = |next_after: u64, next: u64| {
            erased = erased.or((version > 0 && version < next_after).then_some(next_after));
            version = next;
        };
        let applied = |event: &VersionedRecord, state: &Folded| {
            reach(event.version - 1, event.version);
            let summary = state.last_event.as_ref().expect("the state keeps its event");
            if compared.is_ok() {
                let changes = changes(&last, &state.json, state.path_bytes_max());
                compared = changes.map(|changes| each(event.version, summary, changes));
            }
            last.clone_from(&state.json);
        };
        Box::pin(self.of_history.advance(loaded, to, applied)).await?;
        reach(loaded.version, loaded.version);
        if let Some(version) = erased {
            return Err(RepositoryError::Read(ReadError::KeyGone { version }).into());
        }
        compared?;
        self.check_reached(loaded, to).await
    }

    /// Advances `loaded`, and returns the fields that differ afterwards.
    pub async fn diff(
        &mut self,
        loaded: &mut Loaded<Folded>,
        to: Moment,
    ) -> Result<impl Iterator<Item = Difference> + use<>, StateError> {
        let first = loaded.state.json.clone();
        let mut last_changes = BTreeMap::new();
        let (mut bytes, bytes_max) = (0, loaded.state.path_bytes_max());
        let mut each = |version: u64, event: &EventSummary, changes: Vec<Change<'_>>| {
            let author = (version, Arc::new(event.clone()));
            for Change { path, .. } in changes {
                let size = path_bytes(&path) + event.text_bytes();
                if bytes <= bytes_max && last_changes.insert(path, author.clone()).is_none() {
                    bytes += size;
                }
            }
        };
        self.history(loaded, to, &mut each).await?;
        if bytes > bytes_max {
            return Err(ApplyError::TooLarge.into());
        }
        let owned = |Change { path, from, to }: Change<'_>| (path, from.cloned(), to.cloned());
        let differing =
            Vec::from_iter(changes(&first, &loaded.state.json, bytes_max)?.into_iter().map(owned));
        Ok(differing.into_iter().map(move |(path, from, to)| {
            // The last change may be to an enclosing object, to the field, or to a nested field.
            let around = (0..path.len()).filter_map(|depth| last_changes.get(&path[..depth]));
            let within =
                last_changes.range(path.clone()..).take_while(|entry| entry.0.starts_with(&path));
            let last = around.chain(within.map(|entry| entry.1)).max_by_key(|author| author.0);
            let (version, event) = last.expect("only events change a field");
            Difference { version: *version, event: (**event).clone(), path, from, to }
        }))
    }

    /// Describes the events and the rules that had no effect, or an unexpected one, on `loaded`.
    pub fn warnings(&self, loaded: &Loaded<Folded>) -> Vec<String> {
        let of_state = if loaded.version > 0 { loaded.state.warnings() } else { Vec::new() };
        [self.notes.clone(), of_state].concat()
    }

    /// Fails for an unknown key, and for a version that the key does not have.
    async fn check_reached(
        &mut self,
        loaded: &Loaded<Folded>,
        at: Moment,
    ) -> Result<(), StateError> {
        let key = String::from_utf8_lossy(&self.key).into_owned();
        let version = loaded.version;
        if version == 0 && Box::pin(self.version()).await.map_err(RepositoryError::Read)? == 0 {
            return Err(StateError::UnknownKey { topic: self.topic.clone(), key });
        }
        if let Some(error) = &loaded.invalid_time_next {
            let (next, error) = (version + 1, cell(Some(&error.to_string())));
            self.notes.push(format!(
                "the state ends before version {next}: {error}, so its timestamp counts"
            ));
        }
        match at {
            Moment::Version(wanted) if wanted != version => {
                Err(StateError::UnknownVersion { key, version })
            }
            _ => Ok(()),
        }
    }
}
