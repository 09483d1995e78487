//! A host's disk: the node's real segment log on simulated files, checked against a model.
//!
//! The model is a plain [`MemoryEngine`] that gets the same writes. Faults are injected into the
//! model and forwarded, and checkers inspect the model. The node reads only from the real store.
//! After each crash the real store decides which unsynced writes survive, and must then equal the
//! model.
//!
//! Until the feature level of segments is finalized, the model alone is the store. It stands for
//! RocksDB with two write-ahead log files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node::env::Disk;
use node::storage::memory::{Damage, LogEnds, MemoryEngine, MemoryFault};
use node::storage::segments::simulated::{KeptSectors, SegmentDisk};
use node::storage::segments::{GcMode, SegmentEngine, SegmentOptions, Sweep};
use node::storage::{
    Durability, Engine, KeyRange, KeyValue, NotCachedError, ScanLimit, Space, StorageError,
    WriteBatch, keys,
};
use node_core::features::FeatureLevel;
use parking_lot::{Mutex, MutexGuard};

const OPTIONS: SegmentOptions =
    SegmentOptions { gc_mode: GcMode::EveryWrites(61), ..SegmentOptions::simulated(64 << 10) };

/// The model and the real store of one host. Clones share them.
#[derive(Clone)]
pub(crate) struct HostDisk {
    model: MemoryEngine,
    without_segments: bool,
    real: Arc<Mutex<Option<Real>>>,
}

struct Real {
    disk: SegmentDisk,
    store: SegmentEngine,
    /// The frame of each write that the model has not synced.
    unsynced: Vec<Option<u64>>,
    /// A failure persists until the node exits.
    failure: Option<StorageError>,
    was_damaged: bool,
    /// Power cuts tear blocks only once doublewrite protects against that.
    has_doublewrite: bool,
    blocks_torn: u64,
    /// Entries that garbage collection moved before the last recovery.
    moved: u64,
    recoveries: u64,
}

impl HostDisk {
    pub(super) fn new(without_segments: bool) -> Self {
        Self { model: MemoryEngine::new(), without_segments, real: Arc::default() }
    }

    pub(super) fn model(&self) -> &MemoryEngine {
        &self.model
    }

    pub(super) fn for_node(&self, sync: Duration) -> Disk {
        let model = self.model.clone();
        let sync = Arc::new(move || sync + model.sync_delay());
        Disk::SimulatedStore { engine: Arc::new(self.clone()), sync }
    }

    /// Cuts the power, keeping about `keep_percent` of the unsynced data. Returns the number of
    /// lost writes.
    pub(super) fn cut_power(&self, keep_percent: u8) -> usize {
        let torn = self.real().as_mut().map_or(0, |real| {
            if real.has_doublewrite && real.rng().bool() {
                real.blocks_torn += real.disk.files.tear_blocks(real.disk.files.steps() + 1);
            }
            real.disk.cut(KeptSectors::Some(keep_percent), &mut real.rng());
            real.recover(&self.model)
        });
        let pending = self.model.pending_in_logs();
        let percent = usize::from(keep_percent);
        let older = (pending.older + pending.newer) * percent / 100;
        // The newer log may keep writes although the older one lost its tail.
        let newer = match older.checked_sub(pending.older) {
            Some(newer) => newer,
            None => (pending.newer * percent).div_ceil(100),
        };
        torn + self.model.cut_logs(LogEnds { older, newer })
    }

    /// Simulates a process exit, which preserves the page cache.
    pub(super) fn restart_process(&self) {
        if let Some(real) = &mut *self.real() {
            let has_failed = real.failure.is_some();
            real.disk.end_process(&mut real.rng());
            let lost = real.recover(&self.model);
            assert!(has_failed || lost == 0, "the end of a process lost {lost} writes");
        }
        self.model.restart_process();
    }

    pub(super) fn wipe(&self) {
        *self.real() = None;
        self.model.wipe();
    }

    /// Corrupts an entry of a stopped node. Returns false if the entry does not exist.
    pub(crate) fn damage(&self, key: &[u8], damage: Damage) -> bool {
        if let Some(real) = &mut *self.real() {
            // A scan moves the entry's row from the store's memory to the disk.
            let range = KeyRange { start: Bytes::copy_from_slice(key), end: keys::after(key) };
            drop(real.store.scan(Space::Log, &range, ScanLimit::items(1)));
            real.was_damaged |= real.disk.damage(key, damage.clone());
        }
        self.model.damage(Space::Log, key, damage)
    }

    /// Simulates a misdirected write: entry `from` overwrites `onto` and becomes unreadable itself.
    pub(crate) fn misdirect(&self, from: &[u8], onto: &[u8]) -> bool {
        let value = self.model.durable().get(Space::Log, from).ok().flatten();
        value.is_some_and(|value| {
            self.damage(onto, Damage::Replace(value)) && self.damage(from, Damage::Unreadable)
        })
    }

    /// Whether any row or file has these bytes.
    pub(crate) fn contains(&self, bytes: &[u8]) -> bool {
        let mut found = self.real().as_ref().is_some_and(|real| real.disk.files.contains(bytes));
        self.model
            .for_each_row(|_, _, value| found |= value.windows(bytes.len()).any(|it| it == bytes));
        found
    }

    /// The segment log's counters, for the report.
    pub(crate) fn effects(&self) -> [(&'static str, u64); 4] {
        let count = |of: fn(&Real) -> u64| self.real().as_ref().map_or(0, of);
        [
            ("segments: files used again", count(|real| real.disk.files.reused())),
            ("segments: entries moved", count(|real| real.moved + real.store.gc_outcome().moved)),
            ("segments: blocks torn", count(|real| real.blocks_torn)),
            ("segments: recoveries equal to the model", count(|real| real.recoveries)),
        ]
    }

    fn real(&self) -> MutexGuard<'_, Option<Real>> {
        self.real.lock()
    }

