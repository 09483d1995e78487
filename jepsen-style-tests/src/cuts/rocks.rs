//! Crash tests on RocksDB: kills the process between writes, and truncates the write-ahead log at
//! any byte.
//!
//! A copy of the directory, taken while the writer is paused, equals what a killed process leaves,
//! because the kernel has every write. A truncated log equals what a power cut leaves on a file
//! system that extends a file only after writing its data. Writes before the truncation point must
//! survive, and later ones must not be partially visible.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use node::storage::log_writer::LogWriter;
use node::storage::rocks::{RocksEngine, RocksOptions};
use node::storage::{
    Durability, Engine, KeyRange, KeyValue, ScanLimit, Space, StorageError, WriteBatch,
};
use parking_lot::Mutex;

use super::workload::{Journal, JournalEntry};
use super::{Journals, Report, Workload, on_one_thread};

/// Processes killed in one workload.
const KILLS: u64 = 6;

/// Wraps RocksDB to count its writes, and copies its directory after the writes in `copy_at`.
struct Watched {
    engine: RocksEngine,
    directory: PathBuf,
    images: PathBuf,
    writes: Arc<AtomicU64>,
    copy_at: Vec<u64>,
    journals: Journals,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// For each copy, the write count and the journals at that time.
    copies: Vec<(u64, Vec<Vec<JournalEntry>>)>,
    /// The length of the write-ahead log after each write.
    log_lengths: Vec<u64>,
    failed: Option<io::Error>,
}

impl Watched {
    /// Runs on the writer's thread, so no write is in progress or being acknowledged.
    fn inspect(&self, writes: u64) {
        let mut seen = self.seen.lock();
        let length = newest_log(&self.directory).and_then(|log| Ok(fs::metadata(log)?.len()));
        match length {
            Ok(length) => seen.log_lengths.push(length),
            Err(error) => seen.failed = Some(error),
        }
        if self.copy_at.contains(&writes) {
            // Copy the journals BEFORE the directory, which may lack steps acknowledged later.
            let records = self.journals.iter().map(Journal::copy).collect();
            let copied = copy_directory(&self.directory, &self.images.join(writes.to_string()));
            match copied {
                Ok(()) => seen.copies.push((writes, records)),
                Err(error) => seen.failed = Some(error),
            }
        }
    }
}

impl Engine for Watched {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<bytes::Bytes>, StorageError> {
        self.engine.get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        self.engine.scan(space, range, limit)
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        self.engine.last_before(space, range)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        self.engine.write(batch, durability)?;
        let writes = self.writes.fetch_add(1, Ordering::SeqCst) + 1;
        self.inspect(writes);
        Ok(())
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        self.engine.bytes_used()
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.engine.space_left()
    }
}

/// Runs `workload` on RocksDB, kills it at some writes, and cuts its log at `cuts` drawn bytes.
pub(super) fn cut(
    workload: &Workload,
    seed: u64,
    cuts: usize,
    report: &mut Report,
) -> io::Result<()> {
    let root = tempfile::tempdir()?;
    let mut rng = fastrand::Rng::with_seed(seed);
    // Requests are batched, so there are fewer writes than operations.
    let spread = (workload.operations() / 4).max(2);
    let copy_at: Vec<u64> = (0..KILLS).map(|_| rng.u64(1..spread)).collect();
    let run = match run_once(workload, root.path(), copy_at) {
        Ok(run) => run,
        Err(RunError::Io(error)) => return Err(error),
        Err(RunError::Storage(error)) => {
            report.violated(format!("seed {seed}, RocksDB: {error}"));
            return Ok(());
        }
    };
    for (writes, records) in &run.copies {
        report.rocks_kills += 1;
        let image = root.path().join("images").join(writes.to_string());
        if let Err(what) = check(workload, &image, records, *writes) {
            report.violated(format!("seed {seed}, RocksDB killed after write {writes}: {what}"));
        }
    }
    for number in 0..cuts {
        report.rocks_log_cuts += 1;
        let image = root.path().join("cut").join(number.to_string());
        copy_directory(&root.path().join("last"), &image)?;
        let log = newest_log(&image)?;
        let length = fs::metadata(&log)?.len();
        let length = rng.u64(..=length);
        fs::OpenOptions::new().write(true).open(&log)?.set_len(length)?;
        // With its marker of the synced length, the store would refuse to open. This test needs it
        // to recover everything before an arbitrary truncation point.
        fs::remove_file(image.join("SYNCED"))?;
        let whole = run.log_lengths.iter().take_while(|end| **end <= length).count();
        let writes = u64::try_from(whole).expect("a usize fits 64 bits");
        if let Err(what) = check(workload, &image, &run.records, writes) {
            report.violated(format!("seed {seed}, RocksDB's log cut at byte {length}: {what}"));
        }
        fs::remove_dir_all(&image)?;
    }
    Ok(())
}

struct Run {
    copies: Vec<(u64, Vec<Vec<JournalEntry>>)>,
    log_lengths: Vec<u64>,
    records: Vec<Vec<JournalEntry>>,
}

enum RunError {
    Io(io::Error),
    Storage(StorageError),
}

impl From<io::Error> for RunError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<StorageError> for RunError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

fn run_once(workload: &Workload, root: &Path, copy_at: Vec<u64>) -> Result<Run, RunError> {
    let directory = root.join("live");
    let images = root.join("images");
    fs::create_dir_all(&images)?;
    let journals = workload.journals();
    let writes = Arc::new(AtomicU64::new(0));
    let watched = Arc::new(Watched {
        engine: RocksEngine::open(&directory, RocksOptions::default())?,
        directory: directory.clone(),
        images,
        writes: writes.clone(),
        copy_at,
        journals: journals.clone(),
        seen: Mutex::default(),
    });
    let writer = LogWriter::on_thread(watched.clone())?;
    on_one_thread(workload.run(watched.clone(), writer, &journals, &writes));
    // Copy while the store is open, because a clean shutdown would change the files.
    copy_directory(&directory, &root.join("last"))?;
    let seen = std::mem::take(&mut *watched.seen.lock());
    if let Some(error) = seen.failed {
        return Err(error.into());
    }
    let records = journals.iter().map(Journal::copy).collect();
    Ok(Run { copies: seen.copies, log_lengths: seen.log_lengths, records })
}

fn check(
    workload: &Workload,
    image: &Path,
    records: &[Vec<JournalEntry>],
    writes: u64,
) -> Result<(), String> {
    let engine = RocksEngine::open(image, RocksOptions::default());
    let engine: Arc<dyn Engine> = Arc::new(engine.map_err(|error| error.to_string())?);
    on_one_thread(workload.check(engine, records, writes))
}

fn newest_log(directory: &Path) -> io::Result<PathBuf> {
    let mut logs = Vec::new();
    for file in fs::read_dir(directory)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            logs.push(path);
        }
    }
    logs.into_iter().max().ok_or_else(|| io::Error::other("RocksDB has no write-ahead log"))
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        // Skip the only subdirectory, which holds obsolete logs.
        if file.file_type()?.is_file() {
            fs::copy(file.path(), to.join(file.file_name()))?;
        }
    }
    Ok(())
}
