//! `StateMachine`: the trait to which a group applies its committed entries.
//!
//! Raft decides the order of entries and when rows are written; the state machine decides what an
//! entry means. `machine.rs` adapts it to openraft.

use std::io;

use bytes::Bytes;
use node_core::partition::Membership;
use node_core::position::RaftPosition;

use super::types::Applied;
use node_storage::WriteBatch;

/// Applies the entries of one replica, in order. An error means that the replica can't go on.
pub trait StateMachine: Send + Sync {
    /// `true` if the state is a stored snapshot plus the replayed log, so the log may drop what the
    /// snapshot covers. `false` if the log itself is the data: the snapshot is then exactly at the
    /// log start, and is built on demand.
    fn keeps_snapshots(&self) -> bool;
    /// The last entry applied.
    fn applied(&self) -> Option<RaftPosition>;
    /// The last membership applied.
    fn membership(&self) -> Option<Membership>;

    fn apply_blank(&mut self, at: RaftPosition);
    fn apply_membership(&mut self, at: RaftPosition, membership: Bytes);
    fn apply_command(&mut self, at: RaftPosition, command: Bytes) -> io::Result<Applied>;
    /// Takes the rows changed since the last call. Nobody waits for their write, because the
    /// entries are on disk and a restart applies them again.
    fn take_rows(&mut self) -> Option<AppliedRows>;
    /// Makes applied or installed state visible to readers. Called AFTER its rows are queued.
    fn publish(&mut self);

    /// Builds a snapshot, and rows that must be durable before it is used. `None` if there is no
    /// state to snapshot.
    fn snapshot(&mut self) -> io::Result<Option<(StateSnapshot, WriteBatch)>>;
    /// Reads the stored snapshot, if there is one.
    fn stored_snapshot(&self) -> io::Result<Option<StateSnapshot>>;
    /// Replaces the state with another replica's snapshot. The returned rows must be durable before
    /// anything else is applied.
    fn install(&mut self, snapshot: Bytes) -> io::Result<WriteBatch>;
}

/// The changes to the store that applying entries has produced.
pub struct AppliedRows {
    pub rows: WriteBatch,
    /// Called once the rows are readable.
    pub stored: Box<dyn FnOnce() + Send>,
}

/// An encoded state, with the last entry and the membership that it includes.
pub struct StateSnapshot {
    pub at: Option<RaftPosition>,
    pub membership: Option<Membership>,
    pub data: Bytes,
}
