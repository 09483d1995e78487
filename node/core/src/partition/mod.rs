//! One partition: what its log means.
//!
//! Raft agrees on entries; this state machine says which of their batches count, which offsets
//! they have, what a retry is answered, and where checkpoints stand. Every replica applies the
//! same entries in the same order and gets the same state, byte for byte.
//!
//! The records themselves are not here: they stay in the Raft entries, and an [`IndexRecord`]
//! says where. The caller stores what [`Applied`] names, in one atomic write per entry or for
//! several entries together.
//!
//! - `command`: what is replicated; `outcome`: what applying it did;
//! - `batch`, `batch_facts`, `producers`, `chain_hash`, `index_record`: the parts of an append;
//! - `keys`, `back_pointer`: the same of keys, where the topic indexes them;
//! - `ids`: the same of event ids, where it takes each once;
//! - `checkpoint_list`, `retention`: checkpoints, and which prefix may go;
//! - `persist`: the state's own bytes.

mod back_pointer;
mod batch;
mod batch_facts;
mod chain_hash;
mod checkpoint_list;
mod command;
mod ids;
mod index_record;
mod keys;
mod outcome;
mod persist;
mod producers;
pub mod retention;

use std::sync::Arc;

use bytes::Bytes;

pub use self::back_pointer::BackPointer;
use self::batch::Trail;
pub use self::chain_hash::ChainHash;
pub use self::checkpoint_list::CheckpointLimits;
use self::checkpoint_list::{CheckpointList, LogEnd};
pub use self::command::{AdvanceStart, Append, AppendBatch, LogCommand, Trim};
use self::ids::IdWindow;
pub use self::ids::{BatchIds, IdRow, Repeats};
pub use self::index_record::{IndexRecord, IndexedBatch};
pub use self::keys::{BatchKeys, ExpectedVersion, KeyHash, KeyHead, KeyTable, SKIP_POINT_VERSIONS};
pub use self::outcome::{Applied, BatchOutcome, Checkpoint, CheckpointSummary, LogStartMoved};
pub use self::persist::{
    CHECKPOINT_BYTES_MAX, ProducerSummary, checkpoint_with_ids, checkpoint_with_keys,
    checkpoint_without_keys,
};
use self::producers::Producers;
use crate::ids::ProducerId;
use crate::limits::{MEMBERSHIP_BYTES_MAX, OFFSET_MAX};
use crate::position::RaftPosition;
use crate::time::EntryTime;

/// The replicated state of one partition after its applied entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionState {
    next_offset: u64,
    /// That of a rung, or 0: what is stored begins here.
    log_start: u64,
    /// Records before it are deleted though they are stored. 0 where none are; else above
    /// `log_start`.
    trimmed: u64,
    chain_hash: ChainHash,
    applied: Option<RaftPosition>,
    membership: Option<Membership>,
    bytes_total: u64,
    /// Of the first append; `None` before it.
    time_first: Option<EntryTime>,
    time_last: EntryTime,
    /// `i64::MIN` before the first record.
    timestamp_max: i64,
    producers: Producers,
    /// Empty where the topic does not index its keys.
    keys: KeyTable,
    /// `None` where the topic takes any event id, and before its first batch.
    ids: Option<IdWindow>,
    checkpoint_list: CheckpointList,
}

/// The members of the Raft group, as last applied. What the bytes mean is the Raft layer's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The entry that set it; `None` for one that was there from the beginning.
    pub position: Option<RaftPosition>,
    /// At most [`MEMBERSHIP_BYTES_MAX`].
    pub bytes: Bytes,
}

impl PartitionState {
    /// The state before the first entry. `limits` must be the same on every replica.
    #[must_use]
    pub fn new(limits: CheckpointLimits) -> PartitionState {
        PartitionState {
            next_offset: 0,
            log_start: 0,
            trimmed: 0,
            chain_hash: ChainHash::default(),
            applied: None,
            membership: None,
            bytes_total: 0,
            time_first: None,
            time_last: EntryTime::default(),
            timestamp_max: i64::MIN,
            producers: Producers::default(),
            keys: KeyTable::default(),
            ids: None,
            checkpoint_list: CheckpointList::new(limits),
        }
    }

