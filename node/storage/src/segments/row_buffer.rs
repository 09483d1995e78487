//! `RowBuffer`: a write-back cache in front of the row store.
//!
//! The row store has no log of its own, so a row is no safer there than here: recovery replays both
//! from the frames. A write therefore completes without waiting for RocksDB, which later gets the
//! rows of many frames at once, sorted, and only the last version of each.
//!
//! Invariant: the row store gets all buffered rows in one atomic write, BEFORE any later write. So
//! what it holds is always a prefix of all writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockUpgradableReadGuard};

use crate::{
    Durability, Engine, KeyRange, KeyValue, NotCachedError, Rows, ScanLimit, Space, StorageError,
    Write, WriteBatch,
};

/// The buffer holds this many times the bytes at which it is due. A write that does not fit waits
/// for the row store.
const CAPACITY_FACTOR: usize = 64;

/// Reads see the buffered rows, so callers can't tell it from the row store itself.
pub(super) struct RowBuffer {
    rows: Arc<dyn Rows>,
    /// The size at which [`Engine::write_back`] empties the buffer.
    due_bytes: usize,
    /// While the row store has its write-ahead log, nothing is buffered.
    has_wal: AtomicBool,
    /// Writers hold the upgradable lock, so that readers don't wait while the row store writes.
    buffered: RwLock<Buffered>,
}

/// The last version of each row; `None` if it is deleted.
#[derive(Default)]
struct Buffered {
    log: BTreeMap<Bytes, Option<Bytes>>,
    state: BTreeMap<Bytes, Option<Bytes>>,
    /// The size of the writes, including those that later ones have replaced.
    bytes: usize,
}

type WriterGuard<'a> = RwLockUpgradableReadGuard<'a, Buffered>;

impl RowBuffer {
    pub(super) fn new(rows: Arc<dyn Rows>, due_bytes: usize) -> Self {
        Self { rows, due_bytes, has_wal: AtomicBool::new(true), buffered: RwLock::default() }
    }

    fn fits(&self, buffered: &Buffered, batch: &WriteBatch) -> bool {
        !self.has_wal.load(Ordering::SeqCst)
            && buffered.bytes + batch.bytes() < self.due_bytes * CAPACITY_FACTOR
            && !batch.writes().iter().any(|write| matches!(write, Write::DeleteRange { .. }))
    }

    /// Moves all buffered rows to the row store. After an error they are still buffered.
    fn drain(&self, buffered: &mut WriterGuard<'_>) -> Result<(), StorageError> {
        if buffered.bytes > 0 {
            self.rows.write(buffered.to_batch(), Durability::Buffered)?;
            drop(buffered.with_upgraded(std::mem::take));
        }
        Ok(())
    }

    /// Scans read only the row store, so they first give it the rows that they would miss.
    fn drain_for(&self, space: Space, range: &KeyRange) -> Result<(), StorageError> {
        if self.buffered.read().has_row_in(space, range) {
            self.drain(&mut self.buffered.upgradable_read())?;
        }
        Ok(())
    }

    fn buffered_row(&self, space: Space, key: &[u8]) -> Option<Option<Bytes>> {
        self.buffered.read().of(space).get(key).cloned()
    }
}

impl Buffered {
    fn of(&self, space: Space) -> &BTreeMap<Bytes, Option<Bytes>> {
        match space {
            Space::Log => &self.log,
            Space::State => &self.state,
        }
    }

    fn has_row_in(&self, space: Space, range: &KeyRange) -> bool {
        let first = self.of(space).range::<Bytes, _>(&range.start..).next();
        first.is_some_and(|(key, _)| *key < range.end)
    }

    fn add(&mut self, batch: WriteBatch) {
        self.bytes += batch.bytes();
        for write in batch.into_writes() {
            let (space, key, row) = match write {
                Write::Put { space, key, value } => (space, key, Some(value)),
                Write::Delete { space, key } => (space, key, None),
                Write::DeleteRange { .. } => unreachable!("a deleted range is never buffered"),
            };
            match space {
                Space::Log => self.log.insert(key, row),
                Space::State => self.state.insert(key, row),
            };
        }
    }

    fn to_batch(&self) -> WriteBatch {
        let mut batch = WriteBatch::new();
        for space in [Space::Log, Space::State] {
            for (key, row) in self.of(space) {
                match row {
                    Some(value) => batch.put(space, key.clone(), value.clone()),
                    None => batch.delete(space, key.clone()),
                }
            }
        }
        batch
    }
}

