//! A partition's Raft state machine: applies entries to the pure state in `node_core`, and turns
//! the changes into rows that are written atomically with the applied position.
//!
//! Not here: Raft itself. `node-raft` passes in the entries in order, and writes the rows
//! that `take_rows` returns.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::{GroupId, ProducerId};
use node_core::partition::retention::CheckpointClock;
use node_core::partition::{
    Applied as Effects, ChainHash, CheckpointLimits, CheckpointSummary, KeyHash, KeyTable,
    LogCommand, LogStartMoved, Membership, PartitionState, checkpoint_with_ids,
    checkpoint_with_keys, checkpoint_without_keys,
};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use node_core::zoo::{self, Bug};
use tokio::sync::{Notify, watch};

use super::events::EventIndex;
use super::index::OffsetIndex;
use super::key_heads::KeyHeads;
use node_raft::{Applied, AppliedRows, StateMachine, StateSnapshot};
use node_runtime::limits;
use node_storage::{Engine, ScanLimit, Space, WriteBatch, keys, row};

/// The applied state of a partition replica, as published to readers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    /// First offset that may be read.
    pub log_start: u64,
    /// First offset that is stored.
    pub stored_from: u64,
    /// End (exclusive) of what this replica may serve.
    pub high_watermark: u64,
    pub chain_hash: ChainHash,
    pub bytes_kept: u64,
    pub producers: usize,
    pub keys: usize,
    pub(crate) event_ids: usize,
    pub(crate) time_last: EntryTime,
    /// The checkpoint list. Retention uses it with the following two fields.
    pub(crate) checkpoints: Arc<Vec<CheckpointSummary>>,
    pub(crate) bytes_total: u64,
    pub(crate) checkpoint_clock: CheckpointClock,
}

/// What the machine shares with readers.
pub struct PartitionShared {
    pub index: Arc<OffsetIndex>,
    /// Empty where the topic does not index its keys.
    pub keys: Arc<KeyHeads>,
    /// Empty where the topic does not index its events.
    pub events: EventIndex,
    pub view: watch::Sender<PartitionView>,
    /// Signalled when the log start moves, so that openraft adopts the checkpoint there as its
    /// snapshot.
    pub(crate) start_moved: Notify,
}

/// The state machine of one partition replica.
pub struct PartitionMachine {
    group: GroupId,
    engine: Arc<dyn Engine>,
    state: PartitionState,
    shared: Arc<PartitionShared>,
    changed: Changed,
    unpublished: Option<Unpublished>,
    /// Rows held back by [`Bug::HeadBeforeRows`].
    #[cfg(quipu_zoo)]
    late: WriteBatch,
}

/// The changes since the last `take_rows`.
#[derive(Default)]
struct Changed {
    batch: WriteBatch,
    producers: BTreeSet<ProducerId>,
    keys: BTreeSet<KeyHash>,
    checkpoint_list: bool,
    any: bool,
    start_moved: bool,
}

/// Marks applied or installed state that is not yet published to readers.
struct Unpublished {
    start_moved: bool,
}

