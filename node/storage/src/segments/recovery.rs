//! Recovery at startup: replays the frames that the row store lacks, and tells a torn tail from
//! damage.
//!
//! Blocks that differ from their doublewrite copy are restored first. A frame is known to have been
//! synced if a later frame or the sync marker says so.
//!
//! | frame | known to have been synced | not known |
//! |---|---|---|
//! | a label and all entries are intact | replayed | replayed |
//! | an entry is damaged | replayed; reading that entry reports the damage | the log ends here |
//! | no label is intact | the store does not open, for it may lack a vote | the log ends here |
//!
//! The log then continues in a new segment, so that nothing after a torn tail is ever replayed.

use std::ops::Range;

use bytes::Bytes;
use node_core::zoo::{self, Bug};

use super::doublewrite::TailCopy;
use super::frame::{Frame, Header, SegmentSlice};
use super::rows::{BucketRef, LogPosition, ValuePointer};
use super::writer::Writer;
use super::{Files, Segment, Store, usize_of};
use crate::error::ADVICE_STORE;
use crate::{ScanLimit, Space, StorageError};

/// The smallest unit that a disk can fail to read.
pub(super) const SECTOR_BYTES: u64 = 512;

/// A frame with at least one intact label.
struct Found {
    frame: Frame,
    has_all_entries: bool,
}

/// Replays the log into the row store, and returns its writer; `None` if there are no segments.
pub(super) fn recover(store: &Store) -> Result<Option<Writer>, StorageError> {
    let marker = store.files.read_marker().and_then(LogPosition::of_marker);
    let replay_from = LogPosition::of_rows(&*store.rows)?;
    if marker.is_some_and(|marker| {
        replay_from.is_none_or(|replay_from| replay_from.store != marker.store)
    }) {
        return Err(lost("the segments belong to other RocksDB files than these".to_owned()));
    }
    let Some(replay_from) = replay_from else { return Ok(None) };
    store.rows.disable_wal();

    let mut segments = store.files.list()?;
    free_unused_segments(
        store,
        &segments[..segments.partition_point(|segment| *segment < replay_from.segment)],
    )?;
    segments.retain(|segment| *segment >= replay_from.segment);
    let mut found = Vec::new();
    let mut next = replay_from.segment;
    // How far the log was written, according to the doublewrite copies.
    let mut written = (replay_from.segment, 0);
    for segment in segments.iter().copied() {
        if segment == next {
            if marker.is_none_or(|marker| marker.segment <= segment) {
                bypass_cache(&*store.files, segment)?;
            }
            for copy in TailCopy::read_all(&*store.files, replay_from.store, segment)? {
                copy.restore(&*store.files, segment)?;
                written = written.max((segment, copy.range().end));
            }
            found.extend(frames_after(&*store.files, replay_from, segment)?);
            next = segment.next();
        }
    }
    if segments.last().is_none_or(|last| *last > next) {
        return Err(lost(format!("{next} is missing")));
    }

    let sync_proofs = found
        .iter()
        .map(|found| found.frame.header.synced)
        .chain(marker.map(|marker| marker.frame));
    let synced = sync_proofs.max().unwrap_or(0);
    let mut writer = Writer::at(replay_from);
    let mut is_cut_off = false;
    for Found { frame, has_all_entries } in found {
        let number = frame.header.number;
        let follows = number == writer.end().frame + 1
            || (zoo::is(Bug::FrameOfEarlierLife) && frame.header.segment < replay_from.segment);
        if !follows || (!has_all_entries && number > synced) {
            is_cut_off = true;
            break;
        }
        writer.replay(store, frame)?;
    }
    let LogPosition { segment, position, frame, .. } = writer.end();
    if frame < synced {
        return Err(lost(format!(
            "the log was synced up to frame {synced} and can be read up to frame {frame}, which \
             ends at byte {position} of {segment}"
        )));
    }
    if is_cut_off || (segment, position) < written {
        tracing::warn!(frame = frame + 1, "cut off an incomplete write, not known to be synced");
    }
    writer.roll_to(store, next)?;
    // Flush BEFORE any write, because new frames reuse the numbers of those that were cut off.
    store.rows.flush()?;
    Ok(Some(writer))
}

/// On a nearly full disk, deletes the `flushed` segments that no bucket refers to, because recovery
/// itself needs some space.
fn free_unused_segments(store: &Store, flushed: &[Segment]) -> Result<(), StorageError> {
    if store.rows.space_left()?.is_none_or(|left| left >= store.options.free_bytes_wanted) {
        return Ok(());
    }
    for segment in flushed {
        let bucket_refs =
            store.rows.scan(Space::State, &BucketRef::all_in(*segment), ScanLimit::items(1));
        if bucket_refs.is_ok_and(|bucket_refs| bucket_refs.is_empty()) {
            store.files.remove(*segment)?;
        }
    }
    Ok(())
}

/// Makes reads of `segment` come from the disk. The page cache may hold frames that the disk lacks:
/// those of a killed process, which are synced here, and those of a failed sync, which no later
/// sync writes. Segments before the sync marker have neither, so recovery reads them from the
/// cache.
fn bypass_cache(files: &dyn Files, segment: Segment) -> Result<(), StorageError> {
    files.sync(segment)?;
    files.uncache(segment);
    Ok(())
}

fn frames_after(
    files: &dyn Files,
    replay_from: LogPosition,
    segment: Segment,
) -> Result<Vec<Found>, StorageError> {
    let start = if segment == replay_from.segment { replay_from.position } else { 0 };
    let range = start..files.size(segment)?.max(start);
    let (bytes, has_bad_sectors) = match files.read(segment, range.clone()) {
        Err(StorageError::Damaged { .. }) => (read_around_damage(files, segment, range)?, true),
        read => (read?, false),
    };
    // The zeros that replace a bad sector may happen to match the entry's checksum.
    let is_readable =
        |at: &ValuePointer| !has_bad_sectors || files.read(segment, at.position..at.end()).is_ok();
    let slice = SegmentSlice { start, bytes };
    let is_current = |header: &Header| {
        header.store == replay_from.store
            && (header.segment == segment || zoo::is(Bug::FrameOfEarlierLife))
    };
    let found = slice.frames(is_current).into_iter().map(|frame| {
        let has_all_entries =
            frame.pointers().all(|(key, at)| slice.value(key, at).is_some() && is_readable(at));
        Found { frame, has_all_entries }
    });
    Ok(found.collect())
}

/// The bytes of `range`, with zeros for sectors that can't be read.
pub(super) fn read_around_damage(
    files: &dyn Files,
    segment: Segment,
    range: Range<u64>,
) -> Result<Bytes, StorageError> {
    let Range { start, end } = range;
    match files.read(segment, range) {
        Err(StorageError::Damaged { .. }) => {
            let sectors = start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
            if sectors.end - sectors.start <= 1 {
                return Ok(vec![0; usize_of(end - start)].into());
            }
            let middle = sectors.start.midpoint(sectors.end) * SECTOR_BYTES;
            let first = read_around_damage(files, segment, start..middle)?;
            Ok([first, read_around_damage(files, segment, middle..end)?].concat().into())
        }
        read => read,
    }
}

fn lost(what: String) -> StorageError {
    StorageError::Damaged { what, advice: ADVICE_STORE }
}
