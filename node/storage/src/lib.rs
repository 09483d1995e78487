//! A node's disk: one ordered key-value store for all Raft groups, and one writer in front of it.
//! This is the only crate that uses RocksDB.
//!
//! Everything that a node persists goes through the [`Engine`] trait. Its calls block the thread
//! (microseconds from a cache, milliseconds from a disk). There are three engines:
//!
//! - [`segments`]: the engine of a node, a log of segment files with a [`Rows`] store as its index.
//! - [`rocks`]: RocksDB, the row store of a real node.
//! - [`memory`]: replaces RocksDB in simulations, with power cuts and injected disk faults.
//!
//! Raft's writes (votes, entries, truncations) go through [`log_writer`] only. It keeps the order
//! of each group's writes, and commits those of many groups with one fsync, within [`limits`].
//!
//! The other modules define what is stored:
//!
//! - [`keys`]: the layout of every key; [`leftovers`] deletes those of one group.
//! - [`entry`]: the encoding of a Raft entry.
//! - [`sealed`] and [`row`]: the checksummed envelope of every other value.
//! - [`identity`]: the node and cluster that a data directory belongs to.
//! - [`manifest`]: the replicas that it holds.

// Its build script checks the machine before RocksDB is compiled.
use quipud_needs as _;

mod batch;
pub mod entry;
mod error;
pub mod identity;
pub mod keys;
pub mod leftovers;
pub mod limits;
pub mod log_writer;
pub mod manifest;
pub mod memory;
pub mod rocks;
pub mod row;
pub mod sealed;
pub mod segments;
mod writer_stats;

pub use batch::{Write, WriteBatch};
use bytes::Bytes;
pub use error::{NotCachedError, StorageError};
pub use keys::KeyRange;
use node_core::features::FeatureLevel;
pub use writer_stats::{LogWriterStats, SYNC_LATENCY_BUCKETS};

/// A key space with its own files and tuning (a RocksDB column family). A batch may span both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// Entries of the Raft logs: large values, written once, read in order, deleted by ranges.
    Log,
    /// Votes, partition heads, indexes, checkpoints and the rest: small values, often overwritten.
    State,
}

/// Whether a completed write survives a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Visible at once, and survives the end of the process. A power cut may lose it, together
    /// with every write after it, until a later `Synced` write.
    Buffered,
    /// On stable storage, with everything written before it.
    Synced,
}

/// Limits the result of a scan. A scan of a non-empty range returns at least one pair regardless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanLimit {
    /// The maximum number of pairs.
    pub items: usize,
    /// The maximum total size of keys and values; only the first pair may exceed it.
    pub bytes: usize,
}

impl ScanLimit {
    /// At most `items` pairs of at most `bytes` bytes together.
    pub const fn new(items: usize, bytes: usize) -> Self {
        Self { items, bytes }
    }

    /// At most `items` pairs, of any size.
    pub const fn items(items: usize) -> Self {
        Self { items, bytes: usize::MAX }
    }

    /// Pairs of at most `bytes` bytes together.
    pub const fn bytes(bytes: usize) -> Self {
        Self { items: usize::MAX, bytes }
    }
}

/// A key and its value, as a scan returns them.
pub type KeyValue = (Bytes, Bytes);

/// An ordered store of bytes with atomic, optionally synced writes.
///
/// Keys are ordered as byte strings. A read that detects corruption returns
/// [`StorageError::Damaged`], never the value. A missing key is `None`, never an error.
pub trait Engine: Send + Sync {
    /// The value of `key`.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Like [`get`](Self::get) in [`Space::State`], but fails if it would have to read the disk.
    fn cached_row(&self, _key: &[u8]) -> Result<Option<Bytes>, NotCachedError> {
        Err(NotCachedError)
    }

    /// The pairs of `range`, ascending, until a limit is reached.
    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError>;

    /// The pair with the greatest key of `range`.
    fn last_before(&self, space: Space, range: &KeyRange)
    -> Result<Option<KeyValue>, StorageError>;

    /// Writes all of `batch` or nothing of it, visible to every later read.
    ///
    /// An empty batch that is `Synced` makes everything written before it durable. After an error
    /// it is unknown which of the un-synced writes a restart will find: the caller must stop.
    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError>;

    /// The first half of a `Synced` write, for a simulation that lets time pass before the second.
    /// `batch` need not be visible until the next write.
    fn stage(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.write(batch, Durability::Buffered)
    }

    /// Does the work that earlier writes have put off, if enough has accumulated. Call it AFTER
    /// their callers have been answered. An error is like that of a write.
    fn write_back(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Allows the formats of `level`. The caller guarantees that no older build opens this store
    /// again.
    fn reach_level(&self, _level: FeatureLevel) -> Result<(), StorageError> {
        Ok(())
    }

    /// Limits the rewriting of files to a `share` of the time, unless garbage piles up. Returns how
    /// long it has run since the last call.
    fn pace_rewriting(&self, _share: Option<f64>) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Runs one short step of a sweep. When that is done, no file has an entry or block of a
    /// partition that was deleted before its first step. The default suits a store without files.
    fn sweep(&self, sweep: &mut segments::Sweep) -> Result<(), StorageError> {
        sweep.finish();
        Ok(())
    }

    /// Bytes that this store occupies on disk, including deleted data that is not reclaimed yet.
    fn bytes_used(&self) -> Result<u64, StorageError>;

    /// Bytes the disk has left for this store; `None` where nothing limits it.
    fn space_left(&self) -> Result<Option<u64>, StorageError>;

    /// The size of the store's file system in bytes, for tools; `None` if it is unknown.
    fn space_total(&self) -> Option<u64> {
        None
    }
}

/// The row store under the segment log: a sorted store that can run without a write-ahead log of
/// its own, because the segments contain its writes.
pub trait Rows: Engine {
    /// Turns the write-ahead log off. From now on a crash may lose the writes since the last flush;
    /// what survives is a prefix of all writes, across both spaces. No later write may be `Synced`.
    fn disable_wal(&self);

    /// Puts all earlier writes on stable storage, without blocking concurrent writes.
    fn flush(&self) -> Result<(), StorageError>;

    /// Rewrites the files of [`Space::Log`] without the values that were deleted or replaced.
    fn drop_deleted(&self) -> Result<(), StorageError>;
}