impl Engine for RowBuffer {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.buffered_row(space, key).map_or_else(|| self.rows.get(space, key), Ok)
    }

    fn cached_row(&self, key: &[u8]) -> Result<Option<Bytes>, NotCachedError> {
        self.buffered_row(Space::State, key).map_or_else(|| self.rows.cached_row(key), Ok)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        self.drain_for(space, range)?;
        self.rows.scan(space, range, limit)
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        self.drain_for(space, range)?;
        self.rows.last_before(space, range)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        let mut buffered = self.buffered.upgradable_read();
        if durability == Durability::Buffered && self.fits(&buffered, &batch) {
            WriterGuard::upgrade(buffered).add(batch);
            return Ok(());
        }
        self.drain(&mut buffered)?;
        self.rows.write(batch, durability)
    }

    /// Only a store without segments stages rows, and it has no buffered ones.
    fn stage(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.rows.stage(batch)
    }

    fn write_back(&self) -> Result<(), StorageError> {
        let mut buffered = self.buffered.upgradable_read();
        if buffered.bytes < self.due_bytes { Ok(()) } else { self.drain(&mut buffered) }
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        self.rows.bytes_used()
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.rows.space_left()
    }

    fn space_total(&self) -> Option<u64> {
        self.rows.space_total()
    }
}

impl Rows for RowBuffer {
    fn disable_wal(&self) {
        self.rows.disable_wal();
        self.has_wal.store(false, Ordering::SeqCst);
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.drain(&mut self.buffered.upgradable_read())?;
        self.rows.flush()
    }

    fn drop_deleted(&self) -> Result<(), StorageError> {
        self.drain(&mut self.buffered.upgradable_read())?;
        self.rows.drop_deleted()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryEngine;

    const DUE_BYTES: usize = 1_000;

    fn buffer() -> (MemoryEngine, RowBuffer) {
        let rows = MemoryEngine::new();
        let buffer = RowBuffer::new(Arc::new(rows.clone()), DUE_BYTES);
        buffer.disable_wal();
        (rows, buffer)
    }

    fn put(engine: &dyn Engine, key: &'static str, value: impl Into<Bytes>) {
        let mut batch = WriteBatch::new();
        batch.put(Space::State, key.into(), value.into());
        engine.write(batch, Durability::Buffered).unwrap();
    }

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange { start: start.into(), end: end.into() }
    }

    #[test]
    fn the_row_store_gets_the_last_versions_of_many_writes_at_once() {
        let (rows, buffer) = buffer();
        let mut writes = 0;
        while rows.pending_batches() == 0 {
            writes += 1;
            put(&buffer, "head", format!("{writes:05}"));
            assert_eq!(rows.pending_batches(), 0, "a write does not wait for the row store");
            buffer.write_back().unwrap();
        }
        assert_eq!((writes, rows.pending_batches()), (40, 1));
        assert_eq!(rows.get(Space::State, b"head"), Ok(Some("00040".into())));
    }

    #[test]
    fn a_buffered_row_or_deletion_hides_the_stored_row() {
        let (rows, buffer) = buffer();
        put(&rows, "changed", "old");
        put(&rows, "deleted", "old");
        put(&buffer, "changed", "new");
        let mut batch = WriteBatch::new();
        batch.delete(Space::State, "deleted".into());
        buffer.write(batch, Durability::Buffered).unwrap();
        for (key, row) in [("changed", Some(Bytes::from("new"))), ("deleted", None)] {
            assert_eq!(buffer.get(Space::State, key.as_bytes()), Ok(row.clone()));
            assert_eq!(buffer.cached_row(key.as_bytes()).unwrap(), row);
        }
        assert_eq!(buffer.get(Space::Log, b"changed"), Ok(None));
        assert_eq!(rows.pending_batches(), 2);
    }

    #[test]
    fn a_scan_empties_the_buffer_only_if_that_has_a_row_of_its_range() {
        let (rows, buffer) = buffer();
        put(&buffer, "m", "row");
        let scan = |range| buffer.scan(Space::State, &range, ScanLimit::items(9)).unwrap().len();
        assert_eq!((scan(range("a", "m")), scan(range("z", "a"))), (0, 0));
        assert_eq!(rows.pending_batches(), 0);
        assert_eq!((scan(range("m", "n")), rows.pending_batches()), (1, 1));
    }

    #[test]
    fn a_deleted_range_and_a_large_write_follow_the_buffered_rows() {
        let (rows, buffer) = buffer();
        put(&buffer, "a", "row");
        let mut batch = WriteBatch::new();
        batch.delete_range(Space::State, range("a", "b"));
        buffer.write(batch, Durability::Buffered).unwrap();
        assert_eq!(buffer.get(Space::State, b"a"), Ok(None));

        let large = Bytes::from(vec![0; DUE_BYTES * CAPACITY_FACTOR]);
        put(&buffer, "b", "small");
        put(&buffer, "b", large.clone());
        assert_eq!(rows.get(Space::State, b"b"), Ok(Some(large.clone())));
        assert_eq!(buffer.get(Space::State, b"b"), Ok(Some(large)));
    }

    #[test]
    fn a_row_store_with_a_log_gets_each_write_at_once() {
        let rows = MemoryEngine::new();
        put(&RowBuffer::new(Arc::new(rows.clone()), DUE_BYTES), "a", "row");
        assert_eq!(rows.pending_batches(), 1);
    }
}
