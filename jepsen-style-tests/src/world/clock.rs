//! The wall clocks of simulated hosts: simulated time plus an offset and a drift, which faults
//! change.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use node::env::Clock;
use parking_lot::{Mutex, MutexGuard};

/// The start of every simulation, in November 2026.
pub(super) const EPOCH: Duration = Duration::from_secs(1_795_000_000);

/// The time at which simulations begin.
pub(super) fn epoch() -> SystemTime {
    SystemTime::UNIX_EPOCH + EPOCH
}

/// The wall clock of one host. Clones are the same clock.
#[derive(Clone)]
pub struct SimulatedClock(Arc<Mutex<Inner>>, Duration);

struct Inner {
    /// The clock's error at `since_ms`.
    offset_ms: i64,
    /// The drift since `since_ms`, in parts per million.
    drift_ppm: i64,
    since_ms: u64,
    /// The last true time seen. It is used when there is no simulated time, as during a host's
    /// teardown.
    last_ms: u64,
    /// The time shown while the clock is frozen.
    frozen_at: Option<u64>,
}

impl SimulatedClock {
    pub(super) fn new(offset_ms: i64, drift_ppm: i64) -> Self {
        let begin_ms = millis(EPOCH);
        let inner =
            Inner { offset_ms, drift_ppm, since_ms: begin_ms, last_ms: begin_ms, frozen_at: None };
        Self(Arc::new(Mutex::new(inner)), Duration::ZERO)
    }

    /// See [`Clock::simulated_poll`].
    pub(super) fn with_poll(self, poll: Duration) -> Self {
        Self(self.0, poll)
    }

    /// Makes the clock jump.
    pub fn step(&self, by_ms: i64) {
        let mut inner = self.inner();
        inner.offset_ms = inner.offset_ms.saturating_add(by_ms);
    }

    /// Adds to the drift rate, and discards the error that the previous drift has accumulated.
    pub fn drift(&self, by_ppm: i64) {
        let mut inner = self.inner();
        inner.drift_ppm = inner.drift_ppm.saturating_add(by_ppm);
        inner.since_ms = inner.last_ms;
    }

    /// Freezes the clock, or resumes it as if it had never stopped.
    pub(super) fn set_frozen(&self, frozen: bool) {
        let mut inner = self.inner();
        inner.frozen_at = frozen.then(|| inner.current_ms());
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

impl Inner {
    fn current_ms(&self) -> u64 {
        let since = i64::try_from(self.last_ms.saturating_sub(self.since_ms)).unwrap_or(i64::MAX);
        let drifted = since.saturating_mul(self.drift_ppm) / 1_000_000;
        self.last_ms.saturating_add_signed(self.offset_ms.saturating_add(drifted))
    }
}

impl Clock for SimulatedClock {
    fn simulated_poll(&self) -> Duration {
        self.1
    }

    fn now_ms(&self) -> u64 {
        let mut inner = self.inner();
        if let Some(now) = turmoil::since_epoch() {
            inner.last_ms = millis(now);
        }
        inner.frozen_at.unwrap_or_else(|| inner.current_ms())
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_can_be_taken_back() {
        let clock = SimulatedClock::new(500, 0);
        let before = clock.now_ms();
        clock.step(-3_000);
        assert_eq!(clock.now_ms(), before - 3_000);
        clock.step(3_000);
        assert_eq!(clock.now_ms(), before);
    }

    #[test]
    fn a_clock_that_is_too_fast_gains_with_time() {
        let clock = SimulatedClock::new(0, 10_000);
        clock.inner().last_ms += 100_000;
        assert_eq!(clock.now_ms(), millis(EPOCH) + 101_000);
    }
}