    fn read<T>(&self, read: impl Fn(&dyn Engine) -> T) -> T {
        let Some(real) = &*self.real() else { return read(&self.model) };
        if real.was_damaged {
            // Also read the model, which counts the corrupt entries that are read.
            read(&self.model);
        }
        read(&real.store)
    }
}

impl Real {
    /// A deterministic generator that does not disturb the run's other generators.
    fn rng(&self) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.disk.files.steps())
    }

    /// Reopens the store after a crash. Returns the number of lost writes.
    fn recover(&mut self, model: &MemoryEngine) -> usize {
        self.moved += self.store.gc_outcome().moved;
        self.disk.files.fail_next_write(None);
        self.disk.files.fail_next_sync(None);
        self.store = self.disk.open(OPTIONS).expect("no crash keeps a store from opening");
        let unsynced = std::mem::take(&mut self.unsynced);
        let kept = unsynced.iter().filter(|frame| **frame <= self.store.last_frame()).count();
        model.settle(kept);
        self.assert_equals(model);
        (self.failure, self.recoveries) = (None, self.recoveries + 1);
        unsynced.len() - kept
    }

    fn assert_equals(&self, model: &MemoryEngine) {
        let corrupted = model.damaged_keys();
        let mut expected = 0;
        let mut found = 0;
        model.for_each_row(|space, key, value| {
            expected += 1;
            if !corrupted.contains(&(space, key.clone())) {
                let stored = self.store.get(space, key);
                assert_eq!(stored, Ok(Some(value.clone())), "{space:?} {key:02x?} after a crash");
            }
        });
        self.disk.rows.for_each_row(|space, key, _| {
            found += u64::from(space == Space::Log || key[0] != keys::SEGMENT_ROWS);
        });
        assert_eq!(found, expected, "rows after a crash");
    }

    fn stage(&mut self, model: &MemoryEngine, batch: WriteBatch) -> Result<(), StorageError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        if batch.is_empty() {
            return Ok(());
        }
        self.failure = model.stage(batch.clone()).err();
        self.disk.files.fail_next_write(self.failure.as_ref().map(fault_of));
        self.store.stage(batch)?;
        self.unsynced.push(self.store.last_frame());
        Ok(())
    }

    fn finish(&mut self, model: &MemoryEngine, durability: Durability) -> Result<(), StorageError> {
        self.failure = model.write(WriteBatch::new(), durability).err();
        self.disk.files.fail_next_sync(self.failure.as_ref().map(fault_of));
        self.store.write(WriteBatch::new(), durability)?;
        // Report the model's failure even if the store had nothing to sync.
        self.failure.clone().map_or(Ok(()), Err)?;
        if durability == Durability::Synced {
            self.unsynced.clear();
        }
        Ok(())
    }
}

fn fault_of(error: &StorageError) -> MemoryFault {
    match error {
        StorageError::Full { .. } => MemoryFault::Full,
        _ => MemoryFault::Io,
    }
}

impl Engine for HostDisk {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.read(|engine| engine.get(space, key))
    }

    fn cached_row(&self, key: &[u8]) -> Result<Option<Bytes>, NotCachedError> {
        // There is no cache, so misses are drawn.
        if node::env::random_u64().is_multiple_of(4) {
            return Err(NotCachedError);
        }
        Ok(self.get(Space::State, key)?)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        self.read(|engine| engine.scan(space, range, limit))
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        self.read(|engine| engine.last_before(space, range))
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        let Some(real) = &mut *self.real() else { return self.model.write(batch, durability) };
        real.stage(&self.model, batch)?;
        real.finish(&self.model, durability)
    }

    fn stage(&self, batch: WriteBatch) -> Result<(), StorageError> {
        match &mut *self.real() {
            Some(real) => real.stage(&self.model, batch),
            None => self.model.stage(batch),
        }
    }

    fn write_back(&self) -> Result<(), StorageError> {
        self.real().as_ref().map_or(Ok(()), |real| real.store.write_back())
    }

    fn reach_level(&self, level: FeatureLevel) -> Result<(), StorageError> {
        let mut real = self.real();
        let has_doublewrite = level >= FeatureLevel::DOUBLEWRITE;
        if let Some(real) = &mut *real {
            real.store.reach_level(level)?;
            real.has_doublewrite = has_doublewrite;
            return Ok(());
        }
        // A sync has just completed, so writes are pending only on a failed disk.
        let stays = self.without_segments || self.model.pending_batches() > 0;
        if level < FeatureLevel::SEGMENTS || stays {
            return Ok(());
        }
        let disk = SegmentDisk { rows: self.model.duplicate(), ..SegmentDisk::default() };
        disk.rows.forget_faults();
        disk.rows.set_capacity(None);
        let store = disk.open(OPTIONS)?;
        store.reach_level(level)?;
        *real = Some(Real {
            disk,
            store,
            unsynced: Vec::new(),
            failure: None,
            was_damaged: !self.model.damaged_keys().is_empty(),
            has_doublewrite,
            blocks_torn: 0,
            moved: 0,
            recoveries: 0,
        });
        Ok(())
    }

    fn sweep(&self, sweep: &mut Sweep) -> Result<(), StorageError> {
        match &*self.real() {
            Some(real) => real.failure.clone().map_or_else(|| real.store.sweep(sweep), Err),
            None => self.model.sweep(sweep),
        }
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        self.model.bytes_used()
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.model.space_left()
    }
}
