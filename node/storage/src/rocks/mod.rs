//! The rows of a real node: one RocksDB with two column families.
//!
//! Until the store has segments, RocksDB has all of it and a write-ahead log of its own, and keeps
//! entries of 512 bytes and more in blob files, so that compaction moves only their keys.
//!
//! A store that doesn't open cleanly is not repaired: the disk counts as lost and the node
//! comes back as a new replica. Settings are in `options`, giving back the space of deleted ranges
//! in `reclaim` and `garbage`, that of spent write-ahead logs in `spent`, the meaning of errors in
//! `failure`, what the files of a directory say in `files`, what may be missing at the end of the
//! write-ahead log in `torn`, how that is read in `wal`, and who may open a store in `lock`.

mod blob_file;
mod failure;
mod files;
mod garbage;
mod lock;
mod options;
mod reclaim;
mod spent;
#[cfg(test)]
mod tests;
mod torn;
mod wal;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;
use rocksdb::{
    ColumnFamily, DB, DBRawIterator, FlushOptions, ReadOptions, WaitForCompactOptions, WriteOptions,
};

use self::failure::{Operation, translate};
use self::files::StoreFiles;
use self::lock::DirectoryLock;
use self::options::Opening;
pub use self::options::{ReclaimOptions, RocksOptions, StorageConfig};
pub use self::reclaim::Reclaimed;
use self::reclaim::Reclaimer;
use self::spent::SpentLogs;
use self::torn::{LogEnd, SyncedNote};
use super::error::{ADVICE_STORE, io_error};
use super::{
    Durability, Engine, KeyRange, KeyValue, Rows, ScanLimit, Space, StorageError, Write, WriteBatch,
};

/// A file that is there for a moment while a store is opened.
const DIRECT_IO_PROBE: &str = "direct-io-probe";

/// How long the jobs of RocksDB are waited for: ten seconds.
const JOBS_WAIT_MICROS_MAX: u64 = 10_000_000;

/// An open store. Dropping it closes it and stops its threads; nothing is lost by that.
pub struct RocksEngine {
    store: Arc<Store>,
    reclaimer: Reclaimer,
    /// Only to be dropped.
    _spent: SpentLogs,
    /// Invariant: the last field, so that it is dropped when the database is closed.
    open: Arc<()>,
}

/// The part that the reclaimer's thread uses too.
struct Store {
    db: DB,
    path: PathBuf,
    /// Held during each write, so that what is noted is what was synced.
    synced: Mutex<SyncedNote>,
    /// See [`RocksEngine::keep_free`].
    free_bytes_wanted: AtomicU64,
    /// Until [`Rows::give_up_log`].
    has_log: AtomicBool,
    /// Invariant: after `db`, so that it is held until the database is closed.
    _lock: DirectoryLock,
}

