//! The results of a group coordinator's commands.

use super::classic::ClassicOutcome;
use crate::ids::{Generation, TopicName};
use crate::transactions::{Outcome, Refusal};

/// The result of applying a [`GroupCommand`](super::GroupCommand).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupOutcome {
    /// All offsets of the commit are stored.
    Committed,
    /// The commit was rejected: it would move this partition's offset backwards without a reset.
    Regression {
        topic: TopicName,
        partition: u32,
        /// The current offset.
        committed: u64,
    },
    /// The command was rejected: the coordinator's table is full.
    TableFull {
        limit_bytes: usize,
    },
    /// The group was deleted.
    Deleted,
    /// This many of the group's offsets were deleted.
    OffsetsDeleted {
        offsets: usize,
    },
    /// The command was rejected: the group's membership changed after it was proposed.
    MembersChanged,
    /// There is no such group.
    UnknownGroup,
    /// This many offsets of the topic were deleted.
    TopicForgotten {
        offsets: usize,
    },
    /// The commit was rejected: its topic was deleted, and may have been created again.
    TopicGone {
        topic: TopicName,
    },
    /// The heartbeat was accepted.
    HeartbeatAccepted {
        /// The member's current generation.
        generation: Generation,
    },
    /// The member has left.
    Left,
    /// This many members were expired. Those that had rejoined were skipped.
    Expired {
        members: usize,
    },
    /// This many unused groups were deleted.
    OffsetsExpired {
        groups: usize,
    },
    /// The topic update was applied, and affected this many groups.
    TopicsLearned {
        groups: usize,
    },
    /// The command was rejected: the group has members, and the sender is not one of them.
    NotEmpty {
        members: usize,
    },
    /// The group has no such member: it left, was expired, or never joined.
    UnknownMember,
    /// The sender's generation does not belong to the current member with its id.
    MemberFenced {
        /// The member's current generation.
        current: Generation,
    },
    /// Another process has the instance id.
    InstanceFenced,
    /// The commit was rejected: the member does not own this partition, or got it after the
    /// commit's generation.
    NotOwner {
        topic: TopicName,
        partition: u32,
    },
    Classic(ClassicOutcome),
    /// One result for each command of transactions.
    Transactions(Vec<Result<Outcome, Refusal>>),
    /// The commit was rejected: its transaction's marker came first.
    TransactionEnded,
    /// The commit must wait until other transactions with group offsets have ended.
    OffsetsPending,
    /// The group has reached its limit of members.
    GroupFull {
        limit: usize,
    },
}
