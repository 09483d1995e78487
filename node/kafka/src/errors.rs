//! Refusals as Kafka's error numbers. Clients act by them: one that they don't expect ends their
//! work, and one that they may repeat is repeated for ever.

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use node_core::access::ResourceKind;
use node_core::groups::classic::join_rounds::JoinRoundError;
use quipu_proto::v1::ErrorCode;

use node_service::error::{ApiError, Detail};
use node_service::groups::ClassicGroupError;

/// The number for an append that was refused.
pub(super) fn of_append(api_error: &ApiError) -> ResponseError {
    match api_error.code {
        _ if matches!(api_error.detail, Detail::InvalidRecords(_)) => ResponseError::InvalidRecord,
        _ if matches!(api_error.detail, Detail::InvalidTimestamps(_)) => {
            ResponseError::InvalidTimestamp
        }
        // A codec that is not allowed yet.
        ErrorCode::NotSupported => ResponseError::UnsupportedCompressionType,
        ErrorCode::BatchUnsupported => ResponseError::UnsupportedForMessageFormat,
        _ => of(api_error),
    }
}

/// The number for a read that was refused: one of the few after which the Java consumer goes on.
pub(super) fn of_read(api_error: &ApiError) -> ResponseError {
    match api_error.code {
        ErrorCode::OffsetOutOfRange
        | ErrorCode::UnknownTopic
        | ErrorCode::UnknownPartition
        | ErrorCode::PermissionDenied
        | ErrorCode::InvalidArgument => of(api_error),
        ErrorCode::CorruptEntry => ResponseError::KafkaStorageError,
        ErrorCode::Internal | ErrorCode::Unspecified => ResponseError::UnknownServerError,
        _ => ResponseError::NotLeaderOrFollower,
    }
}

/// The number for anything else.
pub(super) fn of(api_error: &ApiError) -> ResponseError {
    match api_error.code {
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
        ErrorCode::PermissionDenied | ErrorCode::Unauthenticated => match api_error.detail {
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
pub(super) fn of_group(api_error: &ClassicGroupError) -> ResponseError {
    let api_error = match api_error {
        ClassicGroupError::Call(api_error) => api_error,
        ClassicGroupError::JoinRound(error) => return of_join_round(error),
    };
    match api_error.code {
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
        ErrorCode::InvalidArgument if api_error.message.starts_with("group:") => {
            ResponseError::InvalidGroupId
        }
        _ => of(api_error),
    }
}

fn of_join_round(error: &JoinRoundError) -> ResponseError {
    match error {
        JoinRoundError::MemberIdRequired(_) => ResponseError::MemberIdRequired,
        JoinRoundError::UnknownMember => ResponseError::UnknownMemberId,
        JoinRoundError::InstanceFenced => ResponseError::FencedInstanceId,
        JoinRoundError::IllegalGeneration => ResponseError::IllegalGeneration,
        JoinRoundError::Rebalancing => ResponseError::RebalanceInProgress,
        JoinRoundError::InconsistentProtocol => ResponseError::InconsistentGroupProtocol,
        JoinRoundError::InvalidSession => ResponseError::InvalidSessionTimeout,
        JoinRoundError::GroupFull => ResponseError::GroupMaxSizeReached,
        JoinRoundError::TooLarge => ResponseError::MessageTooLarge,
    }
}

/// The text that goes with a number, where a version has room for it.
pub(super) fn text(api_error: &ApiError) -> StrBytes {
    StrBytes::from_string(api_error.message.clone())
}

/// The code and the message that an answer has for a result.
pub(super) fn told<T>(result: &Result<T, ApiError>) -> (i16, Option<StrBytes>) {
    result
        .as_ref()
        .err()
        .map_or((0, None), |api_error| (of(api_error).code(), Some(text(api_error))))
}