impl RocksEngine {
    /// Opens the store in the directory `path`, or begins one if there is none.
    ///
    /// Errors: [`StorageError::InUse`] while another process has it open,
    /// [`StorageError::Damaged`] if it doesn't open cleanly.
    pub fn open(path: &Path, options: RocksOptions) -> Result<Self, StorageError> {
        fs::create_dir_all(path).map_err(|error| io_error("creating", path, &error))?;
        let lock = DirectoryLock::take(path)?;
        let db = Self::open_database(path, options, files::look(path)?)?;
        let found = db.latest_sequence_number();
        if let Some(synced) = torn::read_note(path).filter(|synced| found < *synced) {
            let path = path.display();
            return Err(StorageError::Damaged {
                what: format!("{path} was synced up to write {synced} and ends at {found}"),
                advice: ADVICE_STORE,
            });
        }
        // The directory's own entry in its parent must survive a power cut like its content does.
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            let synced = fs::File::open(parent).and_then(|parent| parent.sync_all());
            synced.map_err(|error| io_error("syncing", parent, &error))?;
        }
        let synced = SyncedNote::open(path, found);
        let synced = synced.map_err(|error| io_error("noting what is synced in", path, &error))?;
        let store = Arc::new(Store {
            db,
            path: path.to_owned(),
            synced: Mutex::new(synced),
            free_bytes_wanted: AtomicU64::new(0),
            has_log: AtomicBool::new(true),
            _lock: lock,
        });
        let reclaimer = Reclaimer::start(Arc::clone(&store), options.reclaim)?;
        let spent = SpentLogs::start(store.clone())?;
        Ok(Self { store, reclaimer, _spent: spent, open: Arc::new(()) })
    }

    /// Opens the database; if it doesn't open because a power cut left a gap in what was never
    /// synced, without what follows the gap.
    fn open_database(
        path: &Path,
        options: RocksOptions,
        files: StoreFiles,
    ) -> Result<DB, StorageError> {
        let direct = supports_direct_io(path);
        if !direct {
            tracing::info!(path = %path.display(), "no direct I/O here: writing costs more");
        }
        let open = |begun| {
            let database = options.database(Opening { direct, begun });
            DB::open_cf_descriptors(&database, path, options.column_families())
                .map_err(|error| translate(Operation::Open, path, error.as_ref()))
        };
        if files == StoreFiles::NeedsEmptyLog {
            // Makes a file of the log, without which RocksDB takes the store for damaged.
            drop(open(false)?);
        }
        let hidden = torn::may_hide_a_gap(path).map_err(|error| log_error(path, &error))?;
        if hidden && let LogEnd::Lost { log } = cut_off(path)? {
            return Err(StorageError::Damaged {
                what: format!("{} lacks its end, and what follows was synced", log.display()),
                advice: ADVICE_STORE,
            });
        }
        match open(true) {
            Err(damaged @ StorageError::Damaged { .. }) => match cut_off(path)? {
                LogEnd::CutOff { .. } => open(true),
                LogEnd::WithoutGap | LogEnd::Lost { .. } => Err(damaged),
            },
            opened => opened,
        }
    }

    /// Has an owner until the database is closed. The engine's own last owner is gone before that,
    /// since closing takes a while.
    pub fn until_closed(&self) -> Weak<()> {
        Arc::downgrade(&self.open)
    }

    /// While the disk has less left than so many bytes, space that can be given back is given back
    /// whatever it costs. Without this call it never costs more than it frees.
    pub fn keep_free(&self, bytes: u64) {
        self.store.free_bytes_wanted.store(bytes, Ordering::Relaxed);
    }

    /// Until the flushes that RocksDB has begun by itself are done.
    #[cfg(test)]
    pub(super) fn wait_for_jobs(&self) {
        self.store.wait_for_jobs();
    }

    /// Gives back the space of all ranges deleted so far, at once instead of in the background.
    /// Takes as long as copying the keys around them, and the live values if half is garbage.
    pub fn reclaim_now(&self) -> Result<Reclaimed, StorageError> {
        self.reclaimer.reclaim_now()
    }
}

impl Engine for RocksEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let found = self.store.db.get_pinned_cf(self.store.family(space), key);
        let found = found.map_err(|error| self.store.failed(Operation::Read, &error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let mut iterator = self.store.iterator(space, range);
        iterator.seek(&range.start);
        let mut pairs = Vec::new();
        let mut bytes = 0;
        while let Some((key, value)) = iterator.item() {
            bytes += key.len() + value.len();
            if !pairs.is_empty() && (pairs.len() >= limit.items || bytes > limit.bytes) {
                return Ok(pairs);
            }
            pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            if pairs.len() >= limit.items {
                return Ok(pairs);
            }
            iterator.next();
        }
        // An iterator that met a damaged block looks as if it had reached the end.
        iterator.status().map_err(|error| self.store.failed(Operation::Read, &error))?;
        Ok(pairs)
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        if range.is_empty() {
            return Ok(None);
        }
        let mut iterator = self.store.iterator(space, range);
        iterator.seek_to_last();
        let last = iterator
            .item()
            .map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        iterator.status().map_err(|error| self.store.failed(Operation::Read, &error))?;
        Ok(last)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        let synced = durability == Durability::Synced;
        let has_log = self.store.has_log.load(Ordering::SeqCst);
        assert!(has_log || !synced, "rows without a log can't be synced, only flushed");
        let note = self.store.synced.lock().unwrap_or_else(PoisonError::into_inner);
        let written = if batch.is_empty() {
            if synced { self.store.db.flush_wal(true) } else { Ok(()) }
        } else {
            let mut options = WriteOptions::default();
            options.set_sync(synced);
            options.disable_wal(!has_log);
            self.store.db.write_opt(self.store.to_rocksdb(&batch), &options)
        };
        written.map_err(|error| self.store.failed(Operation::Write, &error))?;
        if synced {
            note.set(self.store.db.latest_sequence_number());
        }
        drop(note);
        for write in batch.writes() {
            if let Write::DeleteRange { space, range } = write {
                self.reclaimer.deleted(*space, range);
            }
        }
        Ok(())
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        let path = &self.store.path;
        let failed = |error| io_error("listing", path, &error);
        let mut bytes = 0;
        for file in fs::read_dir(path).map_err(failed)? {
            match file.and_then(|file| file.metadata()) {
                Ok(metadata) => bytes += allocated_bytes(&metadata),
                // RocksDB deletes files at any time.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(failed(error)),
            }
        }
        Ok(bytes)
    }

    /// With what is coming from spent write-ahead logs.
    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        let wanted = self.store.free_bytes_wanted.load(Ordering::Relaxed);
        let coming = spent::bytes_coming(&self.store.path, wanted);
        Ok(Some(self.store.space_left()?.saturating_add(coming)))
    }

    fn space_total(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.store.path).ok()?;
        Some(disk.f_blocks.saturating_mul(disk.f_frsize))
    }
}

