//! What members ask for, and what they are told.

use bytes::Bytes;

use crate::groups::classic::{ClassicGeneration, ClassicMember};
use crate::ids::{InstanceId, MemberId};

/// A request that waits for its answer, by a number that the caller chose for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A request whose answer may take a while.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// To meet the others.
    Join(Join),
    /// To get a share or, as the leader, to say who gets what.
    Sync(Sync),
    /// To be a member no longer.
    Leave(Vec<Leaver>),
}

/// A member comes to a meeting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Join {
    /// The id that it was given; `None`: it has none.
    pub known_as: Option<MemberId>,
    /// What it says of itself. Its id is a new one, which it gets if it has none.
    pub member: ClassicMember,
    /// What kind of member it is.
    pub protocol_type: String,
    /// It learns its id before it joins with it, so that a lost answer leaves no member behind.
    pub learns_id_first: bool,
    /// As the leader, it can be told that all have their shares already.
    pub can_skip: bool,
}

/// A member that has met the others asks for its share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sync {
    /// Who.
    pub caller: Caller,
    /// The kind of members and the protocol as it knows them, where it says so.
    pub protocol_type: Option<String>,
    /// Likewise.
    pub protocol: Option<String>,
    /// Who gets what, if it is the leader.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// Who speaks, and the generation it speaks of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Its id.
    pub member: MemberId,
    /// Its instance id, where it says one.
    pub instance: Option<InstanceId>,
    /// The last generation that it was told.
    pub generation: ClassicGeneration,
}

/// Who is to leave. An operator may name the instance alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaver {
    /// Its id.
    pub member: Option<MemberId>,
    /// Its instance id.
    pub instance: Option<InstanceId>,
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The members have met.
    Joined(Joined),
    /// The member's share.
    Synced(Synced),
    /// Whether each has left, in the order of the request.
    Left(Vec<Result<(), JoinRoundError>>),
    /// It was not done.
    Refused(JoinRoundError),
}

/// What a member is told of a meeting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// Of the meeting.
    pub generation: ClassicGeneration,
    /// The kind of members.
    pub protocol_type: String,
    /// The protocol chosen.
    pub protocol: String,
    /// Who says who gets what.
    pub leader: MemberId,
    /// The member's own id.
    pub member: MemberId,
    /// For the leader: what each member says by the protocol chosen.
    pub members: Vec<(MemberId, Option<InstanceId>, Bytes)>,
    /// For the leader: everybody has a share already.
    pub skip_assignment: bool,
}

/// A member's share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synced {
    /// The kind of members.
    pub protocol_type: String,
    /// The protocol chosen.
    pub protocol: String,
    /// For the member's eyes.
    pub assignment: Bytes,
}

/// Why a member did not get what it asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRoundError {
    /// It is to join again with this id.
    #[error("join again with member id {0}")]
    MemberIdRequired(MemberId),
    /// It was removed, or never joined: it joins without an id.
    #[error("the group has no such member; join again without a member id")]
    UnknownMember,
    /// Another process has its instance id.
    #[error("another process has joined with this instance id")]
    InstanceFenced,
    /// The members have met again since.
    #[error("the group is in another generation")]
    IllegalGeneration,
    /// The members meet: it is to join again.
    #[error("the group rebalances; join again")]
    Rebalancing,
    /// It can't share by any protocol with the members there are.
    #[error("the group's members use another protocol, or know none of this member's")]
    InconsistentProtocol,
    /// The coordinator can't wait so briefly, or so long, for a silent member.
    #[error("a session lasts from 1 s to 30 min")]
    InvalidSession,
    /// No more members.
    #[error("the group has as many members as it may have, or its coordinator's table is full")]
    GroupFull,
    /// What members say or get is more than a group may keep.
    #[error("the group would be larger than a group may be")]
    TooLarge,
}
