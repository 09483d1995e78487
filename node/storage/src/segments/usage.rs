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

use super::rows::{BucketRef, PendingDeletion, ValuePointer};
use super::{Segment, Store, usize_of};
use crate::{Durability, KeyRange, KeyValue, ScanLimit, Space, StorageError, WriteBatch, keys};

/// Limits the rows in memory at once. Entries written before the store had segments are inline, so
/// rows can be large.
const PAGE: ScanLimit = ScanLimit::new(4_096, 4 << 20);

/// The most pending deletions that one step processes.
const DELETIONS_MAX: usize = 64;

impl Store {
    /// Processes some pending deletions. Returns the affected segments; `None` if none was pending.
    pub(super) fn process_deletions(&self) -> Result<Option<BTreeSet<Segment>>, StorageError> {
        let limit = ScanLimit::items(DELETIONS_MAX);
        let mut batch = WriteBatch::new();
        let mut touched = BTreeSet::new();
        for (key, row) in self.rows.scan(Space::State, &PendingDeletion::all(), limit)? {
            let mut deletion = PendingDeletion::of_row(key, row);
            let page = self.rows.scan(Space::State, &deletion.bucket_refs, PAGE)?;
            for bucket_ref in page.iter().filter_map(|(key, _)| BucketRef::of_key(key)) {
                if zoo::is(Bug::LiveSegmentReused) {
                    bucket_ref.set_count(&mut batch, 0);
                } else {
                    bucket_ref.invalidate_count(&mut batch);
                }
                touched.insert(bucket_ref.segment);
            }
            if let Some((last, _)) = page.get(PAGE.items - 1) {
                deletion.bucket_refs.start = last.clone();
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
        let mut batch = WriteBatch::new();
        let mut live = 0;
        self.each_row(Space::State, BucketRef::all_in(segment), |(key, row)| {
            if let Some(bytes) = BucketRef::counted(&row) {
                live += bytes;
            } else if let Some(bucket_ref) = BucketRef::of_key(&key) {
                let bytes = self.live(bucket_ref)?.iter().map(|(at, _)| u64::from(at.bytes)).sum();
                bucket_ref.set_count(&mut batch, bytes);
                live += bytes;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.rows.write(batch, Durability::Buffered).map(|()| live)
    }

    /// Reads about `bytes_max` of a segment's first live entries, each with its pointer, and
    /// invalidates the counts of their buckets. Damaged entries are skipped until they are
    /// repaired.
    pub(super) fn read_live_entries(
        &self,
        segment: Segment,
        bytes_max: usize,
    ) -> Result<Vec<(ValuePointer, KeyValue)>, StorageError> {
        let mut batch = WriteBatch::new();
        let mut entries = Vec::new();
        let mut bytes = 0;
        self.each_row(Space::State, BucketRef::all_in(segment), |(key, _)| {
            let Some(bucket_ref) = BucketRef::of_key(&key) else {
                return Ok(ControlFlow::Continue(()));
            };
            bucket_ref.invalidate_count(&mut batch);
            for (pointer, row) in self.live(bucket_ref)? {
                match self.follow_pointers(vec![row]) {
                    Err(StorageError::Damaged { .. }) => continue,
                    read => entries.extend(read?.pop().map(|entry| (pointer, entry))),
                }
                bytes += usize_of(pointer.bytes);
                if bytes >= bytes_max {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.rows.write(batch, Durability::Buffered).map(|()| entries)
    }

    /// Returns the rows of the bucket that point into the segment.
    fn live(&self, bucket_ref: BucketRef) -> Result<Vec<(ValuePointer, KeyValue)>, StorageError> {
        let mut live = Vec::new();
        self.each_row(Space::Log, bucket_ref.bucket.entries(), |row| {
            let pointer = ValuePointer::in_row(&row.0, &row.1)
                .filter(|pointer| pointer.segment == bucket_ref.segment);
            live.extend(pointer.map(|pointer| (pointer, row)));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(live)
    }

    fn each_row(
        &self,
        space: Space,
        mut range: KeyRange,
        mut visit: impl FnMut(KeyValue) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        loop {
            let page = self.rows.scan(space, &range, PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            range.start = keys::after(last);
            for row in page {
                if visit(row)?.is_break() {
                    return Ok(());
                }
            }
        }
    }
}
