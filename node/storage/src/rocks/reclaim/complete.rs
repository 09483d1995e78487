//! A complete compaction of the log space, for a sweep. It runs whatever it frees.

use rocksdb::BottommostLevelCompaction;

use super::{GARBAGE_BLOB_BYTES, Reclaimer};
use crate::error::io_error;
use crate::rocks::wal_archive::clean_archive;
use crate::{Space, StorageError};

impl Reclaimer {
    /// See [`Rows::drop_deleted`](crate::Rows::drop_deleted).
    pub(in crate::rocks) fn drop_deleted(&self) -> Result<(), StorageError> {
        let shared = &self.shared;
        let _one_at_a_time = shared.round.lock();
        // A compaction that runs out of space, or meets damage, would stop the store.
        if shared.held_bytes() + shared.memtable_bytes() > shared.store.space_left()? {
            let what = "too little space is left to rewrite RocksDB's files".to_owned();
            return Err(StorageError::Io { what, source: None });
        }
        shared.read_everything()?;
        shared.store.flush()?;
        shared.compact(Space::Log, None, None, BottommostLevelCompaction::ForceOptimized);
        if shared.number(GARBAGE_BLOB_BYTES) > 0 {
            shared.rewrite_oldest(1, 1)?;
        }
        // A compaction returns no error, but a store in which one has failed takes no flush.
        shared.store.flush()?;
        shared.delete_files()?;
        let path = &shared.store.path;
        clean_archive(path, |_| true)
            .map_err(|error| io_error("emptying the archive of", path, error))
    }
}
