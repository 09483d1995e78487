//! What work costs on this node, learned from the counters of the log writer and the run queue.

use std::array::from_fn;
use std::time::Duration;

/// The weight that old measurements keep at each tick: a half-life of 0.4 s.
const KEPT: f64 = 0.85;
/// Syncs whose sizes differ by less say nothing about the cost of a byte.
const BYTES_DEVIATION_MIN: f64 = 4_096.0;
/// At least this part of the syncs' time is charged to their bytes, however noisy it is.
const BYTES_PART_MIN: f64 = 0.05;

/// Estimates, in seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Costs {
    pub(super) sync: f64,
    pub(super) per_byte: f64,
    /// Processor time of the Raft groups.
    pub(super) per_request: f64,
    pub(super) round_trip: f64,
}

/// What a node measures anyway. All but the last two are totals since its start.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    /// See [`node_storage::LogWriterStats::sync_sums`].
    pub sync_sums: [u128; 5],
    pub writes: u64,
    /// The time that the Raft groups' tasks have run.
    pub busy: Duration,
    /// To the farthest node, without queueing.
    pub round_trip: Duration,
    /// An upper bound of the fastest sync since the last tick.
    pub sync_fastest: Option<Duration>,
}

/// A quotient of two sums that forget.
#[derive(Debug, Default)]
struct Mean(f64, f64);

#[derive(Debug, Default)]
pub(super) struct CostModel {
    pub(super) costs: Costs,
    /// By what part the predicted time of each tick's syncs has missed the measured one.
    pub(super) error: Option<f64>,
    last: Counters,
    sync_moments: [Mean; 5],
    /// Of each of the last ticks with a sync, the newest first.
    syncs_fastest: [Option<Duration>; 5],
    per_request: Mean,
    errors: Mean,
}

impl Default for Costs {
    /// Those of a common SSD and processor, until something is measured.
    fn default() -> Self {
        Self { sync: 5e-4, per_byte: 2e-9, per_request: 2e-5, round_trip: 0.0 }
    }
}

impl Mean {
    /// Returns the new mean.
    fn add(&mut self, sum: f64, count: f64) -> f64 {
        *self = Self(self.0 * KEPT + sum, self.1 * KEPT + count);
        self.0 / self.1
    }
}

impl CostModel {
    /// `appends` were admitted since the last call.
    pub(super) fn learn(&mut self, now: Counters, appends: f64) {
        let last = std::mem::replace(&mut self.last, now);
        self.costs.round_trip = now.round_trip.as_secs_f64();
        // A follower has writes without appends, and a leader combines appends into one write.
        let requests = appends.max((now.writes - last.writes) as f64);
        if requests > 0.0 {
            self.costs.per_request =
                self.per_request.add((now.busy - last.busy).as_secs_f64(), requests);
        }
        if now.sync_fastest.is_some() {
            self.syncs_fastest.rotate_right(1);
            self.syncs_fastest[0] = now.sync_fastest;
        }
        let units = [1.0, 1.0, 1e-9, 1.0, 1e-9];
        self.learn_syncs(from_fn(|at| (now.sync_sums[at] - last.sync_sums[at]) as f64 * units[at]));
    }

    /// Least squares. Each tick weighs the same, or the many syncs of a fast disk would long
    /// outweigh the few of a slow one. The fixed time is at most that of the fastest sync: on a
    /// saturated disk it would otherwise include the queue, and admit more work into that queue.
    fn learn_syncs(&mut self, sums: [f64; 5]) {
        let ([count, bytes, seconds, ..], costs) = (sums, &mut self.costs);
        if seconds <= 0.0 {
            return;
        }
        let predicted = count * costs.sync + bytes * costs.per_byte;
        self.error = Some(self.errors.add((predicted - seconds).abs(), seconds));
        let [_, bytes, seconds, squares, products] =
            from_fn(|at| self.sync_moments[at].add(sums[at] / count, 1.0));
        let fastest = self.syncs_fastest.iter().flatten().min();
        let mut sync_max = f64::INFINITY;
        let variance = squares - bytes * bytes;
        if variance.sqrt() >= BYTES_DEVIATION_MIN {
            sync_max = fastest.map_or(sync_max, Duration::as_secs_f64);
            let slope = (products - bytes * seconds) / variance;
            let slope = slope.max((products - bytes * sync_max) / squares);
            costs.per_byte = slope.max(BYTES_PART_MIN * seconds / squares.sqrt());
        }
        costs.per_byte = costs.per_byte.min(seconds / bytes);
        costs.sync = (seconds - costs.per_byte * bytes).clamp(0.0, sync_max);
    }
}
