//! `WriteBatch`: a list of changes that a store applies atomically.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{KeyRange, Space};

/// Overhead counted for each change on top of its key and value, for the store's record header.
const CHANGE_BYTES: usize = 16;

/// One change of a [`WriteBatch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Sets `key` to `value`.
    Put { space: Space, key: Bytes, value: Bytes },
    /// Removes `key` if it is there.
    Delete { space: Space, key: Bytes },
    /// Removes every key of `range`.
    DeleteRange { space: Space, range: KeyRange },
}

/// An ordered list of changes. Of two changes to one key, the later one wins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteBatch {
    writes: Vec<Write>,
    bytes: usize,
}

impl WriteBatch {
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, space: Space, key: Bytes, value: Bytes) {
        self.push(Write::Put { space, key, value });
    }

    /// Removes `key` if it is there.
    pub fn delete(&mut self, space: Space, key: Bytes) {
        self.push(Write::Delete { space, key });
    }

    /// Removes every key of `range`; an empty range is no change.
    pub fn delete_range(&mut self, space: Space, range: KeyRange) {
        if !range.is_empty() {
            self.push(Write::DeleteRange { space, range });
        }
    }

    /// Adds the changes of `later` after those already here.
    pub fn append(&mut self, later: Self) {
        self.bytes += later.bytes;
        if self.writes.is_empty() {
            self.writes = later.writes;
        } else {
            self.writes.extend(later.writes);
        }
    }

    /// Removes each put whose key a later put sets again, which does not change the result.
    pub fn drop_overwritten(&mut self) {
        let writes = std::mem::take(self).writes;
        let mut later = BTreeSet::new();
        let is_kept = Vec::from_iter(writes.iter().rev().map(|write| match write {
            Write::Put { space, key, .. } => later.insert((*space, key)),
            Write::Delete { .. } | Write::DeleteRange { .. } => true,
        }));
        for (write, is_kept) in writes.into_iter().zip(is_kept.into_iter().rev()) {
            if is_kept {
                self.push(write);
            }
        }
    }

    pub fn writes(&self) -> &[Write] {
        &self.writes
    }

    pub(super) fn into_writes(self) -> Vec<Write> {
        self.writes
    }

    /// The approximate size of this batch in the write-ahead log.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn push(&mut self, write: Write) {
        self.bytes += CHANGE_BYTES
            + match &write {
                Write::Put { key, value, .. } => key.len() + value.len(),
                Write::Delete { key, .. } => key.len(),
                Write::DeleteRange { range, .. } => range.start.len() + range.end.len(),
            };
        self.writes.push(write);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_batches_keeps_their_order_and_adds_their_bytes() {
        let mut first = WriteBatch::new();
        first.put(Space::State, Bytes::from_static(b"k"), Bytes::from_static(b"old"));
        let mut later = WriteBatch::new();
        later.delete(Space::State, Bytes::from_static(b"k"));
        let bytes = first.bytes() + later.bytes();

        first.append(later);

        assert_eq!(first.bytes(), bytes);
        assert!(matches!(first.writes(), [Write::Put { .. }, Write::Delete { .. }]));
    }

    #[test]
    fn only_a_put_of_the_same_key_and_space_overwrites_a_put() {
        let mut kept = WriteBatch::new();
        kept.put(Space::Log, "k".into(), "entry".into());
        kept.delete(Space::State, "k".into());
        kept.put(Space::State, "k".into(), "new".into());
        let mut batch = WriteBatch::new();
        batch.put(Space::State, "k".into(), "old".into());
        batch.append(kept.clone());
        batch.drop_overwritten();
        assert_eq!(batch, kept);
    }

    #[test]
    fn deleting_an_empty_range_is_no_change() {
        let mut batch = WriteBatch::new();
        let key = Bytes::from_static(b"k");
        batch.delete_range(Space::Log, KeyRange { start: key.clone(), end: key });
        assert!(batch.is_empty());
    }
}
