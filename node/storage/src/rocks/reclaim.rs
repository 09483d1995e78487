//! Reclaims the disk space of deleted log ranges.
//!
//! A range deletion is only a tombstone in the newest file. Its entries are dropped when a
//! compaction reaches them, which may never happen on a quiet node. A blob file is dropped when it
//! has no live value, which one topic with unlimited retention can prevent forever. So a background
//! thread runs rounds of three steps, each only if it frees enough:
//!
//! 1. Flush the memtables, because the write-ahead logs also hold the entries.
//! 2. Compact the deleted ranges, which copies keys but not values.
//! 3. Rewrite the oldest blob files, as `garbage` decides. RocksDB's own policy, rewriting the
//!    oldest quarter in every compaction, would copy a growing part of ALL data every few
//!    memtables.
//!
//! A round starts within a second if more was deleted than the round will write. Otherwise it
//! starts after a pause of some seconds, because deleted data in memtables can't be measured; the
//! pause doubles while rounds free less than they write. On a nearly full disk there is no pause,
//! and rounds run even if nothing was deleted.
//!
//! Correctness does not depend on this module. Tombstones left by an earlier process are found
//! again when the store is opened.

mod complete;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rocksdb::{BottommostLevelCompaction, CompactOptions, Range, ReadOptions};

use super::errors::Operation;
use super::garbage::{self, BlobFile, Plan, Thresholds};
use super::options::ReclaimOptions;
use super::{Space, Store, blob_file, io_error};
use crate::{KeyRange, StorageError, keys};

/// Ranges of different groups are compacted together if at most this many bytes of keys lie between
/// them. That is one SST file, which either compaction would copy anyway.
const GAP_BYTES_MAX: u64 = 8 << 20;

/// The most deleted ranges that are tracked; beyond that they are merged into one per space.
const RANGES_MAX: usize = 65_536;

/// Deleted ranges of the state space are compacted only if they hold this much (4 MiB). Smaller
/// ones are left to the compactions that frequent overwrites cause anyway.
const STATE_BYTES_MIN: u64 = 4 << 20;

/// Deleted data triggers a round once it exceeds both the memtables, which the round flushes, and
/// this estimate of the neighbouring keys that it copies (8 MiB).
const ROUND_COST_BYTES: u64 = 8 << 20;

/// The pause, in intervals, after a round that freed more than it wrote.
const PAUSE_MIN: u32 = 5;

/// On a nearly full disk, a round runs when the WAL files exceed the memtables by this (16 MiB).
const SPARE_LOG_BYTES: u64 = 16 << 20;

const BLOB_FILES: &str = "rocksdb.num-blob-files";
const LIVE_BLOB_BYTES: &str = "rocksdb.live-blob-file-size";
const GARBAGE_BLOB_BYTES: &str = "rocksdb.live-blob-file-garbage-size";
const SORTED_BYTES: &str = "rocksdb.total-sst-files-size";
const MEMTABLE_BYTES: &str = "rocksdb.cur-size-all-mem-tables";
/// The property that lists all current files, one per line.
const FILES: &str = "rocksdb.sstables";

/// What one round did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Spans of deleted ranges that were compacted.
    pub compactions: usize,
    /// Passes over the blob files.
    pub rewrites: u32,
}

pub(super) struct Reclaimer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    store: Arc<Store>,
    options: ReclaimOptions,
    state: Mutex<State>,
    stopped: Condvar,
    /// Serializes rounds, which would otherwise undo each other's option changes.
    round: Mutex<()>,
}

/// Deleted ranges, as a map from start to end. Successive purges of a group have the same start and
/// so share one entry.
type Ranges = BTreeMap<(Space, Bytes), Bytes>;

struct State {
    deleted: Ranges,
    /// Intervals since the oldest pending deletion.
    intervals: u32,
    /// Intervals that small deletions wait for a round.
    pause: u32,
    /// The amount of garbage when a rewrite was last skipped or failed. On a nearly full disk it is
    /// retried only once the amount has changed.
    garbage_left: Option<u64>,
    /// The last round was skipped because a flush would not fit on the disk.
    no_space: bool,
    stop: bool,
}

