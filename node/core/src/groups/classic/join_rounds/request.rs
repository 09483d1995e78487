//! The requests and responses of the classic group protocol.

use bytes::Bytes;

use crate::groups::classic::{ClassicGeneration, ClassicMember};
use crate::ids::{InstanceId, MemberId};

/// A number chosen by the caller that matches a response to its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A request whose response may be delayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Kafka's JoinGroup.
    Join(Join),
    /// Kafka's SyncGroup.
    Sync(Sync),
    /// Kafka's LeaveGroup.
    Leave(Vec<Leaver>),
}

/// A JoinGroup request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Join {
    /// The member id that the client already has, if any.
    pub known_as: Option<MemberId>,
    /// The member's settings, with a fresh id that is used if `known_as` is `None`.
    pub member: ClassicMember,
    /// The protocol type, such as "consumer" or "connect".
    pub protocol_type: String,
    /// The client must get its id before it joins, so that a lost response leaves no orphaned
    /// member.
    pub learns_id_first: bool,
    /// The client understands [`Joined::skip_assignment`].
    pub can_skip: bool,
}

/// A SyncGroup request: fetches the member's assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sync {
    pub caller: Caller,
    /// The protocol type that the member expects, if the request has one.
    pub protocol_type: Option<String>,
    /// The protocol that the member expects, if the request has one.
    pub protocol: Option<String>,
    /// The assignment of every member; only the leader sends it.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub member: MemberId,
    pub instance: Option<InstanceId>,
    /// The last generation that the member received.
    pub generation: ClassicGeneration,
}

/// A member to remove. An operator may give the instance id alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaver {
    pub member: Option<MemberId>,
    pub instance: Option<InstanceId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Joined(Joined),
    Synced(Synced),
    /// The result for each member, in the order of the request.
    Left(Vec<Result<(), JoinRoundError>>),
    Refused(JoinRoundError),
}

/// A JoinGroup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    pub generation: ClassicGeneration,
    /// The protocol type, such as "consumer" or "connect".
    pub protocol_type: String,
    /// The chosen assignment protocol.
    pub protocol: String,
    /// The member that computes the assignment.
    pub leader: MemberId,
    /// The member's own id.
    pub member: MemberId,
    /// For the leader only: each member's metadata for the chosen protocol.
    pub members: Vec<(MemberId, Option<InstanceId>, Bytes)>,
    /// For the leader only: the assignment already exists and must not be recomputed.
    pub skip_assignment: bool,
}

/// A SyncGroup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synced {
    /// The protocol type, such as "consumer" or "connect".
    pub protocol_type: String,
    /// The chosen assignment protocol.
    pub protocol: String,
    /// Opaque to the coordinator.
    pub assignment: Bytes,
}

/// Why a request was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRoundError {
    /// The client must join again with this id.
    #[error("join again with member id {0}")]
    MemberIdRequired(MemberId),
    /// The member was removed or never joined, and must join without an id.
    #[error("the group has no such member; join again without a member id")]
    UnknownMember,
    /// Another process has taken the member's instance id.
    #[error("another process has joined with this instance id")]
    InstanceFenced,
    /// The group has moved on to another generation.
    #[error("the group is in another generation")]
    IllegalGeneration,
    /// A rebalance is in progress, and the member must rejoin.
    #[error("the group rebalances; join again")]
    Rebalancing,
    /// The member has no protocol in common with the group.
    #[error("the group's members use another protocol, or know none of this member's")]
    InconsistentProtocol,
    /// The session timeout is out of bounds.
    #[error("a session lasts from 1 s to 30 min")]
    InvalidSession,
    /// The group or the coordinator's table is full.
    #[error("the group has as many members as it may have, or its coordinator's table is full")]
    GroupFull,
    /// The members' metadata or assignments exceed the group's size limit.
    #[error("the group would be larger than a group may be")]
    TooLarge,
}
