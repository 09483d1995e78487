//! Latency percentiles from a fixed-size HDR histogram.

use std::time::Duration;

use hdrhistogram::Histogram;

/// Longer latencies are clamped to this. Deliveries normally time out much earlier.
const LATENCY_MAX: Duration = Duration::from_secs(600);

/// Precision of the percentiles.
const SIGNIFICANT_DIGITS: u8 = 3;

/// A histogram of durations in microseconds.
#[derive(Debug, Clone)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Latencies {
        let max_us = u64::try_from(LATENCY_MAX.as_micros()).expect("ten minutes fit");
        let histogram = Histogram::new_with_bounds(1, max_us, SIGNIFICANT_DIGITS);
        Latencies(histogram.expect("the bounds are constants that make sense"))
    }
}

impl Latencies {
    pub fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    pub fn clear(&mut self) {
        self.0.reset();
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the latency at quantile `part` (such as 0.99) in milliseconds with two decimals, or
    /// 0 if empty.
    pub fn percentile_ms(&self, part: f64) -> f64 {
        milliseconds(self.0.value_at_quantile(part))
    }

    /// Returns the maximum in milliseconds, or 0 if empty.
    pub fn max_ms(&self) -> f64 {
        milliseconds(self.0.max())
    }
}

/// Converts microseconds to milliseconds with two decimals.
fn milliseconds(us: u64) -> f64 {
    (f64::from(u32::try_from(us).unwrap_or(u32::MAX)) / 10.0).round() / 100.0
}

/// Returns the rate per second with one decimal.
pub fn per_second(count: u64, elapsed: Duration) -> f64 {
    let seconds = elapsed.as_secs_f64().max(1e-6);
    (count as f64 / seconds * 10.0).round() / 10.0
}

/// Returns seconds with three decimals.
pub fn seconds(elapsed: Duration) -> f64 {
    (elapsed.as_secs_f64() * 1_000.0).round() / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_milliseconds() {
        let mut latencies = Latencies::default();
        assert!(latencies.percentile_ms(0.99).abs() < f64::EPSILON);
        for ms in 1..=100 {
            latencies.record(Duration::from_millis(ms));
        }
        assert!((latencies.percentile_ms(0.5) - 50.0).abs() < 0.1);
        assert!((latencies.percentile_ms(0.99) - 99.0).abs() < 0.1);
        latencies.record(Duration::from_secs(100_000));
        assert!(latencies.percentile_ms(1.0) >= 599_000.0);
    }

    #[test]
    fn a_rate_is_rounded_and_never_infinite() {
        assert!((per_second(1_000, Duration::from_millis(300)) - 3_333.3).abs() < 1e-9);
        assert!(per_second(1, Duration::ZERO).is_finite());
        assert!((seconds(Duration::from_micros(1_234_567)) - 1.235).abs() < 1e-9);
    }
}
