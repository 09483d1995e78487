//! The demo's send schedule: a steady rate, a burst, then a steady rate again.
//!
//! The leader is killed during the burst, when the most records are in flight. A node that
//! acknowledged records before a majority had them would lose them there.

use std::ops::Range;
use std::time::Duration;

/// The events in the burst, in percent of all events.
const BURST: Range<usize> = 30..50;

/// The time of the burst, in percent of the duration.
const BURST_AT: u32 = 40;

/// How long the killed node stays down, in percent of the duration.
const DOWN: u32 = 20;

/// A plan for `count` events over `duration`.
#[derive(Debug, Clone)]
pub(super) struct Schedule {
    count: usize,
    duration: Duration,
}

impl Schedule {
    pub(super) fn new(count: usize, duration: Duration) -> Schedule {
        Schedule { count, duration }
    }

    /// Returns the indexes of the events that are sent at once.
    pub(super) fn burst(&self) -> Range<usize> {
        self.count * BURST.start / 100..self.count * BURST.end / 100
    }

    /// How long the killed node stays down.
    pub(super) fn down(&self) -> Duration {
        self.duration * DOWN / 100
    }

    /// Returns the send time of event `index`, relative to the start.
    pub(super) fn due(&self, index: usize) -> Duration {
        let burst = self.burst();
        let burst_at = self.duration * BURST_AT / 100;
        if index < burst.start {
            return part(burst_at, index, burst.start);
        }
        if index < burst.end {
            return burst_at;
        }
        burst_at + part(self.duration - burst_at, index - burst.end, self.count - burst.end)
    }
}

/// Returns `whole * index / count`.
fn part(whole: Duration, index: usize, count: usize) -> Duration {
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    whole.mul_f64(f64::from(number(index)) / f64::from(number(count).max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_due_in_order_within_the_time_with_a_burst_between() {
        for count in [1, 2, 3, 7, 12_134] {
            let schedule = Schedule::new(count, Duration::from_secs(10));
            let mut last = Duration::ZERO;
            for index in 0..count {
                let due = schedule.due(index);
                assert!(due >= last && due <= Duration::from_secs(10), "{index} of {count}");
                last = due;
            }
        }
        let schedule = Schedule::new(1_000, Duration::from_secs(10));
        assert_eq!(schedule.burst(), 300..500);
        assert_eq!(schedule.due(300), schedule.due(499));
        assert!(schedule.due(501) > schedule.due(500));
    }
}
