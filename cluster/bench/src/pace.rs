//! Open-loop pacing: a send schedule, and a timer accurate to tens of microseconds.
//!
//! The schedule is never delayed, and latency is measured from the scheduled time. Otherwise a
//! stall would show as one slow record instead of all those that a real source would have sent
//! meanwhile (coordinated omission).
//!
//! tokio's timers round up to a millisecond, about the latency of a fast append, so this module
//! uses a timerfd.

use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::Context as _;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// The send times of one producer. The producers of a load take turns and share the rate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) start: Instant,
    /// Records per second over all producers; at least 1.
    pub(super) rate: u64,
    pub(super) producers: u64,
    /// This producer's index, from 0.
    pub(super) producer: u64,
}

impl Schedule {
    /// Returns the send time of this producer's record `number`, counted from 0.
    pub(super) fn due(&self, number: u64) -> Instant {
        let index = u128::from(number) * u128::from(self.producers) + u128::from(self.producer);
        let nanos = index * 1_000_000_000 / u128::from(self.rate.max(1));
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX >> 2))
    }
}

/// A high-resolution timer based on timerfd.
#[derive(Debug)]
pub(super) struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    /// Requires a tokio runtime with I/O enabled.
    pub(super) fn new() -> anyhow::Result<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).context("no timer")?;
        #[allow(deprecated, reason = "what replaces it is unsafe; an OwnedFd stays the same file")]
        let timer = AsyncFd::with_interest(timer, Interest::READABLE);
        Ok(Timer(timer.context("can't wait for a timer")?))
    }

    /// Waits until `at`, or returns immediately if that has passed.
    pub(super) async fn wait_until(&self, at: Instant) -> anyhow::Result<()> {
        loop {
            let wait = at.saturating_duration_since(Instant::now());
            if wait.is_zero() {
                return Ok(());
            }
            let value = Itimerspec {
                it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
                it_value: Timespec {
                    tv_sec: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
                    tv_nsec: i64::from(wait.subsec_nanos()),
                },
            };
            timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &value).context("no timer")?;
            let mut ready = self.0.readable().await.context("can't wait for a timer")?;
            let mut expirations = [0; 8];
            // An empty read means that the timer has not expired. The loop rechecks the clock.
            let _ = rustix::io::read(self.0.get_ref(), &mut expirations);
            ready.clear_ready();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn producers_take_turns_and_keep_the_rate_together() {
        let start = Instant::now();
        let schedule = |producer| Schedule { start, rate: 1_000, producers: 2, producer };
        let due_us = |producer, number| (schedule(producer).due(number) - start).as_micros();
        assert_eq!(
            [due_us(0, 0), due_us(1, 0), due_us(0, 1), due_us(1, 1)],
            [0, 1_000, 2_000, 3_000]
        );
        assert_eq!(due_us(0, 500), 1_000_000);
        let far = Schedule { start, rate: 1, producers: 256, producer: 0 };
        assert!(far.due(u64::MAX) > far.due(1_000_000));
    }

    #[tokio::test]
    async fn a_timer_waits_and_never_returns_early() {
        let timer = Timer::new().unwrap();
        for _ in 0..3 {
            let at = Instant::now() + Duration::from_micros(300);
            timer.wait_until(at).await.unwrap();
            assert!(Instant::now() >= at);
        }
        timer.wait_until(Instant::now()).await.unwrap();
    }
}
