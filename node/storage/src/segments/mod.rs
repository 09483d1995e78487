//! `SegmentEngine`: one log of segment files for all groups. It is both the write-ahead log and the
//! final storage of entries, so each entry is written once (docs/adr/0008-values-written-once.md).
//!
//! Each write is appended to the newest segment as a frame. The row store ([`Rows`]), a sorted
//! store without a log of its own, holds the small values and pointers to the large ones. After a
//! crash, what it had not flushed is replayed from the frames.
//!
//! Until its cluster finalizes [`FeatureLevel::SEGMENTS`], a store has no segments: all writes go
//! to the row store and its own log, where release 0.2 can read them. Those values are never
//! migrated.
//!
//! - `frame`, `rows`: the formats, as in docs/formats/segment.md; `inspect` prints them.
//! - `writer`, `reading`, `recovery`: the write path, the read path, and startup.
//! - `row_buffer`: the newest rows, until the row store gets many at once.
//! - `doublewrite`: a copy of the last block, in case a power cut tears it.
//! - `gc`, `usage`, `gc_thread`: garbage collection, counting live bytes, and their thread.
//! - `sweep`: removes every deleted record from the files, for erasure.
//! - `files`: the file system interface, implemented in `directory` and in `simulated`.

mod directory;
mod doublewrite;
mod files;
mod frame;
mod gc;
mod gc_thread;
pub mod inspect;
mod options;
mod reading;
mod recovery;
mod row_buffer;
mod rows;
pub mod simulated;
mod sweep;
#[cfg(test)]
mod tests;
mod usage;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use node_core::features::FeatureLevel;
use parking_lot::Mutex;

pub use self::directory::Directory;
pub use self::files::{Files, Segment};
pub use self::gc::GcOutcome;
use self::gc::{GarbageCollector, Step};
use self::gc_thread::GcThread;
pub use self::options::{GcMode, SegmentOptions};
use self::row_buffer::RowBuffer;
pub use self::sweep::Sweep;
use self::writer::Writer;
use super::{
    Durability, Engine, KeyRange, KeyValue, NotCachedError, Rows, ScanLimit, Space, StorageError,
    WriteBatch,
};

/// An open store. Dropping it stops its thread, without losing data.
pub struct SegmentEngine {
    /// Held so that the thread stops when the engine is dropped.
    _gc_thread: Option<GcThread>,
    store: Arc<Store>,
    writes: AtomicU64,
}

/// The state that the engine shares with the garbage collection thread.
struct Store {
    rows: Arc<dyn Rows>,
    files: Arc<dyn Files>,
    options: SegmentOptions,
    /// `None` until the store has segments. Held during each write and its sync. It is a std mutex
    /// because poisoning must block all writes after one has panicked.
    writer: std::sync::Mutex<Option<Writer>>,
    /// Held while waiting for `writer`, so that a busy log writer can't starve garbage collection.
    writer_turnstile: Mutex<()>,
    gc: Mutex<GarbageCollector>,
    gc_pace: Mutex<gc_thread::Pace>,
    /// Freed files that wait to be recycled as new segments.
    spare: Mutex<Vec<Segment>>,
    /// Shared with each running sweep. While there is one, no file is recycled.
    sweeps: Arc<()>,
    /// The number of segments freed. If it changes during a read, the read may have seen reused
    /// bytes.
    segments_freed: AtomicU64,
}

impl SegmentEngine {
    /// Opens a store, and replays the frames that `rows` lacks.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if synced frames are missing.
    pub fn open(
        rows: Arc<dyn Rows>,
        files: Arc<dyn Files>,
        options: SegmentOptions,
    ) -> Result<Self, StorageError> {
        let store = Arc::new(Store {
            rows: Arc::new(RowBuffer::new(rows, options.buffered_row_bytes)),
            files,
            options,
            writer: std::sync::Mutex::default(),
            writer_turnstile: Mutex::default(),
            gc: Mutex::default(),
            gc_pace: Mutex::default(),
            spare: Mutex::default(),
            sweeps: Arc::default(),
            segments_freed: AtomicU64::new(0),
        });
        *store.writer() = recovery::recover(&store)?;
        let gc_thread = match options.gc_mode {
            GcMode::OnThread => Some(GcThread::start(store.clone())?),
            GcMode::EveryWrites(_) => None,
        };
        Ok(Self { _gc_thread: gc_thread, store, writes: AtomicU64::new(0) })
    }

