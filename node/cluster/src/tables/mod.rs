//! The Raft state machines of the metadata and the coordinators. Each is a table: a small in-memory
//! state, stored as a full snapshot and recovered by replaying the log after it.
//!
//! Not here: the meaning of the commands (`node_core::groups`, `node_core::metadata`), and the code
//! that proposes them (`node/cluster/src/metadata.rs`, `node/coordinator`).

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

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
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use node_partition::archive::Archive;
use node_raft::{Applied, AppliedRows, StateMachine, StateSnapshot};
use node_runtime::limits;
use node_storage::{Engine, WriteBatch, keys, row};

/// A replicated table.
pub trait Table: Sized + Send + 'static {
    /// The state before the first entry.
    fn empty() -> Self;
    /// Applies an encoded command if its feature level is `supported`. On an error nothing has
    /// changed, and the replica must stop.
    fn apply_encoded(
        &mut self,
        at: RaftPosition,
        command: Bytes,
        supported: FeatureRange,
    ) -> Result<Applied, UnreadableError>;
    /// The feature level needed to read the table's snapshot.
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
    ) -> Result<Applied, UnreadableError> {
        let command = GroupCommand::decode(command)?;
        UnreadableError::unless_supported(command.known_since(), supported)?;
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
    ) -> Result<Applied, UnreadableError> {
        let command = MetadataCommand::decode(command)?;
        if let MetadataCommand::FinalizeLevel { level } = command
            && level > supported.max
        {
            // Stop only if the command would succeed. If this build knows the command and the table
            // rejects it, apply that rejection like every other replica.
            let refused = self.admits(&command).is_err();
            if !refused || command.known_since() > supported.max {
                return Err(UnreadableError::Finalized { level, supported });
            }
        }
        UnreadableError::unless_supported(command.known_since(), supported)?;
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

/// A command or snapshot that this build cannot read. The replica stops without changing anything,
/// so a newer build can continue from there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnreadableError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(
        "this needs feature level {needed}, and this build speaks {supported}: start the node \
         with a build that speaks it; nothing was changed"
    )]
    Level { needed: FeatureLevel, supported: FeatureRange },
    #[error(
        "feature level {level} is finalized, and this build speaks {supported}: start the node \
         with a build that speaks it; nothing was changed"
    )]
    Finalized { level: FeatureLevel, supported: FeatureRange },
}

impl UnreadableError {
    fn unless_supported(needed: FeatureLevel, supported: FeatureRange) -> Result<(), Self> {
        // Older levels stay readable; only newer ones are unknown.
        if needed <= supported.max { Ok(()) } else { Err(Self::Level { needed, supported }) }
    }
}

/// A table shared between its state machine and readers.
pub struct Shared<T> {
    table: Mutex<T>,
    /// Signalled when the log has grown long since the last snapshot.
    pub(crate) wants_snapshot: Notify,
    /// The index after the last entry of the newest snapshot that this replica has built.
    pub(crate) snapshot_end: watch::Sender<u64>,
}

impl<T> Shared<T> {
    /// Locks the table, as applied so far.
    pub fn read(&self) -> MutexGuard<'_, T> {
        self.table.lock()
    }
}

/// The configuration shared by all tables of a node.
#[derive(Debug, Clone)]
pub struct TableRules {
    /// The feature levels that this build supports.
    pub supported: FeatureRange,
    /// The number of applied entries that triggers a snapshot.
    pub(crate) snapshot_after: u64,
    /// Receives a finalized level that this build does not support.
    pub(crate) unsupported_level: watch::Sender<Option<FeatureLevel>>,
    /// The entries that stay in the log before a snapshot, for followers that lag.
    pub(crate) entries_kept: u64,
    /// Learns of each applied entry, and says which ones the backup has.
    pub(crate) archive: Option<Arc<Archive>>,
}

impl Default for TableRules {
    fn default() -> Self {
        let snapshot_after = limits::TABLE_SNAPSHOT_ENTRIES;
        Self {
            supported: SUPPORTED,
            snapshot_after,
            unsupported_level: watch::Sender::new(None),
            entries_kept: limits::TABLE_ENTRIES_KEPT,
            archive: None,
        }
    }
}

impl TableRules {
    fn refuse(&self, unreadable: UnreadableError) -> io::Error {
        if let UnreadableError::Finalized { level, .. } = unreadable {
            self.unsupported_level.send_replace(Some(level));
        }
        invalid_data(unreadable)
    }

    fn decode<T: Table>(&self, snapshot: Bytes) -> io::Result<T> {
        let table = T::decode(snapshot).map_err(invalid_data)?;
        let level = table.level();
        let supported = self.supported;
        if level <= supported.max {
            Ok(table)
        } else {
            Err(self.refuse(UnreadableError::Finalized { level, supported }))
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

fn invalid_data(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

impl<T: Table> TableMachine<T> {
    /// Loads the table from its stored snapshot. `published` is called with this and every later
    /// state.
    pub fn open(
        group: GroupId,
        engine: Arc<dyn Engine>,
        published: Box<dyn Fn(&T) + Send + Sync>,
    ) -> io::Result<(Self, Arc<Shared<T>>)> {
        Self::open_with_rules(TableRules::default(), group, engine, published)
    }

    /// Like [`Self::open`], with a node's own rules.
    pub(crate) fn open_with_rules(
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
        let shared = Arc::new(Shared {
            table: Mutex::new(table),
            wants_snapshot: Notify::new(),
            snapshot_end: watch::Sender::new(0),
        });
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

    fn applied_one(&mut self, at: RaftPosition) {
        if let Some(archive) = &self.rules.archive {
            archive.note_applied(self.group, at.index);
        }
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
        self.applied_one(at);
    }

    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes) {
        self.shared.read().apply_membership(at, membership);
        self.applied_one(at);
    }

    fn apply_command(&mut self, at: RaftPosition, command: Bytes) -> io::Result<Applied> {
        let applied = self.shared.read().apply_encoded(at, command, self.rules.supported);
        let applied = applied.map_err(|unreadable| self.rules.refuse(unreadable))?;
        self.applied_one(at);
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
        self.shared.snapshot_end.send_replace(self.applied().map_or(0, |at| at.index + 1));
        let data = self.shared.read().encode();
        #[cfg(quipu_zoo)]
        let data = if zoo::is(Bug::FieldDropped) && self.rules.supported.max < SUPPORTED.max {
            MetadataState::snapshot_without_levels(data)
        } else {
            data
        };
        let mut batch = WriteBatch::new();
        row::put(&mut batch, keys::snapshot(self.group), &data);
        let snapshot = StateSnapshot { at: self.applied(), membership: self.membership(), data };
        Ok(Some((snapshot, batch)))
    }

    fn stored_snapshot(&self) -> io::Result<Option<StateSnapshot>> {
        let stored = row::get(&*self.engine, &keys::snapshot(self.group));
        let Some(data) = stored.map_err(io::Error::other)? else { return Ok(None) };
        let table = T::decode(data.clone()).map_err(invalid_data)?;
        let at = table.applied().ok_or_else(|| invalid_data("a snapshot of nothing"))?;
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
