//! A store with segments on a simulated disk: the real log, on files and rows in memory.
//!
//! The rows are a [`MemoryEngine`], which keeps any first part of its un-synced writes. So does
//! RocksDB without a log, which flushes when it likes. The files are in `files`.

mod files;

use std::sync::Arc;

pub use self::files::{Kept, MemoryFiles};
use super::rows::ValuePointer;
use super::{GcMode, SegmentEngine, SegmentOptions, usize_of};
use crate::memory::{Damage, MemoryEngine};
use crate::{Engine as _, Space, StorageError};

/// The disk, which outlives the stores that are opened on it. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct SegmentDisk {
    /// What RocksDB would hold.
    pub rows: MemoryEngine,
    /// The segments.
    pub files: MemoryFiles,
}

impl SegmentOptions {
    /// Those of a simulation, whose few small entries shall fill, free and rewrite segments.
    pub const fn simulated(segment_bytes: u64) -> Self {
        let gc_mode = GcMode::EveryWrites(5);
        Self { segment_bytes, placed_bytes_min: 100, gc_mode, ..Self::new(0x5157_1b0a_c0de_0001) }
    }
}

impl SegmentDisk {
    /// Opens its store, as a start of the node does.
    pub fn open(&self, options: SegmentOptions) -> Result<SegmentEngine, StorageError> {
        SegmentEngine::open(Arc::new(self.rows.clone()), Arc::new(self.files.clone()), options)
    }

    /// Another disk in the same state.
    pub fn duplicate(&self) -> Self {
        Self { rows: self.rows.duplicate(), files: self.files.duplicate() }
    }

    /// Ends the process: the rows had flushed none, some or all of their writes.
    pub fn end_process(&self, rng: &mut fastrand::Rng) {
        let pending = self.rows.pending_batches();
        self.rows.power_cut([0, rng.usize(..=pending), pending][rng.usize(..3)]);
    }

    /// Cuts the power.
    pub fn cut(&self, kept: Kept, rng: &mut fastrand::Rng) {
        self.end_process(rng);
        self.files.cut(kept, rng.u64(..));
    }

    /// The files or the rows fail from one of their next `steps` steps on, until a power cut.
    pub fn die_within(&self, steps: u64, rng: &mut fastrand::Rng) {
        match rng.bool() {
            true => self.files.die_at_step(self.files.steps() + rng.u64(..steps)),
            false => self.rows.die_at_step(self.rows.counts().steps + rng.u64(..steps)),
        }
    }

    /// Damages an entry where it stands, in a segment or in its row; `false` if there is none.
    pub fn damage(&self, key: &[u8], damage: Damage) -> bool {
        let row = self.rows.get(Space::Log, key).ok().flatten();
        let Some(place) = row.and_then(|row| ValuePointer::in_row(key, &row)) else {
            return self.rows.damage(Space::Log, key, damage);
        };
        let range = place.position..place.end();
        if damage == Damage::Unreadable {
            self.files.make_unreadable(place.segment, range);
            return true;
        }
        self.files.change(place.segment, range, |bytes| {
            let mut damaged = damage.of(&bytes.to_vec().into()).to_vec();
            damaged.resize(usize_of(place.bytes), 0xdd);
            bytes.copy_from_slice(&damaged);
        });
        true
    }
}
