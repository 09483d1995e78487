//! What a group's entries are applied to, in our own words.
//!
//! Raft decides the order and when something is written; what an entry means is up to the machine.
//! `machine.rs` stands between one of these and openraft.

use std::io;

use bytes::Bytes;
use node_core::partition::Membership;
use node_core::position::RaftPosition;

use super::types::Applied;
use node_storage::WriteBatch;

/// Applies the entries of one replica, in order. An error means that the replica can't go on.
pub trait StateMachine: Send + Sync {
    /// Whether the state is its last snapshot with the log replayed on top, so that the log may
    /// lose what the snapshot has. Otherwise the log itself is the data: it begins exactly where
    /// the snapshot is, and one is made whenever it is asked for.
    fn keeps_snapshots(&self) -> bool;
    /// The last entry applied.
    fn applied(&self) -> Option<RaftPosition>;
    /// The last membership applied.
    fn membership(&self) -> Option<Membership>;

    fn apply_blank(&mut self, at: RaftPosition);
    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes);
    fn apply_command(&mut self, at: RaftPosition, command: Bytes) -> io::Result<Applied>;
    /// The rows of what was applied since the last time. Nobody waits until they are written: the
    /// entries are on disk, and a restart applies them again.
    fn take_rows(&mut self) -> Option<AppliedRows>;
    /// Lets readers see what was applied or installed. AFTER its rows are in the writer's queue.
    fn publish(&mut self);

    /// A snapshot, and rows that must be on stable storage before it is used. `None` where there
    /// is nothing to make one of.
    fn snapshot(&mut self) -> io::Result<Option<(StateSnapshot, WriteBatch)>>;
    /// The snapshot that is kept, if there is one.
    fn stored_snapshot(&self) -> io::Result<Option<StateSnapshot>>;
    /// Begins anew with a snapshot of another replica. The rows must be on stable storage before
    /// anything else is applied.
    fn install(&mut self, snapshot: Bytes) -> io::Result<WriteBatch>;
}

/// What applied entries changed in the store.
pub struct AppliedRows {
    pub rows: WriteBatch,
    /// To be called when they can be read.
    pub stored: Box<dyn FnOnce() + Send>,
}

/// A state, and the last entry and membership that made it.
pub struct StateSnapshot {
    pub at: Option<RaftPosition>,
    pub membership: Option<Membership>,
    pub data: Bytes,
}
