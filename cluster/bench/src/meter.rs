//! Accumulates throughput and latency in the measurement window, in total and as a time series.
//!
//! Throughput counts records acknowledged within the window. Latency counts records scheduled
//! within the window, whenever they complete, so the end of the window doesn't cut off the slowest.

use std::time::Duration;

use quipu_client::{Outcome, ProduceError};
use quipu_command::latency::Latencies;
use serde::Serialize;
use tokio::time::Instant;

use super::chunk::Completion;

/// Maximum number of points in the time series.
const POINTS: u32 = 120;

/// Shorter intervals have too few samples for percentiles.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Failures kept for the report. Further ones are only counted.
const FAILURES_MAX: usize = 10;

/// The measured time span.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    pub(super) start: Instant,
    /// Exclusive.
    pub(super) end: Instant,
}

impl Window {
    /// Returns a window that starts `warmup` from now.
    pub(super) fn after(warmup: Duration, length: Duration) -> Window {
        let start = Instant::now() + warmup;
        Window { start, end: start + length }
    }

    pub(super) fn contains(&self, at: Instant) -> bool {
        (self.start..self.end).contains(&at)
    }

    pub(super) fn length(&self) -> Duration {
        self.end - self.start
    }
}

/// One interval of the time series.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Point {
    /// Seconds from the start of the window to the end of the interval.
    pub(super) at_s: f64,
    pub(super) records_per_s: f64,
    pub(super) bytes_per_s: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) max_ms: f64,
}

/// Counters and latency histograms of one run.
#[derive(Debug)]
pub(super) struct Meter {
    window: Window,
    /// Latencies of the records scheduled within the window.
    pub(super) latencies: Latencies,
    /// Records acknowledged within the window.
    pub(super) records: u64,
    /// Value bytes of `records`.
    pub(super) bytes: u64,
    /// Records acknowledged at any time, including the warm-up.
    pub(super) acked: u64,
    /// Records that failed at any time.
    pub(super) failed: u64,
    /// The first `FAILURES_MAX` errors.
    pub(super) failures: Vec<ProduceError>,
    /// At least one failed record has an unknown outcome.
    pub(super) any_unknown: bool,
    /// Records scheduled within the window but never sent, because the cluster could not keep up.
    pub(super) unsent: u64,
    /// `latencies` again, split by due time into spans of length `span`. Empty unless asked for.
    spans: Vec<Latencies>,
    span: Duration,
    interval: Duration,
    /// The interval that is being filled.
    open: Interval,
    points: Vec<Point>,
}

#[derive(Debug)]
struct Interval {
    end: Instant,
    records: u64,
    bytes: u64,
    latencies: Latencies,
}

impl Meter {
    pub(super) fn new(window: Window) -> Meter {
        let interval = (window.length() / POINTS).max(INTERVAL_MIN);
        Meter {
            window,
            latencies: Latencies::default(),
            records: 0,
            bytes: 0,
            acked: 0,
            failed: 0,
            failures: Vec::new(),
            any_unknown: false,
            unsent: 0,
            spans: Vec::new(),
            span: Duration::MAX,
            interval,
            open: Interval {
                end: window.start + interval,
                records: 0,
                bytes: 0,
                latencies: Latencies::default(),
            },
            points: Vec::new(),
        }
    }

    /// Also keeps the latencies of each `span` of the window. The last may be shorter.
    pub(super) fn with_spans(self, span: Duration) -> Meter {
        let count = self.window.length().as_nanos().div_ceil(span.as_nanos());
        Meter { span, spans: (0..count).map(|_| Latencies::default()).collect(), ..self }
    }

    /// Counts the spans that have records, and a p99 of at most `p99_ms`.
    pub(super) fn spans_within(&self, p99_ms: f64) -> usize {
        let is_within = |span: &&Latencies| span.count() > 0 && span.percentile_ms(0.99) <= p99_ms;
        self.spans.iter().filter(is_within).count()
    }

    /// Counts a completed append, successful or not.
    pub(super) fn add(&mut self, ended: Completion) {
        match ended.result {
            Ok(()) => self.acked(ended.due, ended.at, ended.bytes),
            Err(error) => {
                self.failed += 1;
                self.any_unknown |= error.outcome() == Outcome::Unknown;
                if self.failures.len() < FAILURES_MAX {
                    self.failures.push(error);
                }
            }
        }
    }

    /// Counts a record that was scheduled at `due` and succeeded at `at`.
    pub(super) fn acked(&mut self, due: Instant, at: Instant, bytes: u32) {
        self.acked += 1;
        let latency = at.saturating_duration_since(due);
        if self.window.contains(due) {
            self.record(due, latency);
        }
        if self.window.contains(at) {
            self.roll_to(at);
            self.records += 1;
            self.bytes += u64::from(bytes);
            self.open.records += 1;
            self.open.bytes += u64::from(bytes);
            self.open.latencies.record(latency);
        }
    }

    /// Counts a batch of consumed records, without latency.
    pub(super) fn read(&mut self, at: Instant, records: u64, bytes: u64) {
        self.acked += records;
        if self.window.contains(at) {
            self.roll_to(at);
            self.records += records;
            self.bytes += bytes;
            self.open.records += records;
            self.open.bytes += bytes;
        }
    }

    /// Counts a record that was still unsent at `at`. The time until then is a lower bound of its
    /// latency.
    pub(super) fn unsent(&mut self, due: Instant, at: Instant) {
        if self.window.contains(due) {
            self.unsent += 1;
            self.record(due, at.saturating_duration_since(due));
        }
    }

