//! The read path: looks up the rows of entries, and follows their pointers into the segments.
//!
//! Entries that lie close together are fetched with one file read. Caching of recent data and
//! read-ahead are left to the operating system.

use std::sync::atomic::Ordering;

use super::frame::SegmentSlice;
use super::rows::{POINTER_BYTES, ValuePointer};
use super::{Store, usize_of};
use crate::error::ADVICE_VALUE;
use crate::{KeyRange, KeyValue, ScanLimit, Space, StorageError};

/// A scan first fetches `ROWS_FIRST` rows, and `ROWS_GROWTH` times more while that is too few.
const ROWS_FIRST: usize = 16;
const ROWS_GROWTH: usize = 8;

/// The largest gap between two entries of one file read: a page, which is read anyway.
const GAP_BYTES_MAX: u64 = 4 << 10;

/// The most attempts for a read that fails while segments are being freed.
const READS_MAX: u32 = 8;

impl Store {
    /// Resolves the rows from `look_up` to entries. Retries if garbage collection may have moved
    /// them.
    pub(super) fn entries(
        &self,
        look_up: impl Fn() -> Result<Vec<KeyValue>, StorageError>,
    ) -> Result<Vec<KeyValue>, StorageError> {
        let mut reads = 1;
        loop {
            let segments_freed = self.segments_freed.load(Ordering::SeqCst);
            let entries = self.follow_pointers(look_up()?);
            let may_have_moved = segments_freed != self.segments_freed.load(Ordering::SeqCst);
            if entries.is_ok() || !may_have_moved || reads == READS_MAX {
                return entries;
            }
            reads += 1;
        }
    }

    /// Scans the rows of `range`, applying `limit` to the sizes of the entries that they point to.
    pub(super) fn rows_within(
        &self,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        let mut items = limit.items.min(ROWS_FIRST);
        loop {
            // The pointers themselves do not count toward the limit.
            let bytes = limit.bytes.saturating_add(items.saturating_mul(POINTER_BYTES));
            // Rescan from the start each time, so that all rows come from one consistent view.
            let mut rows = self.rows.scan(Space::Log, range, ScanLimit { items, bytes })?;
            let mut bytes = 0;
            let too_much = rows.iter().position(|(key, row)| {
                bytes += key.len();
                bytes += ValuePointer::in_row(key, row)
                    .map_or(row.len(), |pointer| usize_of(pointer.bytes));
                bytes > limit.bytes
            });
            if too_much.is_some() || rows.len() < items || items == limit.items {
                rows.truncate(too_much.unwrap_or(usize::MAX).max(1));
                return Ok(rows);
            }
            items = limit.items.min(items.saturating_mul(ROWS_GROWTH));
        }
    }

    /// Replaces each pointer with the entry that it points to.
    pub(super) fn follow_pointers(
        &self,
        mut rows: Vec<KeyValue>,
    ) -> Result<Vec<KeyValue>, StorageError> {
        let separated =
            rows.iter_mut().filter_map(|row| Some((ValuePointer::in_row(&row.0, &row.1)?, row)));
        let mut separated: Vec<(ValuePointer, &mut KeyValue)> = separated.collect();
        for run in separated.chunk_by_mut(|(before, _), (next, _)| are_close(*before, *next)) {
            let ValuePointer { segment, position: start, .. } = run[0].0;
            let last = run[run.len() - 1].0;
            let slice = SegmentSlice { start, bytes: self.files.read(segment, start..last.end())? };
            for (pointer, (key, row)) in run {
                *row = slice.value(key, pointer).ok_or_else(|| StorageError::Damaged {
                    what: format!(
                        "the entry at byte {} of {segment} has changed",
                        pointer.position
                    ),
                    advice: ADVICE_VALUE,
                })?;
            }
        }
        Ok(rows)
    }
}

fn are_close(before: ValuePointer, next: ValuePointer) -> bool {
    let gap = next.position.checked_sub(before.end());
    // Keep gaps small relative to the entries, because they stay in memory just as long.
    let gap_max = GAP_BYTES_MAX.min(2 * u64::from(next.bytes));
    before.segment == next.segment && gap.is_some_and(|gap| gap <= gap_max)
}
