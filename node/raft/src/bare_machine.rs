//! A minimal state machine for this crate's tests: its only state is the last applied position.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::GroupId;
use node_core::partition::Membership;
use node_core::position::RaftPosition;

use super::state_machine::{AppliedRows, StateMachine, StateSnapshot};
use super::types::Applied;
use node_storage::{Engine, WriteBatch, keys, row};

pub(super) struct BareMachine {
    group: GroupId,
    engine: Arc<dyn Engine>,
    keeps_snapshots: bool,
    applied: Option<RaftPosition>,
}

impl BareMachine {
    /// A machine that keeps snapshots, restored from the stored one.
    pub(super) fn with_snapshots(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        let mut machine = Self { group, engine, keeps_snapshots: true, applied: None };
        machine.applied = machine.stored_snapshot().expect("readable").and_then(|stored| stored.at);
        machine
    }

    /// A machine whose log is its data, like a partition's. It starts before the first entry.
    pub(super) fn without_snapshots(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        Self { group, engine, keeps_snapshots: false, applied: None }
    }

    /// Encodes the snapshot at a position.
    pub(super) fn snapshot_at(at: RaftPosition) -> Bytes {
        [at.term.to_be_bytes(), at.index.to_be_bytes()].concat().into()
    }

    fn rows(&self, snapshot: &Bytes) -> WriteBatch {
        let mut rows = WriteBatch::new();
        row::put(&mut rows, keys::snapshot(self.group), snapshot);
        rows
    }
}

fn position_of(snapshot: &[u8]) -> RaftPosition {
    let (term, index) = snapshot.split_at(8);
    let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("eight bytes"));
    RaftPosition { term: number(term), index: number(index) }
}

impl StateMachine for BareMachine {
    fn keeps_snapshots(&self) -> bool {
        self.keeps_snapshots
    }

    fn applied(&self) -> Option<RaftPosition> {
        self.applied
    }

    fn membership(&self) -> Option<Membership> {
        None
    }

    fn apply_blank(&mut self, at: RaftPosition) {
        self.applied = Some(at);
    }

    fn apply_membership(&mut self, at: RaftPosition, _: Bytes) {
        self.applied = Some(at);
    }

    fn apply_command(&mut self, at: RaftPosition, _: Bytes) -> io::Result<Applied> {
        self.applied = Some(at);
        Ok(Applied::Nothing)
    }

    fn take_rows(&mut self) -> Option<AppliedRows> {
        None
    }

    fn publish(&mut self) {}

    fn snapshot(&mut self) -> io::Result<Option<(StateSnapshot, WriteBatch)>> {
        if !self.keeps_snapshots {
            return Ok(None);
        }
        let data = self.applied.map(Self::snapshot_at).unwrap_or_default();
        let rows = self.rows(&data);
        Ok(Some((StateSnapshot { at: self.applied, membership: None, data }, rows)))
    }

    fn stored_snapshot(&self) -> io::Result<Option<StateSnapshot>> {
        let stored = row::get(&*self.engine, &keys::snapshot(self.group));
        let stored = stored.map_err(io::Error::other)?;
        Ok(stored.map(|data| {
            let at = Some(position_of(&data));
            StateSnapshot { at, membership: None, data }
        }))
    }

    fn install(&mut self, snapshot: Bytes) -> io::Result<WriteBatch> {
        self.applied = Some(position_of(&snapshot));
        Ok(self.rows(&snapshot))
    }
}
