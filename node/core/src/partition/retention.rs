//! Retention: decides which prefix of a partition may be deleted.
//!
//! Only the leader evaluates this, and it proposes the result as a command. Replicas never truncate
//! their logs by their own clocks.
//!
//! Log time never decreases. After a leader's fast clock is corrected, new entries keep that future
//! time until the clocks catch up, and would not age. So a replica also tracks how long it has held
//! each checkpoint with a future time ([`CheckpointsAhead`]). Data held for longer than the limit
//! is older than the limit, regardless of any clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckpointSummary, PartitionState};
use crate::time::EntryTime;

/// How long records are kept. Exceeding either limit allows deletion, as in Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Retention {
    /// Delete the oldest records while at least this many payload bytes remain. `None`: no limit.
    pub bytes: Option<u64>,
    /// Delete records whose entry time is older than this. `None`: no limit.
    pub ms: Option<u64>,
}

/// The part of a partition's state that retention decides by.
#[derive(Debug, Clone, Copy)]
pub struct RetainedLog<'a> {
    /// Oldest first.
    pub checkpoints: &'a [CheckpointSummary],
    /// First offset that is stored.
    pub stored_from: u64,
    /// The first readable offset: earlier records were trimmed.
    pub log_start: u64,
    /// Payload bytes since the partition's beginning.
    pub bytes_total: u64,
}

/// The state that decides whether a checkpoint is due by time alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointClock {
    /// The next offset at the last checkpoint; 0 before the first.
    pub checkpoint_next_offset: u64,
    /// The log time at the last checkpoint, or at the first append; `None` before that.
    pub checkpoint_ms: Option<u64>,
    /// The log's time at its last entry.
    pub last_ms: u64,
    /// The log time after which a checkpoint is due.
    pub checkpoint_interval_ms: u64,
    /// Next offset of the log.
    pub next_offset: u64,
    /// The first readable offset.
    pub log_start: u64,
}

impl CheckpointClock {
    /// Whether records are due for deletion that no existing checkpoint covers. This happens in
    /// idle partitions. The leader then proposes an advance to index 0, which moves nothing, but
    /// whose time triggers the checkpoint.
    #[must_use]
    pub fn wants_checkpoint(self, retention: Retention, now_ms: u64) -> bool {
        let checkpoint_ms = self.checkpoint_ms.unwrap_or(u64::MAX);
        let due = now_ms.saturating_sub(checkpoint_ms) >= self.checkpoint_interval_ms;
        let all_old = retention.ms.is_some_and(|ms| is_older(self.last_ms, ms, now_ms));
        let deleted = self.log_start > self.checkpoint_next_offset;
        self.next_offset > self.checkpoint_next_offset && due && (all_old || deleted)
    }
}

impl PartitionState {
    /// The part of a partition's state that retention decides by.
    #[must_use]
    pub fn retained(&self) -> RetainedLog<'_> {
        RetainedLog {
            checkpoints: self.checkpoints(),
            stored_from: self.log_start,
            log_start: self.log_start(),
            bytes_total: self.bytes_total(),
        }
    }

    /// The state that decides whether a checkpoint is due by time alone.
    #[must_use]
    pub fn checkpoint_clock(&self) -> CheckpointClock {
        let last = self.checkpoints().last();
        CheckpointClock {
            checkpoint_next_offset: last.map_or(0, |checkpoint| checkpoint.next_offset),
            checkpoint_ms: last
                .map(|checkpoint| checkpoint.time)
                .or(self.time_first)
                .map(|time| time.ms()),
            last_ms: self.time_last().ms(),
            checkpoint_interval_ms: self.checkpoint_limits().ms,
            next_offset: self.next_offset(),
            log_start: self.log_start(),
        }
    }
}

