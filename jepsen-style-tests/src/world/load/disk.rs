//! Disks on which a sync takes a fixed time, plus time for each byte written since the last.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use node::env::Disk;
use node::storage::memory::MemoryEngine;
use node::storage::{
    Durability, Engine, KeyRange, KeyValue, ScanLimit, Space, StorageError, WriteBatch,
};
use parking_lot::Mutex;

/// The time of a sync, and that of each byte. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Speed(Arc<Mutex<(Duration, Duration)>>);

struct CountingEngine(MemoryEngine, AtomicUsize);

impl Speed {
    pub(super) fn set(&self, sync_ms: u64, bytes_per_second: u32) {
        *self.0.lock() =
            (Duration::from_millis(sync_ms), Duration::from_secs(1) / bytes_per_second);
    }

    pub(super) fn disk(&self) -> Disk {
        let engine = Arc::new(CountingEngine(MemoryEngine::new(), AtomicUsize::new(0)));
        let (speed, counting) = (self.0.clone(), engine.clone());
        let sync = Arc::new(move || {
            let (sync, per_byte) = *speed.lock();
            sync + per_byte.mul_f64(counting.1.swap(0, Ordering::Relaxed) as f64)
        });
        Disk::SimulatedStore { engine, sync }
    }
}

impl Engine for CountingEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.0.get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        self.0.scan(space, range, limit)
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        self.0.last_before(space, range)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        self.1.fetch_add(batch.bytes(), Ordering::Relaxed);
        self.0.write(batch, durability)
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        self.0.bytes_used()
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.0.space_left()
    }
}
