//! Converts the errors of the node's components to [`ApiError`]s that tell the client what to do.

use node_core::features::FeatureLevel;
use node_core::limits::ERASURES_OPEN_MAX;
use node_core::limits::{ACCESS_ROWS_MAX, PRODUCERS_MAX};
use node_core::metadata::MetadataOutcome;
use quipu_proto::v1::ErrorCode;

use super::{ApiError, Detail};
use node_partition::{AppendError, BatchReadError, ReadError, TagConflict};
use node_raft::RaftGroupError;
use node_replica::bootstrap::BootstrapError;
use node_replica::levels::LevelError;

impl ApiError {
    /// Converts the error of a Raft proposal. It names no leader: a caller that knows the leader's
    /// address handles `NotLeader` itself.
    pub fn of_proposal(failure: RaftGroupError, what: &str, in_time: bool) -> Self {
        match failure {
            RaftGroupError::NotLeader { .. } | RaftGroupError::NoQuorum => {
                Self::not_leader(what, None)
            }
            RaftGroupError::Busy => Self::overloaded(
                "this node's disk does not keep up; try again later, and if it lasts use a faster \
                 disk or more nodes",
            ),
            RaftGroupError::OutcomeUnknown => Self::outcome_unknown(what, in_time),
            RaftGroupError::Stopped(_) => Self::stopping(),
        }
    }

    /// Converts the error of an append.
    pub fn of_append(failure: AppendError, what: &str, leader: Option<String>) -> Self {
        match failure {
            AppendError::NotLeader { .. } => Self::not_leader(what, leader),
            AppendError::NoQuorum => Self::not_leader(what, None),
            AppendError::LeadershipLost => Self::outcome_unknown("the append", true),
            AppendError::TimedOut => Self::outcome_unknown("the append", false),
            AppendError::Overloaded => Self::overloaded(
                "too many bytes of appends wait on this node; try again later, and if it lasts \
                 use more partitions or nodes, or a larger max-append-in-flight-bytes",
            ),
            AppendError::DiskFull => Self::new(
                ErrorCode::DiskFull,
                format!(
                    "the disk of a node that holds {what} is nearly full; free space, shorten \
                     retention with `quipu topic set`, or give it a larger disk"
                ),
            ),
            AppendError::Conflict { end_offset } => {
                let message = format!(
                    "the end offset of {what} is {end_offset}, not the expected one; read up to \
                     it and decide again"
                );
                Self::new(ErrorCode::EndOffsetConflict, message).with(Detail::EndOffset(end_offset))
            }
            // Only a fallback: `append` knows the key, and builds this error with it.
            AppendError::VersionConflict { version, .. }
            | AppendError::RecordConflict { version, .. } => {
                Self::version_conflict(what, &[], version)
            }
            AppendError::TagConflict(TagConflict::Deleted { .. }) => Self::new(
                ErrorCode::OffsetOutOfRange,
                format!("{what}: {failure}; read again, and use that query's next_offset"),
            ),
            AppendError::TagConflict(_) => Self::new(
                ErrorCode::EndOffsetConflict,
                format!("{what}: {failure}; read again, and decide again"),
            ),
            AppendError::ConditionUnchecked(_) => {
                Self::overloaded(format!("the append to {what} is refused: {failure}; try again"))
            }
            AppendError::ConditionBeyondEnd { .. } => Self::new(
                ErrorCode::OffsetOutOfRange,
                format!("the append to {what} is refused: {failure}; use a query's next_offset"),
            ),
            AppendError::KeyIndexBehind { offsets } => Self::key_index_behind(what, &offsets),
            AppendError::TooLarge => {
                Self::new(ErrorCode::BatchTooLarge, format!("{failure}; send fewer records"))
            }
            AppendError::TooManyKeys => Self::too_many_keys(what),
            AppendError::Fenced { epoch_current } => {
                let message = format!(
                    "a newer session of this producer has epoch {epoch_current}; this one must stop"
                );
                Self::new(ErrorCode::ProducerFenced, message)
                    .with(Detail::ProducerEpoch(epoch_current))
            }
            AppendError::OutOfOrder { sequence_expected } => {
                let message = format!(
                    "a batch before this one is missing; resend from sequence {sequence_expected}"
                );
                Self::new(ErrorCode::SequenceOutOfOrder, message)
                    .with(Detail::SequenceExpected(sequence_expected))
            }
            AppendError::UnknownProducer => Self::new(
                ErrorCode::UnknownProducer,
                format!(
                    "{what} does not know this producer, and its batch does not begin at sequence \
                     0: its table of producers keeps the latest {PRODUCERS_MAX}, and none that \
                     is idle for 7 days; take a new producer id and begin at 0"
                ),
            ),
            AppendError::Malformed => Self::new(
                ErrorCode::BatchCorrupt,
                "the batch contradicts itself; make it anew from its records",
            ),
            AppendError::Locked | AppendError::LockedBy(_) | AppendError::TransactionEnded => {
                Self::overloaded(format!("{what}: {failure}; try again"))
            }
            AppendError::MustAbort(_) | AppendError::TooManyLocks => Self::new(
                ErrorCode::TooManyKeys,
                format!("{what}: {failure}; abort, and try again"),
            )
            .with(Detail::MustAbort),
            AppendError::Stopped(_) => Self::stopping(),
        }
    }

