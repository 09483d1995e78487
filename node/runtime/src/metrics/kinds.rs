//! The node's metric types, thin wrappers of `prometheus-client`, and their labels.
//!
//! Series with labels exist from the start, at 0: a rate over a series that appears with its first
//! event would miss that event.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry, Unit};
use quipu_proto::v1::ErrorCode;

/// A counter; 0 at each start of the process.
pub type CounterMetric = Counter<u64, AtomicU64>;

/// A gauge.
#[derive(Debug, Clone, Default)]
pub struct GaugeMetric(Gauge<u64, AtomicU64>);

/// A histogram of durations.
#[derive(Debug, Clone)]
pub struct Seconds {
    histogram: Histogram,
    /// The count of each bucket, which `Histogram` only exports as text.
    counts: Arc<[AtomicU64; BUCKETS_SECONDS.len()]>,
}

/// A counter for each error code.
#[derive(Debug, Clone)]
pub struct ByCode(Family<CodeLabel, CounterMetric>);

/// A counter for each background job.
#[derive(Debug, Clone)]
pub struct ByJob(Family<JobLabel, CounterMetric>);

/// A counter for each read consistency level.
#[derive(Debug, Clone)]
pub struct ByLevel {
    linearizable: CounterMetric,
    committed: CounterMetric,
    bounded: CounterMetric,
}

/// The consistency level of a read, as a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Linearizable,
    Committed,
    Bounded,
}

/// A guard that adds to a gauge until it is dropped.
#[derive(Debug, Default)]
pub struct InFlight {
    of: GaugeMetric,
    amount: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CodeLabel {
    code: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct JobLabel {
    /// Not `job`, which Prometheus gives to every series of a target.
    name: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LevelLabel {
    level: &'static str,
}

impl GaugeMetric {
    pub fn set(&self, value: usize) {
        self.0.set(u64::try_from(value).unwrap_or(u64::MAX));
    }

    /// Adds `amount` until the returned guard is dropped.
    pub fn hold(&self, amount: usize) -> InFlight {
        let amount = u64::try_from(amount).unwrap_or(u64::MAX);
        self.0.inc_by(amount);
        InFlight { of: self.clone(), amount }
    }

    pub fn get(&self) -> u64 {
        self.0.get()
    }
}

impl InFlight {
    pub fn set(&mut self, amount: usize) {
        let amount = u64::try_from(amount).unwrap_or(u64::MAX);
        self.of.0.inc_by(amount.wrapping_sub(std::mem::replace(&mut self.amount, amount)));
    }

    /// What the gauge's other guards hold.
    pub fn others(&self) -> usize {
        usize::try_from(self.of.get().saturating_sub(self.amount)).unwrap_or(usize::MAX)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.of.0.dec_by(self.amount);
    }
}

impl Seconds {
    /// Counts one event that took `duration`.
    pub fn observe(&self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        self.histogram.observe(seconds);
        let bucket = BUCKETS_SECONDS.partition_point(|bound| *bound < seconds);
        self.counts[bucket.min(BUCKETS_SECONDS.len() - 1)].fetch_add(1, Ordering::Relaxed);
    }

    /// Each bucket's upper bound and count. The last bucket also counts all longer durations.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        BUCKETS_SECONDS.into_iter().zip(counts)
    }
}

impl ByCode {
    /// The counter of `code`.
    pub fn at(&self, code: ErrorCode) -> CounterMetric {
        self.0.get_or_create_owned(&CodeLabel { code: code.as_str_name() })
    }
}

impl ByJob {
    /// The counter of the job `name`.
    pub fn at(&self, name: &'static str) -> CounterMetric {
        self.0.get_or_create_owned(&JobLabel { name })
    }
}

impl ByLevel {
    /// The sum over all levels.
    pub fn total(&self) -> u64 {
        self.linearizable.get() + self.committed.get() + self.bounded.get()
    }

    /// The counter of `level`.
    pub fn at(&self, level: Level) -> &CounterMetric {
        match level {
            Level::Linearizable => &self.linearizable,
            Level::Committed => &self.committed,
            Level::Bounded => &self.bounded,
        }
    }
}

/// Creates metrics and registers them.
pub(super) struct Registrar<'a>(pub(super) &'a mut Registry);

impl Registrar<'_> {
    pub(super) fn count(&mut self, name: &str, help: &str) -> CounterMetric {
        self.register(name, help, None, CounterMetric::default())
    }