    fn record(&mut self, due: Instant, latency: Duration) {
        self.latencies.record(latency);
        if !self.spans.is_empty() {
            let index = (due - self.window.start).as_nanos() / self.span.as_nanos();
            self.spans[usize::try_from(index).expect("it is in the window")].record(latency);
        }
    }

    /// Closes the intervals that end at or before `at`. Tasks report slightly out of order; a late
    /// report counts in the open interval.
    fn roll_to(&mut self, at: Instant) {
        while at >= self.open.end {
            self.close_interval();
        }
    }

    fn close_interval(&mut self) {
        let seconds = self.interval.as_secs_f64();
        let Interval { end, records, bytes, latencies } = &mut self.open;
        self.points.push(Point {
            at_s: (*end - self.window.start).as_secs_f64(),
            records_per_s: *records as f64 / seconds,
            bytes_per_s: *bytes as f64 / seconds,
            p50_ms: latencies.percentile_ms(0.5),
            p99_ms: latencies.percentile_ms(0.99),
            max_ms: latencies.max_ms(),
        });
        *end += self.interval;
        (*records, *bytes) = (0, 0);
        latencies.clear();
    }

    /// Returns the time series for the whole window.
    pub(super) fn points(&mut self) -> Vec<Point> {
        while self.open.end <= self.window.end {
            self.close_interval();
        }
        self.points.clone()
    }

    pub(super) fn window(&self) -> Window {
        self.window
    }
}

#[cfg(test)]
mod tests {
    use super::super::pace::Schedule;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MS: Duration = Duration::from_millis(1);

    /// Simulates 1,000 sequential records per second for ten seconds, against a server that
    /// responds within a millisecond but stalls for one second in the middle.
    fn with_a_stall(counted_from: impl Fn(Instant, Instant) -> Instant) -> Meter {
        let start = Instant::now();
        let mut meter = Meter::new(Window { start, end: start + 10 * SECOND });
        let schedule = Schedule { start, rate: 1_000, producers: 1, producer: 0 };
        let stall = (start + 5 * SECOND)..(start + 6 * SECOND);
        let mut free_at = start;
        for number in 0..10_000 {
            let due = schedule.due(number);
            let sent = due.max(free_at);
            let begun = if stall.contains(&sent) { stall.end } else { sent };
            free_at = begun + MS / 2;
            meter.acked(counted_from(due, sent), free_at, 100);
        }
        meter
    }

    #[tokio::test]
    async fn a_slow_record_counts_against_the_span_in_which_it_was_due() {
        let start = Instant::now();
        let mut meter = Meter::new(Window { start, end: start + 3 * SECOND }).with_spans(SECOND);
        meter.acked(start, start + SECOND + MS, 1);
        meter.acked(start + SECOND, start + SECOND + MS, 1);
        assert_eq!((meter.spans_within(20.0), meter.spans_within(2_000.0)), (1, 2));
    }

    #[tokio::test]
    async fn a_stall_shows_in_the_percentiles_because_latency_counts_from_the_due_time() {
        let meter = with_a_stall(|due, _| due);
        // The stall lasts one second of ten, and catching up at twice the rate takes another.
        assert!(meter.latencies.percentile_ms(0.75) < 1.0);
        assert!(meter.latencies.percentile_ms(0.9) > 300.0);
        assert!(meter.latencies.percentile_ms(0.99) > 800.0);
        // Measured from the actual send, as in a closed loop, only one record is slow.
        let omitted = with_a_stall(|_, sent| sent);
        assert!(omitted.latencies.percentile_ms(0.999) < 1.0);
    }

    #[tokio::test]
    async fn a_stall_shows_in_the_curve_over_time() {
        let mut meter = with_a_stall(|due, _| due);
        let points = meter.points();
        assert_eq!(points.len(), 100);
        let of = |at_s: f64| points.iter().find(|point| (point.at_s - at_s).abs() < 0.05).unwrap();
        assert!((of(1.0).records_per_s - 1_000.0).abs() < 50.0);
        assert!(of(5.5).records_per_s < 1.0);
        assert!(of(6.2).records_per_s > 1_500.0);
        assert!(of(6.2).p50_ms > 500.0);
    }

    #[tokio::test]
    async fn the_warm_up_and_what_ends_after_the_window_do_not_count_as_throughput() {
        let start = Instant::now() + 10 * SECOND;
        let mut meter = Meter::new(Window { start, end: start + SECOND });
        meter.acked(start - SECOND, start - MS, 1);
        meter.acked(start - MS, start + MS, 1);
        meter.acked(start, start + MS, 1);
        meter.acked(start + SECOND - MS, start + SECOND + MS, 1);
        assert_eq!((meter.records, meter.acked), (2, 4));
        // The last two were due within the window.
        assert_eq!(meter.latencies.count(), 2);
    }

    #[tokio::test]
    async fn a_record_that_could_not_be_sent_counts_as_slow() {
        let start = Instant::now();
        let mut meter = Meter::new(Window { start, end: start + SECOND });
        meter.unsent(start, start + 3 * SECOND);
        assert_eq!(meter.unsent, 1);
        assert!(meter.latencies.percentile_ms(0.5) >= 2_990.0);
    }

    #[tokio::test]
    async fn failures_are_counted_and_the_first_are_kept() {
        let start = Instant::now();
        let mut meter = Meter::new(Window { start, end: start + SECOND });
        for _ in 0..20 {
            let error = ProduceError::Closed { outcome: Outcome::Unknown };
            meter.add(Completion { due: start, at: start, bytes: 1, result: Err(error) });
        }
        assert_eq!((meter.failed, meter.failures.len(), meter.any_unknown), (20, 10, true));
        assert_eq!(meter.records, 0);
    }
}
