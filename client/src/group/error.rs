//! The error type of the group consumer.

use crate::error::{CallError, Code, ConsumeError, GroupError, Outcome};

/// Why a [`GroupConsumer`](super::GroupConsumer) call failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum GroupConsumeError {
    /// A partition cannot be read. The other partitions continue.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// The group's coordinator rejected a request or is unreachable.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The group has no offset for a partition, and the policy is
    /// [`ResetPolicy::None`](super::ResetPolicy::None).
    #[error(
        "group {group} has no offset for {topic}/{partition}, and its reset policy is none: commit \
         one (`quipu group seek`), or let the consumer choose where to begin"
    )]
    NoOffset {
        /// The group name.
        group: String,
        /// The topic name.
        topic: String,
        /// The partition number.
        partition: u32,
    },
}

impl GroupConsumeError {
    /// Returns the kind of error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            GroupConsumeError::Consume(error) => error.code(),
            GroupConsumeError::Group(error) => error.code(),
            GroupConsumeError::NoOffset { .. } => Code::InvalidInput,
        }
    }

    /// Returns whether the call may have taken effect.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            GroupConsumeError::Consume(error) => error.outcome(),
            GroupConsumeError::Group(error) => error.outcome(),
            GroupConsumeError::NoOffset { .. } => Outcome::Definite,
        }
    }

    /// Whether the same call may succeed later.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            GroupConsumeError::Consume(error) => error.retriable(),
            GroupConsumeError::Group(error) => error.retriable(),
            GroupConsumeError::NoOffset { .. } => false,
        }
    }
}

impl From<CallError> for GroupConsumeError {
    fn from(error: CallError) -> GroupConsumeError {
        GroupConsumeError::Group(GroupError::Call(error))
    }
}
