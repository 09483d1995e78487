//! The replicated state machine of one partition.
//!
//! Raft orders the entries. This state machine decides which of their batches are accepted, which
//! offsets they get, how a retry is answered, and where checkpoints are made. Every replica applies
//! the same entries in the same order and gets the same state, byte for byte.
//!
//! The records themselves stay in the Raft entries, and an [`IndexRecord`] locates them. The caller
//! stores the changes listed in [`Applied`], in one atomic write for one or several entries.
//!
//! - `command`: the replicated commands; `outcome`: their results;
//! - `batch`, `batch_facts`, `producers`, `chain_hash`, `index_record`: the parts of an append;
//! - `order`: the place of records in the order of all partitions;
//! - `keys`, `back_pointer`: key versions and links, if the topic indexes its keys;
//! - `ids`: deduplication, if the topic has unique event ids;
//! - `transactions`, `intents`: batches and markers of transactions, and their locks;
//! - `on_disk`, `page`: keys and ids outside memory, and their transfer to a new replica;
//! - `checkpoint_list`, `retention`: checkpoints, and which prefix may be deleted;
//! - `sealed`, `erased_keys`: records that have moved into blocks, and those to be erased;
//!   `originals`: the events that a record is a copy of;
//! - `persist`: the encoding of the state.

mod back_pointer;
mod batch;
mod batch_facts;
mod chain_hash;
mod checkpoint_list;
mod command;
mod erased_keys;
mod ids;
mod index_record;
mod intents;
mod keys;
mod on_disk;
mod order;
mod originals;
mod outcome;
mod page;
mod persist;
mod producers;
pub mod retention;
mod sealed;
mod transactions;

use std::sync::Arc;

use bytes::Bytes;

pub use self::back_pointer::{BackPointer, PointerRow};
use self::batch::EntryChanges;
pub use self::chain_hash::ChainHash;
pub use self::checkpoint_list::CheckpointLimits;
use self::checkpoint_list::{CheckpointList, LogEnd};
pub use self::command::{
    AdvanceStart, Append, AppendBatch, Clean, CleanStep, IndexKeys, LogCommand, Trim,
};
pub use self::erased_keys::{ErasedKeys, KeyDigest};
use self::ids::IdWindow;
pub use self::ids::{BatchIds, IdRow, Repeats};
pub use self::index_record::{IndexRecord, IndexedBatch};
pub use self::intents::{Intent, IntentChange, OpenTransactions};
pub use self::keys::{
    BatchKeys, ExpectedVersion, KeyHash, KeyHead, KeyTable, RecordCondition, SKIP_POINT_VERSIONS,
};
pub use self::on_disk::{DiskTables, IdGenerations, Loaded, SeenId};
pub use self::order::{AtomicEnds, EntryOrder, RecordOrder};
pub use self::originals::{key_of_copies, key_of_tag};
pub use self::outcome::{Applied, BatchOutcome, Checkpoint, CheckpointSummary, LogStartMoved};
pub use self::page::{PageCursor, PagePosition, SnapshotPage};
pub use self::persist::{
    CHECKPOINT_BYTES_MAX, ProducerSummary, checkpoint_with_ids, checkpoint_with_keys,
    checkpoint_without_keys,
};
use self::producers::Producers;
pub use self::sealed::{PassResult, Remote, Sealed};
use self::transactions::Transactions;
pub use self::transactions::{Aborted, TransactionStep};
use crate::ids::ProducerId;
use crate::limits::{MEMBERSHIP_BYTES_MAX, OFFSET_MAX};
use crate::position::RaftPosition;
use crate::time::{EntryTime, OrderTime};
use crate::zoo::{self, Bug};

