//! Committed group offsets: who may commit them, and the check that they don't move backwards.

use super::pending::Offsets;
use super::{CommitOffsets, GroupOutcome, GroupTable, OffsetCommit};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{GroupName, TopicName};
use crate::limits::{
    COMMIT_BYTES_MAX, COMMIT_OFFSETS_MAX, GROUP_TABLE_BYTES_MAX, OFFSET_METADATA_BYTES_MAX,
};
use crate::time::EntryTime;
use crate::zoo::{self, Bug};

/// The fixed overhead of an offset in the table's size accounting.
const OFFSET_BYTES: usize = 64;

/// How far a group has consumed one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffset {
    /// The next offset to consume; 0 if a negative one was committed.
    pub offset: u64,
    /// Free text of the committer.
    pub metadata: Option<String>,
    /// The coordinator's time of the commit.
    pub committed_at: EntryTime,
    /// The fields that only Kafka clients commit.
    pub kafka: KafkaFields,
}

/// The parts of a commit that only Kafka's protocol has. They are stored and returned unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KafkaFields {
    /// The leader epoch of the last consumed record.
    pub leader_epoch: Option<u32>,
    /// The committed offset, if it is negative. Clients treat it as "no offset".
    pub negative_offset: Option<i64>,
}

impl GroupOffset {
    /// Where a consumer continues; `None` after a negative commit.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.kafka.negative_offset.is_none().then_some(self.offset)
    }
}

impl KafkaFields {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.option(self.leader_epoch, Writer::u32);
        writer.option(self.negative_offset, Writer::i64);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<KafkaFields, DecodeError> {
        Ok(KafkaFields {
            leader_epoch: reader.option(Reader::u32)?,
            negative_offset: reader.option(Reader::i64)?,
        })
    }
}

/// Why a commit is rejected before it is proposed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCommitError {
    #[error("a commit has at most {COMMIT_OFFSETS_MAX} offsets, this one has {count}")]
    TooManyOffsets { count: usize },
    #[error("metadata of an offset has at most {OFFSET_METADATA_BYTES_MAX} bytes, not {bytes}")]
    MetadataTooLong { bytes: usize },
    /// The commit does not fit in one log entry.
    #[error("a commit has at most {COMMIT_BYTES_MAX} bytes in all, this one has {bytes}")]
    TooLarge {
        /// Size of the encoded command.
        bytes: usize,
    },
}

impl CommitOffsets {
    /// Checks the limits. Call this before proposing: the log's encoding and apply rely on them.
    pub fn check(&self) -> Result<(), InvalidCommitError> {
        if self.offsets.len() > COMMIT_OFFSETS_MAX {
            return Err(InvalidCommitError::TooManyOffsets { count: self.offsets.len() });
        }
        let metadata_bytes =
            |commit: &OffsetCommit| commit.metadata.as_ref().map_or(0, String::len);
        match self.offsets.iter().map(metadata_bytes).max() {
            Some(bytes) if bytes > OFFSET_METADATA_BYTES_MAX => {
                return Err(InvalidCommitError::MetadataTooLong { bytes });
            }
            _ => {}
        }
        let bytes = self.encoded_bytes();
        if bytes > COMMIT_BYTES_MAX { Err(InvalidCommitError::TooLarge { bytes }) } else { Ok(()) }
    }
}

impl GroupTable {
    pub(super) fn commit(&mut self, commit: &CommitOffsets) -> GroupOutcome {
        match self.may_commit(commit) {
            Ok(()) => self.store_offsets(commit, commit.reset),
            Err(refused) => refused,
        }
    }

    /// Stores the offsets of a commit whose committer has been validated.
    pub(super) fn store_offsets(
        &mut self,
        commit: &CommitOffsets,
        may_go_back: bool,
    ) -> GroupOutcome {
        match self.check_offsets(commit, may_go_back) {
            Ok(offsets) => {
                self.pending.supersede(usize::MAX, &commit.group, &offsets, may_go_back);
                self.put_offsets(&commit.group, offsets);
                GroupOutcome::Committed
            }
            Err(refused) => refused,
        }
    }