    /// Applies an append. A batch sees the effect of those before it in the same entry.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry: a replica that skips or repeats an entry
    /// must not go on.
    pub fn apply_append(&mut self, at: RaftPosition, append: &Append) -> Applied {
        self.advance_to(at);
        let time = self.advance_time(append.time);
        let base_offset = self.next_offset;
        let mut outcomes = Vec::with_capacity(append.batches.len());
        let (mut indexed, mut left_out) = (Vec::new(), Vec::new());
        let mut trail = Trail::default();
        for (batch, range) in append.batches.iter().zip(append.ranges()) {
            let offset = self.next_offset;
            let outcome = self.apply_batch(batch, time, &mut trail);
            if self.next_offset > offset {
                if let BatchOutcome::Repeated(repeats) = &outcome {
                    left_out.push((small(outcomes.len()), repeats.places.clone()));
                }
                indexed.push(IndexedBatch {
                    position_in_entry: small(outcomes.len()),
                    records: u32::try_from(self.next_offset - offset).expect("those of one batch"),
                    start: small(range.start),
                    bytes: small(range.len()),
                });
            }
            outcomes.push(outcome);
        }
        let payload_bytes = small(append.encoded_bytes());
        self.bytes_total += u64::from(payload_bytes);
        // AFTER the batches, so that a producer that comes back just now is still known.
        let producers_removed = self.producers.forget_idle(time);
        for forgotten in &producers_removed {
            trail.producers.remove(forgotten);
        }
        let index = (!indexed.is_empty()).then_some(IndexRecord {
            base_offset,
            position: at,
            time,
            timestamp_max: self.timestamp_max,
            chain_hash: self.chain_hash,
            payload_bytes,
            batches: indexed,
            back_pointer: trail.back_pointer,
            left_out,
        });
        let (checkpoint, checkpoints_removed) = self.make_checkpoint_if_due(at);
        Applied {
            outcomes,
            time,
            index,
            producers_changed: trail.producers.into_iter().collect(),
            producers_removed,
            id_rows: trail.id_rows,
            keys_changed: trail.keys.into_iter().collect(),
            checkpoint,
            checkpoints_removed,
            log_start_moved: None,
        }
    }