/// The Raft index of the highest checkpoint that the log start may move to, if any. A checkpoint
/// qualifies if all records before it are older than the time limit or were trimmed, or if the rest
/// of the log still has at least the size limit.
#[must_use]
pub fn checkpoint_to_advance_to(
    log: RetainedLog<'_>,
    retention: Retention,
    now_ms: u64,
) -> Option<u64> {
    let by_time = |checkpoint: &CheckpointSummary| {
        retention.ms.is_some_and(|ms| is_older(checkpoint.time.ms(), ms, now_ms))
    };
    let by_bytes = |checkpoint: &CheckpointSummary| {
        let bytes_left = log.bytes_total.saturating_sub(checkpoint.bytes_total);
        retention.bytes.is_some_and(|bytes| bytes_left >= bytes)
    };
    let removable = |checkpoint: &&CheckpointSummary| {
        let deleted = checkpoint.next_offset <= log.log_start;
        checkpoint.next_offset > log.stored_from
            && (deleted || by_time(checkpoint) || by_bytes(checkpoint))
    };
    log.checkpoints.iter().rev().find(removable).map(|checkpoint| checkpoint.position.index)
}

/// While log time stands still, a checkpoint is forced after this many checkpoint intervals. Each
/// one advances log time by one interval, so this must exceed 1 for the clocks to catch up.
const AHEAD_INTERVALS: u32 = 2;

/// Tracks how long a replica has held the checkpoints whose time is ahead of its wall clock. Times
/// are monotonic durations since the replica was opened.
#[derive(Debug, Clone, Default)]
pub struct CheckpointsAhead {
    /// When each such checkpoint was first seen, by Raft index.
    had_since: BTreeMap<u64, Duration>,
    /// The Raft index of the newest checkpoint (0 if there is none), and when it was first seen.
    newest: Option<(u64, Duration)>,
}

impl CheckpointsAhead {
    /// Records the current checkpoints. Call this periodically.
    pub fn tick(&mut self, checkpoints: &[CheckpointSummary], now_ms: u64, at: Duration) {
        let newest = checkpoints.last().map_or(0, |checkpoint| checkpoint.position.index);
        if self.newest.is_none_or(|(known, _)| known != newest) {
            self.newest = Some((newest, at));
        }
        let first = checkpoints.first().map_or(u64::MAX, |checkpoint| checkpoint.position.index);
        self.had_since = self.had_since.split_off(&first);
        for checkpoint in
            checkpoints.iter().rev().take_while(|checkpoint| checkpoint.time.ms() > now_ms)
        {
            self.had_since.entry(checkpoint.position.index).or_insert(at);
        }
    }

    /// The Raft index of the highest checkpoint above the log start that this replica has held for
    /// longer than the time limit.
    #[must_use]
    pub fn checkpoint_to_advance_to(
        &self,
        log: RetainedLog<'_>,
        retention: Retention,
        at: Duration,
    ) -> Option<u64> {
        let limit = Duration::from_millis(retention.ms?);
        let removable = |checkpoint: &&CheckpointSummary| {
            let had_since = self.had_since.get(&checkpoint.position.index);
            let is_old = had_since.is_some_and(|since| at.saturating_sub(*since) > limit);
            checkpoint.next_offset > log.stored_from && is_old
        };
        log.checkpoints.iter().rev().find(removable).map(|checkpoint| checkpoint.position.index)
    }

    /// The time for a command that forces a checkpoint while log time is ahead of the clock and
    /// stands still. `None` if no checkpoint is needed.
    #[must_use]
    pub fn time_for_checkpoint(
        &self,
        clock: CheckpointClock,
        retention: Retention,
        now_ms: u64,
        at: Duration,
    ) -> Option<EntryTime> {
        retention.ms?;
        let (_, since) = self.newest?;
        let interval =
            Duration::from_millis(clock.checkpoint_interval_ms).saturating_mul(AHEAD_INTERVALS);
        let due = at.saturating_sub(since) >= interval;
        let wanted =
            due && clock.last_ms > now_ms && clock.next_offset > clock.checkpoint_next_offset;
        wanted.then_some(EntryTime::from_ms(
            clock.checkpoint_ms?.saturating_add(clock.checkpoint_interval_ms),
        ))
    }
}

