//! Deletes a partition's first records on request (Kafka's DeleteRecords). The leader proposes the
//! new log start, every replica applies it identically, and retention later frees the space.

use node_core::partition::{LogCommand, Trim};
use node_core::time::{EntryTime, HybridClock};
use tokio::time::Instant;

use super::{Level, Partition, ReadError};
use node_raft::{Applied, RaftGroupError};

/// Why a trim failed, or why its outcome is unknown.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TrimError {
    /// The end offset could not be read, or is below the requested offset.
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
}

impl Partition {
    /// Deletes the records below `before`, or all committed ones for `None`. Returns the new log
    /// start, which may already have been greater. Idempotent.
    pub async fn trim(&self, before: Option<u64>, deadline: Instant) -> Result<u64, TrimError> {
        self.barrier(Level::Linearizable, deadline).await?;
        let view = self.view();
        let (log_start, high_watermark) = (view.log_start, view.high_watermark);
        let before = before.unwrap_or(high_watermark);
        if before > high_watermark {
            let offset = before;
            return Err(ReadError::OutOfRange { offset, log_start, high_watermark }.into());
        }
        if before <= log_start {
            return Ok(log_start);
        }
        self.transactions().wait_until_stable(before, deadline).await?;
        let time = self.stamp(self.context.clock.now_ms());
        let command = LogCommand::Trim(Trim { time, before }).encode();
        self.activity.touch();
        match self.raft.execute(command, deadline).await? {
            (Applied::Trimmed(log_start), _) => Ok(log_start),
            (other, _) => Err(RaftGroupError::unexpected_reply("partition", other).into()),
        }
    }

    /// A timestamp for a command: the current time, but never before the log's last entry.
    pub(super) fn stamp(&self, now_ms: u64) -> EntryTime {
        let mut clock = HybridClock::default();
        clock.observe(self.shared.view.borrow().time_last);
        clock.stamp(now_ms)
    }
}