    pub(super) fn bytes(&mut self, name: &str, help: &str) -> CounterMetric {
        self.register(name, help, Some(Unit::Bytes), CounterMetric::default())
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str) -> GaugeMetric {
        GaugeMetric(self.register(name, help, None, Gauge::default()))
    }

    pub(super) fn gauge_with_unit(&mut self, name: &str, help: &str, unit: Unit) -> GaugeMetric {
        GaugeMetric(self.register(name, help, Some(unit), Gauge::default()))
    }

    pub(super) fn seconds(&mut self, name: &str, help: &str) -> Seconds {
        let histogram =
            self.register(name, help, Some(Unit::Seconds), Histogram::new(BUCKETS_SECONDS));
        Seconds { histogram, counts: Arc::default() }
    }

    pub(super) fn by_code(&mut self, name: &str, help: &str) -> ByCode {
        let by_code = ByCode(Family::default());
        for code in error_codes() {
            by_code.at(code);
        }
        self.register(name, help, None, by_code.0.clone());
        by_code
    }

    pub(super) fn by_job(&mut self, name: &str, help: &str) -> ByJob {
        let by_job = ByJob(self.register(name, help, None, Family::default()));
        for job in crate::jobs::NAMES {
            by_job.at(job);
        }
        by_job
    }

    pub(super) fn by_level(&mut self, name: &str, help: &str, unit: Option<Unit>) -> ByLevel {
        let family = Family::<LevelLabel, CounterMetric>::default();
        let count = |level| family.get_or_create_owned(&LevelLabel { level });
        let by_level = ByLevel {
            linearizable: count("linearizable"),
            committed: count("committed"),
            bounded: count("bounded"),
        };
        self.register(name, help, unit, family);
        by_level
    }

    fn register<M>(&mut self, name: &str, help: &str, unit: Option<Unit>, metric: M) -> M
    where
        M: Metric + Clone,
    {
        match unit {
            Some(unit) => self.0.register_with_unit(name, help, unit, metric.clone()),
            None => self.0.register(name, help, metric.clone()),
        }
        metric
    }
}

/// Histogram buckets, from a sync on a fast disk to the default timeout of an append.
const BUCKETS_SECONDS: [f64; 16] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0, 30.0,
];

/// Every code of the API but "unspecified".
fn error_codes() -> impl Iterator<Item = ErrorCode> {
    // Codes are numbered with gaps, all below 100; a test checks that bound.
    (1..ERROR_CODE_END).filter_map(|number| ErrorCode::try_from(number).ok())
}

const ERROR_CODE_END: i32 = 100;

impl fmt::Debug for Registrar<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Registrar")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_code_has_its_series_from_the_start() {
        let last = include_str!("../../../../proto/quipu/v1/errors.proto")
            .lines()
            .filter_map(|line| line.trim().strip_suffix(';')?.split_once(" = "))
            .filter(|(name, _)| ErrorCode::from_str_name(name).is_some())
            .map(|(_, number)| number.parse::<i32>().unwrap())
            .max();
        assert!(last.is_some_and(|last| (40..ERROR_CODE_END).contains(&last)));

        let mut registry = Registry::default();
        Registrar(&mut registry).by_code("errors", "Errors");
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(text.contains("errors_total{code=\"DISK_FULL\"} 0\n"), "{text}");
        assert!(!text.contains("UNSPECIFIED"), "{text}");
        let series = text.lines().filter(|line| line.starts_with("errors_total")).count();
        assert_eq!(series, error_codes().count());
    }

    #[test]
    fn a_gauge_goes_down_when_its_guard_is_dropped() {
        let gauge = GaugeMetric::default();
        let first = gauge.hold(5);
        let second = gauge.hold(7);
        assert_eq!(gauge.get(), 12);
        drop(first);
        assert_eq!(gauge.get(), 7);
        drop(second);
        assert_eq!(gauge.get(), 0);
    }
}
