//! Reads and writes rows: the key-value pairs of [`Space::State`], such as Raft votes, indexes and
//! checkpoints. The [`sealed`] envelope adds a checksum and a format version to each value, so a
//! corrupt or misplaced one is detected when it is read.

use bytes::Bytes;

use super::error::ADVICE_STORE;
use super::{Engine, KeyRange, ScanLimit, Space, StorageError, WriteBatch, sealed};

const ROW_VERSION: u8 = 1;

pub fn put(batch: &mut WriteBatch, key: Bytes, body: &[u8]) {
    let value = sealed::seal(&key, ROW_VERSION, body);
    batch.put(Space::State, key, value);
}

/// Reads a row and verifies its checksum and version.
pub fn get(engine: &dyn Engine, key: &Bytes) -> Result<Option<Bytes>, StorageError> {
    match engine.get(Space::State, key)? {
        None => Ok(None),
        Some(value) => open(key, value).map(Some),
    }
}

/// Reads all rows of a range, in the order of their keys.
pub fn list(engine: &dyn Engine, range: &KeyRange) -> Result<Vec<Bytes>, StorageError> {
    let rows = engine.scan(Space::State, range, ScanLimit::items(usize::MAX))?;
    rows.into_iter().map(|(key, value)| open(&key, value)).collect()
}

/// Verifies a value that was read from `key`, and returns its body.
pub fn open(key: &[u8], value: Bytes) -> Result<Bytes, StorageError> {
    let opened = sealed::open(key, value).map_err(damaged)?;
    if opened.version == ROW_VERSION {
        Ok(opened.body)
    } else {
        Err(damaged(format!("a row of version {}, known is {ROW_VERSION}", opened.version)))
    }
}

/// The error for a row with a correct checksum whose body can't be right.
pub fn damaged(what: impl ToString) -> StorageError {
    StorageError::Damaged { what: what.to_string(), advice: ADVICE_STORE }
}