/// The replicated state of one partition after its applied entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionState {
    next_offset: u64,
    /// The first offset in the Raft log: that of a checkpoint, or 0.
    log_start: u64,
    /// Records before this offset are deleted, but still stored. Either 0 or above `log_start`.
    trimmed: u64,
    chain_hash: ChainHash,
    applied: Option<RaftPosition>,
    membership: Option<Membership>,
    bytes_total: u64,
    /// The time of the first append; `None` before it.
    time_first: Option<EntryTime>,
    time_last: EntryTime,
    /// `None` before the first append with an order time.
    order_last: Option<OrderTime>,
    /// `i64::MIN` before the first record.
    timestamp_max: i64,
    producers: Producers,
    /// Empty where the topic does not index its keys.
    keys: KeyTable,
    /// `None` if the topic does not deduplicate event ids, and before its first batch.
    ids: Option<IdWindow>,
    /// Set from the first command of feature level 6 on; `keys` and `ids` are then empty.
    disk: Option<DiskTables>,
    checkpoint_list: CheckpointList,
    transactions: Transactions,
    /// If set, it has the first readable offset, and `trimmed` is 0.
    sealed: Option<Arc<Sealed>>,
}

/// The last applied Raft membership. The bytes are opaque here; the Raft layer interprets them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The entry that set it; `None` for the initial membership.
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
            order_last: None,
            timestamp_max: i64::MIN,
            producers: Producers::default(),
            keys: KeyTable::default(),
            ids: None,
            disk: None,
            checkpoint_list: CheckpointList::new(limits),
            transactions: Transactions::default(),
            sealed: None,
        }
    }

    /// Applies an append to a partition whose keys and ids, if it has any, are in memory.
    ///
    /// # Panics
    /// If they are on disk, and as [`apply_loaded`](Self::apply_loaded).
    pub fn apply_append(&mut self, at: RaftPosition, append: &Append) -> Applied {
        assert!(self.disk.is_none(), "the rows of entry {at} were not loaded");
        self.apply_loaded(at, append, Loaded::default())
    }

    /// Applies an append. A batch sees the effect of those before it in the same entry.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry: a replica that skips or repeats an entry
    /// must not go on.
    pub fn apply_loaded(&mut self, at: RaftPosition, append: &Append, loaded: Loaded) -> Applied {
        self.advance_to(at);
        let order_time = self.advance_order(append);
        let time = self.advance_time(append.time);
        let base_offset = self.next_offset;
        let mut outcomes = Vec::with_capacity(append.batches.len());
        let mut indexed = Vec::new();
        let mut left_out = Vec::new();
        let mut changes = EntryChanges { loaded, ..EntryChanges::default() };
        for (batch, range) in append.batches.iter().zip(append.ranges()) {
            let offset = self.next_offset;
            let outcome = batch::apply_batch(self, batch, time, &mut changes);
            if self.next_offset > offset {
                if let BatchOutcome::Repeated(repeats) = &outcome {
                    left_out.push((to_u32(outcomes.len()), repeats.indexes.clone()));
                }
                indexed.push(IndexedBatch {
                    position_in_entry: to_u32(outcomes.len()),
                    records: u32::try_from(self.next_offset - offset).expect("those of one batch"),
                    start: to_u32(range.start),
                    bytes: to_u32(range.len()),
                });
            }
            outcomes.push(outcome);
        }
        let payload_bytes = to_u32(append.encoded_bytes());
        self.bytes_total += u64::from(payload_bytes);
        // AFTER the batches, so that an idle producer that appends in this entry is still known.
        let producers_removed = self.producers.forget_idle(time, &self.transactions.open);
        for forgotten in &producers_removed {
            changes.producers.remove(forgotten);
        }
        let index = (!indexed.is_empty()).then_some(IndexRecord {
            base_offset,
            position: at,
            time,
            timestamp_max: self.timestamp_max,
            chain_hash: self.chain_hash,
            payload_bytes,
            batches: indexed,
            back_pointer: changes.back_pointer,
            left_out,
            order: order_time.map(|time| EntryOrder { time, ..changes.order }),
        });
        let (checkpoint, checkpoints_removed) = self.make_checkpoint_if_due(at);
        Applied {
            outcomes,
            time,
            index,
            producers_changed: changes.producers.into_iter().collect(),
            producers_removed,
            id_rows: changes.id_rows,
            keys_changed: changes.keys,
            keys_replaced: changes.keys_replaced,
            pointer_rows: Vec::new(),
            intents: changes.intents,
            aborted: changes.aborted,
            checkpoint,
            checkpoints_removed,
            log_start_moved: None,
        }
    }

    /// Moves the log start to a checkpoint. If the index is not a checkpoint above the log start,
    /// another command has overtaken this one, and nothing moves. A checkpoint that is due by time
    /// is made either way, so that retention also reaches the last records of an idle partition.
    ///
    /// The entry itself follows every checkpoint, so at least one entry always stays in the log.
    ///
    /// # Panics
    ///
    /// If `at` does not follow the last applied entry.
    pub fn apply_advance_start(&mut self, at: RaftPosition, advance: &AdvanceStart) -> Applied {
        self.advance_to(at);
        let time = self.advance_time(advance.time);
        let mut applied = Applied { time, ..Applied::default() };
        let target = self.checkpoint_list.find(advance.checkpoint_index);
        if self.sealed.is_some() {
            if sealed::sealed_at(self, at).is_some() {
                sealed::purge_sealed(self, advance.checkpoint_index, &mut applied);
            }
        } else if let Some(checkpoint) = target.filter(|it| it.next_offset > self.log_start) {
            self.move_start(checkpoint, &mut applied);
        }
        let (checkpoint, thinned_out) = self.make_checkpoint_if_due(at);
        applied.checkpoint = checkpoint;
        applied.checkpoints_removed.extend(thinned_out);
        applied
    }

    /// Deletes the oldest records logically. Their storage is freed when the log start next
    /// advances, because a new replica must start from a checkpoint. Such a replica either replays
    /// this command, or starts from a later checkpoint, which is past all deleted records.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply_trim(&mut self, at: RaftPosition, trim: &Trim) -> Applied {
        self.advance_to(at);
        let time = self.advance_time(trim.time);
        if trim.before > self.log_start() && trim.before <= self.next_offset {
            if self.sealed.is_none() {
                self.trimmed = trim.before;
            } else if let Some(sealed) = sealed::sealed_at(self, at) {
                sealed.log_start = trim.before;
            }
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

    /// Gives a checkpoint of another group the members of the one that begins with it.
    pub fn replace_members(&mut self, bytes: Bytes) {
        self.membership = Some(Membership { position: self.applied, bytes });
    }

    /// Offset of the next record: the end (exclusive) of what this replica may serve.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// The first readable offset.
    #[must_use]
    pub fn log_start(&self) -> u64 {
        match &self.sealed {
            Some(sealed) => sealed.log_start.min(self.next_offset),
            None => self.log_start.max(self.trimmed),
        }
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

    /// Payload bytes of all appends ever, including those deleted by retention. Never decreases.
    #[must_use]
    pub fn bytes_total(&self) -> u64 {
        self.bytes_total
    }

    /// Payload bytes of the appends that are still in the log, plus the size of the blocks. Entries
    /// that remote segments have too count once.
    #[must_use]
    pub fn bytes_kept(&self) -> u64 {
        let remote = self.sealed.as_ref().filter(|sealed| sealed.remote.is_some());
        let start = match remote {
            Some(sealed) => {
                let all = self.checkpoints();
                all[..all.partition_point(|it| it.next_offset <= sealed.offsets.end)]
                    .last()
                    .copied()
            }
            None => self.start_checkpoint(),
        };
        let sealed_bytes = self.sealed.as_ref().map_or(0, |sealed| sealed.bytes);
        sealed_bytes + self.bytes_total - start.map_or(0, |checkpoint| checkpoint.bytes_total)
    }

    /// The log's time at the last entry that had one.
    #[must_use]
    pub fn time_last(&self) -> EntryTime {
        self.time_last
    }

    /// No record has a later order time, and no later record an earlier one.
    #[must_use]
    pub fn order_last(&self) -> OrderTime {
        self.order_last.unwrap_or(OrderTime::from_ms(self.time_last.ms()))
    }

    /// Greatest record timestamp since the beginning; `i64::MIN` before the first record.
    #[must_use]
    pub fn timestamp_max(&self) -> i64 {
        self.timestamp_max
    }

    /// The checkpoint intervals.
    #[must_use]
    pub fn checkpoint_limits(&self) -> CheckpointLimits {
        self.checkpoint_list.limits
    }

    /// The checkpoints from the log start on, oldest first.
    #[must_use]
    pub fn checkpoints(&self) -> &[CheckpointSummary] {
        &self.checkpoint_list.checkpoints
    }

    /// The checkpoints as a shared handle for concurrent readers, without a copy.
    #[must_use]
    pub fn checkpoints_shared(&self) -> Arc<Vec<CheckpointSummary>> {
        Arc::clone(&self.checkpoint_list.checkpoints)
    }

    /// The checkpoint at the log start, which a new replica starts from. `None` while the log still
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

    /// The event ids in memory.
    #[must_use]
    pub fn event_id_count(&self) -> usize {
        let count = self.ids.as_ref().map_or(0, |ids| ids.end() - ids.start);
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// The remembered producers' ids, ascending.
    pub fn producer_ids(&self) -> impl Iterator<Item = ProducerId> {
        self.producers.iter().map(|(id, _)| id)
    }

    /// The keys' versions in memory.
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

    /// Advances the log time, which never decreases even if a leader's clock does.
    fn advance_time(&mut self, time: EntryTime) -> EntryTime {
        self.time_last = self.time_last.max(time);
        self.time_last
    }

    /// Once an append has had an order time, every later one gets a later one.
    fn advance_order(&mut self, append: &Append) -> Option<OrderTime> {
        let proposed = append.order.or(self.order_last)?;
        self.order_last = Some(proposed.max(self.order_last().next()));
        self.order_last
    }

    fn move_start(&mut self, checkpoint: CheckpointSummary, applied: &mut Applied) {
        let CheckpointSummary { position, next_offset: to, .. } = checkpoint;
        assert!(Some(position) < self.applied, "checkpoint {position} is not in the past");
        let from = std::mem::replace(&mut self.log_start, to);
        self.trimmed = if self.trimmed > to { self.trimmed } else { 0 };
        applied.checkpoints_removed = self.checkpoint_list.remove_below(position.index);
        applied.log_start_moved = Some(LogStartMoved { checkpoint, from, to });
    }

    fn make_checkpoint_if_due(&mut self, at: RaftPosition) -> (Option<Checkpoint>, Vec<u64>) {
        let time = self.time_last;
        let time_first = *self.time_first.get_or_insert(time);
        let next_offset = self.next_offset;
        let bytes_total = self.bytes_total;
        if !self.checkpoint_list.is_due(LogEnd { next_offset, bytes_total, time, time_first }) {
            return (None, Vec::new());
        }
        self.make_checkpoint(at)
    }

    fn make_checkpoint(&mut self, at: RaftPosition) -> (Option<Checkpoint>, Vec<u64>) {
        let Self { next_offset, bytes_total, time_last: time, .. } = *self;
        let number = self.checkpoint_list.number_next();
        let summary = CheckpointSummary { number, position: at, next_offset, bytes_total, time };
        if let Some(disk) = &mut self.disk {
            let missed = u64::from(zoo::is(Bug::CheckpointMissesKey));
            disk.checkpoint_keys_end = disk.keys_end.saturating_sub(missed);
        }
        let state_bytes = persist::encode_as_starting_at(self, summary);
        // The newest checkpoint is never thinned out, so every replica has the same one.
        let changed_since =
            self.checkpoint_list.checkpoints.last().map_or(0, |last| last.next_offset);
        let keys_changed = self.keys.changed_since(changed_since);
        let removed = self.checkpoint_list.push(summary, self.log_start);
        (Some(Checkpoint { summary, state_bytes, keys_changed }), removed)
    }
}

/// Narrows a count or byte position within one entry to `u32`.
fn to_u32(value: usize) -> u32 {
    u32::try_from(value).expect("an entry has at most ENTRY_BYTES_MAX bytes")
}
