//! The state of one task in memory: a value and perhaps a timer for each key, and what has changed
//! since the last commit. Values are the JSON that the state topic has, which keeps them small.
//!
//! Each key has one allocation, in a slot; the indexes have only slot numbers. So a key takes about
//! 90 bytes beside its own and its value's.

use std::borrow::Cow;
use std::collections::BTreeSet;

use hashbrown::HashTable;
use slab::Slab;
use xxhash_rust::xxh3::xxh3_64;

/// The time of an entry without a timer.
pub(crate) const NEVER: i64 = i64::MAX;

/// What a record takes in a batch beside its key and value, generously.
const RECORD_BYTES: usize = 300;

#[derive(Default)]
pub(crate) struct Store {
    slots: Slab<Slot>,
    by_key: HashTable<u32>,
    timers: BTreeSet<(i64, u32)>,
    changed: Vec<u32>,
    /// An upper bound of the size of the changed entries.
    changed_bytes: usize,
    /// Slots of removed entries, which stay until their change is taken.
    removed_count: usize,
}

pub(crate) struct Entry<'a> {
    pub(crate) due_ms: i64,
    pub(crate) value: Cow<'a, [u8]>,
    /// The [packed](super::originals::pack) events whose data it has, if its key does not tell.
    pub(crate) originals: Cow<'a, [u8]>,
}

#[derive(Default)]
struct Slot {
    /// The key, the value and the originals.
    bytes: Box<[u8]>,
    key_bytes: u32,
    value_bytes: u32,
    due_ms: i64,
    is_removed: bool,
    is_changed: bool,
    /// The committed entry has other originals, so it would return when this one is erased.
    needs_tombstone: bool,
}

