//! `Files`: the file system interface of the segment log. All code above this trait is the same on
//! a real node and in a simulation.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::StorageError;

/// The number of a segment. Numbers are never reused: a recycled file gets a new one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment(pub u64);

/// The segment files of one store, and its sync marker (the log position of the last sync).
///
/// A power cut may keep or lose each sector that was written since its file's last sync, and may
/// destroy each block that has such a sector. Reading a missing or unreadable file returns
/// [`StorageError::Damaged`].
pub trait Files: Send + Sync {
    /// All segments, ascending.
    fn list(&self) -> Result<Vec<Segment>, StorageError>;

    /// The length of a file, which may be more than was written to it.
    fn size(&self, segment: Segment) -> Result<u64, StorageError>;

    /// Durably creates a file, or recycles that of `reused` by renaming it with all its bytes.
    fn create(&self, segment: Segment, reused: Option<Segment>) -> Result<(), StorageError>;

    /// Appends `parts` to the newest file. `position` must be where the previous write ended; the
    /// first write may start anywhere. Bytes after the write may become zeros.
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

    /// Drops a synced file from the page cache, so that the next read comes from the disk.
    fn uncache(&self, segment: Segment);

    /// Reads `range`, or less if the file ends earlier.
    fn read(&self, segment: Segment, range: Range<u64>) -> Result<Bytes, StorageError>;

    /// Truncates a longer file to `bytes`.
    fn truncate(&self, segment: Segment, bytes: u64) -> Result<(), StorageError>;

    /// Deletes a file. A power cut may bring it back.
    fn remove(&self, segment: Segment) -> Result<(), StorageError>;

    /// Replaces the sync marker without syncing it. On failure the old marker remains.
    fn write_marker(&self, marker: &[u8]);

    /// Puts the sync marker on stable storage. On failure a power cut may leave an older one.
    fn sync_marker(&self);

    /// Reads the sync marker, which may be outdated after a power cut.
    fn read_marker(&self) -> Option<Bytes>;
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
