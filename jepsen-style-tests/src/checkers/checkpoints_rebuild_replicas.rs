//! Checks that a replica built from any checkpoint equals one that applied every entry.
//!
//! Clients notice a wrong checkpoint only if a replica is built from exactly that one, and only
//! until later entries overwrite the wrong part. So after a run, this check makes a snapshot of
//! each checkpoint on each disk, installs it on an empty disk, and compares the states right there.
//! The new replica then applies the log up to the next checkpoint, restarts there, and makes a
//! snapshot in turn. The node's own state machine does all of that.
//! The event index is not compared.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use node::probe::{self, PartitionMachine, StateMachine as _};
use node::storage::entry::{self, EntryKind};
use node::storage::keys::KeyKind;
use node::storage::memory::MemoryEngine;
use node::storage::{Durability, Engine as _, Space, keys, row};
use node_core::ids::GroupId;
use node_core::partition::{
    AdvanceStart, CheckpointLimits, CheckpointSummary, KeyTable, LogCommand, PartitionState, SeenId,
};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;

use crate::violation::Violation;

const PAGE_ROWS: usize = 256;

/// Checks every partition on a node's disk. Returns the number of checkpoints that it compared.
pub fn check(node: u64, disk: &MemoryEngine) -> Result<u64, Violation> {
    // Damage that nobody has read yet is not repaired, and would stop the replay.
    if !disk.damaged_keys().is_empty() {
        return Ok(0);
    }
    let disk = disk.duplicate();
    disk.forget_faults();
    disk.set_capacity(None);
    let mut compared = 0;
    for replica in probe::replicas(&disk).unwrap_or_default() {
        let group = GroupId(replica.group);
        if group >= GroupId::PARTITION_FIRST {
            compared += check_partition(&disk, group).map_err(|error| Violation::Other {
                kind: "checkpoint-differs",
                what: format!("group {group} on node {node}: {error:#}"),
            })?;
        }
    }
    Ok(compared)
}

fn check_partition(disk: &MemoryEngine, group: GroupId) -> anyhow::Result<u64> {
    let mut original = Replica::open(disk.clone(), group, CheckpointLimits::default())?;
    let stored = original.machine.state().clone();
    let Some(applied) = stored.applied() else { return Ok(0) };
    // A follower can apply entries before its own disk has them.
    if disk.get(Space::Log, &keys::log_entry(group, applied.index))?.is_none() {
        return Ok(0);
    }
    let limits = stored.checkpoint_limits();
    let stored_state = original.state()?;
    let mut replayed = Replica::open(MemoryEngine::new(), group, limits)?;
    // With blocks, the log can't begin at a later checkpoint than it does.
    let checkpoints = if stored.sealed().is_some() { &[] } else { stored.checkpoints() };
    if stored.sealed().and(stored.start_checkpoint()).is_some() {
        replayed = original.copy()?;
    }
    for checkpoint in checkpoints {
        let position = checkpoint.position;
        let rebuilt = original.rebuild_from(checkpoint)?;
        // The entries up to the checkpoint at the log start are deleted.
        if stored.start_checkpoint() != Some(*checkpoint) {
            replayed.replay(disk, position.index)?;
            let expected = replayed.state()?;
            compare(&expected, &rebuilt.state()?)
                .with_context(|| format!("a replica built from the checkpoint at {position}"))?;
            compare(&expected, &replayed.rebuild_from(checkpoint)?.state()?)
                .with_context(|| format!("a copy of a new replica, at {position},"))?;
        }
        replayed = rebuilt;
    }
    replayed.replay(disk, applied.index)?;
    compare(&stored_state, &replayed.state()?)
        .with_context(|| format!("a replica that applied the log again, up to {applied},"))?;
    Ok(checkpoints.len() as u64 + u64::from(stored.sealed().is_some()))
}

/// Compares two states after moving both log starts to the latest checkpoint.
fn compare(expected: &State, actual: &State) -> anyhow::Result<()> {
    ensure!(expected.heads == actual.heads, "has stored other versions of keys");
    ensure!(expected.ids == actual.ids, "has stored other event ids");
    ensure!(expected.block_indexes == actual.block_indexes, "has stored other blocks");
    let advance = advance_to(expected.partition.checkpoints().last());
    let [expected, actual] = [expected, actual].map(|state| {
        let mut state = state.partition.clone();
        state.apply_advance_start(next_position(&state), &advance);
        state
    });
    ensure!(expected.chain_hash() == actual.chain_hash(), "has another chain hash");
    ensure!(expected.keys() == actual.keys(), "has other versions of keys");
    ensure!(expected.event_id_count() == actual.event_id_count(), "has other event ids");
    ensure!(expected.producer_ids().eq(actual.producer_ids()), "has other producers");
    ensure!(expected == actual, "has another state");
    Ok(())
}

/// The command that moves the log start to a checkpoint, and changes nothing else.
fn advance_to(checkpoint: Option<&CheckpointSummary>) -> AdvanceStart {
    let checkpoint_index = checkpoint.map_or(0, |checkpoint| checkpoint.position.index);
    AdvanceStart { time: EntryTime::default(), checkpoint_index }
}

fn next_position(state: &PartitionState) -> RaftPosition {
    let first = RaftPosition { term: 0, index: 0 };
    state.applied().map_or(first, |at| RaftPosition { index: at.index + 1, ..at })
}

