//! Keeps a second process out of a store before it touches any file.
//!
//! RocksDB's own lock comes too late for that. RocksDB renames and deletes its info logs first, and
//! we examine the write-ahead log first. In a store that is in use, both can fail as if it were
//! damaged.

use std::fs::{File, TryLockError};
use std::path::Path;

use crate::StorageError;
use crate::error::io_error;

/// A lock on the directory itself, so a store has no file for it.
pub(super) struct DirectoryLock(File);

impl DirectoryLock {
    pub(super) fn take(path: &Path) -> Result<Self, StorageError> {
        let directory = File::open(path).map_err(|error| io_error("opening", path, &error))?;
        match directory.try_lock() {
            Err(TryLockError::WouldBlock) => Err(StorageError::InUse { path: path.to_owned() }),
            // Where a file system can't lock directories, RocksDB's lock still holds.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Self(directory)),
        }
    }
}

impl Drop for DirectoryLock {
    /// Closing is not enough: a child process that is just starting has a copy of the descriptor.
    fn drop(&mut self) {
        drop(self.0.unlock());
    }
}
