//! RocksDB's settings and their memory cost. Reasons and measurements are in
//! docs/adr/0004-storage-engine-settings.md.

use std::time::Duration;

use node_core::zoo::{self, Bug};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    DBRecoveryMode, Options,
};

use super::wal_archive::ARCHIVED_S_MAX;
use crate::Space;

/// Values of at least this size go to blob files, so that compaction does not copy them.
const BLOB_VALUE_BYTES_MIN: u64 = 512;

/// The most files that RocksDB keeps open. Well below the usual process limit of 1024, to leave
/// descriptors for sockets.
const OPEN_FILES_MAX: i32 = 400;

/// RocksDB's info log is limited to five files of 8 MiB.
const INFO_LOG_BYTES_MAX: usize = 8 << 20;
const INFO_LOG_FILES_MAX: usize = 5;

/// The block size of SST files. Larger than RocksDB's 4 KiB, because log keys are read in runs.
const BLOCK_BYTES: usize = 16 << 10;
const STATE_BLOCK_BYTES: usize = 4 << 10;

const MIB: usize = 1 << 20;

/// RocksDB's name for what [`verifying_logs`] sets.
const VERIFY_LOGS: &str = "track_and_verify_wals";

/// Settings that depend on the directory being opened.
#[derive(Debug, Clone, Copy)]
pub(super) struct Opening {
    /// Use direct I/O for flushes and compactions, which the file system must support. Copying into
    /// the page cache is the largest cost of writing a record, and recent data is in memory anyway.
    pub(super) direct: bool,
    /// Verify the chain of WAL files. Off only to open an existing store that has no WAL file.
    pub(super) verify_wals: bool,
}

/// The settings that a deployment may want to change; everything else is fixed in this file.
///
/// Memory is bounded by `memtables_bytes` (a flush begins there; RocksDB may exceed it by the one
/// memtable that is being written) plus `block_cache_bytes`, which holds the indexes and filters
/// of the files too: 256 MiB with the defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RocksOptions {
    /// The size of one memtable of the log space. A flush makes one blob file of about this size.
    pub log_memtable_bytes: usize,
    /// The total size of all memtables at which the oldest is flushed.
    pub memtables_bytes: usize,
    /// The cache for blocks, indexes and filters of SST files. Log values are not cached here,
    /// since the page cache and the Raft layer's tail cache hold them.
    pub block_cache_bytes: usize,
    /// The total size of the WAL files at which memtables are flushed to release the oldest file.
    pub wal_bytes_max: u64,
    /// When the space of purged entries is reclaimed.
    pub reclaim: ReclaimOptions,
}

/// When the space of deleted ranges is reclaimed. A range deletion only writes a tombstone. The
/// bytes are freed when a compaction reaches it and, for values of 512 bytes and more, when their
/// blob file is all garbage or is rewritten. A nearly full disk does not wait for these thresholds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReclaimOptions {
    /// How often the deleted ranges are checked.
    pub interval: Duration,
    /// Deleted ranges are compacted once they hold about this many bytes, or as many as the
    /// memtables that must be flushed first.
    pub deleted_bytes_min: u64,
    /// Deleted ranges are compacted after at most this many intervals, however small they are.
    pub intervals_max: u32,
    /// Blob files are rewritten when they hold this much garbage and at least as much garbage as
    /// live data, so that each copied byte frees at least one.
    pub garbage_bytes_min: u64,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            log_memtable_bytes: 64 * MIB,
            memtables_bytes: 192 * MIB,
            block_cache_bytes: 64 * MIB,
            wal_bytes_max: 256 << 20,
            reclaim: ReclaimOptions::default(),
        }
    }
}

/// The most memtables of the log space: one active, and the others being flushed.
const LOG_MEMTABLES_MAX: u8 = 3;

/// The largest memtable of the state space. It is also never larger than that of the log space.
const STATE_MEMTABLE_BYTES_MAX: usize = 16 * MIB;

/// The node's settings for RocksDB's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StorageConfig {
    /// Memory for blocks that were read from disk, shared by all column families.
    pub cache_bytes: u64,
    /// Size of one write buffer; when it is full it is written out as a file. There may be three.
    pub write_buffer_bytes: u64,
}

impl From<&StorageConfig> for RocksOptions {
    fn from(config: &StorageConfig) -> Self {
        let bytes = |setting| usize::try_from(setting).unwrap_or(usize::MAX);
        let buffer_bytes = bytes(config.write_buffer_bytes);
        let defaults = Self::default();
        // Allow WAL for all memtables and one more. Otherwise the WAL limit forces flushes before
        // any memtable is full.
        let wal_bytes = config.write_buffer_bytes.saturating_mul(u64::from(LOG_MEMTABLES_MAX) + 1);
        Self {
            log_memtable_bytes: buffer_bytes,
            memtables_bytes: buffer_bytes.saturating_mul(usize::from(LOG_MEMTABLES_MAX)),
            block_cache_bytes: bytes(config.cache_bytes),
            wal_bytes_max: defaults.wal_bytes_max.max(wal_bytes),
            ..defaults
        }
    }
}