    /// The offsets that a commit would store.
    pub(super) fn check_offsets(
        &self,
        commit: &CommitOffsets,
        may_go_back: bool,
    ) -> Result<Offsets, GroupOutcome> {
        let current = self.offsets(&commit.group);
        let mut staged = Offsets::new();
        for wanted in &commit.offsets {
            let key = (wanted.topic.clone(), wanted.partition);
            let stored = staged.get(&key).or_else(|| current?.get(&key));
            if let Some(stored) = stored
                && wanted.offset < stored.offset
                && !may_go_back
                && !zoo::is(Bug::OffsetsOverwritten)
            {
                let committed = stored.offset;
                let (topic, partition) = key;
                return Err(GroupOutcome::Regression { topic, partition, committed });
            }
            let offset = GroupOffset {
                offset: wanted.offset,
                metadata: wanted.metadata.clone(),
                committed_at: self.time_last,
                kafka: wanted.kafka,
            };
            staged.insert(key, offset);
        }
        if self.bytes_with(&commit.group, &staged) > GROUP_TABLE_BYTES_MAX.max(self.bytes) {
            return Err(GroupOutcome::TableFull { limit_bytes: GROUP_TABLE_BYTES_MAX });
        }
        Ok(staged)
    }

    pub(super) fn put_offsets(&mut self, group: &GroupName, offsets: Offsets) {
        if !offsets.is_empty() {
            self.bytes = self.bytes_with(group, &offsets);
            self.groups.entry(group.clone()).or_default().offsets.extend(offsets);
        }
    }

    /// The table's size once a group has these offsets.
    fn bytes_with(&self, group: &GroupName, offsets: &Offsets) -> usize {
        let current = self.offsets(group);
        let freed = offsets.keys().filter_map(|key| Some(offset_bytes(key, current?.get(key)?)));
        let added: usize = offsets.iter().map(|(key, offset)| offset_bytes(key, offset)).sum();
        let name_bytes = if current.is_none() { group.as_str().len() } else { 0 };
        self.bytes - freed.sum::<usize>() + added + name_bytes
    }

    /// Validates the committer: it must own every partition. Anyone may commit to an empty group.
    pub(super) fn may_commit(&self, commit: &CommitOffsets) -> Result<(), GroupOutcome> {
        let consumer_group = self.consumer_group(&commit.group);
        let Some(committer) = &commit.committer else {
            return match self.member_count(&commit.group) {
                0 => Ok(()),
                members => Err(GroupOutcome::NotEmpty { members }),
            };
        };
        let unknown = || self.unknown_member(&commit.group);
        let consumer_group = consumer_group.ok_or_else(unknown)?;
        let (joined, member) = consumer_group.member(&committer.member).ok_or_else(unknown)?;
        let current = member.generation;
        if zoo::is(Bug::OldGenerationCommits) {
            return Ok(());
        }
        if committer.generation < joined || committer.generation > current {
            return Err(GroupOutcome::MemberFenced { current });
        }
        for offset in &commit.offsets {
            // Reject a commit from before the member's current ownership of the partition began.
            let owns = consumer_group
                .owner(&offset.topic, offset.partition)
                .is_some_and(|owner| owner.member == joined && owner.since <= committer.generation);
            if !owns && !zoo::is(Bug::TwoOwners) {
                let topic = offset.topic.clone();
                let partition = offset.partition;
                return Err(GroupOutcome::NotOwner { topic, partition });
            }
        }
        Ok(())
    }
}

/// One offset's size in the table's accounting, in bytes.
pub(super) fn offset_bytes(key: &(TopicName, u32), offset: &GroupOffset) -> usize {
    OFFSET_BYTES + key.0.as_str().len() + offset.metadata.as_ref().map_or(0, String::len)
}
