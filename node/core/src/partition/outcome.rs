//! The results of applying one entry: the outcomes for its proposer, and the changes to store.

use std::ops::Range;

use super::back_pointer::PointerRow;
use super::ids::{IdRow, Repeats};
use super::index_record::IndexRecord;
use super::keys::KeyTable;
use super::{Aborted, IntentChange};
use crate::ids::{ProducerEpoch, ProducerId};
use crate::position::RaftPosition;
use crate::time::EntryTime;

/// The result of one batch. Only `Appended` and `Repeated` can have changed the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The records were appended.
    Appended {
        /// The offset of the first record.
        base_offset: u64,
    },
    /// Some or all event ids were duplicates. The other records were appended.
    Repeated(Repeats),
    /// A retry of a batch that was already appended. It succeeds like the original.
    Duplicate {
        /// The original's offset; `None` if that is no longer remembered.
        base_offset: Option<u64>,
    },
    /// The expected end offset is not the actual one.
    Conflict {
        /// The actual end offset when the batch was applied.
        end_offset: u64,
    },
    /// An expected version of a key is not the actual one.
    VersionConflict {
        /// The index of the failed condition in the batch, from 0.
        index: u32,
        /// The key's actual version when the batch was applied.
        version: u64,
    },
    /// The version that a record's header expects is not the actual one.
    RecordConflict {
        /// The record's index in the batch.
        record: u32,
        /// The version that its key would have had before it.
        version: u64,
    },
    /// The batch expects a version, and the key index is still being built.
    KeyIndexBehind {
        /// The records that are not counted yet.
        offsets: Range<u64>,
    },
    /// The batch has a new key, and the partition has reached its limit of keys.
    TooManyKeys,
    /// A newer session of this producer exists. Final: the sender must stop.
    Fenced {
        /// The epoch that fenced it.
        epoch_current: ProducerEpoch,
    },
    /// The batch leaves a gap in the sequence, or overlaps accepted batches.
    OutOfOrder {
        /// The next sequence that will be accepted.
        sequence_expected: u32,
    },
    /// The producer is not remembered, and the batch is not at the start of its sequence.
    UnknownProducer,
    /// The bytes are not a valid record batch. Requests are validated, so another node is faulty.
    Malformed,
    /// The batch must wait for an open transaction to end.
    Locked,
    /// The batch's transaction has ended. For a marker this is a success.
    TransactionEnded,
    /// The partition's open transactions have reached their limit.
    TooManyLocks,
}

impl BatchOutcome {
    pub(super) fn accepted(base_offset: u64, repeats: Repeats) -> BatchOutcome {
        if repeats.indexes.is_empty() {
            BatchOutcome::Appended { base_offset }
        } else {
            BatchOutcome::Repeated(repeats)
        }
    }
}

/// The changes made by applying one entry. The caller stores them in one atomic write, together
/// with the [head](super::PartitionState::encode_head).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// One for each batch of the entry, in its order.
    pub outcomes: Vec<BatchOutcome>,
    /// The log time at this entry: the entry's own, or an earlier entry's if that is later.
    pub time: EntryTime,
    /// To be stored under its base offset; `None` if no batch was accepted.
    pub index: Option<IndexRecord>,
    /// Producers whose rows are to be written.
    pub producers_changed: Vec<ProducerId>,
    /// Producers whose rows are to be deleted; none of them is in `producers_changed`.
    pub producers_removed: Vec<ProducerId>,
    /// Rows of event ids to be written.
    pub id_rows: Vec<IdRow>,
    /// Keys whose rows are to be written.
    pub keys_changed: KeyTable,
    /// The entry's undo row: the heads that it replaced and that a checkpoint still needs.
    pub keys_replaced: KeyTable,
    /// Back pointers of records whose index records have none.
    pub pointer_rows: Vec<PointerRow>,
    /// Rows of open transactions to be written and deleted, in order.
    pub intents: Vec<IntentChange>,
    pub aborted: Vec<Aborted>,
    /// A checkpoint made at this entry. The caller stores it and rewrites the checkpoint list.
    pub checkpoint: Option<Checkpoint>,
    /// The Raft indices of earlier checkpoints to delete. The caller also rewrites the checkpoint
    /// list.
    pub checkpoints_removed: Vec<u64>,
    /// Set if the log start moved: entries up to the checkpoint, and index records below the new
    /// start, may be deleted.
    pub log_start_moved: Option<LogStartMoved>,
}

impl Applied {
    /// Whether the checkpoint list row must be rewritten.
    #[must_use]
    pub fn checkpoint_list_changed(&self) -> bool {
        self.checkpoint.is_some() || !self.checkpoints_removed.is_empty()
    }
}

/// A move of the log start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogStartMoved {
    /// The checkpoint at the new log start, which new replicas start from. Entries up to and
    /// including its index are no longer needed.
    pub checkpoint: CheckpointSummary,
    /// The previous log start.
    pub from: u64,
    /// The first readable offset.
    pub to: u64,
}

/// The position of a checkpoint, without its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointSummary {
    /// The partition's checkpoints are numbered from 1.
    pub number: u64,
    /// The entry after which the checkpoint was made.
    pub position: RaftPosition,
    /// The next offset at the checkpoint: every earlier record has a lower one.
    pub next_offset: u64,
    /// The partition's total payload bytes up to the checkpoint.
    pub bytes_total: u64,
    /// The log time at the checkpoint: no earlier entry has a later time.
    pub time: EntryTime,
}

/// A checkpoint at a position of the log that is the same on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    pub summary: CheckpointSummary,
    /// The state at the checkpoint, as if the log started there, for
    /// [`from_checkpoint`](super::PartitionState::from_checkpoint). Identical on every replica. Has
    /// no keys: merge `keys_changed` of all checkpoints up to this one to get them.
    pub state_bytes: bytes::Bytes,
    /// The keys that changed since the previous checkpoint, even if that one is thinned out later.
    pub keys_changed: KeyTable,
}
