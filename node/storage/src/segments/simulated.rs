//! `SegmentDisk`: the real segment log on simulated files and a simulated row store.
//!
//! The row store is a [`MemoryEngine`], which keeps an arbitrary prefix of its unsynced writes in a
//! crash. So does RocksDB without a write-ahead log, since it may flush at any time.

mod files;

use std::sync::Arc;

pub use self::files::{KeptSectors, MemoryFiles};
use super::rows::ValuePointer;
use super::{GcMode, SegmentEngine, SegmentOptions, usize_of};
use crate::memory::{Damage, MemoryEngine};
use crate::{Engine as _, Space, StorageError};

/// A simulated disk, which outlives the stores that are opened on it. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct SegmentDisk {
    /// What RocksDB would hold.
    pub rows: MemoryEngine,
    /// The segments.
    pub files: MemoryFiles,
}

impl SegmentOptions {
    /// Settings with which a simulation's few small entries fill, free and rewrite segments.
    pub const fn simulated(segment_bytes: u64) -> Self {
        let gc_mode = GcMode::EveryWrites(5);
        Self {
            segment_bytes,
            separated_bytes_min: 100,
            buffered_row_bytes: 1 << 10,
            gc_mode,
            ..Self::new(0x5157_1b0a_c0de_0001)
        }
    }
}

impl SegmentDisk {
    /// Opens the store, as a node does at startup.
    pub fn open(&self, options: SegmentOptions) -> Result<SegmentEngine, StorageError> {
        SegmentEngine::open(Arc::new(self.rows.clone()), Arc::new(self.files.clone()), options)
    }

    /// Returns an independent copy of the disk.
    pub fn duplicate(&self) -> Self {
        Self { rows: self.rows.duplicate(), files: self.files.duplicate() }
    }

    /// Simulates a process crash: the row store keeps none, some or all of its unflushed writes.
    pub fn end_process(&self, rng: &mut fastrand::Rng) {
        let pending = self.rows.pending_batches();
        self.rows.power_cut([0, rng.usize(..=pending), pending][rng.usize(..3)]);
    }

    /// Cuts the power.
    pub fn cut(&self, kept: KeptSectors, rng: &mut fastrand::Rng) {
        self.end_process(rng);
        self.files.cut(kept, rng.u64(..));
    }

    /// Makes the files or the row store fail from one of the next `steps` steps until a power cut.
    pub fn die_within(&self, steps: u64, rng: &mut fastrand::Rng) {
        if rng.bool() {
            self.files.die_at_step(self.files.steps() + rng.u64(..steps));
        } else {
            self.rows.die_at_step(self.rows.counts().steps + rng.u64(..steps));
        }
    }

    /// Damages an entry where it is stored, in a segment or in its row; `false` if there is none.
    pub fn damage(&self, key: &[u8], damage: Damage) -> bool {
        let row = self.rows.get(Space::Log, key).ok().flatten();
        let Some(pointer) = row.and_then(|row| ValuePointer::in_row(key, &row)) else {
            return self.rows.damage(Space::Log, key, damage);
        };
        let range = pointer.position..pointer.end();
        if damage == Damage::Unreadable {
            self.files.make_unreadable(pointer.segment, range);
            return true;
        }
        self.files.change(pointer.segment, range, |bytes| {
            let mut damaged = damage.of(&bytes.to_vec().into()).to_vec();
            damaged.resize(usize_of(pointer.bytes), 0xdd);
            bytes.copy_from_slice(&damaged);
        });
        true
    }
}
