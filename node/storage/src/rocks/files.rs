//! What the files in a directory say about the store that is there, before it is opened.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use super::torn::NOTE_FILE;
use super::{io_error, spent};
use crate::StorageError;
use crate::error::ADVICE_STORE;
use crate::segments::Directory;

/// Files of these kinds hold data; a directory that has them has a store.
const DATA_FILE_EXTENSIONS: [&str; 3] = ["sst", "blob", "log"];

/// The file that RocksDB opens first. Without it, it would begin an empty store over the old one.
const FIRST_FILE: &str = "CURRENT";

/// What is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreFiles {
    /// A store, or nothing.
    Ordinary,
    /// A store without a write-ahead log that has lost no write with it. One of these holds:
    ///
    /// - Its very first opening was interrupted, so it was never written to.
    /// - It has segments, so its log was empty.
    /// - RocksDB had just flushed the old log and moved it to the archive. On btrfs it does not
    ///   sync the directory for the new log, so a power cut may keep the move and lose that file.
    NeedsEmptyLog,
}

/// Looks at the directory of a store.
///
/// # Errors
/// [`StorageError::Damaged`] for data without the first file: that is no empty store.
pub(super) fn look(path: &Path) -> Result<StoreFiles, StorageError> {
    let failed = |error: io::Error| io_error("listing", path, &error);
    let files = match fs::read_dir(path) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(StoreFiles::Ordinary),
        Err(error) => return Err(failed(error)),
    };
    let (mut has_first, mut has_note, mut data_file) = (false, false, None);
    let mut has_log = false;
    for file in files {
        let name = file.map_err(failed)?.file_name();
        has_first |= name == FIRST_FILE;
        // It is made when a store was opened, BEFORE anything is written to it.
        has_note |= name == NOTE_FILE;
        let extension = Path::new(&name).extension().and_then(OsStr::to_str);
        has_log |= extension == Some("log");
        if extension.is_some_and(|extension| DATA_FILE_EXTENSIONS.contains(&extension)) {
            data_file = Some(name);
        }
    }
    match data_file {
        Some(name) if !has_first => Err(StorageError::Damaged {
            what: format!("{} has {} but no {FIRST_FILE}", path.display(), name.display()),
            advice: ADVICE_STORE,
        }),
        None if has_first && !has_note => Ok(StoreFiles::NeedsEmptyLog),
        _ if has_first && !has_log && (Directory::exists_in(path) || spent::has_any(path)) => {
            Ok(StoreFiles::NeedsEmptyLog)
        }
        _ => Ok(StoreFiles::Ordinary),
    }
}