impl Rows for RocksEngine {
    fn give_up_log(&self) {
        self.store.has_log.store(false, Ordering::SeqCst);
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }
}

impl Store {
    /// Writes out both memtables as one. Invariant: none is ever flushed alone, which RocksDB would
    /// do if asked: without a log, a crash would then leave half of each write.
    fn flush(&self) -> Result<(), StorageError> {
        let families = [Space::State, Space::Log].map(|space| self.family(space));
        let flushed = self.db.flush_cfs_opt(&families, &FlushOptions::default());
        flushed.map_err(|error| self.failed(Operation::Write, &error))
    }

    fn wait_for_jobs(&self) {
        let mut options = WaitForCompactOptions::default();
        options.set_timeout(JOBS_WAIT_MICROS_MAX);
        // On a busy node there always is a next job: no need to wait for the last one.
        let _ = self.db.wait_for_compact(&options);
    }

    fn family(&self, space: Space) -> &ColumnFamily {
        self.db.cf_handle(space.column_family()).expect("open creates both column families")
    }

    fn failed(&self, operation: Operation, error: &rocksdb::Error) -> StorageError {
        translate(operation, &self.path, error.as_ref())
    }

    /// Without bounds an iterator would run on into the next group.
    fn iterator(&self, space: Space, range: &KeyRange) -> DBRawIterator<'_> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(range.start.as_ref());
        options.set_iterate_upper_bound(range.end.as_ref());
        self.db.raw_iterator_cf_opt(self.family(space), options)
    }

    fn to_rocksdb(&self, batch: &WriteBatch) -> rocksdb::WriteBatch {
        let mut converted = rocksdb::WriteBatch::with_capacity_bytes(batch.bytes());
        for write in batch.writes() {
            match write {
                Write::Put { space, key, value } => {
                    converted.put_cf(self.family(*space), key, value);
                }
                Write::Delete { space, key } => converted.delete_cf(self.family(*space), key),
                Write::DeleteRange { space, range } => {
                    converted.delete_range_cf(self.family(*space), &range.start, &range.end);
                }
            }
        }
        converted
    }

    fn space_left(&self) -> Result<u64, StorageError> {
        let disk = rustix::fs::statvfs(&self.path)
            .map_err(|error| io_error("asking for the space of", &self.path, &error.into()))?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Whether the disk has less left than is wanted.
    fn is_short(&self) -> Result<bool, StorageError> {
        Ok(self.space_left()? < self.free_bytes_wanted.load(Ordering::Relaxed))
    }
}

fn cut_off(path: &Path) -> Result<LogEnd, StorageError> {
    let end = torn::cut_off(path).map_err(|error| log_error(path, &error))?;
    if let LogEnd::CutOff { log, at, bytes } = &end {
        let log = log.display();
        tracing::warn!(%log, at, bytes, "cut off what a power cut left of writes never synced");
    }
    Ok(end)
}

fn log_error(path: &Path, error: &std::io::Error) -> StorageError {
    io_error("looking for the end of the write-ahead log in", path, error)
}

fn allocated_bytes(metadata: &fs::Metadata) -> u64 {
    use std::os::unix::fs::MetadataExt;
    // As in stat(2), whatever the block size of the file system.
    const STAT_BLOCK_BYTES: u64 = 512;
    if metadata.is_file() { metadata.blocks() * STAT_BLOCK_BYTES } else { 0 }
}

/// Whether files in `path` can be written past the page cache. Asked of the file system itself,
/// by a file that is taken away again.
fn supports_direct_io(path: &Path) -> bool {
    use rustix::fs::{Mode, OFlags};
    let probe = path.join(DIRECT_IO_PROBE);
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let opened = rustix::fs::open(&probe, flags, Mode::RUSR | Mode::WUSR);
    // Left behind it would harm nothing.
    let _ = fs::remove_file(&probe);
    opened.is_ok()
}
