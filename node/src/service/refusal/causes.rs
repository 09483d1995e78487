//! Failures of the node's parts as refusals: each says what it means for who asked.

use node_core::features::FeatureLevel;
use node_core::limits::{ACCESS_ROWS_MAX, PRODUCERS_MAX};
use node_core::metadata::MetadataOutcome;
use quipu_proto::v1::ErrorCode;

use super::{Detail, Refusal};
use crate::formation::FormationFailure;
use crate::levels::LevelFailure;
use crate::partition::{AppendFailure, ReadFailure, ReadFault};
use crate::raft::RaftFailure;

impl Refusal {
    /// Why a proposal of the node's own is not done. `NotLeader` is the caller's to name.
    pub(crate) fn of_proposal(failure: RaftFailure, what: &str, in_time: bool) -> Self {
        match failure {
            RaftFailure::NotLeader { .. } | RaftFailure::NoQuorum => Self::not_leader(what, None),
            RaftFailure::Busy => Self::overloaded(
                "this node's disk does not keep up; try again later, and if it lasts use a faster \
                 disk or more nodes",
            ),
            RaftFailure::OutcomeUnknown => Self::outcome_unknown(what, in_time),
            RaftFailure::Stopped(_) => Self::stopping(),
        }
    }

    /// Why an append is refused or its outcome not known.
    pub(crate) fn of_append(failure: AppendFailure, what: &str, leader: Option<String>) -> Self {
        match failure {
            AppendFailure::NotLeader { .. } => Self::not_leader(what, leader),
            AppendFailure::NoQuorum => Self::not_leader(what, None),
            AppendFailure::LeadershipLost => Self::outcome_unknown("the append", true),
            AppendFailure::TimedOut => Self::outcome_unknown("the append", false),
            AppendFailure::Overloaded => Self::overloaded(
                "too many bytes of appends wait on this node; try again later, and if it lasts \
                 use more partitions or nodes, or a larger max-append-in-flight-bytes",
            ),
            AppendFailure::DiskFull => Self::new(
                ErrorCode::DiskFull,
                format!(
                    "the disk of a node that holds {what} is nearly full; free space, shorten \
                     retention with `quipu topic set`, or give it a larger disk"
                ),
            ),
            AppendFailure::Conflict { end_offset } => {
                let message = format!(
                    "the end offset of {what} is {end_offset}, not the expected one; read up to \
                     it and decide again"
                );
                Self::new(ErrorCode::EndOffsetConflict, message).with(Detail::EndOffset(end_offset))
            }
            // Who was asked knows the key, and has refused by its name.
            AppendFailure::VersionConflict { version, .. } => {
                Self::version_conflict(what, &[], version)
            }
            AppendFailure::TooManyKeys => Self::too_many_keys(what),
            AppendFailure::Fenced { epoch_current } => {
                let message = format!(
                    "a newer session of this producer has epoch {epoch_current}; this one must stop"
                );
                Self::new(ErrorCode::ProducerFenced, message)
                    .with(Detail::ProducerEpoch(epoch_current))
            }
            AppendFailure::OutOfOrder { sequence_expected } => {
                let message = format!(
                    "a batch before this one is missing; resend from sequence {sequence_expected}"
                );
                Self::new(ErrorCode::SequenceOutOfOrder, message)
                    .with(Detail::SequenceExpected(sequence_expected))
            }
            AppendFailure::UnknownProducer => Self::new(
                ErrorCode::UnknownProducer,
                format!(
                    "{what} does not know this producer, and its batch does not begin at sequence \
                     0: its table of producers keeps the latest {PRODUCERS_MAX}, and none that \
                     is idle for 7 days; take a new producer id and begin at 0"
                ),
            ),
            AppendFailure::Malformed => Self::new(
                ErrorCode::BatchCorrupt,
                "the batch contradicts itself; make it anew from its records",
            ),
            AppendFailure::Stopped(_) => Self::stopping(),
        }
    }