    /// The number of the newest frame; `None` while the store has no segments.
    pub fn last_frame(&self) -> Option<u64> {
        self.store.writer().as_ref().map(|writer| writer.end().frame)
    }

    /// Runs garbage collection until it has nothing left to do, instead of in the background.
    pub fn collect_garbage(&self) -> Result<(), StorageError> {
        while self.store.gc_step()? != Step::Idle {}
        Ok(())
    }

    /// What garbage collection has done since the store was opened.
    pub fn gc_outcome(&self) -> GcOutcome {
        self.store.gc.lock().outcome
    }

    fn gc_step_if_due(&self) {
        if let GcMode::EveryWrites(count) = self.store.options.gc_mode
            && self.writes.fetch_add(1, Ordering::Relaxed).is_multiple_of(count)
        {
            // If the disk is failing, the write that follows reports it.
            let _ = self.store.gc_step();
        }
    }
}

impl Engine for SegmentEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let row = || self.store.rows.get(space, key);
        if space == Space::State {
            return row();
        }
        let pair = || Ok(Vec::from_iter(row()?.map(|row| (Bytes::copy_from_slice(key), row))));
        Ok(self.store.entries(pair)?.pop().map(|(_, value)| value))
    }

    fn pace_rewriting(&self, share: Option<f64>) -> std::time::Duration {
        let mut pace = self.store.gc_pace.lock();
        pace.share = share;
        std::mem::take(&mut pace.copied_for)
    }

    fn sweep(&self, sweep: &mut Sweep) -> Result<(), StorageError> {
        sweep.step(&self.store)
    }

    fn cached_row(&self, key: &[u8]) -> Result<Option<Bytes>, NotCachedError> {
        self.store.rows.cached_row(key)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        match space {
            Space::State => self.store.rows.scan(space, range, limit),
            Space::Log => self.store.entries(|| self.store.rows_within(range, limit)),
        }
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        let row = || self.store.rows.last_before(space, range);
        match space {
            Space::State => row(),
            Space::Log => Ok(self.store.entries(|| row().map(Vec::from_iter))?.pop()),
        }
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        self.gc_step_if_due();
        match &mut *self.store.writer() {
            Some(writer) => writer.write(&self.store, &batch, durability),
            None => self.store.rows.write(batch, durability),
        }
    }

    fn stage(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.gc_step_if_due();
        match &mut *self.store.writer() {
            Some(writer) => writer.stage(&self.store, &batch),
            None => self.store.rows.stage(batch),
        }
    }

    fn write_back(&self) -> Result<(), StorageError> {
        self.store.rows.write_back()
    }

    fn reach_level(&self, level: FeatureLevel) -> Result<(), StorageError> {
        if level < FeatureLevel::SEGMENTS {
            return Ok(());
        }
        if self.last_frame().is_none() {
            // Flush without the writer's lock first, so that the flush under the lock is short.
            self.store.rows.flush()?;
        }
        let mut writer = self.store.writer();
        if writer.is_none() {
            writer.insert(Writer::first(&self.store)?).replace_rows_wal(&self.store)?;
        }
        match writer.as_mut().filter(|_| level >= FeatureLevel::DOUBLEWRITE) {
            Some(writer) => writer.enable_doublewrite(&self.store),
            None => Ok(()),
        }
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        let files = &self.store.files;
        // A file may be renamed or deleted at any time.
        let sizes = files.list()?.into_iter().filter_map(|segment| files.size(segment).ok());
        Ok(self.store.rows.bytes_used()? + sizes.sum::<u64>())
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.store.rows.space_left()
    }

    fn space_total(&self) -> Option<u64> {
        self.store.rows.space_total()
    }
}

impl Store {
    fn writer(&self) -> std::sync::MutexGuard<'_, Option<Writer>> {
        let _next = self.writer_turnstile.lock();
        self.writer.lock().expect("a store takes no write after one has panicked")
    }

    fn gc_step(&self) -> Result<Step, StorageError> {
        self.gc.lock().step(self)
    }
}

fn u64_of(bytes: usize) -> u64 {
    u64::try_from(bytes).expect("a usize fits 64 bits")
}

/// Saturates, so that a length too large for memory fails the next bounds check.
fn usize_of(bytes: impl TryInto<usize>) -> usize {
    bytes.try_into().unwrap_or(usize::MAX)
}
