//! The openraft type configuration that all groups share, and aliases for its types.

use std::fmt;

use bytes::Bytes;
use node_core::groups::GroupOutcome;
use node_core::metadata::MetadataOutcome;
use node_core::partition::BatchOutcome;
use openraft::OptionalSend;
use openraft::impls::leader_id_std;
use openraft::raft::responder::Responder;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::runtime::Runtime;

/// openraft's type configuration. Groups differ only in their state machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

// Written out because openraft's macro can't set a custom responder.
impl openraft::RaftTypeConfig for Types {
    type D = Command;
    type R = Applied;
    type NodeId = u64;
    type Node = ReplicaNode;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<u64, ReplicaNode>;
    type Payload = openraft::EntryPayload<Command, Membership>;
    type Entry = openraft::Entry<CommittedLeaderId, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Reply<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = RaftCauseError;
}

/// An error of the node inside an error of openraft. Unlike openraft's default, it omits the chain
/// of sources, which the message already includes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RaftCauseError(Box<str>);

impl openraft::errors::ErrorSource for RaftCauseError {
    fn from_error<E: std::error::Error + 'static>(error: &E) -> Self {
        Self::from_string(format_args!("{}: {error}", std::any::type_name::<E>()))
    }

    fn from_string(message: impl ToString) -> Self {
        Self(message.to_string().into())
    }
}

type CommittedLeaderId =
    <leader_id_std::LeaderId<u64, u64> as openraft::vote::RaftLeaderId>::Committed;
pub(super) type LogId = openraft::alias::LogIdOf<Types>;
pub(super) type Vote = openraft::alias::VoteOf<Types>;
pub(super) type Entry = openraft::alias::EntryOf<Types>;
pub(super) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(super) type Membership = openraft::Membership<u64, ReplicaNode>;
pub(super) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;
pub(super) type Snapshot = openraft::alias::SnapshotOf<Types, Bytes>;
pub(super) type WriteResult = openraft::raft::ClientWriteResult<Types>;
pub(super) type Raft = openraft::Raft<Types, super::machine::Machine>;

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

pub(super) fn term_of(log_id: &LogId) -> u64 {
    **log_id.committed_leader_id()
}

/// An encoded command of one of the machines; see docs/formats/commands.md.
#[derive(Clone, PartialEq, Eq)]
pub struct Command(pub Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} bytes)", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Applied {
    /// A blank or membership entry.
    Nothing,
    /// One outcome for each batch of an append.
    Batches(Vec<BatchOutcome>),
    /// Whether the log start moved.
    StartAdvanced(bool),
    /// The start offset after the first records were deleted.
    Trimmed(u64),
    /// Whether a step of the cleaner took effect.
    Cleaned(bool),
    /// The outcome of a consumer group coordinator's command.
    Group(GroupOutcome),
    /// The outcome of a metadata command.
    Metadata(MetadataOutcome),
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The node of a replica, as stored in the Raft membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaNode {
    pub uuid: Uuid,
    /// The node's address when the membership was written. Used only while the peer directory has
    /// none.
    pub address: String,
}

impl fmt::Display for ReplicaNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.uuid, self.address)
    }
}

/// Sends the result of a proposal. Unlike openraft's responder it logs nothing if the receiver is
/// gone, which is normal after the caller's deadline.
pub struct Reply<T>(oneshot::Sender<T>);

impl<T> Reply<T> {
    pub(super) fn pair() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }
}

impl<T: OptionalSend + 'static> Responder<Types, T> for Reply<T> {
    fn on_complete(self, result: T) {
        drop(self.0.send(result));
    }
}
