//! Refusals as Kafka's error numbers. Clients act by them: one that they don't expect ends their
//! work, and one that they may repeat is repeated for ever.

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use node_core::access::ResourceKind;
use node_core::groups::classic::meetings::MeetingError;
use quipu_proto::v1::ErrorCode;

use crate::service::groups::ClassicRefusal;
use crate::service::refusal::{Detail, Refusal};

/// The number for an append that was refused.
pub(super) fn of_append(refusal: &Refusal) -> ResponseError {
    match refusal.code {
        _ if matches!(refusal.detail, Detail::InvalidRecords(_)) => ResponseError::InvalidRecord,
        _ if matches!(refusal.detail, Detail::InvalidTimestamps(_)) => {
            ResponseError::InvalidTimestamp
        }
        // A codec that is not allowed yet.
        ErrorCode::NotSupported => ResponseError::UnsupportedCompressionType,
        ErrorCode::BatchUnsupported => ResponseError::UnsupportedForMessageFormat,
        _ => of(refusal),
    }
}

/// The number for a read that was refused: one of the few after which the Java consumer goes on.
pub(super) fn of_read(refusal: &Refusal) -> ResponseError {
    match refusal.code {
        ErrorCode::OffsetOutOfRange
        | ErrorCode::UnknownTopic
        | ErrorCode::UnknownPartition
        | ErrorCode::PermissionDenied
        | ErrorCode::InvalidArgument => of(refusal),
        ErrorCode::CorruptEntry => ResponseError::KafkaStorageError,
        ErrorCode::Internal | ErrorCode::Unspecified => ResponseError::UnknownServerError,
        _ => ResponseError::NotLeaderOrFollower,
    }
}

/// The number for anything else.
pub(super) fn of(refusal: &Refusal) -> ResponseError {
    match refusal.code {
        ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => {
            ResponseError::UnknownTopicOrPartition
        }
        ErrorCode::NotLeader
        | ErrorCode::LeaderUnknown
        | ErrorCode::LeadershipLost
        | ErrorCode::StaleReplica
        | ErrorCode::Stopping
        | ErrorCode::NotInitialized => ResponseError::NotLeaderOrFollower,
        ErrorCode::TimedOut | ErrorCode::Overloaded => ResponseError::RequestTimedOut,
        ErrorCode::DiskFull | ErrorCode::CorruptEntry => ResponseError::KafkaStorageError,
        ErrorCode::BatchTooLarge => ResponseError::MessageTooLarge,
        ErrorCode::BatchCorrupt => ResponseError::CorruptMessage,
        ErrorCode::OffsetOutOfRange => ResponseError::OffsetOutOfRange,
        ErrorCode::ProducerFenced => ResponseError::InvalidProducerEpoch,
        ErrorCode::SequenceOutOfOrder => ResponseError::OutOfOrderSequenceNumber,
        ErrorCode::UnknownProducer => ResponseError::UnknownProducerId,
        ErrorCode::TopicExists => ResponseError::TopicAlreadyExists,
        ErrorCode::InvalidConfig => ResponseError::InvalidConfig,
        ErrorCode::InvalidReplication => ResponseError::InvalidReplicationFactor,
        ErrorCode::PermissionDenied | ErrorCode::Unauthenticated => match refusal.detail {
            Detail::Denied(ResourceKind::Topic) => ResponseError::TopicAuthorizationFailed,
            Detail::Denied(ResourceKind::Group) => ResponseError::GroupAuthorizationFailed,
            _ => ResponseError::ClusterAuthorizationFailed,
        },
        ErrorCode::TooManyKeys => ResponseError::PolicyViolation,
        ErrorCode::NotSupported | ErrorCode::BatchUnsupported => ResponseError::UnsupportedVersion,
        ErrorCode::InvalidArgument => ResponseError::InvalidRequest,
        _ => ResponseError::UnknownServerError,
    }
}

/// The number for what a group's member was refused.
pub(super) fn of_group(refusal: &ClassicRefusal) -> ResponseError {
    let refusal = match refusal {
        ClassicRefusal::Call(refusal) => refusal,
        ClassicRefusal::Meeting(error) => return of_meeting(error),
    };
    match refusal.code {
        ErrorCode::NotLeader
        | ErrorCode::LeaderUnknown
        | ErrorCode::LeadershipLost
        | ErrorCode::Stopping
        | ErrorCode::NotInitialized => ResponseError::NotCoordinator,
        ErrorCode::TimedOut | ErrorCode::Overloaded | ErrorCode::StaleReplica => {
            ResponseError::CoordinatorNotAvailable
        }
        // Who does not own what it commits is told the same; its consumer goes on.
        ErrorCode::UnknownMember | ErrorCode::PartitionNotOwned => ResponseError::UnknownMemberId,
        ErrorCode::GroupMemberFenced => ResponseError::StaleMemberEpoch,
        ErrorCode::UnknownGroup => ResponseError::GroupIdNotFound,
        ErrorCode::GroupNotEmpty => ResponseError::NonEmptyGroup,
        ErrorCode::InvalidArgument if refusal.message.starts_with("group:") => {
            ResponseError::InvalidGroupId
        }
        _ => of(refusal),
    }
}

fn of_meeting(error: &MeetingError) -> ResponseError {
    match error {
        MeetingError::MemberIdRequired(_) => ResponseError::MemberIdRequired,
        MeetingError::UnknownMember => ResponseError::UnknownMemberId,
        MeetingError::InstanceFenced => ResponseError::FencedInstanceId,
        MeetingError::IllegalGeneration => ResponseError::IllegalGeneration,
        MeetingError::Rebalancing => ResponseError::RebalanceInProgress,
        MeetingError::InconsistentProtocol => ResponseError::InconsistentGroupProtocol,
        MeetingError::InvalidSession => ResponseError::InvalidSessionTimeout,
        MeetingError::GroupFull => ResponseError::GroupMaxSizeReached,
        MeetingError::TooLarge => ResponseError::MessageTooLarge,
    }
}

/// The text that goes with a number, where a version has room for it.
pub(super) fn text(refusal: &Refusal) -> StrBytes {
    StrBytes::from_string(refusal.message.clone())
}

/// The code and the message that an answer has for a result.
pub(super) fn told<T>(result: &Result<T, Refusal>) -> (i16, Option<StrBytes>) {
    result.as_ref().err().map_or((0, None), |refusal| (of(refusal).code(), Some(text(refusal))))
}
