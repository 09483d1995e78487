//! Checks the files of a store's directory before RocksDB opens it.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use super::torn::MARKER_FILE;
use super::{io_error, wal_archive};
use crate::StorageError;
use crate::error::ADVICE_STORE;
use crate::segments::Directory;

/// A directory with any of these files contains data.
const DATA_FILE_EXTENSIONS: [&str; 3] = ["sst", "blob", "log"];

/// The file that RocksDB opens first. Without it, RocksDB would create an empty store over the old.
const CURRENT_FILE: &str = "CURRENT";

/// The state of a store's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreFiles {
    /// A normal store, or no store yet.
    Ordinary,
    /// The store has no write-ahead log file, but has lost no write with it. One of these holds:
    ///
    /// - Its very first opening was interrupted, so it was never written to.
    /// - It has segments, so its log was empty.
    /// - RocksDB had just flushed the old log and moved it to the archive. On btrfs it does not
    ///   sync the directory for the new log, so a power cut may keep the move and lose that file.
    NeedsEmptyLog,
}

pub(super) fn has_store(path: &Path) -> bool {
    path.join(CURRENT_FILE).is_file()
}

/// Classifies the directory of a store.
///
/// # Errors
/// [`StorageError::Damaged`] if there are data files but no [`CURRENT_FILE`].
pub(super) fn classify(path: &Path) -> Result<StoreFiles, StorageError> {
    let failed = |error: io::Error| io_error("listing", path, error);
    let files = match fs::read_dir(path) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(StoreFiles::Ordinary),
        Err(error) => return Err(failed(error)),
    };
    let mut has_current = false;
    let mut has_marker = false;
    let mut data_file = None;
    let mut has_wal = false;
    for file in files {
        let name = file.map_err(failed)?.file_name();
        has_current |= name == CURRENT_FILE;
        // The sync marker is created after a store is opened and BEFORE its first write.
        has_marker |= name == MARKER_FILE;
        let extension = Path::new(&name).extension().and_then(OsStr::to_str);
        has_wal |= extension == Some("log");
        if extension.is_some_and(|extension| DATA_FILE_EXTENSIONS.contains(&extension)) {
            data_file = Some(name);
        }
    }
    match data_file {
        Some(name) if !has_current => Err(StorageError::Damaged {
            what: format!("{} has {} but no {CURRENT_FILE}", path.display(), name.display()),
            advice: ADVICE_STORE,
        }),
        None if has_current && !has_marker => Ok(StoreFiles::NeedsEmptyLog),
        _ if has_current
            && !has_wal
            && (Directory::exists_in(path) || wal_archive::has_any(path)) =>
        {
            Ok(StoreFiles::NeedsEmptyLog)
        }
        _ => Ok(StoreFiles::Ordinary),
    }
}