impl Reclaimer {
    pub(super) fn start(store: Arc<Store>, options: ReclaimOptions) -> Result<Self, StorageError> {
        let path = store.path.clone();
        let deleted = leftover_tombstones(&store)?;
        let state = State {
            deleted,
            intervals: 0,
            pause: PAUSE_MIN,
            garbage_left: None,
            no_space: false,
            stop: false,
        };
        let shared = Arc::new(Shared {
            store,
            options,
            state: Mutex::new(state),
            stopped: Condvar::new(),
            round: Mutex::default(),
        });
        let thread = std::thread::Builder::new()
            .name("quipu-reclaim".to_owned())
            .spawn({
                let shared = Arc::clone(&shared);
                move || shared.run()
            })
            .map_err(|error| io_error("starting a thread for", &path, error))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Remembers a range that a write has just deleted.
    pub(super) fn deleted(&self, space: Space, range: &KeyRange) {
        let mut state = self.shared.state();
        let end = state.deleted.entry((space, range.start.clone())).or_default();
        if *end < range.end {
            *end = range.end.clone();
        }
        if state.deleted.len() > RANGES_MAX {
            state.join_all();
        }
    }

    pub(super) fn reclaim_now(&self) -> Result<Reclaimed, StorageError> {
        self.shared.round()
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.shared.state().stop = true;
        self.shared.stopped.notify_all();
        // Cancel a running compaction instead of waiting for it.
        self.shared.store.db.cancel_all_background_work(false);
        if let Some(thread) = self.thread.take() {
            // Joining fails only after a panic, which was already printed.
            let _ = thread.join();
        }
    }
}

/// Returns the key ranges of the SST files in which an earlier process left tombstones. After a
/// topic was deleted, no later purge would report its range again.
fn leftover_tombstones(store: &Store) -> Result<Ranges, StorageError> {
    let files = store.db.live_files().map_err(|error| store.failed(Operation::Read, &error))?;
    let log = Space::Log.column_family();
    let marked =
        files.into_iter().filter(|file| file.column_family_name == log && file.num_deletions > 0);
    let mut ranges = Ranges::new();
    for file in marked {
        let (Some(start), Some(end)) = (file.start_key, file.end_key) else { continue };
        let known = ranges.entry((Space::Log, Bytes::from(start))).or_default();
        *known = keys::after(&end).max(known.clone());
    }
    Ok(ranges)
}

impl State {
    /// Merges all ranges into one per space.
    fn join_all(&mut self) {
        let mut joined: BTreeMap<Space, (Bytes, Bytes)> = BTreeMap::new();
        for ((space, start), end) in std::mem::take(&mut self.deleted) {
            let (_, last) = joined.entry(space).or_insert((start, Bytes::new()));
            *last = end.max(last.clone());
        }
        let ranges = joined.into_iter().map(|(space, (start, end))| ((space, start), end));
        self.deleted = ranges.collect();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn run(&self) {
        while self.wait() {
            let outcome = match self.is_worth_it() {
                Ok(false) => continue,
                Ok(true) => self.round(),
                Err(error) => Err(error),
            };
            match outcome {
                Ok(done) => tracing::debug!(
                    compactions = done.compactions,
                    rewrites = done.rewrites,
                    "gave back the space of deleted log entries"
                ),
                // Shutdown interrupted the round; the next start resumes the work.
                Err(_) if self.state().stop => return,
                Err(error) => tracing::error!(%error, "could not give back deleted space"),
            }
        }
    }

    /// Waits for one interval; `false` if the thread must exit.
    fn wait(&self) -> bool {
        let until_stopped = |state: &mut State| !state.stop;
        let mut state = self.state();
        self.stopped.wait_while_for(&mut state, until_stopped, self.options.interval);
        state.intervals = state.intervals.saturating_add(1);
        !state.stop
    }

    fn is_worth_it(&self) -> Result<bool, StorageError> {
        let short = self.store.is_short()?;
        let (ranges, intervals, pause, garbage_left) = {
            let mut state = self.state();
            if state.deleted.is_empty() {
                state.intervals = 0;
            }
            (state.deleted.clone(), state.intervals, state.pause, state.garbage_left)
        };
        if short {
            let garbage = self.number(GARBAGE_BLOB_BYTES);
            let is_worthwhile = Thresholds::new(&self.options, short).may_be_worthwhile(garbage);
            return Ok(!ranges.is_empty()
                || (is_worthwhile && garbage_left != Some(garbage))
                || self.log_bytes()? > self.memtable_bytes() + SPARE_LOG_BYTES);
        }
        let enough =
            || self.options.deleted_bytes_min.min(self.memtable_bytes().max(ROUND_COST_BYTES));
        let is_due = || intervals >= pause.min(self.options.intervals_max);
        Ok(!ranges.is_empty() && (is_due() || self.bytes_of(&ranges) >= enough()))
    }

    /// Estimates the disk space of the entries in `ranges`: their bytes in SST files, scaled by the
    /// ratio of all data to SST data.
    fn bytes_of(&self, ranges: &Ranges) -> u64 {
        let sorted_all = u128::from(self.number(SORTED_BYTES).max(1));
        let blobs_all = u128::from(self.number(LIVE_BLOB_BYTES));
        let sorted = ranges
            .iter()
            .filter(|((space, _), _)| *space == Space::Log)
            .map(|((space, start), end)| self.sorted_bytes(*space, start, end))
            .sum::<u64>();
        let bytes = u128::from(sorted) * (sorted_all + blobs_all) / sorted_all;
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// The size of the WAL files that are not archived yet.
    fn log_bytes(&self) -> Result<u64, StorageError> {
        let path = &self.store.path;
        let files = fs::read_dir(path).map_err(|error| io_error("listing", path, error))?;
        let logs = files.flatten().filter(|file| {
            std::path::Path::new(&file.file_name())
                .extension()
                .is_some_and(|extension| extension == "log")
        });
        // RocksDB may archive a file at any time.
        Ok(logs.filter_map(|log| log.metadata().ok()).map(|log| log.len()).sum())
    }

    fn memtable_bytes(&self) -> u64 {
        [Space::State, Space::Log].map(|space| self.number_of(space, MEMTABLE_BYTES)).iter().sum()
    }

    /// The size of the log space, without known garbage.
    fn held_bytes(&self) -> u64 {
        let held =
            [MEMTABLE_BYTES, SORTED_BYTES, LIVE_BLOB_BYTES].map(|property| self.number(property));
        held.iter().sum::<u64>().saturating_sub(self.number(GARBAGE_BLOB_BYTES))
    }

    fn round(&self) -> Result<Reclaimed, StorageError> {
        let _one_at_a_time = self.round.lock();
        let written = self.memtable_bytes();
        // A flush that runs out of space would stop the store.
        let no_space = written > self.store.space_left()?;
        if std::mem::replace(&mut self.state().no_space, no_space) != no_space && no_space {
            tracing::warn!("too little space is left to write out what is in memory");
        }
        if no_space {
            return Ok(Reclaimed::default());
        }
        let held = self.held_bytes();
        let ranges = {
            let mut state = self.state();
            state.intervals = 0;
            std::mem::take(&mut state.deleted)
        };
        // The WAL holds the deleted entries too, until both memtables are flushed.
        self.store.flush()?;
        let mut done = Reclaimed::default();
        for (space, start, end) in self.spans(&ranges) {
            if self.state().stop {
                return Ok(done);
            }
            self.compact(space, Some(&start), Some(&end), BottommostLevelCompaction::Skip);
            done.compactions += 1;
        }
        let freed = held.saturating_sub(self.held_bytes());
        {
            let mut state = self.state();
            let longer = state.pause.saturating_mul(2).min(self.options.intervals_max);
            state.pause = if freed >= written { PAUSE_MIN } else { longer };
        }
        done.rewrites = self.rewrite_blobs()?;
        if done != Reclaimed::default() {
            self.delete_files()?;
        }
        Ok(done)
    }

    /// Deletes obsolete files. RocksDB does so after each job, but leaves files that were still in
    /// use to the next job, which may never come on a quiet node.
    fn delete_files(&self) -> Result<(), StorageError> {
        self.store.wait_for_jobs();
        let swept = self
            .store
            .db
            .disable_file_deletions()
            .and_then(|()| self.store.db.enable_file_deletions());
        swept.map_err(|error| self.store.failed(Operation::Write, &error))
    }

    /// The ranges that are worth a compaction, with neighbours joined.
    fn spans(&self, ranges: &Ranges) -> Vec<(Space, Bytes, Bytes)> {
        let mut spans: Vec<(Space, Bytes, Bytes)> = Vec::new();
        for ((space, start), end) in ranges {
            match spans.last_mut() {
                Some((known, _, last))
                    if known == space
                        && self.sorted_bytes(*space, last, start) <= GAP_BYTES_MAX =>
                {
                    if *last < *end {
                        *last = end.clone();
                    }
                }
                _ => spans.push((*space, start.clone(), end.clone())),
            }
        }
        spans.retain(|(space, start, end)| {
            *space == Space::Log || self.sorted_bytes(*space, start, end) >= STATE_BYTES_MIN
        });
        spans
    }

    /// Rewrites blob files, oldest first and each at most once, while that is worthwhile.
    fn rewrite_blobs(&self) -> Result<u32, StorageError> {
        let mut files_left = usize::try_from(self.number(BLOB_FILES)).unwrap_or(usize::MAX);
        let mut passes = 0;
        while files_left > 0 && !self.state().stop {
            let thresholds = Thresholds::new(&self.options, self.store.is_short()?);
            let garbage = self.number(GARBAGE_BLOB_BYTES);
            let files =
                if thresholds.may_be_worthwhile(garbage) { self.blob_files()? } else { Vec::new() };
            let count = match garbage::plan(&files, thresholds, self.store.space_left()?) {
                Plan::Rewrite(count) => count.min(files_left),
                nothing => {
                    if nothing == Plan::NoSpace {
                        tracing::warn!("too little space is left to rewrite blob files");
                    }
                    self.skip_garbage(garbage);
                    break;
                }
            };
            self.check(&files, count).inspect_err(|_| self.skip_garbage(garbage))?;
            self.rewrite_oldest(count, files.len())?;
            files_left -= count;
            passes += 1;
        }
        Ok(passes)
    }

    fn skip_garbage(&self, garbage: u64) {
        self.state().garbage_left = Some(garbage);
    }

    fn blob_files(&self) -> Result<Vec<BlobFile>, StorageError> {
        let text = self.store.db.property_value_cf(self.store.family(Space::Log), FILES);
        let text = text.map_err(|error| self.store.failed(Operation::Read, &error))?;
        Ok(garbage::parse(&text.unwrap_or_default()))
    }

    fn rewrite_oldest(&self, files: usize, of: usize) -> Result<(), StorageError> {
        let log = self.store.family(Space::Log);
        let count = |files: usize| f64::from(u32::try_from(files).unwrap_or(u32::MAX));
        // RocksDB takes a fraction and rounds down; adding 0.5 keeps it from taking one file too
        // few.
        let part = (count(files) + 0.5) / count(of).max(1.0);
        let part = part.min(1.0).to_string();
        let set = |enabled: &str| {
            let changes = [
                ("enable_blob_garbage_collection", enabled),
                ("blob_garbage_collection_age_cutoff", part.as_str()),
            ];
            let set = self.store.db.set_options_cf(log, &changes);
            set.map_err(|error| self.store.failed(Operation::Write, &error))
        };
        set("true")?;
        self.compact(Space::Log, None, None, BottommostLevelCompaction::ForceOptimized);
        set("false")
    }

    fn compact(
        &self,
        space: Space,
        start: Option<&[u8]>,
        end: Option<&[u8]>,
        bottommost: BottommostLevelCompaction,
    ) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(bottommost);
        self.store.db.compact_range_cf_opt(self.store.family(space), start, end, &options);
    }

    /// Verifies the values that a rewrite will copy. If a compaction hit a damaged one, RocksDB
    /// would reject all further writes; found here, it only postpones the rewrite until it is
    /// repaired.
    fn check(&self, files: &[BlobFile], count: usize) -> Result<(), StorageError> {
        // Check more than `count`: RocksDB rewrites a fraction of all files, and new ones may
        // appear.
        for file in files.iter().take(count + count / 2 + 2) {
            let path = self.store.path.join(format!("{:06}.blob", file.number));
            match blob_file::is_intact(&path, || !self.state().stop) {
                Ok(true) => {}
                // The damaged value may be garbage; reading all live values settles that.
                Ok(false) => return self.read_everything(),
                // The file had no live value and was deleted meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(io_error("reading", &path, error)),
            }
        }
        Ok(())
    }

    /// Reads every value of the log, which checks every checksum.
    fn read_everything(&self) -> Result<(), StorageError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let log = self.store.family(Space::Log);
        let mut iterator = self.store.db.raw_iterator_cf_opt(log, options);
        iterator.seek_to_first();
        while iterator.valid() && !self.state().stop {
            iterator.next();
        }
        iterator.status().map_err(|error| self.store.failed(Operation::Read, &error))
    }

    fn sorted_bytes(&self, space: Space, start: &[u8], end: &[u8]) -> u64 {
        if start >= end {
            return 0;
        }
        let family = self.store.family(space);
        let sizes = self.store.db.get_approximate_sizes_cf(family, &[Range::new(start, end)]);
        sizes.into_iter().sum()
    }

    /// An integer property of the log space; 0 if it is unavailable.
    fn number(&self, property: &str) -> u64 {
        self.number_of(Space::Log, property)
    }

    fn number_of(&self, space: Space, property: &str) -> u64 {
        let family = self.store.family(space);
        self.store.db.property_int_value_cf(family, property).ok().flatten().unwrap_or(0)
    }
}
