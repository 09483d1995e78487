//! A replicated map that evicts its least recently written rows.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Reader, Writer};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recent<K, V> {
    /// Each row, with the number of its last write.
    rows: BTreeMap<K, (u64, V)>,
    /// An index derived from `rows`.
    by_write: BTreeMap<u64, K>,
    /// The newest write whose row was evicted; 0 if none was.
    evicted_last: u64,
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Recent { rows: BTreeMap::new(), by_write: BTreeMap::new(), evicted_last: 0 }
    }
}

impl<K: Ord + Clone, V> Recent<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key).map(|(_, row)| row)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.rows.iter().map(|(key, (_, row))| (key, row))
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = (&K, &V)> {
        self.by_write.values().rev().map(|key| (key, &self.rows[key].1))
    }

    pub(crate) fn evict(&mut self, key: &K) {
        if let Some((write, _)) = self.rows.remove(key) {
            self.by_write.remove(&write);
            self.evicted_last = self.evicted_last.max(write);
        }
    }

    /// Writes a row. Beyond `rows_max`, evicts the oldest one that is not pinned.
    pub(crate) fn put(&mut self, key: K, row: V, rows_max: usize, is_pinned: impl Fn(&K) -> bool) {
        self.insert(self.write_last() + 1, key, row);
        if self.rows.len() > rows_max
            && let Some(key) = self.by_write.values().find(|key| !is_pinned(key)).cloned()
        {
            self.evict(&key);
        }
    }

    pub(crate) fn write_last(&self) -> u64 {
        self.by_write.last_key_value().map_or(0, |(write, _)| *write)
    }

    /// Whether every row that was written after `write` is still there.
    pub(crate) fn remembers_since(&self, write: u64) -> bool {
        self.evicted_last <= write
    }

    pub(crate) fn write(&self, writer: &mut Writer, write_row: impl Fn(&mut Writer, &K, &V)) {
        writer.u64(self.evicted_last);
        writer.count(self.rows.len());
        for (key, (write, row)) in &self.rows {
            writer.u64(*write);
            write_row(writer, key, row);
        }
    }

    pub(crate) fn read(
        reader: &mut Reader,
        rows_max: usize,
        read_row: impl Fn(&mut Reader) -> Result<(K, V), DecodeError>,
    ) -> Result<Self, DecodeError> {
        let mut recent = Recent { evicted_last: reader.u64()?, ..Recent::default() };
        for _ in 0..reader.count(rows_max, 8)? {
            let (write, (key, row)) = (reader.u64()?, read_row(reader)?);
            recent.insert(write, key, row);
        }
        Ok(recent)
    }

    fn insert(&mut self, write: u64, key: K, row: V) {
        if let Some((earlier, _)) = self.rows.insert(key.clone(), (write, row)) {
            self.by_write.remove(&earlier);
        }
        self.by_write.insert(write, key);
    }
}
