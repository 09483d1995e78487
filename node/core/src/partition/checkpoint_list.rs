//! The checkpoint list: decides when a partition makes a checkpoint, and which old ones it drops.
//!
//! A checkpoint is the whole state at a log position that every replica chooses identically.
//! Retention may truncate the log only at a checkpoint, so that a new replica can start from that
//! checkpoint and replay every later entry.
//!
//! Checkpoints are numbered from 1. With unlimited retention their count would grow without bound,
//! so they are thinned out with age, by number alone: a checkpoint whose number is divisible by 2^k
//! (and no higher power) is dropped once 512 * 2^k newer ones exist. The distance between
//! checkpoints then stays below 1/256 of their age, and n checkpoints leave about 512 + 256 *
//! log2(n / 512).
//!
//! Invariant: whether a checkpoint is dropped does not depend on older ones. A replica that started
//! from a checkpoint never saw those, and must thin out the rest like every other replica.

use std::sync::Arc;

use super::CheckpointSummary;
use crate::limits::CHECKPOINTS_FINE;
use crate::time::EntryTime;

/// The checkpoint intervals. Topic settings that are fixed when the partition is created, and are
/// part of its replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointLimits {
    /// Payload bytes since the last checkpoint (`checkpoint.bytes`).
    pub bytes: u64,
    /// Log time since the last checkpoint, in milliseconds (`checkpoint.ms`).
    pub ms: u64,
}

impl Default for CheckpointLimits {
    fn default() -> CheckpointLimits {
        CheckpointLimits { bytes: 64 * 1024 * 1024, ms: 10 * 60 * 1_000 }
    }
}

/// The checkpoints of one partition, oldest first. Never empty again after the first was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckpointList {
    pub(super) limits: CheckpointLimits,
    /// Shared with readers, because it is read often and rarely changes.
    pub(super) checkpoints: Arc<Vec<CheckpointSummary>>,
}

/// The end of the log after an entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogEnd {
    pub(super) next_offset: u64,
    pub(super) bytes_total: u64,
    pub(super) time: EntryTime,
    /// The time of the partition's first append.
    pub(super) time_first: EntryTime,
}

impl CheckpointList {
    pub(super) fn new(limits: CheckpointLimits) -> CheckpointList {
        CheckpointList { limits, checkpoints: Arc::default() }
    }

    /// Whether a checkpoint is due at `end`. Never if no record was accepted since the last one,
    /// because it would not let retention delete any more records.
    pub(super) fn is_due(&self, end: LogEnd) -> bool {
        let (next_offset, bytes_total, time) = match self.checkpoints.last() {
            Some(last) => (last.next_offset, last.bytes_total, last.time),
            None => (0, 0, end.time_first),
        };
        let bytes = end.bytes_total.saturating_sub(bytes_total);
        let ms = end.time.ms().saturating_sub(time.ms());
        end.next_offset > next_offset && (bytes >= self.limits.bytes || ms >= self.limits.ms)
    }

    /// The number of the next checkpoint.
    pub(super) fn number_next(&self) -> u64 {
        self.checkpoints.last().map_or(1, |last| last.number + 1)
    }

    /// Appends a checkpoint, and returns the Raft indices of those that are thinned out as a
    /// result.
    pub(super) fn push(&mut self, checkpoint: CheckpointSummary, log_start: u64) -> Vec<u64> {
        assert_eq!(checkpoint.number, self.number_next());
        let checkpoints = Arc::make_mut(&mut self.checkpoints);
        checkpoints.push(checkpoint);
        let mut removed = Vec::new();
        let mut age = CHECKPOINTS_FINE;
        for power in 0..u64::BITS {
            let Some(number) = checkpoint.number.checked_sub(age).filter(|number| *number > 0)
            else {
                break;
            };
            if number.trailing_zeros() == power
                && let Ok(index) = checkpoints.binary_search_by_key(&number, |kept| kept.number)
                // Keep the checkpoint at the log start: new replicas start from it.
                && checkpoints[index].next_offset > log_start
            {
                removed.push(checkpoints.remove(index).position.index);
            }
            let Some(next_age) = age.checked_mul(2) else { break };
            age = next_age;
        }
        removed
    }

    /// The checkpoint at a Raft index.
    pub(super) fn find(&self, checkpoint_index: u64) -> Option<CheckpointSummary> {
        let index = self
            .checkpoints
            .binary_search_by_key(&checkpoint_index, |checkpoint| checkpoint.position.index)
            .ok()?;
        self.checkpoints.get(index).copied()
    }

