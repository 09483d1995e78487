//! Lets filters skip the parts of a log whose timestamps they rule out.
//!
//! A late event can follow any other, and neither the index nor a batch's header has a least
//! timestamp. So a filter that opens a batch caches its least and greatest one, in memory only.
//! Records below the stable offset can disappear but never change, so the bounds stay true.

use std::ops::Range;

use node_core::time_ranges::{TimeRange, TimeRanges};
use parking_lot::Mutex;
use quipu_batch::Records;
use quipu_cel::Filter;

use node_runtime::limits;

/// The timestamps that filters have cached for one replica's log.
#[derive(Debug, Default)]
pub(super) struct TimeBounds(Mutex<TimeRanges>);

impl TimeBounds {
    pub(super) fn trim(&self, log_start: u64) {
        self.0.lock().trim(log_start);
    }

    /// Whether no record of this batch can match.
    pub(super) fn rules_out(&self, filter: &Filter, batch: &Records) -> bool {
        let (start, end) = (batch.header().base_offset, batch.header().last_offset() + 1);
        // Compaction can merge batches, so one may end beyond the range in which it begins.
        if let Some(known) = self.containing(start).filter(|known| end <= known.end) {
            return is_ruled_out(filter, &known);
        }
        let (mut least_ms, mut greatest_ms) = (i64::MAX, i64::MIN);
        for view in batch.views() {
            let Ok(view) = view else { return false };
            least_ms = least_ms.min(view.timestamp_ms);
            greatest_ms = greatest_ms.max(view.timestamp_ms);
        }
        let range =
            TimeRange { start, end, least_ms, greatest_ms, bytes: batch.plain_bytes() as u64 };
        self.0.lock().append(range, limits::TIME_BOUNDS_BYTES_MIN);
        is_ruled_out(filter, &range)
    }

    /// Returns the first of `offsets` that must be read, or their end.
    pub(super) fn skip(&self, filter: &Filter, Range { mut start, end }: Range<u64>) -> u64 {
        while start < end
            && let Some(known) = self.containing(start).filter(|it| is_ruled_out(filter, it))
        {
            start = known.end.min(end);
        }
        start
    }

    fn containing(&self, offset: u64) -> Option<TimeRange> {
        self.0.lock().at(offset, &(0..u64::MAX)).0
    }
}

fn is_ruled_out(filter: &Filter, range: &TimeRange) -> bool {
    let timestamps = range.least_ms..=range.greatest_ms;
    timestamps.is_empty() || filter.rules_out_timestamps(&timestamps)
}
