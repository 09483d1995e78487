//! Counts the live bytes of a segment, without reading it and without blocking writes.
//!
//! A write only records which buckets (64 consecutive entries) it added to the segment, and a
//! deletion only records its range. The rest happens here, later: a deletion invalidates the counts
//! of the [`BucketRef`]s that it touches, and each is recounted from the rows of its 64 entries.
//!
//! Invariant: a count is never too small, because a closed segment gains no live entries. An entry
//! that a repair replaced stays counted until a deletion next touches its bucket.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use node_core::zoo::{self, Bug};

use super::rows::{Deletion, Share, ValuePointer};
use super::{Segment, Store, usize_of};
use crate::{Durability, KeyRange, KeyValue, ScanLimit, Space, StorageError, WriteBatch, keys};

/// Limits the rows in memory at once. Entries written before the store had segments are inline, so
/// rows can be large.
const PAGE: ScanLimit = ScanLimit::new(4_096, 4 << 20);

/// The most pending deletions that one step processes.
const DELETIONS_MAX: usize = 64;

impl Store {
    /// Processes some pending deletions. Returns the affected segments; `None` if none was pending.
    pub(super) fn take_in_deletions(&self) -> Result<Option<BTreeSet<Segment>>, StorageError> {
        let limit = ScanLimit::items(DELETIONS_MAX);
        let (mut batch, mut touched) = (WriteBatch::new(), BTreeSet::new());
        for (key, row) in self.rows.scan(Space::State, &Deletion::all(), limit)? {
            let mut deletion = Deletion::of_row(key, row);
            let page = self.rows.scan(Space::State, &deletion.shares, PAGE)?;
            for share in page.iter().filter_map(|(key, _)| Share::of_key(key)) {
                match zoo::is(Bug::LiveSegmentReused) {
                    true => share.set_count(&mut batch, 0),
                    false => share.forget_count(&mut batch),
                }
                touched.insert(share.segment);
            }
            if let Some((last, _)) = page.get(PAGE.items - 1) {
                deletion.shares.start = last.clone();
                deletion.put(&mut batch);
                break;
            }
            batch.delete(Space::State, deletion.key);
        }
        if batch.is_empty() {
            return Ok(None);
        }
        self.rows.write(batch, Durability::Buffered).map(|()| Some(touched))
    }

    /// Returns the bytes of live entries in a closed segment, recounting buckets as needed.
    pub(super) fn count(&self, segment: Segment) -> Result<u64, StorageError> {
        let (mut batch, mut living) = (WriteBatch::new(), 0);
        self.each_row(Space::State, Share::all_in(segment), |(key, row)| {
            if let Some(bytes) = Share::counted(&row) {
                living += bytes;
            } else if let Some(share) = Share::of_key(&key) {
                let bytes = self.living(share)?.iter().map(|(at, _)| u64::from(at.bytes)).sum();
                share.set_count(&mut batch, bytes);
                living += bytes;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.rows.write(batch, Durability::Buffered).map(|()| living)
    }

    /// Reads about `bytes_max` of a segment's first live entries, each with its pointer, and
    /// invalidates the counts of their buckets. Damaged entries are skipped until they are
    /// repaired.
    pub(super) fn gather(
        &self,
        segment: Segment,
        bytes_max: usize,
    ) -> Result<Vec<(ValuePointer, KeyValue)>, StorageError> {
        let (mut batch, mut entries, mut bytes) = (WriteBatch::new(), Vec::new(), 0);
        self.each_row(Space::State, Share::all_in(segment), |(key, _)| {
            let Some(share) = Share::of_key(&key) else { return Ok(ControlFlow::Continue(())) };
            share.forget_count(&mut batch);
            for (place, row) in self.living(share)? {
                match self.follow_places(vec![row]) {
                    Err(StorageError::Damaged { .. }) => continue,
                    read => entries.extend(read?.pop().map(|entry| (place, entry))),
                }
                bytes += usize_of(place.bytes);
                if bytes >= bytes_max {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.rows.write(batch, Durability::Buffered).map(|()| entries)
    }

    /// Returns the rows of the bucket that point into the segment.
    fn living(&self, share: Share) -> Result<Vec<(ValuePointer, KeyValue)>, StorageError> {
        let mut living = Vec::new();
        self.each_row(Space::Log, share.bucket.entries(), |row| {
            let place =
                ValuePointer::in_row(&row.0, &row.1).filter(|it| it.segment == share.segment);
            living.extend(place.map(|place| (place, row)));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(living)
    }

    fn each_row(
        &self,
        space: Space,
        mut range: KeyRange,
        mut look: impl FnMut(KeyValue) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        loop {
            let page = self.rows.scan(space, &range, PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            range.start = keys::after(last);
            for row in page {
                if look(row)?.is_break() {
                    return Ok(());
                }
            }
        }
    }
}
