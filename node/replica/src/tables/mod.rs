//! The tables of the metadata and coordinator groups: small states in memory, kept as full
//! snapshots, with the log replayed on top.
//!
//! Not here: what the commands mean (`node_core::groups`, `node_core::metadata`), nor who proposes
//! them (`member/metadata.rs`, `member/coordinators.rs`).

#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use node_core::codec::DecodeError;
use node_core::features::{FeatureLevel, FeatureRange, SUPPORTED};
use node_core::groups::{GroupCommand, GroupTable};
use node_core::ids::GroupId;
use node_core::metadata::{MetadataCommand, MetadataState};
use node_core::partition::Membership;
use node_core::position::RaftPosition;
#[cfg(quipu_zoo)]
use node_core::zoo::{self, Bug};
use tokio::sync::{Notify, watch};

use node_raft::{Applied, AppliedRows, StateMachine, StateSnapshot};
use node_runtime::limits;
use node_storage::{Engine, WriteBatch, keys, row};

/// A replicated table.
pub trait Table: Sized + Send + 'static {
    /// The state before the first entry.
    fn empty() -> Self;
    /// Applies an encoded command, if it is of those levels. An error means that this replica
    /// can't go on; nothing was changed.
    fn apply_encoded(
        &mut self,
        at: RaftPosition,
        command: Bytes,
        supported: FeatureRange,
    ) -> Result<Applied, Unreadable>;
    /// The feature level that its bytes are of.
    fn level(&self) -> FeatureLevel;
    fn apply_blank(&mut self, at: RaftPosition);
    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes);
    fn applied(&self) -> Option<RaftPosition>;
    fn membership(&self) -> Option<&Membership>;
    fn encode(&self) -> Bytes;
    fn decode(bytes: Bytes) -> Result<Self, DecodeError>;
}

impl Table for GroupTable {
    fn empty() -> Self {
        Self::default()
    }
    fn apply_encoded(
        &mut self,
        at: RaftPosition,
        command: Bytes,
        supported: FeatureRange,
    ) -> Result<Applied, Unreadable> {
        let command = GroupCommand::decode(command)?;
        Unreadable::unless_supported(command.known_since(), supported)?;
        Ok(Applied::Group(self.apply(at, &command)))
    }
    fn level(&self) -> FeatureLevel {
        self.level()
    }
    fn apply_blank(&mut self, at: RaftPosition) {
        self.apply_blank(at);
    }
    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes) {
        self.apply_membership(at, membership);
    }
    fn applied(&self) -> Option<RaftPosition> {
        self.applied()
    }
    fn membership(&self) -> Option<&Membership> {
        self.membership()
    }
    fn encode(&self) -> Bytes {
        self.encode_snapshot()
    }
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::decode_snapshot(bytes)
    }
}

impl Table for MetadataState {
    fn empty() -> Self {
        Self::default()
    }
    fn apply_encoded(
        &mut self,
        at: RaftPosition,
        command: Bytes,
        supported: FeatureRange,
    ) -> Result<Applied, Unreadable> {
        let command = MetadataCommand::decode(command)?;
        if let MetadataCommand::FinalizeLevel { level } = command
            && level > supported.max
        {
            // One that is refused is refused here as well, if this build knows the command.
            let refused = self.admits(&command).is_err();
            if !refused || command.known_since() > supported.max {
                return Err(Unreadable::Finalized { level, supported });
            }
        }
        Unreadable::unless_supported(command.known_since(), supported)?;
        Ok(Applied::Metadata(self.apply(at, &command)))
    }
    fn level(&self) -> FeatureLevel {
        self.level()
    }
    fn apply_blank(&mut self, at: RaftPosition) {
        self.apply_blank(at);
    }
    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes) {
        self.apply_membership(at, membership);
    }
    fn applied(&self) -> Option<RaftPosition> {
        self.applied()
    }
    fn membership(&self) -> Option<&Membership> {
        self.membership()
    }
    fn encode(&self) -> Bytes {
        self.encode_snapshot()
    }
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::decode_snapshot(bytes)
    }
}

/// A command or a snapshot that this build can't take. Its replica stops, and has changed nothing:
/// a build that can goes on where it stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(
        "this needs feature level {needed}, and this build speaks {supported}: start the node with a \
         build that speaks it; nothing was changed"
    )]
    Level { needed: FeatureLevel, supported: FeatureRange },
    #[error(
        "feature level {level} is finalized, and this build speaks {supported}: start the node with \
         a build that speaks it; nothing was changed"
    )]
    Finalized { level: FeatureLevel, supported: FeatureRange },
}

impl Unreadable {
    fn unless_supported(needed: FeatureLevel, supported: FeatureRange) -> Result<(), Self> {
        // What an earlier level brought stays readable; only what is newer can't be known.
        match needed <= supported.max {
            true => Ok(()),
            false => Err(Self::Level { needed, supported }),
        }
    }
}

/// A table that readers look at while its machine applies.
pub struct Shared<T> {
    table: Mutex<T>,
    /// The log has grown long since the last snapshot.
    pub(crate) wants_snapshot: Notify,
}