impl Store {
    pub(crate) fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.slots[self.find(key)? as usize].entry()
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.removed_count
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&[u8], Entry<'_>)> {
        self.slots.iter().filter_map(|(_, slot)| Some((slot.key(), slot.entry()?)))
    }

    /// Has the next commit write an entry again, after a tombstone for its earlier records.
    pub(crate) fn touch(&mut self, key: &[u8]) {
        let Some(Entry { due_ms, value, originals }) = self.get(key) else { return };
        let value = value.into_owned().into();
        let originals = originals.into_owned().into();
        self.set(key, Some(Entry { due_ms, value, originals }));
        let at = self.find(key).expect("it was just set");
        self.slots[at as usize].needs_tombstone = true;
    }

    /// Sets or removes an entry, as a change to commit.
    pub(crate) fn set(&mut self, key: &[u8], entry: Option<Entry<'_>>) {
        let originals =
            entry.as_ref().map(|entry| &*entry.originals).filter(|packed| !packed.is_empty());
        let is_of_others = originals.is_some_and(|originals| {
            let old = self.find(key).map(|at| self.slots[at as usize].entry());
            old.is_some_and(|old| old.is_none_or(|old| old.originals != originals))
        });
        let (at, old_bytes) = self.write(key, entry);
        let slot = &mut self.slots[at as usize];
        slot.needs_tombstone |= is_of_others;
        let bytes = slot.bytes.len();
        if std::mem::replace(&mut slot.is_changed, true) {
            self.changed_bytes += bytes.saturating_sub(old_bytes);
        } else {
            self.changed_bytes += RECORD_BYTES + bytes;
            self.changed.push(at);
        }
    }

    /// Sets or removes an entry that is committed. It must have no change.
    pub(crate) fn restore(&mut self, key: &[u8], entry: Option<Entry<'_>>) {
        let (at, _) = self.write(key, entry);
        self.settle(at);
    }

    /// The time and key of the earliest timer.
    pub(crate) fn next_timer(&self) -> Option<(i64, &[u8])> {
        self.timers.first().map(|(due_ms, at)| (*due_ms, self.slots[*at as usize].key()))
    }

    pub(crate) fn last_timer_ms(&self) -> Option<i64> {
        self.timers.last().map(|(due_ms, _)| *due_ms)
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// Removes an entry of which the topic has no record any more, unless it has a change.
    pub(crate) fn forget(&mut self, key: &[u8]) -> bool {
        let is_committed = self.find(key).is_some_and(|at| !self.slots[at as usize].is_changed);
        if is_committed {
            self.restore(key, None);
        }
        is_committed
    }

    /// Visits the entries that have changed since the last call; `None` is a removed one. The flag
    /// says that the entry must follow a tombstone.
    pub(crate) fn take_changes(&mut self, mut visit: impl FnMut(&[u8], Option<Entry<'_>>, bool)) {
        self.changed_bytes = 0;
        for at in std::mem::take(&mut self.changed) {
            let slot = &self.slots[at as usize];
            visit(slot.key(), slot.entry(), slot.needs_tombstone);
            self.settle(at);
        }
    }

    fn find(&self, key: &[u8]) -> Option<u32> {
        self.by_key.find(xxh3_64(key), |at| self.slots[*at as usize].key() == key).copied()
    }

    /// Returns the key's slot, and the bytes that it had.
    fn write(&mut self, key: &[u8], entry: Option<Entry<'_>>) -> (u32, usize) {
        let at = self.find(key).unwrap_or_else(|| self.insert(key));
        let slot = &mut self.slots[at as usize];
        let (due_ms, value) =
            entry.as_ref().map_or((NEVER, &[][..]), |entry| (entry.due_ms, &entry.value));
        if due_ms != slot.due_ms {
            self.timers.remove(&(slot.due_ms, at));
            self.timers.extend((due_ms != NEVER).then_some((due_ms, at)));
        }
        self.removed_count += usize::from(entry.is_none());
        self.removed_count -= usize::from(slot.is_removed);
        (slot.due_ms, slot.is_removed) = (due_ms, entry.is_none());
        slot.value_bytes = value.len().try_into().expect("it fits into a record");
        let originals = entry.as_ref().map_or(&[][..], |entry| &entry.originals);
        let old = std::mem::replace(&mut slot.bytes, [key, value, originals].concat().into());
        (at, old.len())
    }

    /// Adds the slot of a removed entry, which has no bytes yet.
    fn insert(&mut self, key: &[u8]) -> u32 {
        let key_bytes = key.len().try_into().expect("it was in a record");
        let slot = Slot { key_bytes, due_ms: NEVER, is_removed: true, ..Slot::default() };
        let at = self.slots.insert(slot).try_into().expect("the memory ends before the numbers");
        self.by_key
            .insert_unique(xxh3_64(key), at, |other| xxh3_64(self.slots[*other as usize].key()));
        self.removed_count += 1;
        at
    }

    /// Marks a slot as committed, which frees it if its entry is removed.
    fn settle(&mut self, at: u32) {
        let slot = &mut self.slots[at as usize];
        (slot.is_changed, slot.needs_tombstone) = (false, false);
        if slot.is_removed
            && let Ok(indexed) = self.by_key.find_entry(xxh3_64(slot.key()), |other| *other == at)
        {
            indexed.remove();
            self.slots.remove(at as usize);
            self.removed_count -= 1;
        }
    }
}

impl Slot {
    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_bytes as usize]
    }

    fn entry(&self) -> Option<Entry<'_>> {
        let rest = &self.bytes[self.key_bytes as usize..];
        let (value, originals) = rest.split_at(self.value_bytes as usize);
        let value = value.into();
        let originals = originals.into();
        (!self.is_removed).then_some(Entry { due_ms: self.due_ms, value, originals })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn an_entry_with_other_originals_follows_a_tombstone() {
        let mut store = Store::default();
        let mut commit = |originals: &[&'static [u8]], touches| {
            for originals in originals {
                let value = Vec::new().into();
                let originals = (*originals).into();
                store.set(b"k", Some(Entry { due_ms: NEVER, value, originals }));
            }
            if touches {
                store.touch(b"k");
            }
            let mut written = Vec::new();
            store.take_changes(|_, _, needs_tombstone| written.push(needs_tombstone));
            written
        };
        assert_eq!(commit(&[b"bob"], false), [false]);
        assert_eq!(commit(&[b"bob"], false), [false]);
        assert_eq!(commit(&[b"ada", b"ada"], false), [true]);
        assert_eq!(commit(&[], true), [true]);
    }

    #[test]
    fn it_and_its_committed_changes_agree_with_a_map() {
        let mut store = Store::default();
        let mut model = BTreeMap::new();
        let mut committed = BTreeMap::new();
        for step in 0..20_000_u64 {
            let [key, action, due, bytes, ..] = xxh3_64(&step.to_be_bytes()).to_be_bytes();
            let key = vec![key; usize::from(key % 3)];
            let value = vec![1; usize::from(bytes % 4)];
            let due_ms = if due < 64 { NEVER } else { due.into() };
            match action {
                0..8 => {
                    store.take_changes(|key, entry, _| match entry {
                        Some(entry) => {
                            drop(committed.insert(key.into(), (entry.due_ms, entry.value.into())))
                        }
                        None => drop(committed.remove(key)),
                    });
                    assert_eq!((&committed, store.slots.len()), (&model, model.len()));
                }
                8..100 => {
                    store.set(&key, None);
                    model.remove(&key);
                }
                _ => {
                    let originals = vec![2; usize::from(due % 3)].into();
                    store.set(&key, Some(Entry { due_ms, value: value.clone().into(), originals }));
                    model.insert(key.clone(), (due_ms, value));
                }
            }
            let found = store.get(&key).map(|entry| (entry.due_ms, entry.value.into_owned()));
            assert_eq!((found.as_ref(), store.len()), (model.get(&key), model.len()));
            let next_ms = model.values().map(|(ms, _)| *ms).min().filter(|ms| *ms != NEVER);
            assert_eq!(store.next_timer().map(|(ms, _)| ms), next_ms);
        }
    }
}
