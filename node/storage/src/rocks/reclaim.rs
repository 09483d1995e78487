//! Gives the disk the space of deleted log ranges back.
//!
//! A deleted range is only a mark in the newest file. Its entries go when a compaction brings the
//! mark down to them, which on a quiet node may be never; and a blob file goes when nothing in it
//! lives, which one topic that keeps everything can prevent for ever. So a thread of its own does
//! three things, each in proportion to what it frees:
//!
//! 1. It writes out the memtables, for the write-ahead logs hold the entries too.
//! 2. It compacts the deleted ranges. That copies keys, not values.
//! 3. It rewrites the oldest blob files where that pays: `garbage` has the rule. RocksDB's own way,
//!    rewriting the oldest quarter in every compaction, would copy a growing part of ALL data with
//!    every few memtables.
//!
//! It begins within a second where more was deleted than it will write, and else after some
//! seconds, for what is in memory can't be measured; that pause doubles while rounds free less than
//! they write. On a disk that is nearly full it waits for nothing, and looks for space whether
//! or not something was deleted.
//!
//! Nothing here is needed for correctness. Marks that a process left behind are found again when
//! the store is opened.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;

use bytes::Bytes;
use rocksdb::{BottommostLevelCompaction, CompactOptions, Range, ReadOptions};

use super::failure::Operation;
use super::garbage::{self, BlobFile, Plan, Terms};
use super::options::ReclaimOptions;
use super::{Space, Store, blob_file, io_error};
use crate::{KeyRange, StorageError, keys};

/// Ranges of different groups are compacted together if no more bytes of keys lie between them:
/// one file's worth, which would be copied for either of them anyway.
const GAP_BYTES_MAX: u64 = 8 << 20;

/// Deleted ranges remembered; past it they are joined into one that spans all of them.
const RANGES_MAX: usize = 65_536;

/// Deleted ranges of small values are compacted if their files hold this much (4 MiB). What is
/// less goes with the compactions that such values bring about by being overwritten.
const STATE_BYTES_MIN: u64 = 4 << 20;

/// What is deleted is worth a round if it is as much as the memtables hold, which the round writes
/// out, and as this: the keys around it are copied (8 MiB).
const PAYS_BYTES: u64 = 8 << 20;

/// After a round that freed more than it wrote, little that is deleted waits for so many intervals.
const PAUSE_MIN: u32 = 5;

/// On a disk that is nearly full, write-ahead logs are given up where they hold so much more than
/// the memtables that need them (16 MiB).
const SPARE_LOG_BYTES: u64 = 16 << 20;

const BLOB_FILES: &str = "rocksdb.num-blob-files";
const LIVE_BLOB_BYTES: &str = "rocksdb.live-blob-file-size";
const GARBAGE_BLOB_BYTES: &str = "rocksdb.live-blob-file-garbage-size";
const SORTED_BYTES: &str = "rocksdb.total-sst-files-size";
const MEMTABLE_BYTES: &str = "rocksdb.cur-size-all-mem-tables";
/// All files of the newest version, one a line.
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
    /// Only one round at a time: they would undo each other's option changes.
    round: Mutex<()>,
}

/// Start to end, disjoint as groups are: a purge of a group begins where its last one did.
type Ranges = BTreeMap<(Space, Bytes), Bytes>;

struct State {
    deleted: Ranges,
    /// Intervals since the first of them.
    intervals: u32,
    /// Intervals for which little that is deleted waits.
    pause: u32,
    /// Garbage for which there was no room, or that is not worth it, on a disk that is nearly
    /// full: looked at again when it is another.
    garbage_left: Option<u64>,
    /// The memtables had no room on the disk.
    no_room: bool,
    stop: bool,
}