impl<T> Shared<T> {
    /// Looks at the table as applied so far.
    pub fn read(&self) -> MutexGuard<'_, T> {
        // Apply leaves the table whole or panics, and a panic ends the process.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a node's tables have in common.
#[derive(Debug, Clone)]
pub struct TableRules {
    /// What this build speaks.
    pub supported: FeatureRange,
    /// Entries applied after which a snapshot is made.
    pub(crate) snapshot_after: u64,
    /// Told of a finalized level that this build does not speak, and so can't apply.
    pub(crate) unspoken: watch::Sender<Option<FeatureLevel>>,
}

impl Default for TableRules {
    fn default() -> Self {
        let snapshot_after = limits::TABLE_SNAPSHOT_ENTRIES;
        Self { supported: SUPPORTED, snapshot_after, unspoken: watch::Sender::new(None) }
    }
}

impl TableRules {
    fn refuse(&self, unreadable: Unreadable) -> io::Error {
        if let Unreadable::Finalized { level, .. } = unreadable {
            self.unspoken.send_replace(Some(level));
        }
        bad(unreadable)
    }

    fn decode<T: Table>(&self, snapshot: Bytes) -> io::Result<T> {
        let table = T::decode(snapshot).map_err(bad)?;
        let (level, supported) = (table.level(), self.supported);
        match level <= supported.max {
            true => Ok(table),
            false => Err(self.refuse(Unreadable::Finalized { level, supported })),
        }
    }
}

/// The state machine of one table replica.
pub struct TableMachine<T> {
    group: GroupId,
    engine: Arc<dyn Engine>,
    shared: Arc<Shared<T>>,
    published: Box<dyn Fn(&T) + Send + Sync>,
    entries_since_snapshot: u64,
    rules: TableRules,
}

fn bad(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

impl<T: Table> TableMachine<T> {
    /// The table as its snapshot in the store has it. `published` sees every later state.
    pub fn open(
        group: GroupId,
        engine: Arc<dyn Engine>,
        published: Box<dyn Fn(&T) + Send + Sync>,
    ) -> io::Result<(Self, Arc<Shared<T>>)> {
        Self::open_by(TableRules::default(), group, engine, published)
    }

    /// The same by the rules of a node.
    pub(crate) fn open_by(
        rules: TableRules,
        group: GroupId,
        engine: Arc<dyn Engine>,
        published: Box<dyn Fn(&T) + Send + Sync>,
    ) -> io::Result<(Self, Arc<Shared<T>>)> {
        let stored = row::get(&*engine, &keys::snapshot(group)).map_err(io::Error::other)?;
        let table = match stored {
            None => T::empty(),
            Some(snapshot) => rules.decode(snapshot)?,
        };
        let shared = Arc::new(Shared { table: Mutex::new(table), wants_snapshot: Notify::new() });
        let entries_since_snapshot = 0;
        let machine = Self {
            group,
            engine,
            shared: shared.clone(),
            published,
            entries_since_snapshot,
            rules,
        };
        (machine.published)(&machine.shared.read());
        Ok((machine, shared))
    }

    fn applied_one(&mut self) {
        self.entries_since_snapshot += 1;
        if self.entries_since_snapshot == self.rules.snapshot_after {
            self.shared.wants_snapshot.notify_one();
        }
    }
}

impl<T: Table> StateMachine for TableMachine<T> {
    fn keeps_snapshots(&self) -> bool {
        true
    }

    fn apply_blank(&mut self, at: RaftPosition) {
        self.shared.read().apply_blank(at);
        self.applied_one();
    }

    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes) {
        self.shared.read().apply_membership(at, membership);
        self.applied_one();
    }

    fn apply_command(&mut self, at: RaftPosition, command: Bytes) -> io::Result<Applied> {
        let applied = self.shared.read().apply_encoded(at, command, self.rules.supported);
        let applied = applied.map_err(|unreadable| self.rules.refuse(unreadable))?;
        self.applied_one();
        Ok(applied)
    }

    /// Only snapshots are stored.
    fn take_rows(&mut self) -> Option<AppliedRows> {
        None
    }

    fn publish(&mut self) {
        (self.published)(&self.shared.read());
    }

    fn applied(&self) -> Option<RaftPosition> {
        self.shared.read().applied()
    }

    fn membership(&self) -> Option<Membership> {
        self.shared.read().membership().cloned()
    }

    fn snapshot(&mut self) -> io::Result<Option<(StateSnapshot, WriteBatch)>> {
        self.entries_since_snapshot = 0;
        let data = self.shared.read().encode();
        #[cfg(quipu_zoo)]
        let data = match zoo::is(Bug::FieldDropped) && self.rules.supported.max < SUPPORTED.max {
            true => MetadataState::snapshot_without_levels(data),
            false => data,
        };
        let mut batch = WriteBatch::new();
        row::put(&mut batch, keys::snapshot(self.group), &data);
        let snapshot = StateSnapshot { at: self.applied(), membership: self.membership(), data };
        Ok(Some((snapshot, batch)))
    }

    fn stored_snapshot(&self) -> io::Result<Option<StateSnapshot>> {
        let stored = row::get(&*self.engine, &keys::snapshot(self.group));
        let Some(data) = stored.map_err(io::Error::other)? else { return Ok(None) };
        let table = T::decode(data.clone()).map_err(bad)?;
        let at = table.applied().ok_or_else(|| bad("a snapshot of nothing"))?;
        Ok(Some(StateSnapshot { at: Some(at), membership: table.membership().cloned(), data }))
    }

    fn install(&mut self, snapshot: Bytes) -> io::Result<WriteBatch> {
        let table = self.rules.decode(snapshot.clone())?;
        *self.shared.read() = table;
        self.entries_since_snapshot = 0;
        let mut batch = WriteBatch::new();
        row::put(&mut batch, keys::snapshot(self.group), &snapshot);
        Ok(batch)
    }
}
