//! The end of the write-ahead log: which records may be missing there, and which may not.
//!
//! After each sync the store notes the sequence number it reached in a small file, un-synced:
//! what stands there after a power cut is a lower bound of what was synced, and exact if only the
//! process ended. RocksDB drops a last record that is cut off or all zeros, synced or not; a store
//! that ends before its note has lost what was acknowledged, and does not open.
//!
//! RocksDB refuses a log in which anything else is wrong. But a power cut may leave two things that
//! were never acknowledged, and many nodes that lose their power together may find one each:
//!
//! - A disk writes the sectors of the last record in its own order: the file is as long as it
//!   should be, with zeros in between.
//! - A memtable was full, so the log went on in a new file, and the disk kept what stands there but
//!   not the un-synced end of the file before.
//!
//! The log is then cut off where its first gap begins, in all files after it too. The rule, from
//! docs/adr/0004-storage-engine-settings.md, is strict, since a record that was acknowledged must
//! not be taken for one that never was:
//!
//! 1. In the file with the gap no whole record begins behind it. Later files may have some: a sync
//!    of theirs syncs this one first, and RocksDB's manifest knows its size soon after it ended.
//! 2. Each part that doesn't read back has a sector of zeros, or the file ends there.
//! 3. By the note nothing from the gap on was synced. Without a note nothing is cut off.
//!
//! What is cut off is set aside in files beside the log.

#[cfg(test)]
mod gap_tests;
#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::wal::{self, LogFile};

/// The file with the sequence number that was synced; RocksDB leaves names alone that are not its
/// own.
pub(super) const NOTE_FILE: &str = "SYNCED";
/// Sequence number u64, checksum u32.
const NOTE_BYTES: usize = 8 + 4;

/// The note of how far the store is known to be synced.
pub(super) struct SyncedNote(File);

impl SyncedNote {
    /// Opens the note in the directory of a store that was just opened, where everything up to
    /// `sequence` is on stable storage.
    pub(super) fn open(directory: &Path, sequence: u64) -> io::Result<Self> {
        let path = directory.join(NOTE_FILE);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        // BEFORE the note: on btrfs its sync would persist that RocksDB has moved the old log
        // away, but not the name of the new one.
        File::open(directory)?.sync_all()?;
        let note = Self(file);
        note.write(sequence)?;
        note.0.sync_all()?;
        Ok(note)
    }

    /// Everything up to `sequence` was synced. A note that can't be written stays what it was, a
    /// lower bound.
    pub(super) fn set(&self, sequence: u64) {
        if let Err(error) = self.write(sequence) {
            tracing::debug!(%error, "the note of what was synced can't be written");
        }
    }

    fn write(&self, sequence: u64) -> io::Result<()> {
        let mut note = [0; NOTE_BYTES];
        note[..8].copy_from_slice(&sequence.to_le_bytes());
        let checksum = crc32c::crc32c(&note[..8]);
        note[8..].copy_from_slice(&checksum.to_le_bytes());
        self.0.write_all_at(&note, 0)
    }
}

/// How far the store in `directory` is known to have been synced; `None` without a whole note.
pub(super) fn read_note(directory: &Path) -> Option<u64> {
    let note = fs::read(directory.join(NOTE_FILE)).ok()?;
    let (sequence, checksum) = note.split_at_checked(8)?;
    let checksum = u32::from_le_bytes(checksum.try_into().ok()?);
    (crc32c::crc32c(sequence) == checksum).then_some(u64::from_le_bytes(sequence.try_into().ok()?))
}

/// What was found at the end of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LogEnd {
    /// No gap that a power cut leaves. Nothing was changed.
    WithoutGap,
    /// What is missing, or what follows it, was synced. Nothing was changed.
    Lost {
        /// The file with the gap.
        log: PathBuf,
    },
    /// What was never synced is cut off.
    CutOff {
        /// The file with the gap, the last one that has records.
        log: PathBuf,
        /// Where it ends.
        at: u64,
        /// Bytes that were cut off, those of later files included.
        bytes: u64,
    },
}

/// Whether the log has a file before which RocksDB itself would not see a gap: releases up to 0.2
/// didn't have it note what it needs for that.
pub(super) fn may_hide_a_gap(directory: &Path) -> io::Result<bool> {
    for log in wal::files(directory)?.iter().skip(1) {
        if wal::is_silent(log)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Looks for the first gap of the log, and cuts off what follows it if it was never synced.
pub(super) fn cut_off(directory: &Path) -> io::Result<LogEnd> {
    let logs = wal::files(directory)?;
    let mut earlier: Option<LogFile> = None;
    for (place, path) in logs.iter().enumerate() {
        let mut log = LogFile::read(path)?;
        if let Some(earlier) = earlier.take() {
            if !log.follows(&earlier) {
                return cut_from(directory, &earlier, &logs[place..]);
            }
            log.next_sequence = log.next_sequence.or(earlier.next_sequence);
        }
        if log.is_torn() {
            return cut_from(directory, &log, &logs[place + 1..]);
        }
        if !log.reads_to_its_end() {
            return Ok(LogEnd::WithoutGap);
        }
        earlier = Some(log);
    }
    Ok(LogEnd::WithoutGap)
}

/// Cuts off all that stands behind the whole records of `log`, and all of the `later` files.
fn cut_from(directory: &Path, log: &LogFile, later: &[PathBuf]) -> io::Result<LogEnd> {
    let unsynced = read_note(directory)
        .zip(log.next_sequence)
        .is_some_and(|(synced, next_sequence)| next_sequence > synced);
    if !unsynced {
        return Ok(LogEnd::Lost { log: log.path.clone() });
    }
    let mut bytes = 0;
    // The newest first: if this is interrupted, the gap is still found where it is.
    for path in later.iter().rev() {
        bytes += set_aside(path, &fs::read(path)?, 0)?;
    }
    bytes += set_aside(&log.path, &log.bytes, log.whole_end)?;
    let at = u64::try_from(log.whole_end.min(log.bytes.len())).expect("a usize fits 64 bits");
    Ok(LogEnd::CutOff { log: log.path.clone(), at, bytes })
}

/// Moves what `log` has from `at` on to a file beside it. Returns how many bytes that were.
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