    /// `None` unless a read has missed a record because a trim or retention has just deleted it.
    pub fn of_deleted(failure: &ReadError, what: &str, log_start: u64) -> Option<Self> {
        let ReadError::Fault(BatchReadError::Record { offset, .. }) = failure else { return None };
        let message = format!("{what}: offset {offset} was deleted during the read; try again");
        (*offset < log_start).then(|| Self::overloaded(message))
    }

    /// Converts the error of a read.
    pub fn of_read(failure: &ReadError, what: &str, leader: Option<String>) -> Self {
        match failure {
            ReadError::NoLeader { .. } => Self::not_leader(what, leader),
            ReadError::Stale { lag } => {
                let lag = lag.map_or_else(
                    || "this replica can't know its lag".to_owned(),
                    |lag| format!("this replica may lag {} ms", lag.as_millis()),
                );
                let advice = "ask the leader or another replica, or allow more lag";
                Self::stale(format!("{what}: {lag}; {advice}"))
            }
            ReadError::OutOfRange { offset, log_start, high_watermark } => {
                let message = format!(
                    "{what} has offsets {log_start} to {high_watermark} (its end), not {offset}; \
                     seek to one of them, knowing what is skipped"
                );
                let (log_start, high_watermark) = (*log_start, *high_watermark);
                let range = Detail::Range { log_start, high_watermark };
                Self::new(ErrorCode::OffsetOutOfRange, message).with(range)
            }
            ReadError::OtherTopic => Self::new(
                ErrorCode::OffsetOutOfRange,
                format!("{what}: {failure}; begin again at offset 0, without the token"),
            ),
            ReadError::KeyIndexBehind { offsets } => Self::key_index_behind(what, offsets),
            ReadError::TagIndexBehind { .. } => {
                Self::overloaded(format!("{what}: {failure}; try again later"))
            }
            ReadError::KeyGone { version } => Self::key_gone(what, *version),
            ReadError::WrongCursor { .. } => {
                Self::invalid(format!("{what}: {failure}; pass the `next` of the page before"))
            }
            ReadError::NotCopied { .. } => {
                Self::new(ErrorCode::NotSupported, format!("{what}: {failure}; fetch it there"))
            }
            ReadError::TransactionOpen(_) => Self::new(
                ErrorCode::TimedOut,
                format!("{what}: {failure}; see `quipu transaction ls`"),
            ),
            ReadError::Registry(_) => Self::new(ErrorCode::TimedOut, format!("{what}: {failure}")),
            ReadError::TooCostly(_) => {
                Self::invalid(format!("{what}: {failure}; change it, or read on after that offset"))
            }
            ReadError::Fault(BatchReadError::Malformed { .. }) => {
                Self::new(ErrorCode::BatchCorrupt, format!("{what}: {failure}"))
            }
            ReadError::Fault(BatchReadError::NoMemory(_)) => {
                Self::overloaded(format!("{failure}; try again later, or ask another replica"))
            }
            ReadError::Fault(BatchReadError::Store(_) | BatchReadError::NotFetched(_)) => {
                Self::overloaded(format!("{what}: {failure}; try again later"))
            }
            ReadError::Fault(BatchReadError::SearchUnfinished { .. }) => {
                Self::new(ErrorCode::TimedOut, format!("{what}: {failure}; ask again to continue"))
            }
            ReadError::Fault(BatchReadError::Index(fault)) => {
                tracing::warn!(what, %fault, "an index can't be read");
                let message =
                    format!("{what}: an index can't be read on this replica; ask another replica");
                Self::new(ErrorCode::CorruptEntry, message)
            }
            ReadError::Fault(BatchReadError::Closed) => Self::stopping(),
            ReadError::Fault(fault) => {
                tracing::warn!(what, %fault, "a stored entry is not served");
                let message = format!(
                    "{what}: a stored entry can't be read on this replica and is fetched again \
                     from another; try again, or ask another replica"
                );
                Self::new(ErrorCode::CorruptEntry, message)
            }
            ReadError::Stopped(_) => Self::stopping(),
        }
    }

