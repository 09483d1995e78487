//! The index of aborted transactions, and what readers get of their batches: native readers a
//! placeholder for each, and Kafka's consumers a list by which they drop them.
//!
//! Those consumers did not choose atomic appends, and many ignore the list. So they get an atomic
//! append as compaction leaves it: its committed records without a transaction, and else gaps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::GroupId;
use node_core::partition::Aborted;
use node_core::zoo::{self, Bug};
use parking_lot::Mutex;
use quipu_batch::sparse::SparseBatch;
use quipu_batch::{BatchHeader, transactional};

use super::BatchReadError;
use super::index::IndexError;
use super::read::BatchRun;
use crate::Transactions;
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;
use node_storage::keys::{self, KeyKind};
use node_storage::{Engine, ScanLimit, Space, StorageError, WriteBatch, row};

/// The aborted transactions of one replica, by the offsets of their markers.
pub(super) struct AbortedIndex {
    group: GroupId,
    engine: Arc<dyn Engine>,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    /// Rows that are not stored yet.
    queued: BTreeMap<u64, Aborted>,
    /// The rows below this offset may be gone.
    deleted_end: u64,
}

/// The first offsets of aborted transactions, by their producers and the offsets of their markers.
struct AbortedRanges(BTreeMap<(u64, u64), u64>);

impl AbortedIndex {
    pub(super) fn new(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        Self { group, engine, memory: Mutex::default() }
    }

    pub(super) fn put(&self, aborted: Aborted, rows: &mut WriteBatch) {
        row::put(rows, keys::aborted(self.group, aborted.offsets.end), &aborted.encode());
        self.memory.lock().queued.insert(aborted.offsets.end, aborted);
    }

    /// Notes that the store has every row below `end`.
    pub(super) fn stored(&self, end: u64) {
        self.memory.lock().queued.retain(|offset, _| *offset >= end);
    }

    pub(super) fn delete_before(&self, end: u64, rows: &mut WriteBatch) {
        self.memory.lock().deleted_end = end;
        rows.delete_range(Space::State, keys::numbered(KeyKind::Aborted, self.group, 0..end));
    }

    /// `None` if retention has passed the first offset. Blocks on the disk.
    fn overlapping(&self, offsets: &Range<u64>) -> Result<Option<Vec<Aborted>>, StorageError> {
        // BEFORE the scan, so that a row that is stored meanwhile is in one of the two.
        let mut found = self.memory.lock().queued.clone().split_off(&offsets.start);
        let mut next = Some(offsets.start);
        while let Some(start) = next.take() {
            let range = keys::numbered(KeyKind::Aborted, self.group, start..u64::MAX);
            let limit = ScanLimit::items(limits::ABORTED_SCANNED_MAX);
            for (key, value) in self.engine.scan(Space::State, &range, limit)? {
                let aborted = Aborted::decode(row::open(&key, value)?).map_err(row::damaged)?;
                next = (aborted.stable_offset < offsets.end).then_some(aborted.offsets.end + 1);
                found.extend(
                    (aborted.offsets.start < offsets.end).then_some((aborted.offsets.end, aborted)),
                );
            }
        }
        let start = if zoo::is(Bug::AbortedListShort) { offsets.start } else { 0 };
        let mut found = Vec::from_iter(found.into_values());
        found.retain(|aborted| (start..offsets.end).contains(&aborted.offsets.start));
        found.sort_by_key(|aborted| aborted.offsets.start);
        Ok((self.memory.lock().deleted_end <= offsets.start).then_some(found))
    }
}

impl Transactions<'_> {
    /// The aborted transactions that overlap these batches. One that is open may abort later.
    async fn aborted_in(self, batches: &Bytes) -> Result<Vec<Aborted>, BatchReadError> {
        let aborted_end = self.partition.shared.view.borrow().aborted_end;
        let mut candidates = with_headers(batches)
            .map(|(_, header)| header)
            .take_while(|header| header.base_offset < aborted_end)
            .filter(BatchHeader::is_transactional)
            .map(|header| header.base_offset);
        let Some(offset) = candidates.next() else { return Ok(Vec::new()) };
        let offsets = offset..candidates.last().unwrap_or(offset) + 1;
        let found =
            run_in_place(WorkClass::Client, || self.partition.shared.aborted.overlapping(&offsets));
        let deleted = BatchReadError::Record { offset, reason: "retention has just deleted it" };
        found.await.map_err(IndexError::from)?.ok_or(deleted)
    }

    /// Replaces the aborted ones among batches below the stable offset by placeholders.
    pub(super) async fn hide_aborted(self, batches: Bytes) -> Result<Bytes, BatchReadError> {
        let aborted = self.aborted_in(&batches).await?;
        if aborted.is_empty() {
            return Ok(batches);
        }
        let ranges = AbortedRanges::of(&aborted);
        let mut visible = Vec::with_capacity(batches.len());
        for (batch, header) in with_headers(&batches) {
            match ranges.marker_of(&header) {
                Some(_) => visible.extend_from_slice(&transactional::placeholder(&batch)),
                None => visible.extend_from_slice(&batch),
            }
        }
        Ok(visible.into())
    }

    /// Leaves only the committed records of the run's atomic appends; an undecided one counts as
    /// committed. With `lists_others`, returns Kafka's aborted transactions that have a batch here.
    pub(super) async fn resolve_atomic(
        self,
        run: &mut BatchRun,
        lists_others: bool,
    ) -> Result<Vec<Aborted>, BatchReadError> {
        if run.atomic.is_empty() && !lists_others {
            return Ok(Vec::new());
        }
        let mut aborted = self.aborted_in(&run.bytes).await?;
        let (ranges, mut listed) = (AbortedRanges::of(&aborted), BTreeSet::new());
        let copies = !run.atomic.is_empty();
        let mut visible = Vec::with_capacity(if copies { run.bytes.len() } else { 0 });
        for (batch, header) in with_headers(&run.bytes) {
            let (offset, abort_marker) = (header.base_offset, ranges.marker_of(&header));
            if run.atomic.binary_search(&offset).is_err() {
                listed.extend(abort_marker.filter(|_| lists_others));
                if copies {
                    visible.extend_from_slice(&batch);
                }
                continue;
            }
            visible.extend_from_slice(&if abort_marker.is_some() || header.is_control() {
                let gap = SparseBatch::new(offset).finish(header.last_offset() + 1);
                gap.map_err(|error| BatchReadError::malformed(offset, &error))?
            } else {
                transactional::plain(&batch)
            });
        }
        if copies {
            run.bytes = visible.into();
        }
        aborted.retain(|it| listed.contains(&it.offsets.end));
        Ok(aborted)
    }
}

impl AbortedRanges {
    fn of(aborted: &[Aborted]) -> Self {
        Self(aborted.iter().map(|it| ((it.producer.0, it.offsets.end), it.offsets.start)).collect())
    }

    /// The offset of the abort marker, if this batch is aborted or is that marker.
    fn marker_of(&self, header: &BatchHeader) -> Option<u64> {
        let id = header.producer().filter(|_| header.is_transactional())?.id;
        let ((_, end), start) = self.0.range((id, header.base_offset)..(id, u64::MAX)).next()?;
        (*start <= header.base_offset).then_some(*end)
    }
}

/// The reader returns no batch whose header does not parse.
fn with_headers(batches: &Bytes) -> impl Iterator<Item = (Bytes, BatchHeader)> + use<> {
    let with_header = |batch: Bytes| BatchHeader::parse(&batch).ok().map(|header| (batch, header));
    quipu_batch::split(batches.clone()).flatten().filter_map(with_header)
}
