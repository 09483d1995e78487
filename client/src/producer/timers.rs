//! The sender's timer queue: which partitions need attention now, and when the next one will.
//!
//! A producer may have thousands of partitions with only a few active; scanning all of them for
//! each response would cost more than sending does. No I/O: time is an argument.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

/// Indexes that are due either immediately or at a set time.
#[derive(Debug, Default)]
pub(crate) struct TimerQueue {
    at_once: BTreeSet<usize>,
    /// Invariant: holds exactly the pairs of `time_of`, reversed.
    by_time: BTreeSet<(Instant, usize)>,
    time_of: BTreeMap<usize, Instant>,
}

impl TimerQueue {
    /// Makes `index` due immediately.
    pub(crate) fn mark(&mut self, index: usize) {
        self.at_once.insert(index);
    }

    /// Sets or clears the timer of `index`, replacing the previous one.
    pub(crate) fn set(&mut self, index: usize, at: Option<Instant>) {
        if let Some(before) = self.time_of.remove(&index) {
            self.by_time.remove(&(before, index));
        }
        if let Some(at) = at {
            self.time_of.insert(index, at);
            self.by_time.insert((at, index));
        }
    }

    /// Removes and returns the indexes that are due, sorted.
    pub(crate) fn take_due(&mut self, now: Instant) -> BTreeSet<usize> {
        let mut due = std::mem::take(&mut self.at_once);
        while let Some(&(at, index)) = self.by_time.first() {
            if at > now {
                break;
            }
            self.set(index, None);
            due.insert(index);
        }
        due
    }

    /// Returns the time of the earliest timer. Indexes that are due immediately don't count.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn marked_and_due_indexes_are_returned_once() {
        let now = Instant::now();
        let mut timers = TimerQueue::default();
        timers.mark(3);
        timers.set(1, Some(now));
        timers.set(2, Some(now + Duration::from_secs(1)));
        assert_eq!(timers.take_due(now), BTreeSet::from([1, 3]));
        assert_eq!(timers.take_due(now), BTreeSet::new());
        assert_eq!(timers.next(), Some(now + Duration::from_secs(1)));
    }

    #[test]
    fn a_new_time_replaces_the_old_one() {
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        let mut timers = TimerQueue::default();
        timers.set(1, Some(now));
        timers.set(1, Some(later));
        assert_eq!(timers.take_due(now), BTreeSet::new());
        timers.set(1, None);
        assert_eq!(timers.next(), None);
    }
}
