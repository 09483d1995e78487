//! Finds out what lives in a segment, without reading it and without holding up a write.
//!
//! A write only notes which buckets it brought into the segment, and a deletion only its range.
//! The rest is done here, later: a deletion makes the shares that it touches forget their count,
//! and a share without a count is counted by looking at the rows of its 64 entries.
//!
//! Invariant: a count is never too small. Nothing comes to life in a segment that has ended. An
//! entry that a repair replaced is counted until its bucket is next touched by a deletion.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use node_core::zoo::{self, Bug};

use super::rows::{Deletion, Share, ValuePointer};
use super::{Segment, Store, usize_of};
use crate::{Durability, KeyRange, KeyValue, ScanLimit, Space, StorageError, WriteBatch, keys};

/// Rows that are in memory at once. An entry from before the segments is as large as its row.
const PAGE: ScanLimit = ScanLimit::new(4_096, 4 << 20);

/// Deletions that one step takes in.
const DELETIONS_MAX: usize = 64;

impl Store {
    /// Takes in some deletions. Answers the segments that they touch; `None` if there were none.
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

    /// The bytes of living entries in a segment that has ended.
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

    /// The first living entries of a segment, about `bytes_max` of them, each with its place.
    /// Their shares forget their counts. A damaged entry is left out: it waits for its repair.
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

    /// The rows of the share's bucket that name its segment.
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