fn invalid_data(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

impl PartitionMachine {
    /// Loads the replica's state from the store. `limits` applies only to a new replica.
    pub fn open(
        group: GroupId,
        engine: Arc<dyn Engine>,
        limits: CheckpointLimits,
    ) -> io::Result<(Self, Arc<PartitionShared>)> {
        let state = match row::get(&*engine, &keys::head(group)).map_err(io::Error::other)? {
            None => PartitionState::new(limits),
            Some(head) => {
                // The list is written with the first head. Without it, this replica would place its
                // checkpoints differently from the others.
                let checkpoint_list =
                    row::get(&*engine, &keys::checkpoint_list(group)).map_err(io::Error::other)?;
                let checkpoint_list = checkpoint_list
                    .ok_or_else(|| invalid_data("a partition without its checkpoint list"))?;
                let producers =
                    row::list(&*engine, &keys::producers(group)).map_err(io::Error::other)?;
                let mut state = PartitionState::restore(head, checkpoint_list, producers)
                    .map_err(invalid_data)?;
                let record_keys =
                    row::list(&*engine, &keys::record_keys(group)).map_err(io::Error::other)?;
                state.restore_keys(record_keys).map_err(invalid_data)?;
                restore_ids(&mut state, group, &*engine)?;
                state
            }
        };
        let shared = Arc::new(PartitionShared {
            index: Arc::new(OffsetIndex::new(group, engine.clone())),
            keys: Arc::new(KeyHeads::new(group, engine.clone())),
            events: EventIndex::new(group, engine.clone()),
            view: watch::Sender::new(view_of(&state)),
            start_moved: Notify::new(),
        });
        shared.index.stored(state.next_offset());
        let changed = Changed { checkpoint_list: state.applied().is_none(), ..Changed::default() };
        let machine = Self {
            group,
            engine,
            state,
            shared: shared.clone(),
            changed,
            unpublished: None,
            #[cfg(quipu_zoo)]
            late: WriteBatch::new(),
        };
        Ok((machine, shared))
    }

    /// The state after the last applied entry.
    pub fn state(&self) -> &PartitionState {
        &self.state
    }

    fn record_effects(&mut self, applied: Effects) {
        let group = self.group;
        let changed = &mut self.changed;
        changed.any = true;
        changed.checkpoint_list |= applied.checkpoint_list_changed();
        if let Some(record) = applied.index {
            row::put(&mut changed.batch, keys::index(group, record.base_offset), &record.encode());
            self.shared.index.push(record);
        }
        for key in &applied.keys_changed {
            let head = self.state.keys().get(*key).expect("it has just changed");
            self.shared.keys.push(*key, head);
        }
        for ids in applied.id_rows {
            row::put(&mut changed.batch, keys::event_ids(group, ids.base_offset), &ids.encode());
        }
        changed.keys.extend(applied.keys_changed);
        changed.producers.extend(applied.producers_changed);
        for gone in applied.producers_removed {
            changed.producers.remove(&gone);
            changed.batch.delete(Space::State, keys::producer(group, gone));
        }
        if let Some(checkpoint) = applied.checkpoint {
            let key = keys::checkpoint(group, checkpoint.summary.position.index);
            row::put(&mut changed.batch, key, &checkpoint.state_bytes);
            if !checkpoint.keys_changed.is_empty() {
                let key = keys::checkpoint_keys(group, checkpoint.summary.position.index);
                row::put(&mut changed.batch, key, &checkpoint.keys_changed.encode());
            }
        }
        for index in applied.checkpoints_removed {
            changed.batch.delete(Space::State, keys::checkpoint(group, index));
        }
        if let Some(LogStartMoved { to, .. }) = applied.log_start_moved {
            let last = to - u64::from(!zoo::is(Bug::IndexCutTooFar));
            changed.batch.delete_range(Space::State, keys::indexes_through(group, last));
            changed.start_moved = true;
        }
    }

    /// The key table at the log start checkpoint: the table at the previous start plus the changes
    /// of each checkpoint since. The result replaces both in the store, so no change is merged
    /// twice.
    fn start_keys(&self, start: CheckpointSummary, rows: &mut WriteBatch) -> io::Result<KeyTable> {
        let key = keys::start_keys(self.group);
        let before = row::get(&*self.engine, &key).map_err(io::Error::other)?;
        let before = before.map(KeyTable::decode).transpose().map_err(invalid_data)?;
        let mut table = before.unwrap_or_default();
        let passed = keys::checkpoint_keys_through(self.group, start.position.index);
        let mut rest = passed.clone();
        loop {
            let limit = ScanLimit::items(limits::CHECKPOINT_KEYS_SCANNED_MAX);
            let changes = self.engine.scan(Space::State, &rest, limit).map_err(io::Error::other)?;
            let Some((last, _)) = changes.last() else { break };
            rest.start = keys::after(last);
            for (key, value) in changes {
                let changed = row::open(&key, value).map_err(io::Error::other)?;
                table.absorb(KeyTable::decode(changed).map_err(invalid_data)?);
            }
        }
        if rest != passed {
            row::put(rows, key, &table.encode());
            rows.delete_range(Space::State, passed);
        }
        Ok(table)
    }
}

impl StateMachine for PartitionMachine {
    fn keeps_snapshots(&self) -> bool {
        false
    }

    fn applied(&self) -> Option<RaftPosition> {
        self.state.applied()
    }

    fn membership(&self) -> Option<Membership> {
        self.state.membership().cloned()
    }

    fn apply_blank(&mut self, at: RaftPosition) {
        self.state.apply_blank(at);
        self.changed.any = true;
    }

    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes) {
        self.state.apply_membership(at, membership);
        self.changed.any = true;
    }

    fn apply_command(&mut self, at: RaftPosition, command: Bytes) -> io::Result<Applied> {
        match LogCommand::decode(command).map_err(invalid_data)? {
            LogCommand::Append(append) => {
                let mut effects = self.state.apply_append(at, &append);
                let outcomes = std::mem::take(&mut effects.outcomes);
                self.record_effects(effects);
                Ok(Applied::Batches(outcomes))
            }
            LogCommand::AdvanceStart(advance) => {
                let effects = self.state.apply_advance_start(at, &advance);
                let moved = effects.log_start_moved.is_some();
                self.record_effects(effects);
                Ok(Applied::StartAdvanced(moved))
            }
            LogCommand::Trim(trim) => {
                let effects = self.state.apply_trim(at, &trim);
                self.record_effects(effects);
                Ok(Applied::Trimmed(self.state.log_start()))
            }
        }
    }

    fn take_rows(&mut self) -> Option<AppliedRows> {
        if !self.changed.any {
            return None;
        }
        let changed = std::mem::take(&mut self.changed);
        let mut rows = changed.batch;
        for id in changed.producers {
            if let Some(producer) = self.state.encode_producer(id) {
                row::put(&mut rows, keys::producer(self.group, id), &producer);
            }
        }
        for key in changed.keys {
            if let Some(head) = self.state.encode_key(key) {
                row::put(&mut rows, keys::record_key(self.group, key), &head);
            }
        }
        if changed.checkpoint_list {
            row::put(
                &mut rows,
                keys::checkpoint_list(self.group),
                &self.state.encode_checkpoint_list(),
            );
        }
        #[cfg(quipu_zoo)]
        if zoo::is(Bug::HeadBeforeRows) {
            rows = std::mem::replace(&mut self.late, rows);
        }
        row::put(&mut rows, keys::head(self.group), &self.state.encode_head());
        self.unpublished = Some(Unpublished { start_moved: changed.start_moved });
        let shared = self.shared.clone();
        let end = self.state.next_offset();
        let stored = move || {
            shared.index.stored(end);
            shared.keys.stored(end);
        };
        Some(AppliedRows { rows, stored: Box::new(stored) })
    }

    fn publish(&mut self) {
        let Some(Unpublished { start_moved }) = self.unpublished.take() else { return };
        self.shared.view.send_replace(view_of(&self.state));
        if start_moved {
            self.shared.start_moved.notify_one();
        }
    }

    /// The checkpoint at the log start. `None` while the log still starts with its first entry.
    fn snapshot(&mut self) -> io::Result<Option<(StateSnapshot, WriteBatch)>> {
        let Some(checkpoint) = self.state.start_checkpoint() else { return Ok(None) };
        let key = keys::checkpoint(self.group, checkpoint.position.index);
        let missing = || {
            invalid_data(format!("checkpoint {} of {} is missing", checkpoint.position, self.group))
        };
        let state_bytes =
            row::get(&*self.engine, &key).map_err(io::Error::other)?.ok_or_else(missing)?;
        let mut state =
            PartitionState::from_checkpoint(state_bytes.clone()).map_err(invalid_data)?;
        let mut rows = WriteBatch::new();
        let forgotten = keys::event_ids_within(self.group, 0..state.ids_missing().start);
        rows.delete_range(Space::State, forgotten);
        let ids = restore_ids(&mut state, self.group, &*self.engine)?;
        let record_keys = if self.state.keys().is_empty() {
            KeyTable::default()
        } else {
            self.start_keys(checkpoint, &mut rows)?
        };
        let snapshot = StateSnapshot {
            at: Some(checkpoint.position),
            membership: state.membership().cloned(),
            data: checkpoint_with_ids(checkpoint_with_keys(state_bytes, &record_keys), &ids),
        };
        Ok(Some((snapshot, rows)))
    }

    /// Always `None`: a partition stores the parts of a snapshot, never a whole one.
    fn stored_snapshot(&self) -> io::Result<Option<StateSnapshot>> {
        Ok(None)
    }

    fn install(&mut self, state_bytes: Bytes) -> io::Result<WriteBatch> {
        let state = PartitionState::from_checkpoint(state_bytes.clone()).map_err(invalid_data)?;
        let checkpoint = state
            .start_checkpoint()
            .ok_or_else(|| invalid_data("a snapshot without its checkpoint"))?;
        if !state.ids_missing().is_empty() {
            return Err(invalid_data("a checkpoint without its event ids"));
        }
        let group = self.group;
        let mut batch = WriteBatch::new();
        batch.delete_range(Space::State, keys::indexes(group));
        batch.delete_range(Space::State, keys::producers(group));
        batch.delete_range(Space::State, keys::checkpoints(group));
        batch.delete_range(Space::State, keys::record_keys(group));
        batch.delete_range(Space::State, keys::checkpoint_keys_through(group, u64::MAX));
        let state_without_keys = checkpoint_without_keys(state_bytes).map_err(invalid_data)?;
        row::put(
            &mut batch,
            keys::checkpoint(group, checkpoint.position.index),
            &state_without_keys,
        );
        // Without keys, write no row that an older build would not know.
        batch.delete(Space::State, keys::start_keys(group));
        if !state.keys().is_empty() {
            row::put(&mut batch, keys::start_keys(group), &state.keys().encode());
        }
        for key in state.keys().keys() {
            if let Some(head) = state.encode_key(key) {
                row::put(&mut batch, keys::record_key(group, key), &head);
            }
        }
        batch.delete_range(Space::State, keys::event_ids_within(group, 0..state.ids_missing().end));
        for ids in state.id_rows() {
            row::put(&mut batch, keys::event_ids(group, ids.base_offset), &ids.encode());
        }
        for id in state.producer_ids() {
            if let Some(producer) = state.encode_producer(id) {
                row::put(&mut batch, keys::producer(group, id), &producer);
            }
        }
        row::put(&mut batch, keys::checkpoint_list(group), &state.encode_checkpoint_list());
        row::put(&mut batch, keys::head(group), &state.encode_head());
        self.state = state;
        self.changed = Changed::default();
        self.unpublished = Some(Unpublished { start_moved: false });
        self.shared.index.clear();
        self.shared.keys.clear();
        Ok(batch)
    }
}

