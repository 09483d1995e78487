//! Locks a store's directory against a second process before any file is touched.
//!
//! RocksDB's own lock comes too late: before it is taken, RocksDB rotates its info logs and this
//! crate examines the write-ahead log. On a store that is in use, both can fail as if it were
//! damaged.

use std::fs::{File, TryLockError};
use std::path::Path;

use crate::StorageError;
use crate::error::io_error;

/// An advisory lock on the directory itself, so no lock file is needed.
pub(super) struct DirectoryLock(File);

impl DirectoryLock {
    pub(super) fn take(path: &Path) -> Result<Self, StorageError> {
        let directory = File::open(path).map_err(|error| io_error("opening", path, error))?;
        match directory.try_lock() {
            Err(TryLockError::WouldBlock) => Err(StorageError::InUse { path: path.to_owned() }),
            // Where a file system can't lock directories, RocksDB's lock still holds.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Self(directory)),
        }
    }
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly, because a child process that is just starting shares the descriptor.
    fn drop(&mut self) {
        drop(self.0.unlock());
    }
}
