//! The content of a simulated disk at one moment, including which values are damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::faults::{Corruption, Damage, FaultKind};
use crate::{KeyRange, Space, Write, WriteBatch};

/// How a later write ended the damage of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resolved {
    /// The original value was written again.
    Repaired,
    /// A different value was written.
    Overwritten,
    /// The key was deleted.
    Deleted,
}

/// Keys and values of both spaces at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Image {
    log: BTreeMap<Bytes, Bytes>,
    state: BTreeMap<Bytes, Bytes>,
    corruptions: BTreeMap<(Space, Bytes), Corruption>,
    /// The total size of all keys and values.
    bytes: u64,
}

impl Image {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn space(&self, space: Space) -> &BTreeMap<Bytes, Bytes> {
        match space {
            Space::Log => &self.log,
            Space::State => &self.state,
        }
    }

    fn space_mut(&mut self, space: Space) -> &mut BTreeMap<Bytes, Bytes> {
        match space {
            Space::Log => &mut self.log,
            Space::State => &mut self.state,
        }
    }

    pub(super) fn pairs(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> + use<'_> {
        // `BTreeMap::range` panics if the end is before the start; such a range is empty here.
        let end = range.end.as_ref().max(range.start.as_ref());
        let bounds = (Bound::Included(range.start.as_ref()), Bound::Excluded(end));
        self.space(space).range::<[u8], _>(bounds)
    }

    /// The damage of a key, if it has any.
    pub(super) fn corruption_of(&self, space: Space, key: &[u8]) -> Option<&Corruption> {
        if self.corruptions.is_empty() {
            return None;
        }
        self.corruptions.get(&(space, Bytes::copy_from_slice(key)))
    }

    pub(super) fn damaged_keys(&self) -> BTreeSet<(Space, Bytes)> {
        self.corruptions.keys().cloned().collect()
    }

    /// Records that a damaged key was read.
    pub(super) fn mark_met(&mut self, space: Space, key: &Bytes) {
        if let Some(corruption) = self.corruptions.get_mut(&(space, key.clone())) {
            corruption.met = true;
        }
    }

    /// Applies a batch. Returns the damage that it overwrote or deleted.
    pub(super) fn apply(&mut self, batch: &WriteBatch) -> Vec<(FaultKind, Resolved)> {
        let mut resolved = Vec::new();
        for write in batch.writes() {
            self.apply_one(write, &mut resolved);
        }
        resolved
    }

    /// Applies only the first half of a batch, which a real write-ahead log never does.
    pub(super) fn apply_half(&mut self, batch: &WriteBatch) {
        let half = batch.writes().len() / 2;
        for write in &batch.writes()[..half] {
            self.apply_one(write, &mut Vec::new());
        }
    }

    fn apply_one(&mut self, write: &Write, resolved: &mut Vec<(FaultKind, Resolved)>) {
        match write {
            Write::Put { space, key, value } => {
                if let Some(corruption) = self.remove(*space, key) {
                    let is_original = corruption.original == *value;
                    let now = if is_original { Resolved::Repaired } else { Resolved::Overwritten };
                    resolved.push((corruption.kind, now));
                }
                self.insert(*space, key.clone(), value.clone());
            }
            Write::Delete { space, key } => {
                let corruption = self.remove(*space, key);
                resolved.extend(corruption.map(|corruption| (corruption.kind, Resolved::Deleted)));
            }
            Write::DeleteRange { space, range } => {
                let keys: Vec<Bytes> =
                    self.pairs(*space, range).map(|(key, _)| key.clone()).collect();
                for key in keys {
                    let corruption = self.remove(*space, &key);
                    resolved
                        .extend(corruption.map(|corruption| (corruption.kind, Resolved::Deleted)));
                }
            }
        }
    }

    fn insert(&mut self, space: Space, key: Bytes, value: Bytes) {
        self.bytes += pair_bytes(&key, &value);
        self.space_mut(space).insert(key, value);
    }

    fn remove(&mut self, space: Space, key: &[u8]) -> Option<Corruption> {
        let (key, value) = self.space_mut(space).remove_entry(key)?;
        self.bytes -= pair_bytes(&key, &value);
        self.corruptions.remove(&(space, key))
    }

    /// Damages the value of `key`; `false` if there is none.
    pub(super) fn damage(&mut self, space: Space, key: &[u8], damage: &Damage) -> bool {
        let Some((key, value)) = self.space(space).get_key_value(key) else {
            return false;
        };
        let key = key.clone();
        let value = value.clone();
        let known = self.remove(space, &key);
        let original = known.map_or_else(|| value.clone(), |corruption| corruption.original);
        let kind = damage.kind();
        let unreadable = *damage == Damage::Unreadable;
        self.insert(space, key.clone(), damage.of(&value));
        self.corruptions
            .insert((space, key), Corruption { kind, unreadable, original, met: false });
        true
    }
}

pub(super) fn pair_bytes(key: &[u8], value: &[u8]) -> u64 {
    u64::try_from(key.len() + value.len()).expect("a usize fits 64 bits")
}