/// A partition's state, with the rows that apply would load.
struct State {
    partition: PartitionState,
    heads: Vec<Bytes>,
    ids: Vec<SeenId>,
    block_indexes: Vec<Bytes>,
}

/// A partition's state machine and its disk, without Raft.
struct Replica {
    group: GroupId,
    disk: MemoryEngine,
    machine: PartitionMachine,
}

impl Replica {
    fn open(disk: MemoryEngine, group: GroupId, limits: CheckpointLimits) -> anyhow::Result<Self> {
        let (machine, _) = PartitionMachine::open(group, Arc::new(disk.clone()), limits)?;
        Ok(Self { group, disk, machine })
    }

    fn state(&self) -> anyhow::Result<State> {
        let partition = self.machine.state().clone();
        let generation = row::get(&self.disk, &keys::key_generation(self.group))?;
        let generation =
            generation.and_then(|body| body.first_chunk().copied()).map(u64::from_be_bytes);
        let mut heads = row::list(&self.disk, &keys::key_heads_from(self.group, generation, 0))?;
        let older =
            partition.disk_tables().and_then(|tables| tables.ids).map_or(u64::MAX, |ids| ids.older);
        let ids =
            row::list(&self.disk, &keys::numbered(KeyKind::EventId, self.group, older..u64::MAX))?;
        let mut ids = ids.into_iter().map(SeenId::decode).collect::<Result<Vec<_>, _>>()?;
        // An unfinished transfer may have left later ids.
        ids.retain(|id| id.offset < partition.next_offset());
        // Pages may bring what a transaction that is open at the checkpoint commits later.
        let open = partition.open_transactions();
        let is_locked = |table: KeyTable| table.keys().any(|key| open.holder_of(key).is_some());
        heads.retain(|row| !KeyTable::decode(row.clone()).is_ok_and(is_locked));
        ids.retain(|id| id.offset < partition.stable_offset());
        let is_second =
            row::get(&self.disk, &keys::sealed(self.group))?.is_some_and(|it| it[0] == 1);
        let table = keys::BlockTable { group: self.group, is_second };
        Ok(State {
            partition,
            heads,
            ids,
            block_indexes: row::list(&self.disk, &table.indexes_from(0))?,
        })
    }

    /// Moves this replica's log start to `checkpoint`, as retention would. Returns a new replica
    /// that has installed the snapshot there, and has restarted since.
    fn rebuild_from(&mut self, checkpoint: &CheckpointSummary) -> anyhow::Result<Self> {
        let command = LogCommand::AdvanceStart(advance_to(Some(checkpoint))).encode();
        self.machine.apply_command(next_position(self.machine.state()), command)?;
        self.store_rows()?;
        self.copy()
    }

    fn copy(&mut self) -> anyhow::Result<Self> {
        let (snapshot, rows) = self.machine.snapshot()?.context("a checkpoint has no snapshot")?;
        self.disk.write(rows, Durability::Synced)?;

        let limits = self.machine.state().checkpoint_limits();
        let mut new = Self::open(MemoryEngine::new(), self.group, limits)?;
        let (sender, receiver) =
            self.machine.pages().zip(new.machine.pages()).context("no pages")?;
        let mut staged = receiver.stage(snapshot.data.clone(), None)?;
        new.disk.write(std::mem::take(&mut staged.rows), Durability::Synced)?;
        while let Some(cursor) = staged.cursor {
            let page = sender.read(snapshot.data.clone(), cursor, PAGE_ROWS)?;
            staged = receiver.stage(snapshot.data.clone(), Some(page.data))?;
            new.disk.write(std::mem::take(&mut staged.rows), Durability::Synced)?;
        }
        new.disk.write(new.machine.install(snapshot.data)?, Durability::Synced)?;
        new.restart()?;
        Ok(new)
    }

    fn store_rows(&mut self) -> anyhow::Result<()> {
        let applied = self.machine.take_rows().context("an entry changed no row")?;
        Ok(self.disk.write(applied.rows, Durability::Synced)?)
    }

    /// Loads the state from the disk again, and fails if that changes it.
    fn restart(&mut self) -> anyhow::Result<()> {
        let before = self.machine.state();
        let restarted = Self::open(self.disk.clone(), self.group, before.checkpoint_limits())?;
        let at = before.applied().context("nothing is applied")?;
        ensure!(restarted.machine.state() == before, "a restart at {at} changes the state");
        *self = restarted;
        Ok(())
    }

    /// Applies the entries on `log` that follow this replica's state, up to `index_last`, and
    /// restarts there.
    fn replay(&mut self, log: &MemoryEngine, index_last: u64) -> anyhow::Result<()> {
        for index in next_position(self.machine.state()).index..=index_last {
            let value = log.get(Space::Log, &keys::log_entry(self.group, index))?;
            let value = value.with_context(|| format!("the applied entry {index} is missing"))?;
            let entry = entry::decode(self.group, index, value)?;
            let at = RaftPosition { term: entry.term, index };
            match entry.kind {
                EntryKind::Blank => self.machine.apply_blank(at),
                EntryKind::Membership => self.machine.apply_membership(at, entry.payload),
                EntryKind::Command => drop(self.machine.apply_command(at, entry.payload)?),
            }
            self.store_rows()?;
        }
        self.restart()
    }
}
