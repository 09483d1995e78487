//! The state of one task in memory: a value and perhaps a timer for each key, and what has changed
//! since the last commit. Values are the JSON that the state topic has, which keeps them small.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The time of an entry without a timer.
pub(crate) const NEVER: i64 = i64::MAX;

/// What a record takes in a batch beside its key and value, generously.
const RECORD_BYTES: usize = 300;

type Key = Arc<[u8]>;

#[derive(Default)]
pub(crate) struct Store {
    entries: BTreeMap<Key, Entry>,
    timers: BTreeSet<(i64, Key)>,
    changed: BTreeSet<Key>,
    /// An upper bound of the size of the changed entries.
    changed_bytes: usize,
}

pub(crate) struct Entry {
    pub(crate) due_ms: i64,
    pub(crate) value: Box<[u8]>,
}

impl Store {
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Sets or removes an entry, as a change to commit.
    pub(crate) fn set(&mut self, key: &[u8], entry: Option<Entry>) {
        let bytes = entry.as_ref().map_or(0, |entry| entry.value.len());
        let (key, old) = self.restore(key, entry);
        let key_bytes = key.len();
        self.changed_bytes += match self.changed.insert(key) {
            true => RECORD_BYTES + key_bytes + bytes,
            false => bytes.saturating_sub(old.map_or(0, |old| old.value.len())),
        };
    }

    /// Sets or removes an entry that is committed. Returns the shared key, and the old entry.
    pub(crate) fn restore(&mut self, key: &[u8], entry: Option<Entry>) -> (Key, Option<Entry>) {
        let (key, old_due_ms) = match self.entries.get_key_value(key) {
            Some((key, old)) => (key.clone(), old.due_ms),
            None => (key.into(), NEVER),
        };
        let due_ms = entry.as_ref().map_or(NEVER, |entry| entry.due_ms);
        if due_ms != old_due_ms {
            self.timers.remove(&(old_due_ms, key.clone()));
            self.timers.extend((due_ms != NEVER).then(|| (due_ms, key.clone())));
        }
        let old = match entry {
            Some(entry) => self.entries.insert(key.clone(), entry),
            None => self.entries.remove(&key),
        };
        (key, old)
    }

    /// The earliest timer.
    pub(crate) fn next_timer(&self) -> Option<&(i64, Key)> {
        self.timers.first()
    }

    pub(crate) fn last_timer_ms(&self) -> Option<i64> {
        self.timers.last().map(|(due_ms, _)| *due_ms)
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// Returns the entries that have changed since the last call; `None` for a removed one.
    pub(crate) fn take_changes(&mut self) -> impl Iterator<Item = (Key, Option<&Entry>)> {
        self.changed_bytes = 0;
        let entries = &self.entries;
        std::mem::take(&mut self.changed).into_iter().map(|key| (key.clone(), entries.get(&key)))
    }
}
