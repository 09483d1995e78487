//! The result of an append, from the outcome of its batch or the failure of its proposal.

use std::ops::Range;

use node_core::cause::Cause;
use node_core::partition::{BatchOutcome, Repeats};
use node_core::transactions::Owner;

use crate::{ReadError, TagConflict};
use node_raft::{RaftGroupError, ReplicaAddr};

/// The result of a successful append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// `None` for a retry so old that its offset is forgotten, or if the records' offsets are not
    /// contiguous.
    pub base_offset: Option<u64>,
    pub duplicate: bool,
    pub leader_epoch: u64,
    pub entry_time_ms: u64,
    /// Empty unless some of the batch's event ids were appended before.
    pub repeats: Repeats,
}

/// Why a batch was not appended, or why its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("this node does not lead the partition")]
    NotLeader { leader: Option<ReplicaAddr> },
    #[error("the leader has lost touch with the majority")]
    NoQuorum,
    #[error("leadership was lost while the append was under way")]
    LeadershipLost,
    #[error("no answer from a majority in time")]
    TimedOut,
    #[error("too many bytes of appends wait on this node")]
    Overloaded,
    #[error("a disk of the partition is nearly full")]
    DiskFull,
    #[error("the end offset is {end_offset}, not the expected one")]
    Conflict { end_offset: u64 },
    #[error("expected version {index} is not the key's: that is {version}")]
    VersionConflict { index: u32, version: u64 },
    #[error("the key of record {record} has version {version}, not the one that it expects")]
    RecordConflict { record: u32, version: u64 },
    #[error(transparent)]
    TagConflict(TagConflict),
    #[error("its condition can't be checked: {0}")]
    ConditionUnchecked(#[source] Cause),
    #[error("its condition begins at offset {offset}, beyond the end {high_watermark}")]
    ConditionBeyondEnd { offset: u64, high_watermark: u64 },
    #[error("the keys of offsets {offsets:?} are not indexed yet")]
    KeyIndexBehind { offsets: Range<u64> },
    #[error("the batch, with its keys, ids and conditions, is larger than a log entry may be")]
    TooLarge,
    #[error("the partition has as many keys as it may")]
    TooManyKeys,
    #[error("a newer session of this producer has epoch {epoch_current}")]
    Fenced { epoch_current: u16 },
    #[error("a sequence is missing; {sequence_expected} is the next that will be taken")]
    OutOfOrder { sequence_expected: u32 },
    #[error("the producer is not known here and does not start at sequence 0")]
    UnknownProducer,
    #[error("the batch is malformed")]
    Malformed,
    #[error("{0} has locked a key or event id")]
    LockedBy(Owner),
    #[error("a transaction has just locked a key or event id")]
    Locked,
    #[error("{0} has locked a key or event id, and may be waiting for this transaction")]
    MustAbort(Owner),
    #[error("the batch's transaction has ended")]
    TransactionEnded,
    #[error("the open transactions are too many, or have locked too many keys and event ids")]
    TooManyLocks,
    #[error("this replica has stopped: {0}")]
    Stopped(#[source] Cause),
}

impl From<RaftGroupError> for AppendError {
    fn from(failure: RaftGroupError) -> Self {
        match failure {
            RaftGroupError::NotLeader { leader } => Self::NotLeader { leader },
            RaftGroupError::NoQuorum => Self::NoQuorum,
            RaftGroupError::Busy => Self::Overloaded,
            RaftGroupError::OutcomeUnknown => Self::LeadershipLost,
            RaftGroupError::Stopped(why) => Self::Stopped(why),
        }
    }
}

impl From<ReadError> for AppendError {
    fn from(failure: ReadError) -> Self {
        match failure {
            ReadError::NoLeader { leader } => Self::NotLeader { leader },
            failure => Self::ConditionUnchecked(Cause::new(failure)),
        }
    }
}

pub(super) type AppendResult = Result<Appended, AppendError>;

pub(super) fn append_result(
    outcome: BatchOutcome,
    leader_epoch: u64,
    entry_time_ms: u64,
) -> AppendResult {
    let appended = |base_offset, duplicate, repeats| {
        Ok(Appended { base_offset, duplicate, leader_epoch, entry_time_ms, repeats })
    };
    match outcome {
        BatchOutcome::Appended { base_offset } => {
            appended(Some(base_offset), false, Repeats::default())
        }
        BatchOutcome::Repeated(repeats) => {
            appended(repeats.base_offset(), repeats.are_all(), repeats)
        }
        BatchOutcome::Duplicate { base_offset } => appended(base_offset, true, Repeats::default()),
        BatchOutcome::Conflict { end_offset } => Err(AppendError::Conflict { end_offset }),
        BatchOutcome::VersionConflict { index, version } => {
            Err(AppendError::VersionConflict { index, version })
        }
        BatchOutcome::RecordConflict { record, version } => {
            Err(AppendError::RecordConflict { record, version })
        }
        BatchOutcome::KeyIndexBehind { offsets } => Err(AppendError::KeyIndexBehind { offsets }),
        BatchOutcome::TooManyKeys => Err(AppendError::TooManyKeys),
        BatchOutcome::Fenced { epoch_current } => {
            Err(AppendError::Fenced { epoch_current: epoch_current.0 })
        }
        BatchOutcome::OutOfOrder { sequence_expected } => {
            Err(AppendError::OutOfOrder { sequence_expected })
        }
        BatchOutcome::UnknownProducer => Err(AppendError::UnknownProducer),
        BatchOutcome::Locked => Err(AppendError::Locked),
        BatchOutcome::TransactionEnded => Err(AppendError::TransactionEnded),
        BatchOutcome::TooManyLocks => Err(AppendError::TooManyLocks),
        BatchOutcome::Malformed => Err(AppendError::Malformed),
    }
}
