//! Tracks each partition's longest append latency, and the acknowledgements in each second.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_client::ProduceError;
use tokio::time::Instant;

use crate::steady::Completion;

/// Failures kept for the report. Further ones are only counted.
const FAILURES_MAX: usize = 10;

/// Width of a rate bucket. A shorter span has no rate.
const SECOND: Duration = Duration::from_secs(1);

/// Stall statistics, shared by the producer and the task that changes the cluster.
#[derive(Debug)]
pub(super) struct Stalls(Mutex<State>);

#[derive(Debug)]
struct State {
    tally: Tally,
    span: Span,
    begun: Instant,
}

/// Totals over the whole run.
#[derive(Debug, Clone, Default)]
pub(super) struct Tally {
    pub(super) acked: u64,
    pub(super) failed: u64,
    /// The first `FAILURES_MAX` errors.
    pub(super) failures: Vec<ProduceError>,
}

/// The measurements during one change of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    /// The longest append latency of each partition.
    pub(super) longest: Vec<Duration>,
    /// Acknowledged records in each completed second.
    seconds: Vec<u64>,
}

impl Span {
    fn new(partitions: usize) -> Span {
        Span { longest: vec![Duration::ZERO; partitions], seconds: Vec::new() }
    }

    /// Returns the fraction of `rate` achieved in the worst second, or `None` if the span was
    /// shorter than a second.
    pub(super) fn rate_kept(&self, rate: u64) -> Option<f64> {
        let worst = self.seconds.iter().min()?;
        Some(*worst as f64 / rate.max(1) as f64)
    }
}

impl Stalls {
    pub(super) fn new(partitions: usize) -> Stalls {
        let span = Span::new(partitions);
        Stalls(Mutex::new(State { tally: Tally::default(), span, begun: Instant::now() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Counts a record that was acknowledged or failed.
    pub(super) fn completed(&self, completed: Completion) {
        let mut state = self.state();
        let State { tally, span, begun } = &mut *state;
        if let Some(longest) = span.longest.get_mut(completed.partition) {
            *longest = completed.waited.max(*longest);
        }
        match completed.result {
            Ok(()) => {
                tally.acked += 1;
                let second = usize::try_from(begun.elapsed().as_secs()).unwrap_or(usize::MAX);
                if second >= span.seconds.len() {
                    // Seconds without an acknowledgement count as zero.
                    span.seconds.resize(second + 1, 0);
                }
                span.seconds[second] += 1;
            }
            Err(error) => {
                tally.failed += 1;
                if tally.failures.len() < FAILURES_MAX {
                    tally.failures.push(error);
                }
            }
        }
    }

    /// Starts a new span.
    pub(super) fn begin(&self) {
        let mut state = self.state();
        state.span = Span::new(state.span.longest.len());
        state.begun = Instant::now();
    }

    /// Returns the current span.
    pub(super) fn end(&self) -> Span {
        let state = self.state();
        let mut span = state.span.clone();
        // Drop the last, partial second, but keep trailing seconds without records.
        let whole = usize::try_from((state.begun.elapsed().as_millis()) / SECOND.as_millis());
        span.seconds.resize(whole.unwrap_or(usize::MAX >> 8), 0);
        span
    }

    pub(super) fn tally(&self) -> Tally {
        self.state().tally.clone()
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::Outcome;
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn acked(partition: usize, waited: Duration) -> Completion {
        Completion { partition, waited, result: Ok(()) }
    }

    #[tokio::test(start_paused = true)]
    async fn each_partition_has_its_longest_wait_since_the_change_began() {
        let stalls = Stalls::new(2);
        stalls.completed(acked(0, 900 * MS));
        stalls.begin();
        stalls.completed(acked(0, 3 * MS));
        stalls.completed(acked(1, 70 * MS));
        stalls.completed(acked(1, 2 * MS));
        assert_eq!(stalls.end().longest, [3 * MS, 70 * MS]);
        assert_eq!(stalls.tally().acked, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn the_kept_rate_is_that_of_the_worst_complete_second() {
        let stalls = Stalls::new(1);
        stalls.begin();
        assert_eq!(stalls.end().rate_kept(10), None);
        for count in [10, 4, 9, 1] {
            (0..count).for_each(|_| stalls.completed(acked(0, MS)));
            advance(999 * MS).await;
            advance(MS).await;
        }
        // The fourth second is complete, so it counts.
        assert_eq!(stalls.end().rate_kept(10), Some(0.1));
        stalls.begin();
        stalls.completed(acked(0, MS));
        advance(2_500 * MS).await;
        assert_eq!(stalls.end().rate_kept(10), Some(0.0), "a second without any");
    }

    #[tokio::test]
    async fn failures_are_counted_and_the_first_are_kept() {
        let stalls = Stalls::new(1);
        for _ in 0..20 {
            let error = ProduceError::Closed { outcome: Outcome::Unknown };
            stalls.completed(Completion { partition: 0, waited: MS, result: Err(error) });
        }
        let tally = stalls.tally();
        assert_eq!((tally.acked, tally.failed, tally.failures.len()), (0, 20, FAILURES_MAX));
    }
}