impl Reclaimer {
    pub(super) fn start(store: Arc<Store>, options: ReclaimOptions) -> Result<Self, StorageError> {
        let path = store.path.clone();
        let deleted = left_behind(&store)?;
        let state = State {
            deleted,
            intervals: 0,
            pause: PAUSE_MIN,
            garbage_left: None,
            no_room: false,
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
            .map_err(|error| io_error("starting a thread for", &path, &error))?;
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
        // Ends a compaction that is under way instead of waiting for it.
        self.shared.store.db.cancel_all_background_work(false);
        if let Some(thread) = self.thread.take() {
            // Its only way to fail is a panic, which was printed when it happened.
            let _ = thread.join();
        }
    }
}

/// The files in which an earlier process left marks of deleted ranges: of a deleted topic no later
/// purge would tell. RocksDB knows that of the newest files, where such marks are.
fn left_behind(store: &Store) -> Result<Ranges, StorageError> {
    let files = store.db.live_files().map_err(|error| store.failed(Operation::Read, &error))?;
    let log = Space::Log.column_family();
    let marked =
        files.into_iter().filter(|it| it.column_family_name == log && it.num_deletions > 0);
    let mut ranges = Ranges::new();
    for file in marked {
        let (Some(start), Some(end)) = (file.start_key, file.end_key) else { continue };
        let known = ranges.entry((Space::Log, Bytes::from(start))).or_default();
        *known = keys::after(&end).max(known.clone());
    }
    Ok(ranges)
}

impl State {
    /// One range for each space.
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
        self.state.lock().expect("no code that holds this lock can panic")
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
                // Cut off in the middle: the next start goes on.
                Err(_) if self.state().stop => return,
                Err(error) => tracing::error!(%error, "could not give back deleted space"),
            }
        }
    }

    /// Waits for one interval; `false` if the thread shall end.
    fn wait(&self) -> bool {
        let until_stopped = |state: &mut State| !state.stop;
        let waited =
            self.stopped.wait_timeout_while(self.state(), self.options.interval, until_stopped);
        let (mut state, _) = waited.expect("no code that holds this lock can panic");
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
            let pays = Terms::new(&self.options, short).may_pay(garbage);
            return Ok(!ranges.is_empty()
                || (pays && garbage_left != Some(garbage))
                || self.log_bytes()? > self.memtable_bytes() + SPARE_LOG_BYTES);
        }
        let enough = || self.options.deleted_bytes_min.min(self.memtable_bytes().max(PAYS_BYTES));
        let is_due = || intervals >= pause.min(self.options.intervals_max);
        Ok(!ranges.is_empty() && (is_due() || self.bytes_of(&ranges) >= enough()))
    }

    /// About how many bytes of entries the ranges hold on disk: their part of the sorted files,
    /// scaled up by what the blob files hold for each byte of those.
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

    /// Bytes of the write-ahead logs that memtables still need.
    fn log_bytes(&self) -> Result<u64, StorageError> {
        let path = &self.store.path;
        let files = fs::read_dir(path).map_err(|error| io_error("listing", path, &error))?;
        let logs = files.flatten().filter(|file| {
            std::path::Path::new(&file.file_name()).extension().is_some_and(|it| it == "log")
        });
        // RocksDB moves them away at any time.
        Ok(logs.filter_map(|log| log.metadata().ok()).map(|log| log.len()).sum())
    }

    fn memtable_bytes(&self) -> u64 {
        [Space::State, Space::Log].map(|space| self.number_of(space, MEMTABLE_BYTES)).iter().sum()
    }

    /// What the log holds that was not found to be deleted.
    fn held_bytes(&self) -> u64 {
        let held = [MEMTABLE_BYTES, SORTED_BYTES, LIVE_BLOB_BYTES].map(|it| self.number(it));
        held.iter().sum::<u64>().saturating_sub(self.number(GARBAGE_BLOB_BYTES))
    }

    fn round(&self) -> Result<Reclaimed, StorageError> {
        let _one_at_a_time = self.round.lock().expect("a round doesn't panic");
        let written = self.memtable_bytes();
        // A flush that finds no space stops the store.
        let no_room = written > self.store.space_left()?;
        if std::mem::replace(&mut self.state().no_room, no_room) != no_room && no_room {
            tracing::warn!("too little space is left to write out what is in memory");
        }
        if no_room {
            return Ok(Reclaimed::default());
        }
        let held = self.held_bytes();
        let ranges = {
            let mut state = self.state();
            state.intervals = 0;
            std::mem::take(&mut state.deleted)
        };
        // The write-ahead logs hold the entries too, until both memtables are on disk.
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

    /// Deletes the files that nothing refers to any more. RocksDB does so at the end of each job;
    /// but a file that another job still looked at then is left to the next job, which on a quiet
    /// node doesn't come.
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

    /// Rewrites blob files, oldest first and each at most once, while that pays.
    fn rewrite_blobs(&self) -> Result<u32, StorageError> {
        let mut files_left = usize::try_from(self.number(BLOB_FILES)).unwrap_or(usize::MAX);
        let mut passes = 0;
        while files_left > 0 && !self.state().stop {
            let terms = Terms::new(&self.options, self.store.is_short()?);
            let garbage = self.number(GARBAGE_BLOB_BYTES);
            let files = match terms.may_pay(garbage) {
                true => self.blob_files()?,
                false => Vec::new(),
            };
            let count = match garbage::plan(&files, terms, self.store.space_left()?) {
                Plan::Rewrite(count) => count.min(files_left),
                nothing => {
                    if nothing == Plan::NoRoom {
                        tracing::warn!("too little space is left to rewrite blob files");
                    }
                    self.leave(garbage);
                    break;
                }
            };
            self.check(&files, count).inspect_err(|_| self.leave(garbage))?;
            self.rewrite_oldest(count, files.len())?;
            files_left -= count;
            passes += 1;
        }
        Ok(passes)
    }

    fn leave(&self, garbage: u64) {
        self.state().garbage_left = Some(garbage);
    }

    fn blob_files(&self) -> Result<Vec<BlobFile>, StorageError> {
        let said = self.store.db.property_value_cf(self.store.family(Space::Log), FILES);
        let said = said.map_err(|error| self.store.failed(Operation::Read, &error))?;
        Ok(garbage::parse(&said.unwrap_or_default()))
    }

    fn rewrite_oldest(&self, files: usize, of: usize) -> Result<(), StorageError> {
        let log = self.store.family(Space::Log);
        let count = |files: usize| f64::from(u32::try_from(files).unwrap_or(u32::MAX));
        // RocksDB takes a part and rounds down; the half keeps it from rounding to one too few.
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

    /// Makes sure that none of the values that will be copied is damaged. Met by a compaction it
    /// would make RocksDB refuse all writes from then on. Met here it only postpones the rewriting
    /// until the entry is repaired.
    fn check(&self, files: &[BlobFile], count: usize) -> Result<(), StorageError> {
        // Some more than `count`: what is copied is a part of all files, and new ones come.
        for file in files.iter().take(count + count / 2 + 2) {
            let path = self.store.path.join(format!("{:06}.blob", file.number));
            match blob_file::is_whole(&path, || !self.state().stop) {
                Ok(true) => {}
                // What is damaged may be garbage. RocksDB knows.
                Ok(false) => return self.read_everything(),
                // Nothing in it lived any more.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(io_error("reading", &path, &error)),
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

    /// A number that RocksDB counts for the log; 0 if it doesn't.
    fn number(&self, property: &str) -> u64 {
        self.number_of(Space::Log, property)
    }

    fn number_of(&self, space: Space, property: &str) -> u64 {
        let family = self.store.family(space);
        self.store.db.property_int_value_cf(family, property).ok().flatten().unwrap_or(0)
    }
}