/// Loads the event ids that `state` remembers from the store, and returns their rows.
fn restore_ids(
    state: &mut PartitionState,
    group: GroupId,
    engine: &dyn Engine,
) -> io::Result<Vec<Bytes>> {
    let missing = keys::event_ids_within(group, state.ids_missing());
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    let rows = row::list(engine, &missing).map_err(io::Error::other)?;
    state.restore_ids(&rows).map_err(invalid_data)?;
    Ok(rows)
}

fn view_of(state: &PartitionState) -> PartitionView {
    PartitionView {
        log_start: state.log_start(),
        stored_from: state.retained().stored_from,
        high_watermark: state.next_offset(),
        chain_hash: state.chain_hash(),
        bytes_kept: state.bytes_kept(),
        producers: state.producer_count(),
        keys: state.keys().len(),
        event_ids: state.event_id_count(),
        time_last: state.time_last(),
        checkpoints: state.checkpoints_shared(),
        bytes_total: state.bytes_total(),
        checkpoint_clock: state.checkpoint_clock(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_storage::memory::MemoryEngine;

    #[test]
    fn there_is_no_snapshot_while_the_log_starts_with_its_first_entry() {
        let engine = Arc::new(MemoryEngine::new());
        let opened = PartitionMachine::open(GroupId(1_000), engine, CheckpointLimits::default());
        let (mut machine, shared) = opened.expect("an empty disk");
        machine.apply_blank(RaftPosition { term: 1, index: 0 });
        assert!(machine.take_rows().is_some() && machine.take_rows().is_none());
        assert!(machine.snapshot().expect("readable").is_none());

        let mut view = shared.view.subscribe();
        machine.publish();
        assert!(view.has_changed().expect("it is shared"));
        view.mark_unchanged();
        machine.publish();
        assert!(!view.has_changed().expect("it is shared"), "nothing was applied since");
    }
}