    /// Converts the outcome of a metadata command that the state machine rejected. Callers should
    /// retry `NotBootstrapped` first.
    pub fn of_outcome(outcome: MetadataOutcome, topic: &str) -> Self {
        match outcome {
            MetadataOutcome::TopicExists { .. } => {
                let message = format!("topic {topic} is there already; use it, or choose a name");
                Self::new(ErrorCode::TopicExists, message)
            }
            MetadataOutcome::UnknownTopic => Self::unknown_topic(topic),
            MetadataOutcome::TopicNotGone => Self::new(
                ErrorCode::TimedOut,
                format!(
                    "a topic {topic} was deleted, and too few nodes have dropped its replicas; \
                     nothing was done: choose another name, or wait until they are back, see \
                     `quipu cluster health`"
                ),
            ),
            MetadataOutcome::TopicRestoring => Self::new(
                ErrorCode::TimedOut,
                format!("a topic {topic} is being restored; see `quipu backup status`"),
            ),
            MetadataOutcome::InvalidReplication { wanted, nodes } => {
                let message = format!(
                    "replication factor {wanted} is not possible: it is 1, 3 or 5, and no more \
                     than the number of nodes, which is {nodes}; choose a smaller one or add nodes"
                );
                Self::new(ErrorCode::InvalidReplication, message)
            }
            MetadataOutcome::InvalidPartitions { wanted, limit } => {
                Self::invalid(format!("partitions: a topic has 1 to {limit}, not {wanted}"))
            }
            MetadataOutcome::FewerPartitions { has } => Self::invalid(format!(
                "partitions: topic {topic} has {has}, and a partition can't be taken away; copy \
                 the records into a new topic to have fewer"
            )),
            MetadataOutcome::KeysStay => Self::invalid(format!(
                "partitions: topic {topic} has keys=indexed or ids=unique; with more partitions, \
                 keys would go to others, which know neither their versions nor their ids; copy \
                 the records into a new topic with more partitions"
            )),
            MetadataOutcome::TooManyGroups { limit } => Self::invalid(format!(
                "partitions: the table of topics and partitions is full: a cluster has at most \
                 {limit} Raft groups; delete topics that are not used any more"
            )),
            MetadataOutcome::SettingFixed => Self::new(
                ErrorCode::InvalidConfig,
                "this setting is fixed when the topic is made, or once it is set",
            ),
            MetadataOutcome::UnknownUser => {
                Self::invalid("there is no such user; see `quipu user ls`")
            }
            MetadataOutcome::AccessFull => Self::invalid(format!(
                "the table of users, tokens, rules and quotas is full: a cluster has at most \
                 {ACCESS_ROWS_MAX} together; remove those that are not used any more"
            )),
            MetadataOutcome::ErasuresFull => Self::invalid(format!(
                "the table of erasures is full: a cluster has at most {ERASURES_OPEN_MAX} open \
                 ones, and few that the backup lacks; see `quipu erasures` and `quipu backup \
                 status`, and lower erase.within.ms"
            )),
            MetadataOutcome::NotBootstrapped => Self::not_leader("the metadata", None),
            MetadataOutcome::LevelTooLow { needed } => Self::level_too_low(needed),
            other => Self::internal(&format!("the metadata answered {other:?}")),
        }
    }

