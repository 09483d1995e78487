//! A cache for searches and filters by time: the bounds of the record timestamps in each offset
//! range that they have read. A later one skips ranges whose records can't match.
//!
//! The cache is not replicated, and lost ranges are simply recomputed. The layout is in
//! `docs/formats/storage-keys.md`.

use std::ops::Range;

use bytes::Bytes;

use crate::codec::{DecodeError, Reader, Writer};

const VERSION: u8 = 1;
/// The most ranges in a cache: 64 KiB when they are stored.
const RANGES_MAX: usize = 2_048;

/// Ascending and disjoint ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TimeRanges(Vec<TimeRange>);

/// A range of committed records that a search has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeRange {
    /// The first offset.
    pub start: u64,
    /// The offset after the last.
    pub end: u64,
    /// No timestamp is less. It is not stored, and `i64::MIN` where it is unknown.
    pub least_ms: i64,
    /// The greatest timestamp, in milliseconds since 1970 by the producers' clocks.
    pub greatest_ms: i64,
    /// The size of the records, which is the cost of reading them again.
    pub bytes: u64,
}

impl TimeRange {
    fn absorb(&mut self, next: TimeRange) {
        self.end = next.end;
        self.least_ms = self.least_ms.min(next.least_ms);
        self.greatest_ms = self.greatest_ms.max(next.greatest_ms);
        self.bytes = self.bytes.saturating_add(next.bytes);
    }
}

impl TimeRanges {
    /// Returns the cached range that contains `offset`, if it lies entirely in `within`, and the
    /// offset at which a read from `offset` must end.
    #[must_use]
    pub fn at(&self, offset: u64, within: &Range<u64>) -> (Option<TimeRange>, u64) {
        match self.0.get(self.0.partition_point(|range| range.end <= offset)) {
            Some(range) if range.start <= offset => {
                let is_within = within.start <= range.start && range.end <= within.end;
                (is_within.then_some(*range), range.end.min(within.end))
            }
            Some(next) => (None, next.start.min(within.end)),
            None => (None, within.end),
        }
    }

    /// Adds a range, unless it overlaps another. Over the limit, merges the two adjacent ranges
    /// that are cheapest to read.
    pub fn insert(&mut self, new: TimeRange) {
        let ranges = &mut self.0;
        let index = ranges.partition_point(|range| range.end <= new.start);
        if ranges.get(index).is_some_and(|next| next.start < new.end) {
            return;
        }
        ranges.insert(index, new);
        if ranges.len() <= RANGES_MAX {
            return;
        }
        let adjacent = (1..ranges.len()).filter(|at| ranges[at - 1].end == ranges[*at].start);
        let Some(at) =
            adjacent.min_by_key(|at| ranges[at - 1].bytes.saturating_add(ranges[*at].bytes))
        else {
            ranges.pop();
            return;
        };
        let second = ranges.remove(at);
        ranges[at - 1].absorb(second);
    }

    /// Like [`TimeRanges::insert`], but extends the range before `new` if that has less than
    /// `bytes_min`.
    pub fn append(&mut self, new: TimeRange, bytes_min: u64) {
        let index = self.0.partition_point(|range| range.end <= new.start);
        let is_free = self.0.get(index).is_none_or(|next| new.end <= next.start);
        match self.0[..index].last_mut() {
            Some(last) if is_free && last.end == new.start && last.bytes < bytes_min => {
                last.absorb(new);
            }
            _ => self.insert(new),
        }
    }

    /// Drops the ranges that contain deleted records, whose timestamps no longer count.
    pub fn trim(&mut self, log_start: u64) {
        self.0.retain(|range| range.start >= log_start);
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION);
        writer.list(&self.0, RANGES_MAX, |writer, range| {
            writer.u64(range.start);
            writer.u64(range.end);
            writer.i64(range.greatest_ms);
            writer.u64(range.bytes);
        });
        writer.finish()
    }

    /// Reads what [`TimeRanges::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<TimeRanges, DecodeError> {
        let mut reader = Reader::new("time ranges", bytes);
        reader.version(VERSION)?;
        let ranges = reader.list(RANGES_MAX, 32, |reader| {
            Ok(TimeRange {
                start: reader.u64()?,
                end: reader.u64()?,
                least_ms: i64::MIN,
                greatest_ms: reader.i64()?,
                bytes: reader.u64()?,
            })
        })?;
        if !ranges.iter().flat_map(|range| [range.start, range.end]).is_sorted() {
            return Err(reader.invalid("ranges are not in order"));
        }
        reader.finish().map(|()| TimeRanges(ranges))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_few_and_even_and_keep_their_greatest_time() {
        let mut known = TimeRanges::default();
        let time_of = |offset: u64| i64::try_from(offset * 7_919 % 1_000).unwrap();
        for start in (0..5_000).chain(0..10) {
            known.insert(TimeRange {
                start,
                end: start + 1,
                least_ms: i64::MIN,
                greatest_ms: time_of(start),
                bytes: 1,
            });
        }
        assert_eq!(known.0.len(), RANGES_MAX);
        assert_eq!(TimeRanges::decode(known.encode()).as_ref(), Ok(&known));
        for offset in 0..5_000 {
            let range = known.at(offset, &(0..5_000)).0.unwrap();
            assert_eq!(Some(range.greatest_ms), (range.start..range.end).map(time_of).max());
            assert!(range.bytes <= 4, "{range:?}");
        }
        assert_eq!(known.at(1, &(1..5_000)).0, None, "it has a deleted record");
    }

    #[test]
    fn a_small_range_is_extended_but_never_over_another() {
        let range = |start, end, least_ms, greatest_ms| TimeRange {
            start,
            end,
            least_ms,
            greatest_ms,
            bytes: end - start,
        };
        let mut known = TimeRanges::default();
        for (start, end, ms) in [(6, 7, 0), (0, 1, 5), (1, 3, 2), (3, 4, 9), (4, 7, 1)] {
            known.append(range(start, end, ms, ms), 2);
        }
        assert_eq!(known.0, [range(0, 3, 2, 5), range(3, 4, 9, 9), range(6, 7, 0, 0)]);
    }
}