    /// Applies an advance of the log start. Where the index is not that of a rung above the log
    /// start nothing moves: the command was overtaken by another. A rung that is due by the
    /// entry's time is made in any case, so that retention also reaches the last records of a
    /// partition which nobody appends to any more.
    ///
    /// The entry itself is after every rung, so at least one entry always stays in the log.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply_advance_start(&mut self, at: RaftPosition, advance: &AdvanceStart) -> Applied {
        self.advance_to(at);
        let time = self.advance_time(advance.time);
        let mut applied = Applied { time, ..Applied::default() };
        let target = self.checkpoint_list.find(advance.checkpoint_index);
        if let Some(checkpoint) =
            target.filter(|checkpoint| checkpoint.next_offset > self.log_start)
        {
            assert!(checkpoint.position < at, "rung {} is not before {at}", checkpoint.position);
            let moved =
                LogStartMoved { checkpoint, from: self.log_start, to: checkpoint.next_offset };
            self.log_start = checkpoint.next_offset;
            self.trimmed = if self.trimmed > self.log_start { self.trimmed } else { 0 };
            applied.checkpoints_removed =
                self.checkpoint_list.remove_below(checkpoint.position.index);
            applied.log_start_moved = Some(moved);
        }
        let (checkpoint, thinned_out) = self.make_checkpoint_if_due(at);
        applied.checkpoint = checkpoint;
        applied.checkpoints_removed.extend(thinned_out);
        applied
    }

    /// Applies a deletion of the first records. What is stored of them goes with the next advance
    /// of the log start, since a new replica must begin with a rung. It gets this command, too, or
    /// its rung lies behind it, and so behind all that was deleted.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply_trim(&mut self, at: RaftPosition, trim: &Trim) -> Applied {
        self.advance_to(at);
        let time = self.advance_time(trim.time);
        if trim.before > self.log_start() && trim.before <= self.next_offset {
            self.trimmed = trim.before;
        }
        let (checkpoint, checkpoints_removed) = self.make_checkpoint_if_due(at);
        Applied { time, checkpoint, checkpoints_removed, ..Applied::default() }
    }

    /// Applies an entry without content (a new leader's first).
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply_blank(&mut self, at: RaftPosition) {
        self.advance_to(at);
    }

    /// Applies a change of the group's members.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry, or over [`MEMBERSHIP_BYTES_MAX`].
    pub fn apply_membership(&mut self, at: RaftPosition, bytes: Bytes) {
        assert!(bytes.len() <= MEMBERSHIP_BYTES_MAX, "a membership of {} bytes", bytes.len());
        self.advance_to(at);
        self.membership = Some(Membership { position: Some(at), bytes });
    }

    /// Offset of the next record: the end (exclusive) of what this replica may serve.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// First offset still to be read.
    #[must_use]
    pub fn log_start(&self) -> u64 {
        self.log_start.max(self.trimmed)
    }

    /// Hash over all accepted batches below [`next_offset`](Self::next_offset), from offset 0.
    #[must_use]
    pub fn chain_hash(&self) -> ChainHash {
        self.chain_hash
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> Option<RaftPosition> {
        self.applied
    }

    /// The group's members as last applied.
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// Payload bytes of all appends since the beginning, with what retention took; never falls.
    #[must_use]
    pub fn bytes_total(&self) -> u64 {
        self.bytes_total
    }

    /// Payload bytes of the appends that retention has not taken.
    #[must_use]
    pub fn bytes_kept(&self) -> u64 {
        let start = self
            .checkpoint_list
            .checkpoints
            .first()
            .filter(|checkpoint| checkpoint.next_offset == self.log_start);
        self.bytes_total - start.map_or(0, |checkpoint| checkpoint.bytes_total)
    }

    /// The log's time at the last entry that had one.
    #[must_use]
    pub fn time_last(&self) -> EntryTime {
        self.time_last
    }

    /// Greatest record timestamp since the beginning; `i64::MIN` before the first record.
    #[must_use]
    pub fn timestamp_max(&self) -> i64 {
        self.timestamp_max
    }

    /// When rungs are due.
    #[must_use]
    pub fn checkpoint_limits(&self) -> CheckpointLimits {
        self.checkpoint_list.limits
    }

    /// Rungs from the log start on, oldest first.
    #[must_use]
    pub fn checkpoints(&self) -> &[CheckpointSummary] {
        &self.checkpoint_list.checkpoints
    }

    /// The same, for readers beside the one who applies; costs nothing.
    #[must_use]
    pub fn checkpoints_shared(&self) -> Arc<Vec<CheckpointSummary>> {
        Arc::clone(&self.checkpoint_list.checkpoints)
    }

    /// The rung at the log start: what a new replica begins with. `None` while the log still
    /// starts with its first entry.
    #[must_use]
    pub fn start_checkpoint(&self) -> Option<CheckpointSummary> {
        let first = self.checkpoint_list.checkpoints.first()?;
        (first.next_offset == self.log_start).then_some(*first)
    }

    /// Remembered producers.
    #[must_use]
    pub fn producer_count(&self) -> usize {
        self.producers.len()
    }

    /// Remembered event ids.
    #[must_use]
    pub fn event_id_count(&self) -> usize {
        let count = self.ids.as_ref().map_or(0, |ids| ids.end() - ids.start);
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// The remembered producers' ids, ascending.
    pub fn producer_ids(&self) -> impl Iterator<Item = ProducerId> {
        self.producers.iter().map(|(id, _)| id)
    }

    /// The keys' versions; none where the topic does not index its keys.
    #[must_use]
    pub fn keys(&self) -> &KeyTable {
        &self.keys
    }

    fn advance_to(&mut self, at: RaftPosition) {
        if let Some(applied) = self.applied {
            assert!(at.follows(applied), "entry {at} applied after {applied}");
        }
        assert!(self.next_offset <= OFFSET_MAX, "{} records in one partition", self.next_offset);
        self.applied = Some(at);
    }

    /// The log's time never goes back, even where a leader's clock did.
    fn advance_time(&mut self, time: EntryTime) -> EntryTime {
        self.time_last = self.time_last.max(time);
        self.time_last
    }

    fn make_checkpoint_if_due(&mut self, at: RaftPosition) -> (Option<Checkpoint>, Vec<u64>) {
        let time = self.time_last;
        let time_first = *self.time_first.get_or_insert(time);
        let (next_offset, bytes_total) = (self.next_offset, self.bytes_total);
        if !self.checkpoint_list.is_due(LogEnd { next_offset, bytes_total, time, time_first }) {
            return (None, Vec::new());
        }
        let number = self.checkpoint_list.number_next();
        let summary = CheckpointSummary { number, position: at, next_offset, bytes_total, time };
        let state_bytes = self.encode_as_starting_at(summary);
        // The newest rung is never thinned out, so every replica has the same one.
        let changed_since =
            self.checkpoint_list.checkpoints.last().map_or(0, |last| last.next_offset);
        let keys_changed = self.keys.changed_since(changed_since);
        let removed = self.checkpoint_list.push(summary, self.log_start);
        (Some(Checkpoint { summary, state_bytes, keys_changed }), removed)
    }
}

/// Counts and places inside one entry.
fn small(value: usize) -> u32 {
    u32::try_from(value).expect("an entry has at most ENTRY_BYTES_MAX bytes")
}