    /// The request needs a feature level that is not finalized: an older node could not read its
    /// result.
    pub fn level_too_low(needed: FeatureLevel) -> Self {
        let message = format!(
            "this needs feature level {needed}, which is not finalized yet: when every node runs a \
             build that speaks it, run `quipu upgrade finalize`"
        );
        Self::new(ErrorCode::NotSupported, message)
    }

    /// Converts the error of finalizing a feature level.
    pub fn of_level(failure: LevelError, in_time: bool) -> Self {
        let message = failure.to_string();
        match failure {
            LevelError::Lower { .. } => Self::invalid(message),
            LevelError::Silent { .. } | LevelError::NotSupported { .. } => {
                Self::new(ErrorCode::NotSupported, message)
            }
            LevelError::Raft(failure) => {
                Self::of_proposal(failure, "finalizing the feature level", in_time)
            }
        }
    }

    /// Converts the error of bootstrapping a cluster.
    pub fn of_bootstrap(failure: &BootstrapError) -> Self {
        let message = failure.to_string();
        match failure {
            BootstrapError::NoAddresses
            | BootstrapError::TooManyFounders { .. }
            | BootstrapError::SameLabel { .. }
            | BootstrapError::SameNode { .. }
            | BootstrapError::NotIncluded { .. }
            | BootstrapError::LabelTaken { .. }
            | BootstrapError::LabelReserved { .. }
            | BootstrapError::LabelNeeded { .. }
            | BootstrapError::TooManyNodes { .. }
            | BootstrapError::LevelNotSupported { .. }
            | BootstrapError::NotThere { .. }
            | BootstrapError::Malformed(_) => Self::invalid(message),
            // The outcome is unknown: some nodes may have adopted the cluster, and a retry resumes.
            BootstrapError::Unreachable { .. }
            | BootstrapError::Refused { .. }
            | BootstrapError::NoMetadataLeader { .. } => {
                Self::with_unknown_outcome(ErrorCode::TimedOut, message)
            }
            BootstrapError::OtherCluster { .. }
            | BootstrapError::OtherFounders { .. }
            | BootstrapError::EmptyMembers { .. }
            | BootstrapError::NotFounder { .. }
            | BootstrapError::AlreadyFormed { .. } => {
                Self::new(ErrorCode::AlreadyInitialized, message)
            }
            BootstrapError::WasReplaced
            | BootstrapError::WasRemoved
            | BootstrapError::Recovered { .. } => Self::new(ErrorCode::WrongCluster, message),
            BootstrapError::NotInitialized => Self::not_initialized(),
            BootstrapError::Raft(failure) => {
                Self::of_proposal(failure.clone(), "the formation of the cluster", true)
            }
            BootstrapError::Identity(_) | BootstrapError::Storage(_) | BootstrapError::Open(_) => {
                Self::internal(&message)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_carry_structured_details() {
        let conflict = AppendError::Conflict { end_offset: 7 };
        assert_eq!(ApiError::of_append(conflict, "t/0", None).detail, Detail::EndOffset(7));
        let range = ReadError::OutOfRange { offset: 9, log_start: 2, high_watermark: 5 };
        let range = ApiError::of_read(&range, "t/0", None);
        assert_eq!(range.detail, Detail::Range { log_start: 2, high_watermark: 5 });
    }

    #[test]
    fn a_missing_record_is_damage_only_from_the_log_start_on() {
        let missing = ReadError::Fault(BatchReadError::Record { offset: 7, reason: "none" });
        let code = |log_start| ApiError::of_deleted(&missing, "t/0", log_start).map(|it| it.code);
        assert_eq!([7, 8].map(code), [None, Some(ErrorCode::Overloaded)]);
    }
}