    /// Removes all checkpoints below a Raft index, and returns their indices.
    pub(super) fn remove_below(&mut self, checkpoint_index: u64) -> Vec<u64> {
        let kept = self
            .checkpoints
            .partition_point(|checkpoint| checkpoint.position.index < checkpoint_index);
        let checkpoints = Arc::make_mut(&mut self.checkpoints);
        checkpoints.drain(..kept).map(|checkpoint| checkpoint.position.index).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::RaftPosition;

    fn checkpoint(number: u64) -> CheckpointSummary {
        CheckpointSummary {
            number,
            position: RaftPosition { term: 1, index: number * 10 },
            next_offset: number * 100,
            bytes_total: number * 1_000,
            time: EntryTime::from_ms(number * 60_000),
        }
    }

    fn checkpoint_list_of(count: u64) -> CheckpointList {
        let mut checkpoint_list = CheckpointList::new(CheckpointLimits::default());
        for number in 1..=count {
            checkpoint_list.push(checkpoint(number), 0);
        }
        checkpoint_list
    }

    #[test]
    fn a_checkpoint_is_due_by_bytes_or_by_time_but_not_without_records() {
        let checkpoint_list = CheckpointList {
            limits: CheckpointLimits { bytes: 500, ms: 1_000 },
            checkpoints: Arc::new(vec![checkpoint(1)]),
        };
        let end = |next_offset, bytes_total, ms| LogEnd {
            next_offset,
            bytes_total,
            time: EntryTime::from_ms(ms),
            time_first: EntryTime::from_ms(0),
        };
        assert!(!checkpoint_list.is_due(end(101, 1_499, 60_999)));
        assert!(checkpoint_list.is_due(end(101, 1_500, 60_000)));
        assert!(checkpoint_list.is_due(end(101, 1_000, 61_000)));
        assert!(!checkpoint_list.is_due(end(100, 9_000, 99_000)));
    }

    #[test]
    fn the_first_checkpoint_is_measured_from_the_first_append() {
        let checkpoint_list = CheckpointList::new(CheckpointLimits { bytes: 500, ms: 1_000 });
        let end = |ms| LogEnd {
            next_offset: 1,
            bytes_total: 10,
            time: EntryTime::from_ms(ms),
            time_first: EntryTime::from_ms(5_000),
        };
        assert!(!checkpoint_list.is_due(end(5_999)));
        assert!(checkpoint_list.is_due(end(6_000)));
    }

    #[test]
    fn the_newest_512_checkpoints_are_all_kept() {
        let checkpoint_list = checkpoint_list_of(5_000);
        let newest: Vec<u64> =
            checkpoint_list.checkpoints.iter().rev().take(512).map(|r| r.number).collect();
        assert_eq!(newest, (4_489..=5_000).rev().collect::<Vec<u64>>());
    }

    #[test]
    fn the_distance_between_checkpoints_stays_below_a_256th_of_their_age() {
        let checkpoint_list = checkpoint_list_of(40_000);
        let mut before = 0;
        for kept in checkpoint_list.checkpoints.iter() {
            let distance = kept.number - before;
            let age = 40_000 - before;
            before = kept.number;
            assert!(distance == 1 || distance * 256 <= age, "{distance} at the age of {age}");
        }
        assert!(
            checkpoint_list.checkpoints.len() <= 512 + 256 * 7,
            "{} checkpoints",
            checkpoint_list.checkpoints.len()
        );
    }

    #[test]
    fn the_checkpoint_at_the_log_start_is_never_thinned_out() {
        let mut checkpoint_list = checkpoint_list_of(3);
        checkpoint_list.remove_below(30);
        for number in 4..=2_000 {
            checkpoint_list.push(checkpoint(number), 300);
        }
        assert_eq!(checkpoint_list.checkpoints[0], checkpoint(3));
    }

    #[test]
    fn thinning_does_not_depend_on_the_checkpoints_below() {
        let mut whole = checkpoint_list_of(700);
        let mut begun_later = CheckpointList::new(CheckpointLimits::default());
        begun_later.checkpoints = Arc::new(vec![checkpoint(700)]);
        for number in 701..=4_000 {
            whole.push(checkpoint(number), 0);
            begun_later.push(checkpoint(number), 70_000);
        }
        whole.remove_below(7_010);
        begun_later.remove_below(7_010);
        assert_eq!(whole, begun_later);
    }
}
