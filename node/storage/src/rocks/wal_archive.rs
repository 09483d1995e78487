//! Frees the space of obsolete write-ahead log (WAL) files gradually.
//!
//! An obsolete WAL file has about 50 MB. On a file system mounted with `discard`, deleting it keeps
//! the disk busy for a tenth of a second and stalls every sync of the active log. So RocksDB only
//! moves obsolete files to its archive, where a thread truncates them in small steps with pauses.
//!
//! The space of deleted entries is freed by `reclaim`.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::time::Instant;

use super::{Store, io_error};
use crate::StorageError;

/// The subdirectory to which RocksDB moves obsolete WAL files.
const ARCHIVE: &str = "archive";

/// RocksDB itself deletes an archived file that is still there after a day.
pub(super) const ARCHIVED_S_MAX: u64 = 24 * 60 * 60;

/// How often the archive is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes truncated in one step, which takes a few milliseconds on a slow disk.
const STEP_BYTES: u64 = 2 << 20;

/// The pause after a step, as a multiple of the step's duration, which leaves the disk to others.
const PAUSE_FACTOR: u32 = 4;

/// Above this backlog, or on a nearly full disk, the steps run without pauses.
const WAITING_BYTES_MAX: u64 = 512 << 20;

/// Space that is about to be freed counts as free only up to the free-space target divided by this.
const BEING_FREED_DIVISOR: u64 = 8;

