//! What the log of segments needs of a file system. Everything above this trait is the same code on
//! a node and in a simulation.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::StorageError;

/// The number of a segment. A file that is used again gets a new one: no number has two lives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment(pub u64);

/// The segment files of one store, and its note of what was synced.
///
/// A power cut may keep or lose each sector that was written since its file's last sync, and may
/// destroy each block that has such a sector.
/// A file that is missing or can't be read answers [`StorageError::Damaged`].
pub trait Files: Send + Sync {
    /// All segments, ascending.
    fn list(&self) -> Result<Vec<Segment>, StorageError>;

    /// The length of a file, which may be more than was written to it.
    fn size(&self, segment: Segment) -> Result<u64, StorageError>;

    /// Makes a file, or renames that of `reused` with all its bytes. It survives a power cut.
    fn create(&self, segment: Segment, reused: Option<Segment>) -> Result<(), StorageError>;

    /// Writes `parts` one after the other, where the last write to the newest file ended.
    /// The first write may begin anywhere. What the file had behind them may become zeros.
    fn write(&self, segment: Segment, position: u64, parts: &[&[u8]]) -> Result<(), StorageError>;

    /// Overwrites whole blocks of any file. They are readable afterwards.
    fn write_blocks(
        &self,
        segment: Segment,
        position: u64,
        blocks: &[u8],
    ) -> Result<(), StorageError>;

    /// Puts all that was written to a file on stable storage.
    fn sync(&self, segment: Segment) -> Result<(), StorageError>;

    /// Has the next read of a synced file come from the disk.
    fn uncache(&self, segment: Segment);

    /// The bytes of `range`; fewer where the file ends before.
    fn read(&self, segment: Segment, range: Range<u64>) -> Result<Bytes, StorageError>;

    /// Cuts a longer file to `bytes`.
    fn shorten(&self, segment: Segment, bytes: u64) -> Result<(), StorageError>;

    /// Deletes a file. A power cut may bring it back.
    fn remove(&self, segment: Segment) -> Result<(), StorageError>;

    /// Replaces the note, without a sync. If that fails the note stays what it was.
    fn write_note(&self, note: &[u8]);

    /// Puts the note on stable storage. If that fails a power cut may leave an older one.
    fn sync_note(&self);

    /// The newest note, after a power cut perhaps an older one.
    fn read_note(&self) -> Option<Bytes>;
}

impl Segment {
    pub(super) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {}", self.0)
    }
}
