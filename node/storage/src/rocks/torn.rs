//! Recovery of RocksDB's write-ahead log (WAL): tells a torn, unsynced tail from lost data.
//!
//! After each sync the store writes its sequence number to a small file, the sync marker, without
//! syncing that. After a power cut the marker is a lower bound of what was synced; after a process
//! crash it is exact. RocksDB drops a last record that is truncated or all zeros, even a synced
//! one. A store that ends before its marker has lost acknowledged writes and does not open.
//!
//! RocksDB rejects a WAL with any other defect. But a power cut can leave two kinds of gap in data
//! that was never acknowledged, and on many nodes at once:
//!
//! - The disk reordered the sectors of the last record: the file has its full length, with zeros in
//!   between.
//! - The WAL continued in a new file after a memtable filled up, and the disk kept the new file but
//!   not the unsynced tail of the previous one.
//!
//! The WAL is then truncated at its first gap, including all later files. The conditions, from
//! docs/adr/0004-storage-engine-settings.md, are strict, because an acknowledged record must never
//! be mistaken for a torn one:
//!
//! 1. No intact record starts after the gap in the same file. Later files may have some: syncing
//!    them syncs this file first, and RocksDB's manifest records its size soon after it is closed.
//! 2. Each unreadable part contains a sector of zeros, or the file ends there.
//! 3. The marker shows that nothing from the gap on was synced. Without a marker nothing is cut.
//!
//! The removed bytes are saved in files beside the WAL.

#[cfg(test)]
mod gap_tests;
#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::wal::{self, LogFile};

/// The file of the sync marker. RocksDB ignores files with names that it does not know.
pub(super) const MARKER_FILE: &str = "SYNCED";
/// Sequence number u64, checksum u32.
const MARKER_BYTES: usize = 8 + 4;

/// The sync marker: the sequence number up to which the store is known to be synced.
pub(super) struct SyncMarker(File);

impl SyncMarker {
    /// Creates or resets the marker of a store that was just opened, in which everything up to
    /// `sequence` is on stable storage.
    pub(super) fn open(directory: &Path, sequence: u64) -> io::Result<Self> {
        let path = directory.join(MARKER_FILE);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        // Sync the directory BEFORE the marker: on btrfs the marker's sync would persist that
        // RocksDB archived the old WAL file, but not the name of the new one.
        File::open(directory)?.sync_all()?;
        let marker = Self(file);
        marker.write(sequence)?;
        marker.0.sync_all()?;
        Ok(marker)
    }

    /// Records that everything up to `sequence` is synced. If the write fails, the old value
    /// remains a valid lower bound.
    pub(super) fn set(&self, sequence: u64) {
        if let Err(error) = self.write(sequence) {
            tracing::debug!(%error, "the note of what was synced can't be written");
        }
    }

    fn write(&self, sequence: u64) -> io::Result<()> {
        let mut marker = [0; MARKER_BYTES];
        marker[..8].copy_from_slice(&sequence.to_le_bytes());
        let checksum = crc32c::crc32c(&marker[..8]);
        marker[8..].copy_from_slice(&checksum.to_le_bytes());
        self.0.write_all_at(&marker, 0)
    }
}

/// Reads the sync marker of the store in `directory`; `None` if it is missing or corrupt.
pub(super) fn read_marker(directory: &Path) -> Option<u64> {
    let marker = fs::read(directory.join(MARKER_FILE)).ok()?;
    let (sequence, checksum) = marker.split_at_checked(8)?;
    let checksum = u32::from_le_bytes(checksum.try_into().ok()?);
    (crc32c::crc32c(sequence) == checksum).then_some(u64::from_le_bytes(sequence.try_into().ok()?))
}

/// The outcome of [`cut_off`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LogEnd {
    /// The WAL has no gap of a kind that a power cut leaves. Nothing was changed.
    WithoutGap,
    /// There is a gap, and data in or after it may have been synced. Nothing was changed.
    Lost {
        /// The file with the gap.
        log: PathBuf,
    },
    /// The unsynced tail was truncated.
    CutOff {
        /// The file with the gap, the last one that has records.
        log: PathBuf,
        /// The new length of that file.
        at: u64,
        /// Bytes that were cut off, those of later files included.
        bytes: u64,
    },
}

/// Whether RocksDB could overlook a gap between two WAL files, because releases up to 0.2 wrote
/// them without a record about their predecessor.
pub(super) fn may_hide_a_gap(directory: &Path) -> io::Result<bool> {
    for log in wal::files(directory)?.iter().skip(1) {
        if wal::lacks_predecessor(log)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Finds the first gap of the WAL, and truncates there if nothing from it on was synced.
pub(super) fn cut_off(directory: &Path) -> io::Result<LogEnd> {
    let logs = wal::files(directory)?;
    let mut earlier: Option<LogFile> = None;
    for (index, path) in logs.iter().enumerate() {
        let mut log = LogFile::read(path)?;
        if let Some(earlier) = earlier.take() {
            if !log.follows(&earlier) {
                return cut_from(directory, &earlier, &logs[index..]);
            }
            log.next_sequence = log.next_sequence.or(earlier.next_sequence);
        }
        if log.is_torn() {
            return cut_from(directory, &log, &logs[index + 1..]);
        }
        if !log.reads_to_its_end() {
            return Ok(LogEnd::WithoutGap);
        }
        earlier = Some(log);
    }
    Ok(LogEnd::WithoutGap)
}

/// Truncates `log` after its last intact record, and empties the `later` files.
fn cut_from(directory: &Path, log: &LogFile, later: &[PathBuf]) -> io::Result<LogEnd> {
    let unsynced = read_marker(directory)
        .zip(log.next_sequence)
        .is_some_and(|(synced, next_sequence)| next_sequence > synced);
    if !unsynced {
        return Ok(LogEnd::Lost { log: log.path.clone() });
    }
    let mut bytes = 0;
    // Newest first, so that an interrupted run finds the same gap again.
    for path in later.iter().rev() {
        bytes += set_aside(path, &fs::read(path)?, 0)?;
    }
    bytes += set_aside(&log.path, &log.bytes, log.intact_end)?;
    let at = u64::try_from(log.intact_end.min(log.bytes.len())).expect("a usize fits 64 bits");
    Ok(LogEnd::CutOff { log: log.path.clone(), at, bytes })
}

/// Moves the bytes of `log` from `at` on to a `.torn` file beside it. Returns how many there were.
fn set_aside(log: &Path, bytes: &[u8], at: usize) -> io::Result<u64> {
    let (kept, torn) = bytes.split_at(at.min(bytes.len()));
    if torn.is_empty() {
        return Ok(0);
    }
    let aside = log.with_extension("torn");
    fs::write(&aside, torn)?;
    File::open(&aside)?.sync_all()?;
    let file = OpenOptions::new().write(true).open(log)?;
    file.set_len(length_of(kept))?;
    file.sync_all()?;
    Ok(length_of(torn))
}

fn length_of(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).expect("a usize fits 64 bits")
}