/// Whether a time is more than `retention_ms` ago. A time in the future is never old.
fn is_older(time_ms: u64, retention_ms: u64, now_ms: u64) -> bool {
    now_ms.checked_sub(time_ms).is_some_and(|age_ms| age_ms > retention_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::RaftPosition;
    use crate::time::EntryTime;

    /// Three checkpoints, 100 bytes and one minute apart, at indices 10, 20, 30; 50 bytes follow.
    fn checkpoints() -> Vec<CheckpointSummary> {
        let checkpoint = |number: u64| CheckpointSummary {
            number,
            position: RaftPosition { term: 1, index: number * 10 },
            next_offset: number * 5,
            bytes_total: number * 100,
            time: EntryTime::from_ms(number * 60_000),
        };
        vec![checkpoint(1), checkpoint(2), checkpoint(3)]
    }

    fn plan(log_start: u64, retention: Retention, now_ms: u64) -> Option<u64> {
        let checkpoints = checkpoints();
        let log = RetainedLog {
            checkpoints: &checkpoints,
            stored_from: log_start,
            log_start,
            bytes_total: 350,
        };
        checkpoint_to_advance_to(log, retention, now_ms)
    }

    fn by_ms(ms: u64) -> Retention {
        Retention { ms: Some(ms), bytes: None }
    }

    fn by_bytes(bytes: u64) -> Retention {
        Retention { bytes: Some(bytes), ms: None }
    }

    #[test]
    fn without_limits_everything_stays() {
        assert_eq!(plan(0, Retention::default(), u64::MAX), None);
    }

    #[test]
    fn by_time_the_log_moves_to_the_last_checkpoint_before_which_all_is_old() {
        assert_eq!(plan(0, by_ms(60_000), 120_000), None, "exactly as old as the limit");
        assert_eq!(plan(0, by_ms(60_000), 120_001), Some(10));
        assert_eq!(plan(0, by_ms(60_000), 239_999), Some(20));
        assert_eq!(plan(0, by_ms(60_000), 900_000), Some(30));
    }

    #[test]
    fn by_bytes_at_least_the_limit_stays() {
        assert_eq!(plan(0, by_bytes(251), 0), None);
        assert_eq!(plan(0, by_bytes(250), 0), Some(10));
        assert_eq!(plan(0, by_bytes(51), 0), Some(20));
        assert_eq!(plan(0, by_bytes(50), 0), Some(30));
    }

    #[test]
    fn either_limit_lets_records_go() {
        let both = Retention { bytes: Some(250), ms: Some(60_000) };
        assert_eq!(plan(0, both, 0), Some(10));
        assert_eq!(plan(0, both, 200_000), Some(20));
    }

    #[test]
    fn a_checkpoint_at_or_below_the_log_start_moves_nothing() {
        assert_eq!(plan(5, by_bytes(250), 0), None);
        assert_eq!(plan(10, by_ms(1), 170_000), None);
    }

    #[test]
    fn what_was_deleted_goes_up_to_the_last_checkpoint_before_its_end_whatever_the_limits() {
        let checkpoints = checkpoints();
        let plan = |log_start| {
            let log = RetainedLog {
                checkpoints: &checkpoints,
                stored_from: 5,
                log_start,
                bytes_total: 350,
            };
            checkpoint_to_advance_to(log, Retention::default(), 0)
        };
        let planned = [5, 9, 10, 14, 15, 99].map(plan);
        assert_eq!(planned, [None, None, Some(20), Some(20), Some(30), Some(30)]);
    }

    #[test]
    fn a_clock_behind_the_log_makes_nothing_old() {
        assert_eq!(plan(0, by_ms(0), 59_000), None);
    }

    const HOUR_MS: u64 = 3_600_000;

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn what_a_replica_has_had_for_longer_than_the_limit_goes_though_its_time_is_ahead() {
        let mut checkpoints = checkpoints();
        // The last two were made while the leader's clock was an hour ahead.
        for checkpoint in &mut checkpoints[1..] {
            checkpoint.time = EntryTime::from_ms(checkpoint.time.ms() + HOUR_MS);
        }
        let log = |log_start| RetainedLog {
            checkpoints: &checkpoints,
            stored_from: log_start,
            log_start,
            bytes_total: 350,
        };
        let mut ahead = CheckpointsAhead::default();
        ahead.tick(&checkpoints[..2], 120_000, secs(10));
        ahead.tick(&checkpoints, 180_000, secs(70));
        let plan = |start, at| ahead.checkpoint_to_advance_to(log(start), by_ms(60_000), secs(at));
        assert_eq!(plan(0, 70), None, "exactly as long as the limit");
        assert_eq!(plan(0, 71), Some(20));
        assert_eq!(plan(10, 131), Some(30));
        assert_eq!(plan(15, 131), None, "it starts there already");
        assert_eq!(ahead.checkpoint_to_advance_to(log(0), by_bytes(50), secs(999)), None);
        assert_eq!(
            checkpoint_to_advance_to(log(0), by_ms(60_000), 180_000),
            Some(10),
            "its time is right"
        );
    }

    #[test]
    fn checkpoints_that_are_gone_are_forgotten_and_those_that_the_clock_has_reached_never_noted() {
        let checkpoints = checkpoints();
        let mut ahead = CheckpointsAhead::default();
        ahead.tick(&checkpoints, 120_000, secs(1));
        assert_eq!(ahead.had_since.keys().copied().collect::<Vec<_>>(), [30]);
        ahead.tick(&[], 0, secs(2));
        assert!(ahead.had_since.is_empty());
    }

    #[test]
    fn where_the_time_of_a_log_stands_still_a_checkpoint_is_made_at_half_the_pace() {
        let clock = CheckpointClock {
            checkpoint_next_offset: 5,
            checkpoint_ms: Some(HOUR_MS),
            last_ms: HOUR_MS,
            checkpoint_interval_ms: 100_000,
            next_offset: 6,
            log_start: 0,
        };
        let mut ahead = CheckpointsAhead::default();
        // The interval starts when the newest checkpoint is first seen.
        ahead.tick(&checkpoints()[..2], 60_000, secs(900));
        ahead.tick(&checkpoints(), 60_000, secs(1_000));
        ahead.tick(&checkpoints(), 60_000, secs(1_100));
        let time = |clock, now_ms, at| ahead.time_for_checkpoint(clock, by_ms(1), now_ms, secs(at));
        assert_eq!(time(clock, 60_000, 1_199), None);
        let next = Some(EntryTime::from_ms(HOUR_MS + 100_000));
        assert_eq!(time(clock, 60_000, 1_200), next);
        assert_eq!(time(clock, HOUR_MS, 1_200), None, "the clock got there: it makes the next");
        assert_eq!(
            time(CheckpointClock { next_offset: 5, ..clock }, 60_000, 1_200),
            None,
            "nothing new"
        );
        assert_eq!(ahead.time_for_checkpoint(clock, by_bytes(1), 60_000, secs(9_999)), None);
    }

    #[test]
    fn a_checkpoint_is_wanted_where_all_records_are_old_and_none_was_made_since() {
        let clock = CheckpointClock {
            checkpoint_next_offset: 5,
            checkpoint_ms: Some(60_000),
            last_ms: 90_000,
            checkpoint_interval_ms: 100_000,
            next_offset: 6,
            log_start: 0,
        };
        let wants = |clock: CheckpointClock, now_ms| clock.wants_checkpoint(by_ms(50_000), now_ms);
        assert!(wants(clock, 160_000));
        assert!(!wants(clock, 159_999), "a checkpoint would not be due");
        assert!(!wants(CheckpointClock { last_ms: 110_000, ..clock }, 160_000), "not all are old");
        assert!(
            !wants(CheckpointClock { next_offset: 5, ..clock }, 160_000),
            "nothing since the last"
        );
        assert!(
            !wants(CheckpointClock { checkpoint_ms: None, ..clock }, 160_000),
            "nothing at all"
        );
        assert!(!clock.wants_checkpoint(by_bytes(0), 160_000), "kept by size alone");
        let deleted = |log_start| CheckpointClock { log_start, ..clock };
        assert!(
            deleted(6).wants_checkpoint(Retention::default(), 160_000),
            "what was deleted may go"
        );
        assert!(!deleted(5).wants_checkpoint(Retention::default(), 160_000), "it can go already");
    }
}
