//! The unsynced tails of a simulated disk's two write-ahead log files.
//!
//! RocksDB starts a new log file whenever a memtable is full, while the tail of the older file may
//! still be unsynced. A sync of the newer file syncs the older one first, and so does a flush. Each
//! file therefore keeps a prefix of its own writes, but a power cut may lose the older file's tail
//! and keep the newer file's writes.

use crate::WriteBatch;

/// Writes per log file. The number is small so that simulated power cuts often meet two unsynced
/// tails; a RocksDB file holds 64 MiB.
const LOG_WRITES: u32 = 2;

/// A number of un-synced writes for each log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogEnds {
    /// In the older file, whose writes precede all of the newer one.
    pub older: usize,
    /// In the active file.
    pub newer: usize,
}

/// Writes that are visible and not durable, by log, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Unsynced {
    older: Vec<WriteBatch>,
    newer: Vec<WriteBatch>,
    /// The number of writes to the active file, synced ones included.
    log_writes: u32,
}

impl Unsynced {
    pub(super) fn push(&mut self, batch: WriteBatch) {
        // There are at most two files: the next one starts only when the older one is synced.
        if self.log_writes >= LOG_WRITES && self.older.is_empty() {
            self.older = std::mem::take(&mut self.newer);
            self.log_writes = 0;
        }
        self.log_writes += 1;
        self.newer.push(batch);
    }

    pub(super) fn ends(&self) -> LogEnds {
        LogEnds { older: self.older.len(), newer: self.newer.len() }
    }

    pub(super) fn count(&self) -> usize {
        self.older.len() + self.newer.len()
    }

    /// Removes and returns all writes, oldest first.
    pub(super) fn take(&mut self) -> Vec<WriteBatch> {
        let mut all = std::mem::take(&mut self.older);
        all.append(&mut self.newer);
        all
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &WriteBatch> {
        self.older.iter().chain(&self.newer)
    }

    /// Truncates both files. Returns how many writes are gone.
    pub(super) fn cut(&mut self, keep: LogEnds) -> usize {
        let before = self.count();
        self.older.truncate(keep.older);
        self.newer.truncate(keep.newer);
        before - self.count()
    }
}
