//! Read consistency levels, and the barrier that a read passes first: none, a staleness bound, or
//! the read index.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::Partition;
use super::read::BatchReadError;
use super::read_key::KeyReadError;
use node_core::cause::Cause;
use node_core::transactions::Owner;
use node_raft::{RaftGroupError, ReplicaAddr, Role};
use node_runtime::limits;

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// Sees everything acknowledged before the read began.
    Linearizable,
    /// Sees whatever this replica has applied.
    Committed,
    /// Like `Committed`, but at most this stale.
    Bounded(Duration),
}

/// Why a read failed. Reads change nothing, so every failure is definite.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error("no leader could confirm the end of the partition in time")]
    NoLeader { leader: Option<ReplicaAddr> },
    #[error("this replica may lag more than was allowed")]
    Stale { lag: Option<Duration> },
    #[error("offset {offset} is not between {log_start} and {high_watermark}")]
    OutOfRange { offset: u64, log_start: u64, high_watermark: u64 },
    #[error("the topic was created again or restored since the query of this token")]
    OtherTopic,
    #[error(transparent)]
    Fault(#[from] BatchReadError),
    #[error("the records of the key up to version {version} are gone")]
    KeyGone { version: u64 },
    #[error("version {version} of the key is not at offset {offset}")]
    WrongCursor { version: u64, offset: u64 },
    #[error("the keys of offsets {offsets:?} are not indexed yet")]
    KeyIndexBehind { offsets: Range<u64> },
    #[error("the tags of offsets {offsets:?} are not indexed yet")]
    TagIndexBehind { offsets: Range<u64> },
    #[error("the record at offset {offset} can't be taken out of its batch: {reason}")]
    NotCopied {
        offset: u64,
        #[source]
        reason: Cause,
    },
    #[error(transparent)]
    TooCostly(#[from] quipu_cel::TooCostlyError),
    #[error(transparent)]
    Registry(#[from] node_schemas::RegistryError),
    #[error("{0} is still open")]
    TransactionOpen(Owner),
    #[error("this replica has stopped: {0}")]
    Stopped(#[source] Cause),
}

impl From<KeyReadError> for ReadError {
    fn from(fault: KeyReadError) -> Self {
        match fault {
            KeyReadError::Gone { version } => Self::KeyGone { version },
            KeyReadError::NotCopied { offset, reason } => Self::NotCopied { offset, reason },
            KeyReadError::Read(fault) => Self::Fault(fault),
        }
    }
}

impl Partition {
    /// Call this AFTER reading rows. Those of a closed replica may be deleted already, and a
    /// missing row reads as "not aborted", "no such key" or "no such entry".
    pub(super) fn ensure_open(&self) -> Result<(), ReadError> {
        if self.raft.log().is_closed() {
            return Err(ReadError::Stopped(Cause::new("the replica is closing")));
        }
        Ok(())
    }

    /// Waits until this replica satisfies `level`. Returns its maximum staleness, if known.
    pub(super) async fn barrier(
        &self,
        level: Level,
        deadline: Instant,
    ) -> Result<Option<Duration>, ReadError> {
        if self.shared.view.borrow().awaits_entries {
            let mut views = self.shared.view.subscribe();
            let caught_up = async { views.wait_for(|view| !view.awaits_entries).await.is_ok() };
            if Box::pin(tokio::time::timeout_at(deadline, caught_up)).await != Ok(true) {
                return Err(ReadError::NoLeader { leader: None });
            }
        }
        // A leader needs heartbeats only to bound its staleness.
        if matches!(level, Level::Bounded(_)) || self.raft.role() != Role::Leader {
            self.raft.note_reader();
        }
        match level {
            Level::Committed => Ok(self.lag()),
            Level::Linearizable => self.linearize(deadline).await.map(|()| Some(Duration::ZERO)),
            Level::Bounded(max) => {
                let lag = self.lag();
                if lag.is_some_and(|lag| lag <= max) {
                    return Ok(lag);
                }
                // The replica cannot prove that it is fresh enough, so fall back to the read index.
                match self.linearize(deadline).await {
                    Ok(()) => Ok(Some(Duration::ZERO)),
                    Err(ReadError::NoLeader { .. }) => Err(ReadError::Stale { lag }),
                    Err(other) => Err(other),
                }
            }
        }
    }

    /// An upper bound on this replica's staleness, from the leader's reported commit index. `None`
    /// if unknown or above [`limits::LAG_REPORTED_MAX`]: in a quiesced group the value only
    /// measures the time since the last activity.
    pub fn lag(&self) -> Option<Duration> {
        self.raw_lag().filter(|lag| *lag <= limits::LAG_REPORTED_MAX)
    }

    fn raw_lag(&self) -> Option<Duration> {
        let summary = self.raft.summary();
        if summary.role == Role::Leader {
            if !summary.committed_in_term {
                return None;
            }
            return if summary.sole_voter { Some(Duration::ZERO) } else { summary.quorum_age };
        }
        let applied_end = *self.raft.applied_end().borrow();
        self.context.linearizer.liveness.lag(self.group(), applied_end)
    }

    /// Whether this follower lacks an entry that its leader committed more than
    /// [`limits::LAG_SAMPLES_MAX`] node heartbeats ago.
    pub fn is_far_behind(&self) -> bool {
        let applied_end = *self.raft.applied_end().borrow();
        let liveness = &self.context.linearizer.liveness;
        let misses = liveness.commit_of(self.group()).is_some_and(|commit| commit >= applied_end);
        misses && liveness.lag(self.group(), applied_end).is_none()
    }

    async fn linearize(&self, deadline: Instant) -> Result<(), ReadError> {
        let linearized = self.context.linearizer.linearize(&self.raft, deadline).await;
        linearized.map_err(|failure| match failure {
            RaftGroupError::Stopped(why) => ReadError::Stopped(why),
            RaftGroupError::NotLeader { leader } => ReadError::NoLeader { leader },
            RaftGroupError::NoQuorum | RaftGroupError::Busy | RaftGroupError::OutcomeUnknown => {
                ReadError::NoLeader { leader: None }
            }
        })
    }
}
