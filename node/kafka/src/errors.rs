//! Maps [`ApiError`]s to Kafka's error codes. The choice matters: clients treat an unexpected code
//! as fatal, and retry a retriable one forever.

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use node_core::access::ResourceKind;
use node_core::groups::classic::join_rounds::JoinRoundError;
use node_core::transactions::Refusal;
use quipu_proto::v1::ErrorCode;

use node_service::error::{ApiError, Detail};
use node_service::groups::ClassicGroupError;

/// Maps the error of an append.
pub(super) fn of_append(error: &ApiError) -> ResponseError {
    match error.code {
        _ if matches!(error.detail, Detail::InvalidRecords(_)) => ResponseError::InvalidRecord,
        _ if matches!(error.detail, Detail::InvalidTimestamps(_)) => {
            ResponseError::InvalidTimestamp
        }
        _ if error.detail == Detail::MustAbort => ResponseError::TransactionAbortable,
        // The feature level does not allow the codec yet.
        ErrorCode::NotSupported => ResponseError::UnsupportedCompressionType,
        ErrorCode::BatchUnsupported => ResponseError::UnsupportedForMessageFormat,
        _ => of(error),
    }
}

/// Maps the error of a read to one of the few codes that the Java consumer handles.
pub(super) fn of_read(error: &ApiError) -> ResponseError {
    match error.code {
        ErrorCode::OffsetOutOfRange
        | ErrorCode::UnknownTopic
        | ErrorCode::UnknownPartition
        | ErrorCode::PermissionDenied
        | ErrorCode::InvalidArgument => of(error),
        ErrorCode::CorruptEntry => ResponseError::KafkaStorageError,
        ErrorCode::Internal | ErrorCode::Unspecified => ResponseError::UnknownServerError,
        _ => ResponseError::NotLeaderOrFollower,
    }
}

/// The default mapping.
pub(super) fn of(error: &ApiError) -> ResponseError {
    match error.code {
        _ if error.detail == Detail::Refused(Refusal::UnknownProducer) => {
            ResponseError::InvalidProducerIdMapping
        }
        _ if error.detail == Detail::Refused(Refusal::InvalidState) => {
            ResponseError::InvalidTxnState
        }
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
        ErrorCode::PermissionDenied | ErrorCode::Unauthenticated => match error.detail {
            Detail::Denied(ResourceKind::Topic) => ResponseError::TopicAuthorizationFailed,
            Detail::Denied(ResourceKind::TransactionalId) => {
                ResponseError::TransactionalIdAuthorizationFailed
            }
            Detail::Denied(ResourceKind::Group) => ResponseError::GroupAuthorizationFailed,
            _ => ResponseError::ClusterAuthorizationFailed,
        },
        ErrorCode::TooManyKeys | ErrorCode::KeysNotIndexed => ResponseError::PolicyViolation,
        ErrorCode::KeyVersionConflict => ResponseError::InvalidRecord,
        ErrorCode::NotSupported | ErrorCode::BatchUnsupported => ResponseError::UnsupportedVersion,
        ErrorCode::InvalidArgument => ResponseError::InvalidRequest,
        _ => ResponseError::UnknownServerError,
    }
}

/// Maps the error of a group request.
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
        ErrorCode::UnknownMember => ResponseError::UnknownMemberId,
        // A commit can arrive just after its member has released the partition. Only that commit
        // must fail: after UNKNOWN_MEMBER_ID a client would drop its id while it is still a member.
        ErrorCode::GroupMemberFenced | ErrorCode::PartitionNotOwned => {
            ResponseError::StaleMemberEpoch
        }
        ErrorCode::UnknownGroup => ResponseError::GroupIdNotFound,
        ErrorCode::GroupNotEmpty => ResponseError::NonEmptyGroup,
        ErrorCode::InvalidArgument if api_error.message.starts_with("group:") => {
            ResponseError::InvalidGroupId
        }
        _ => of(api_error),
    }
}

/// The error of a request to a transaction coordinator. Old versions lack PRODUCER_FENCED.
pub(super) fn of_transaction(error: ApiError, knows_fenced: bool) -> ResponseError {
    match error.code {
        ErrorCode::ProducerFenced if knows_fenced => ResponseError::ProducerFenced,
        // The feature level is too low. librdkafka silently retries all but this error.
        ErrorCode::NotSupported => ResponseError::TransactionalIdAuthorizationFailed,
        _ => of_group(&error.into()),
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

/// Returns the error message, for versions that have a field for it.
pub(super) fn text(error: &ApiError) -> StrBytes {
    StrBytes::from_string(error.message.clone())
}

/// Returns the error code and message of a result.
pub(super) fn code_and_message<T>(result: &Result<T, ApiError>) -> (i16, Option<StrBytes>) {
    result.as_ref().err().map_or((0, None), |error| (of(error).code(), Some(text(error))))
}
