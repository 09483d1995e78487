//! The leader's part of deleting a partition's first records at somebody's wish. Apply decides the
//! same on every replica, and retention then gives their space back.

use node_core::partition::{LogCommand, Trim};
use node_core::time::{EntryTime, HybridClock};
use tokio::time::Instant;

use super::{Level, Partition, ReadError};
use node_raft::{Applied, RaftGroupError};

/// Why nothing was deleted, or not for certain.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TrimError {
    /// The end can't be learned, or is before the offset.
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
}

impl Partition {
    /// Deletes the records before an offset, without one all that are committed. Answers where the
    /// log starts then: later, if it did before. Harmless if it is done twice.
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
        let time = self.stamp(self.context.clock.now_ms());
        let command = LogCommand::Trim(Trim { time, before }).encode();
        self.activity.touch();
        match self.raft.execute(command, deadline).await? {
            (Applied::Trimmed(log_start), _) => Ok(log_start),
            (other, _) => {
                Err(RaftGroupError::Stopped(format!("the partition answered {other}")).into())
            }
        }
    }

    /// A time for a command: the clock's, and not before the log's.
    pub(super) fn stamp(&self, now_ms: u64) -> EntryTime {
        let mut clock = HybridClock::default();
        clock.observe(self.shared.view.borrow().time_last);
        clock.stamp(now_ms)
    }
}
