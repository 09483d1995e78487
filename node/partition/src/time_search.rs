//! Finds records by their producers' timestamps.
//!
//! Each index record has the greatest timestamp in any batch header so far. That is a
//! reliable upper bound only for validated entries, and is useless after a record dated in
//! the future. So a search bisects the index where it can, and scans the log elsewhere. It
//! caches the true greatest timestamp of each scanned range, so that later searches can
//! skip the range.
//!
//! The unreadable records of a malformed batch count as one record with the header's timestamp. A
//! read that starts there gets the error. The records of a refused atomic append don't count.

use std::ops::Range;

use node_core::blocks::Stamp;
use node_core::time_ranges::{TimeRange, TimeRanges};
use parking_lot::MutexGuard;
use quipu_batch::{BatchError, BatchHeader, Records};
use tokio::time::Instant;

use super::Partition;
use super::memory::Reservation;
use super::read::BatchReadError;
use super::scan::{self, Visitor};
use node_runtime::env::WorkClass;
use node_runtime::limits;
use node_storage::{WriteBatch, keys, row};

/// The size of a search's first read, which usually finds the record. Later reads grow.
const FIRST_READ_BYTES: usize = 16 << 10;

/// A record that was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimedRecord {
    pub offset: u64,
    pub timestamp_ms: i64,
    pub term: u64,
}

/// The timestamps that searches have cached for one replica's log.
#[derive(Debug, Default)]
pub(super) struct KnownTimes {
    ranges: TimeRanges,
    /// Whether the stored ranges were loaded.
    is_loaded: bool,
    /// The log bytes covered by ranges that are not stored yet.
    unstored_bytes: u64,
    /// All entries from this offset on are validated.
    validated_from: Option<u64>,
}

/// A search in `offsets`.
pub(super) struct TimeSearch<'a> {
    pub(super) partition: &'a Partition,
    pub(super) offsets: Range<u64>,
    /// The deadline. The search then fails, and a retry resumes where it stopped.
    pub(super) until: Instant,
    pub(super) memory: &'a mut Reservation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Index {
    Used,
    Ignored,
}

/// One read of a search.
struct Step {
    target_ms: i64,
    is_validated: bool,
    /// The range scanned without a match.
    seen: TimeRange,
    found: Option<TimedRecord>,
}

impl Partition {
    /// Stores the cached ranges once enough new ones have accumulated.
    pub(super) async fn store_time_ranges(&self) {
        let mut rows = WriteBatch::new();
        {
            let mut known = self.known_times.lock();
            if known.unstored_bytes < limits::TIME_RANGES_UNSTORED_BYTES_MAX {
                return;
            }
            known.unstored_bytes = 0;
            row::put(&mut rows, keys::time_ranges(self.group()), &known.ranges.encode());
        }
        // The write fails only if the replica is closing.
        drop(self.reader.log.write_unsynced(rows).await);
    }
}

