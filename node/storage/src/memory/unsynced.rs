//! The un-synced ends of a simulated disk's two write-ahead logs.
//!
//! RocksDB begins a new log whenever a memtable is full, and takes writes there while the end of
//! the older one may still be un-synced. A sync of the newer log syncs the older one first, and a
//! flush syncs it too. So what is on the disk of either is a first part of its own, but a power cut
//! may take the end of the older log and keep what the newer one has.

use crate::WriteBatch;

/// Writes that a log takes before the next one begins. Few, so that a simulation's power cuts meet
/// two logs with un-synced ends; RocksDB's hold 64 MiB.
const LOG_WRITES: u32 = 2;

/// A number of un-synced writes for each log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogEnds {
    /// In the older log, before all of the newer one.
    pub older: usize,
    /// In the log that takes writes.
    pub newer: usize,
}

/// Writes that are visible and not durable, by log, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Unsynced {
    older: Vec<WriteBatch>,
    newer: Vec<WriteBatch>,
    /// Of the log that takes writes, synced ones included.
    log_writes: u32,
}

impl Unsynced {
    pub(super) fn push(&mut self, batch: WriteBatch) {
        // There are two at most: the next one begins when the older is synced.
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

    /// All, oldest first; none is left.
    pub(super) fn take(&mut self) -> Vec<WriteBatch> {
        let mut all = std::mem::take(&mut self.older);
        all.append(&mut self.newer);
        all
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &WriteBatch> {
        self.older.iter().chain(&self.newer)
    }

    /// Cuts the end of each log off. Returns how many writes are gone.
    pub(super) fn cut(&mut self, keep: LogEnds) -> usize {
        let before = self.count();
        self.older.truncate(keep.older);
        self.newer.truncate(keep.newer);
        before - self.count()
    }
}
