//! What work costs on this node, learned from the counters of the log writer and the run queue.

use std::time::Duration;

use node_storage::LogWriterStats;

/// The weight that old measurements keep at each new one: a half-life of 0.7 s.
const KEPT: f64 = 0.9;
/// At least this part of a large sync is charged to its bytes: the time of small ones may be stale.
const BYTES_PART_MIN: f64 = 0.2;

/// Estimates, in seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Costs {
    pub(super) sync: f64,
    pub(super) per_byte: f64,
    /// Processor time of the Raft groups.
    pub(super) per_request: f64,
}

/// Totals since the node has started.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    pub(super) small_syncs: f64,
    pub(super) small_seconds: f64,
    pub(super) large_syncs: f64,
    pub(super) large_seconds: f64,
    pub(super) large_bytes: f64,
    pub(super) writes: f64,
    pub(super) task_seconds: f64,
}

/// A quotient of two sums that forget.
#[derive(Debug, Default)]
struct Mean(f64, f64);

#[derive(Debug, Default)]
pub(super) struct CostModel {
    last: Counters,
    sync: Mean,
    per_byte: Mean,
    per_request: Mean,
    error: Mean,
}

impl Counters {
    /// `busy` is the time that the Raft groups' tasks have run.
    pub fn new(writer: &LogWriterStats, busy: Duration) -> Self {
        Self {
            small_syncs: writer.small_syncs.count as f64,
            small_seconds: writer.small_syncs.time.as_secs_f64(),
            large_syncs: writer.large_syncs.count as f64,
            large_seconds: writer.large_syncs.time.as_secs_f64(),
            large_bytes: writer.large_syncs.bytes as f64,
            writes: writer.requests as f64,
            task_seconds: busy.as_secs_f64(),
        }
    }
}

impl Mean {
    fn add(&mut self, sum: f64, count: f64) {
        if count > 0.0 {
            *self = Self(self.0 * KEPT + sum, self.1 * KEPT + count);
        }
    }

    fn get(&self) -> Option<f64> {
        (self.1 > 0.0).then(|| self.0 / self.1)
    }
}

impl CostModel {
    /// Until something is measured, those of a common SSD and processor.
    pub(super) fn costs(&self) -> Costs {
        Costs {
            sync: self.sync.get().unwrap_or(5e-4),
            per_byte: self.per_byte.get().unwrap_or(2e-9),
            per_request: self.per_request.get().unwrap_or(2e-5),
        }
    }

    /// By what part the predicted time of each tick's syncs has missed the measured one.
    pub(super) fn error(&self) -> Option<f64> {
        self.error.get()
    }

    /// `appends` were admitted since the last call.
    pub(super) fn learn(&mut self, now: Counters, appends: f64) {
        let last = std::mem::replace(&mut self.last, now);
        let since = |of: fn(&Counters) -> f64| of(&now) - of(&last);
        let (small, small_seconds) = (since(|at| at.small_syncs), since(|at| at.small_seconds));
        let (large, large_seconds) = (since(|at| at.large_syncs), since(|at| at.large_seconds));
        let bytes = since(|at| at.large_bytes);

        let before = self.costs();
        let predicted = (small + large) * before.sync + bytes * before.per_byte;
        let measured = small_seconds + large_seconds;
        self.error.add((predicted - measured).abs(), measured);

        // Each tick weighs the same, or the many syncs of a fast disk would outweigh a slow one.
        self.sync.add(small_seconds / small, small.min(1.0));
        let for_bytes = large_seconds - large * self.costs().sync;
        self.per_byte.add(for_bytes.max(large_seconds * BYTES_PART_MIN), bytes);
        // A follower has writes without appends, and a leader combines appends into one write.
        self.per_request.add(since(|at| at.task_seconds), appends.max(since(|at| at.writes)));
    }
}