impl TimeSearch<'_> {
    /// The first record with a timestamp of at least `target_ms`.
    pub(super) async fn first_at(
        &mut self,
        target_ms: i64,
    ) -> Result<Option<TimedRecord>, BatchReadError> {
        Ok(self.walk(target_ms, Index::Used).await?.0)
    }

    /// The first record with the greatest timestamp.
    pub(super) async fn greatest(&mut self) -> Result<Option<TimedRecord>, BatchReadError> {
        if self.offsets.is_empty() {
            return Ok(None);
        }
        let (found, unvalidated_ms) = self.walk(i64::MAX, Index::Used).await?;
        if found.is_some() {
            return Ok(found);
        }
        let last = self.partition.reader.stamp_at(self.offsets.end - 1).await?;
        let bound_ms = last.map_or(i64::MAX, |last| last.timestamp_max).max(unvalidated_ms);
        if let Some(found) = self.first_at(bound_ms).await? {
            return Ok(Some(found));
        }
        // The index's timestamp comes from a deleted record or a wrong header.
        let (_, greatest_ms) = self.walk(i64::MAX, Index::Ignored).await?;
        let found = self.first_at(greatest_ms).await?;
        if found.is_some() || greatest_ms == i64::MIN {
            return Ok(found);
        }
        // The cached timestamp is that of a record that was removed since.
        self.known().ranges = TimeRanges::default();
        let (_, greatest_ms) = self.walk(i64::MAX, Index::Ignored).await?;
        self.first_at(greatest_ms).await
    }

    /// Finds the first record at or after `target_ms`. Also returns the greatest timestamp before
    /// it, ignoring ranges skipped through the index.
    async fn walk(
        &mut self,
        target_ms: i64,
        mut index: Index,
    ) -> Result<(Option<TimedRecord>, i64), BatchReadError> {
        let Range { start: mut offset, end } = self.offsets;
        self.load().await;
        self.known().ranges.trim(offset);
        let mut greatest_ms = i64::MIN;
        let mut read_bytes = FIRST_READ_BYTES;
        while offset < end {
            if index == Index::Used
                && self.known().validated_from.is_some_and(|from| from <= offset)
            {
                let reached = move |stamp: Stamp| stamp.timestamp_max >= target_ms;
                offset = self.partition.reader.first_entry_where(offset, end, reached).await?;
                index = Index::Ignored;
                continue;
            }
            let (known, stop) = self.known().ranges.at(offset, &self.offsets);
            let seen = match known.filter(|range| range.greatest_ms < target_ms) {
                Some(range) => range,
                None if read_bytes > FIRST_READ_BYTES && Instant::now() >= self.until => {
                    return Err(BatchReadError::SearchUnfinished { offset });
                }
                None => {
                    let step = self.read(offset..stop, target_ms, read_bytes).await?;
                    if step.found.is_some() {
                        return Ok((step.found, greatest_ms));
                    }
                    read_bytes = limits::SCANNED_BYTES_AT_ONCE.min(read_bytes * 4);
                    self.known().ranges.insert(step.seen);
                    self.known().unstored_bytes += step.seen.bytes;
                    step.seen
                }
            };
            (offset, greatest_ms) = (seen.end, greatest_ms.max(seen.greatest_ms));
        }
        Ok((None, greatest_ms))
    }

    async fn read(
        &mut self,
        Range { start, end }: Range<u64>,
        target_ms: i64,
        bytes_max: usize,
    ) -> Result<Step, BatchReadError> {
        let reader = &self.partition.reader;
        let mut plan = reader.for_load(self.memory).plan(start..end, bytes_max).await?;
        plan.finds_atomic = true;
        let mut run = reader.load_within(plan, self.memory).await?;
        self.partition.transactions().resolve_atomic(&mut run, false).await?;
        if run.is_validated {
            let mut known = self.known();
            known.validated_from = Some(known.validated_from.map_or(start, |from| from.min(start)));
        }
        let seen =
            TimeRange { start, end: start, least_ms: i64::MIN, greatest_ms: i64::MIN, bytes: 0 };
        let is_validated = run.is_validated && !run.is_deduplicated;
        let step = Step { target_ms, is_validated, seen, found: None };
        let batches = quipu_batch::split(run.bytes).flatten().collect();
        let step = scan::visit(batches, step).await;
        self.memory.resize(0);
        if step.found.is_none() && step.seen.end <= start {
            return Err(BatchReadError::Record {
                offset: start,
                reason: "the log does not have it",
            });
        }
        Ok(step)
    }

    /// Reads the stored ranges before a replica's first search.
    async fn load(&self) {
        if self.known().is_loaded {
            return;
        }
        let index = self.partition.reader.index.clone();
        let stored = WorkClass::Client.read(move || index.read_time_ranges()).await;
        let mut known = self.known();
        if !std::mem::replace(&mut known.is_loaded, true) {
            known.ranges = stored.unwrap_or_default();
        }
    }

    fn known(&self) -> MutexGuard<'_, KnownTimes> {
        self.partition.known_times.lock()
    }
}

impl Step {
    /// Records a timestamp, and returns whether it reaches the target.
    fn is_found(&mut self, header: &BatchHeader, offset: u64, timestamp_ms: i64) -> bool {
        if offset >= self.seen.start {
            self.seen.greatest_ms = self.seen.greatest_ms.max(timestamp_ms);
            let term = u64::try_from(header.partition_leader_epoch).unwrap_or(0);
            let record = TimedRecord { offset, timestamp_ms, term };
            self.found = (timestamp_ms >= self.target_ms).then_some(record);
        }
        self.found.is_some()
    }
}

impl Visitor for Step {
    fn opens(&mut self, header: &BatchHeader) -> bool {
        if header.record_count == 0 {
            self.seen.end = header.last_offset() + 1;
            return false;
        }
        let is_trusted = self.is_validated && header.base_offset >= self.seen.start;
        if !is_trusted || header.max_timestamp_ms >= self.target_ms {
            return true;
        }
        self.seen.greatest_ms = self.seen.greatest_ms.max(header.max_timestamp_ms);
        self.seen.end = header.last_offset() + 1;
        self.seen.bytes += u64::from(header.batch_length);
        false
    }

    fn visit(&mut self, header: &BatchHeader, records: Result<Records, BatchError>) -> bool {
        let mut unread = header.base_offset;
        for view in records.iter().flat_map(Records::views).flatten() {
            if self.is_found(header, view.offset, view.timestamp_ms) {
                return false;
            }
            unread = view.offset + 1;
        }
        let claimed_ms = header.max_timestamp_ms.max(header.base_timestamp_ms);
        if unread <= header.last_offset()
            && !header.has_gaps()
            && self.is_found(header, unread.max(self.seen.start), claimed_ms)
        {
            return false;
        }
        let bytes_max = limits::SMALL_BATCH_PLAIN_BYTES_MAX;
        self.seen.end = header.last_offset() + 1;
        let bytes = records.map_or(bytes_max, |records| records.plain_bytes());
        self.seen.bytes += u64::try_from(bytes).unwrap_or(0);
        usize::try_from(self.seen.bytes).is_ok_and(|bytes| bytes < bytes_max)
    }
}