/// Owns the thread, and stops it when dropped. Remaining files are removed after the next start.
pub(super) struct ArchiveCleaner {
    stop: Arc<Stop>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Stop {
    requested: Mutex<bool>,
    wake: Condvar,
}

impl ArchiveCleaner {
    pub(super) fn start(store: Arc<Store>) -> Result<Self, StorageError> {
        let stop = Arc::<Stop>::default();
        let path = store.path.clone();
        let thread = std::thread::Builder::new()
            .name("quipu-spent".to_owned())
            .spawn({
                let stop = Arc::clone(&stop);
                move || run(&store, &stop)
            })
            .map_err(|error| io_error("starting a thread for", &path, error))?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for ArchiveCleaner {
    fn drop(&mut self) {
        *self.stop.requested() = true;
        self.stop.wake.notify_all();
        if let Some(thread) = self.thread.take() {
            // Joining fails only after a panic, which was already printed.
            let _ = thread.join();
        }
    }
}

impl Stop {
    fn requested(&self) -> MutexGuard<'_, bool> {
        self.requested.lock()
    }

    /// Sleeps for `time`; `false` if the thread must exit.
    fn pause(&self, time: Duration) -> bool {
        let mut requested = self.requested();
        self.wake.wait_while_for(&mut requested, |requested| !*requested, time);
        !*requested
    }
}

/// Returns the bytes that WAL files will release within seconds: the archived ones, and all others
/// except the newest, since their memtables are being flushed. The result is capped at a fraction
/// of the `wanted` free bytes, because the space is not available yet.
pub(super) fn bytes_being_freed(directory: &Path, wanted: u64) -> u64 {
    // Files that can't be listed do not count.
    let archive_cleaner = logs_in(&directory.join(ARCHIVE)).unwrap_or_default();
    let mut needed = logs_in(directory).unwrap_or_default();
    // The names are increasing numbers of six or more digits.
    needed.sort_by_key(|(path, _)| (path.as_os_str().len(), path.clone()));
    needed.pop();
    let bytes = archive_cleaner.iter().chain(&needed).map(|(_, bytes)| bytes);
    bytes.sum::<u64>().min(wanted / BEING_FREED_DIVISOR)
}

/// Whether the store in `directory` has an archived WAL file. One is removed only AFTER a sync of
/// the directory, which makes the name of its successor durable.
pub(super) fn has_any(directory: &Path) -> bool {
    logs_in(&directory.join(ARCHIVE)).is_ok_and(|logs| !logs.is_empty())
}

fn run(store: &Store, stop: &Stop) {
    let pause = |time| match store.is_short() {
        Ok(true) => stop.pause(Duration::ZERO),
        _ => stop.pause(time),
    };
    while stop.pause(POLL_INTERVAL) {
        if let Err(error) = clean_archive(&store.path, pause) {
            tracing::warn!(%error, "a spent write-ahead log takes space for longer");
        }
    }
}

/// Truncates and removes all archived files. `pause` returns whether to continue. A failure on one
/// file does not stop the others; the last error is returned.
pub(super) fn clean_archive(
    directory: &Path,
    mut pause: impl FnMut(Duration) -> bool,
) -> io::Result<()> {
    let archive = directory.join(ARCHIVE);
    let logs = logs_in(&archive)?;
    if logs.is_empty() {
        return Ok(());
    }
    // Sync the move BEFORE truncating, or a power cut could restore a truncated file as a live WAL.
    File::open(&archive)?.sync_all()?;
    File::open(directory)?.sync_all()?;
    let mut waiting_bytes: u64 = logs.iter().map(|(_, bytes)| bytes).sum();
    let mut outcome = Ok(());
    for (path, bytes) in logs {
        waiting_bytes -= bytes;
        match truncate(&path, bytes, waiting_bytes, &mut pause) {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Truncates one file step by step and removes it. Returns whether to continue with the next.
fn truncate(
    path: &Path,
    mut bytes: u64,
    others_bytes: u64,
    pause: &mut impl FnMut(Duration) -> bool,
) -> io::Result<bool> {
    let log = OpenOptions::new().write(true).open(path)?;
    while bytes > 0 {
        let started = Instant::now();
        bytes = bytes.saturating_sub(STEP_BYTES);
        log.set_len(bytes)?;
        let time = if others_bytes + bytes > WAITING_BYTES_MAX {
            Duration::ZERO
        } else {
            started.elapsed() * PAUSE_FACTOR
        };
        if !pause(time) {
            return Ok(false);
        }
    }
    fs::remove_file(path)?;
    Ok(true)
}

/// The WAL files in `directory` with their sizes, unordered.
fn logs_in(directory: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let files = match fs::read_dir(directory) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut logs = Vec::new();
    for file in files {
        let file = file?;
        let path = file.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            match file.metadata() {
                Ok(metadata) => logs.push((path, metadata.len())),
                // The file was moved or removed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(logs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_with_log(bytes: u64) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let archive = directory.path().join(ARCHIVE);
        fs::create_dir(&archive).unwrap();
        let log = archive.join("000004.log");
        File::create(&log).unwrap().set_len(bytes).unwrap();
        (directory, log)
    }

    #[test]
    fn an_archived_log_is_truncated_in_steps_with_pauses() {
        let (directory, log) = store_with_log(2 * STEP_BYTES + 1);
        let mut sizes = Vec::new();
        let size = || fs::metadata(&log).unwrap().len();
        clean_archive(directory.path(), |_| {
            sizes.push(size());
            true
        })
        .unwrap();
        assert_eq!(sizes, [STEP_BYTES + 1, 1, 0]);
        assert!(!log.exists());
    }

    #[test]
    fn all_logs_but_the_newest_count_as_being_freed_up_to_a_cap() {
        let (directory, _) = store_with_log(1_000);
        for (name, bytes) in [("999999.log", 200), ("1000000.log", 5_000)] {
            File::create(directory.path().join(name)).unwrap().set_len(bytes).unwrap();
        }
        assert_eq!(bytes_being_freed(directory.path(), 16_000), 1_200);
        assert_eq!(bytes_being_freed(directory.path(), 4_000), 500);
        assert_eq!(bytes_being_freed(&directory.path().join("none"), 4_000), 0);
    }

    #[test]
    fn a_log_that_can_not_be_removed_blocks_no_other() {
        let (directory, log) = store_with_log(1);
        let archive = directory.path().join(ARCHIVE);
        for name in ["000001.log", "000009.log"] {
            fs::create_dir(archive.join(name)).unwrap();
        }
        clean_archive(directory.path(), |_| true).unwrap_err();
        assert!(!log.exists());
    }

    #[test]
    fn an_interrupted_cleanup_resumes_after_a_restart() {
        let (directory, log) = store_with_log(3 * STEP_BYTES);
        clean_archive(directory.path(), |_| false).unwrap();
        assert_eq!(fs::metadata(&log).unwrap().len(), 2 * STEP_BYTES);
        clean_archive(directory.path(), |_| true).unwrap();
        assert!(!log.exists());
    }

    #[test]
    fn a_store_without_an_archive_has_nothing_to_give_back() {
        let directory = tempfile::tempdir().unwrap();
        clean_archive(directory.path(), |_| panic!("there is nothing to rest from")).unwrap();
    }
}