    /// Why a read is not answered.
    pub(crate) fn of_read(failure: &ReadFailure, what: &str, leader: Option<String>) -> Self {
        match failure {
            ReadFailure::NoLeader { .. } => Self::not_leader(what, leader),
            ReadFailure::Stale { lag } => {
                let lag = lag.map_or_else(
                    || "this replica can't know its lag".to_owned(),
                    |lag| format!("this replica may lag {} ms", lag.as_millis()),
                );
                let advice = "ask the leader or another replica, or allow more lag";
                Self::stale(format!("{what}: {lag}; {advice}"))
            }
            ReadFailure::OutOfRange { offset, log_start, high_watermark } => {
                let message = format!(
                    "{what} has offsets {log_start} to {high_watermark} (its end), not {offset}; \
                     seek to one of them, knowing what is skipped"
                );
                let (log_start, high_watermark) = (*log_start, *high_watermark);
                let range = Detail::Range { log_start, high_watermark };
                Self::new(ErrorCode::OffsetOutOfRange, message).with(range)
            }
            ReadFailure::KeyGone { version } => Self::key_gone(what, *version),
            ReadFailure::NotCopied { .. } => {
                Self::new(ErrorCode::NotSupported, format!("{what}: {failure}; fetch it there"))
            }
            ReadFailure::TooCostly(_) => {
                Self::invalid(format!("{what}: {failure}; change it, or read on after that offset"))
            }
            ReadFailure::Fault(ReadFault::Malformed { .. }) => {
                Self::new(ErrorCode::BatchCorrupt, format!("{what}: {failure}"))
            }
            ReadFailure::Fault(ReadFault::NoMemory(_)) => {
                Self::overloaded(format!("{failure}; try again later, or ask another replica"))
            }
            ReadFailure::Fault(ReadFault::SearchUnfinished { .. }) => {
                Self::new(ErrorCode::TimedOut, format!("{what}: {failure}; ask again to continue"))
            }
            ReadFailure::Fault(fault) => {
                tracing::warn!(what, %fault, "a stored entry is not served");
                let message = format!(
                    "{what}: a stored entry can't be read on this replica and is fetched again \
                     from another; try again, or ask another replica"
                );
                Self::new(ErrorCode::CorruptEntry, message)
            }
            ReadFailure::Stopped(_) => Self::stopping(),
        }
    }

    /// A metadata command that was applied, and refused. `NotBootstrapped` is the caller's to
    /// repeat.
    pub(crate) fn of_outcome(outcome: MetadataOutcome, topic: &str) -> Self {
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
            MetadataOutcome::NotBootstrapped => Self::not_leader("the metadata", None),
            MetadataOutcome::LevelTooLow { needed } => Self::level_too_low(needed),
            other => Self::internal(&format!("the metadata answered {other:?}")),
        }
    }

    /// An older release in the cluster could not read what was asked for.
    pub(crate) fn level_too_low(needed: FeatureLevel) -> Self {
        let message = format!(
            "this needs feature level {needed}, which is not finalized yet: when every node runs a \
             build that speaks it, run `quipu upgrade finalize`"
        );
        Self::new(ErrorCode::NotSupported, message)
    }

    /// Why a feature level was not finalized.
    pub(crate) fn of_level(failure: LevelFailure, in_time: bool) -> Self {
        let message = failure.to_string();
        match failure {
            LevelFailure::Lower { .. } => Self::invalid(message),
            LevelFailure::Silent { .. } | LevelFailure::NotSpoken { .. } => {
                Self::new(ErrorCode::NotSupported, message)
            }
            LevelFailure::Raft(failure) => {
                Self::of_proposal(failure, "finalizing the feature level", in_time)
            }
        }
    }

    /// Why no cluster was formed.
    pub(crate) fn of_formation(failure: &FormationFailure) -> Self {
        let message = failure.to_string();
        match failure {
            FormationFailure::NoAddresses
            | FormationFailure::TooManyFounders { .. }
            | FormationFailure::SameLabel { .. }
            | FormationFailure::SameNode { .. }
            | FormationFailure::NotIncluded { .. }
            | FormationFailure::LabelTaken { .. }
            | FormationFailure::LabelReserved { .. }
            | FormationFailure::LabelNeeded { .. }
            | FormationFailure::TooManyNodes { .. }
            | FormationFailure::LevelNotSpoken { .. }
            | FormationFailure::NotThere { .. }
            | FormationFailure::Malformed(_) => Self::invalid(message),
            // Some of the nodes may have adopted the cluster; a repeat goes on with it.
            FormationFailure::Unreachable { .. }
            | FormationFailure::Refused { .. }
            | FormationFailure::NoMetadataLeader { .. } => Self::open(ErrorCode::TimedOut, message),
            FormationFailure::OtherCluster { .. }
            | FormationFailure::OtherFounders { .. }
            | FormationFailure::EmptyMembers { .. }
            | FormationFailure::NotFounder { .. }
            | FormationFailure::AlreadyFormed { .. } => {
                Self::new(ErrorCode::AlreadyInitialized, message)
            }
            FormationFailure::WasReplaced | FormationFailure::WasRemoved => {
                Self::new(ErrorCode::WrongCluster, message)
            }
            FormationFailure::NotInitialized => Self::not_initialized(),
            FormationFailure::Raft(failure) => {
                Self::of_proposal(failure.clone(), "the formation of the cluster", true)
            }
            FormationFailure::Identity(_)
            | FormationFailure::Storage(_)
            | FormationFailure::Open(_) => Self::internal(&message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_program_needs_is_beside_the_message() {
        let conflict = AppendFailure::Conflict { end_offset: 7 };
        assert_eq!(Refusal::of_append(conflict, "t/0", None).detail, Detail::EndOffset(7));
        let range = ReadFailure::OutOfRange { offset: 9, log_start: 2, high_watermark: 5 };
        let range = Refusal::of_read(&range, "t/0", None);
        assert_eq!(range.detail, Detail::Range { log_start: 2, high_watermark: 5 });
    }
}