impl Default for ReclaimOptions {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(1),
            deleted_bytes_min: 64 << 20,
            intervals_max: 60,
            garbage_bytes_min: 256 << 20,
        }
    }
}

impl RocksOptions {
    /// Options of the whole store.
    pub(super) fn database(&self, opening: Opening) -> Options {
        let mut options = if opening.verify_wals { verifying_logs() } else { Options::default() };
        options.set_use_direct_io_for_flush_and_compaction(opening.direct);
        options.create_if_missing(true);
        options.create_missing_column_families(true);

        // Only a truncated record at the very end of the WAL may be dropped; any other unreadable
        // record means a damaged disk, and the store must not open. RocksDB allows such a record at
        // the end of EACH file, which `verifying_logs` guards against. Recycled files would hide
        // where the end is.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_recycle_log_file_num(0);
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_paranoid_checks(true);
        options.set_max_total_wal_size(self.wal_bytes_max);
        // Archive obsolete WAL files instead of deleting them; `wal_archive` frees their space.
        options.set_wal_ttl_seconds(ARCHIVED_S_MAX);

        // Without a WAL, only an atomic flush keeps the two column families consistent.
        options.set_atomic_flush(true);
        options.set_db_write_buffer_size(self.memtables_bytes);
        options.set_max_open_files(OPEN_FILES_MAX);
        options.set_max_background_jobs(4);
        // Write files back incrementally, so that their final sync does not delay the log's fsyncs.
        options.set_bytes_per_sync(1 << 20);

        options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
        options.set_keep_log_file_num(INFO_LOG_FILES_MAX);
        options.set_stats_persist_period_sec(0);
        options
    }

    /// Both column families, sharing one cache.
    pub(super) fn column_families(&self) -> Vec<ColumnFamilyDescriptor> {
        let cache = Cache::new_lru_cache(self.block_cache_bytes);
        vec![
            ColumnFamilyDescriptor::new(Space::Log.column_family(), self.log(&cache)),
            ColumnFamilyDescriptor::new(Space::State.column_family(), self.state(&cache)),
        ]
    }

    fn log(&self, cache: &Cache) -> Options {
        let mut options = Options::default();
        options.set_block_based_table_factory(&table(cache));
        // Record batches come compressed by their producers.
        options.set_compression_type(DBCompressionType::None);
        options.set_write_buffer_size(self.log_memtable_bytes);
        options.set_max_write_buffer_number(i32::from(LOG_MEMTABLES_MAX));

        options.set_enable_blob_files(true);
        options.set_min_blob_size(BLOB_VALUE_BYTES_MIN);
        options.set_blob_file_size(u64_of(self.log_memtable_bytes));
        options.set_blob_compression_type(DBCompressionType::None);
        // RocksDB's blob GC would copy the oldest values in EVERY compaction that meets their keys,
        // and every compaction meets keys of all groups. The reclaimer enables it when it pays off.
        options.set_enable_blob_gc(false);

        // SST files hold only keys of about 40 bytes. Small files keep the compaction of one
        // group's deleted range from copying the keys of other groups.
        options.set_target_file_size_base(8 << 20);
        options.set_max_bytes_for_level_base(64 << 20);
        options
    }

    fn state(&self, cache: &Cache) -> Options {
        let mut table = table(cache);
        // Most rows are heads of keys, which are looked up one at a time and at random.
        table.set_block_size(STATE_BLOCK_BYTES);
        table.set_bloom_filter(10.0, false);
        // Filters and indexes grow with the keys. Once they exceed the cache, a lookup reads a
        // partition of 4 KiB instead of a file's whole filter.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        let mut options = Options::default();
        // A filter for each memtable saves the search for a key that it does not have.
        options.set_memtable_prefix_bloom_ratio(0.02);
        options.set_memtable_whole_key_filtering(true);
        options.set_block_based_table_factory(&table);
        options.set_compression_type(DBCompressionType::None);
        options.set_write_buffer_size(self.log_memtable_bytes.min(STATE_MEMTABLE_BYTES_MAX));
        options.set_max_write_buffer_number(3);
        options.set_target_file_size_base(16 << 20);
        options.set_max_bytes_for_level_base(64 << 20);
        options
    }
}

/// Returns options with which each WAL file records how the previous one ended, and a mismatch
/// keeps the store from opening. Without them, RocksDB replays the newer file even if the older one
/// has lost its tail.
fn verifying_logs() -> Options {
    let verify = !zoo::is(Bug::OlderLogUnverified);
    // The crate has no setter for this. The call returns new options, so it must come BEFORE
    // others.
    let options = Options::default().get_options_from_string(format!("{VERIFY_LOGS}={verify}"));
    options.expect("the RocksDB that is linked has this option")
}

fn table(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(BLOCK_BYTES);
    // Keep these in the block cache, so that memory does not grow with the number of files.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table
}

impl Space {
    /// The name under which RocksDB keeps this space; stored, never changed.
    pub(super) const fn column_family(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::State => "state",
        }
    }
}

fn u64_of(bytes: usize) -> u64 {
    u64::try_from(bytes).expect("a usize fits 64 bits")
}
