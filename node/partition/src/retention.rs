//! Retention: the leader proposes a new log start, and every replica applies it identically.

use node_core::partition::retention::{CheckpointsAhead, RetainedLog, checkpoint_to_advance_to};
use node_core::partition::{AdvanceStart, LogCommand, Trim};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Partition;
use crate::cleaner::next_step::{NeededEntries, RetentionStep, retention_step};
use node_raft::Role;
use node_runtime::limits;

/// Tracks, in monotonic time, how long this replica has had the checkpoints whose timestamps are
/// ahead of its clock.
pub(super) struct Ages {
    opened: Instant,
    ahead: Mutex<CheckpointsAhead>,
}

impl Ages {
    pub(super) fn new() -> Self {
        Self { opened: Instant::now(), ahead: Mutex::default() }
    }
}

impl Partition {
    /// By how many milliseconds the log's time is ahead of this node's clock; 0 where it is not.
    pub fn time_ahead_ms(&self) -> u64 {
        let last_ms = self.shared.view.borrow().time_last.ms();
        last_ms.saturating_sub(self.context.clock.now_ms())
    }

    /// Proposes to advance the log start if retention allows it or records were trimmed. A follower
    /// only tracks the age of its checkpoints, in case it becomes the leader.
    pub async fn retain(&self) {
        let config = self.config();
        let retention = config.retention_in_force();
        let view = self.view();
        let at = self.ages.opened.elapsed();
        let is_trimmed = view.log_start > view.stored_from;
        if retention.bytes.is_none() && retention.ms.is_none() && !is_trimmed {
            return;
        }
        let now_ms = self.context.clock.now_ms();
        let ahead = {
            let mut ahead = self.ages.ahead.lock();
            ahead.tick(&view.checkpoints, now_ms, at);
            ahead.clone()
        };
        if self.raft.role() != Role::Leader {
            return;
        }
        // A full disk stops all appends, which is worse than a transfer that begins again.
        let is_disk_low = self.context.linearizer.liveness.any_disk_low();
        let transfer_last = self.raft.purge_limit().filter(|_| !is_disk_low).unwrap_or(u64::MAX);
        let needed = NeededEntries { transfer_last, backup_end: self.purgeable_end() };
        if !self.context.linearizer.liveness.clock_is_trusted() {
            tracing::warn!(group = %self.group(), "retention waits: the clocks disagree");
            return;
        }
        let log = RetainedLog {
            checkpoints: &view.checkpoints,
            stored_from: view.stored_from,
            log_start: view.log_start,
            bytes_total: view.bytes_total,
        };
        let by_clock = checkpoint_to_advance_to(log, retention, now_ms);
        let checkpoint_time =
            ahead.time_for_checkpoint(view.checkpoint_clock, retention, now_ms, at);
        let expired_index = match by_clock.max(ahead.checkpoint_to_advance_to(log, retention, at)) {
            Some(checkpoint_index) if config.keys_indexed => {
                let last = view.checkpoints.get(limits::KEYED_CHECKPOINTS_PASSED_MAX - 1);
                last.map_or(checkpoint_index, |last| last.position.index.min(checkpoint_index))
            }
            Some(checkpoint_index) => checkpoint_index,
            None if checkpoint_time.is_some()
                || view.checkpoint_clock.wants_checkpoint(retention, now_ms) =>
            {
                0
            }
            None => return,
        };
        let time = self.stamp(now_ms).max(checkpoint_time.unwrap_or_default());
        let command = match retention_step(&view, expired_index, needed) {
            RetentionStep::Wait => return,
            RetentionStep::Trim { before } => LogCommand::Trim(Trim { time, before }).encode(),
            RetentionStep::Purge { checkpoint_index } => {
                LogCommand::AdvanceStart(AdvanceStart { time, checkpoint_index }).encode()
            }
        };
        self.activity.touch();
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        if let Err(failure) = self.raft.execute(command, deadline).await {
            tracing::debug!(group = %self.group(), %failure, "the log start was not moved");
        }
    }
}
