//! Commits of group offsets: their encoding, who may commit, and the check that offsets don't move
//! backwards.

use super::pending::Offsets;
use super::{GroupOutcome, GroupTable, membership};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{Generation, GroupName, MemberId, TopicName};
use crate::limits::{
    COMMIT_BYTES_MAX, COMMIT_OFFSETS_MAX, GROUP_TABLE_BYTES_MAX, OFFSET_METADATA_BYTES_MAX,
};
use crate::time::EntryTime;
use crate::zoo::{self, Bug};

/// The fixed overhead of an offset in the table's size accounting.
const OFFSET_BYTES: usize = 64;
/// The smallest encoded offset: no metadata, and a one-letter topic name.
const OFFSET_BYTES_MIN: usize = 4 + 1 + 4 + 8 + 1;
/// The [`KafkaFields`] of one offset.
const KAFKA_FIELDS_BYTES_MAX: usize = 1 + 4 + 1 + 8;

/// Offsets that one group commits together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitOffsets {
    pub group: GroupName,
    /// At most [`COMMIT_OFFSETS_MAX`]. If a partition appears twice, the later offset wins.
    pub offsets: Vec<OffsetCommit>,
    /// The member that commits; `None` in a group that has no members.
    pub committer: Option<Committer>,
    /// An explicit reset, which may move offsets backwards.
    pub reset: bool,
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
}

/// The identity that a member sends with a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committer {
    pub member: MemberId,
    /// The last generation that the member received.
    pub generation: Generation,
}

/// How far a group has consumed one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommit {
    pub topic: TopicName,
    pub partition: u32,
    /// The next offset to consume; 0 if `kafka` has a negative one.
    pub offset: u64,
    /// Free text of the committer, at most [`OFFSET_METADATA_BYTES_MAX`].
    pub metadata: Option<String>,
    /// Must be the default before `FeatureLevel::KAFKA_OFFSETS`.
    pub kafka: KafkaFields,
}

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

    /// An upper bound on the size of the encoded command.
    fn encoded_bytes(&self) -> usize {
        let commit_bytes = |commit: &OffsetCommit| {
            let metadata_bytes = commit.metadata.as_ref().map_or(0, String::len);
            OFFSET_BYTES_MIN + 4 + commit.topic.as_str().len() + metadata_bytes
        };
        let offset_bytes: usize = self.offsets.iter().map(commit_bytes).sum();
        let committer = self.committer.as_ref();
        let committer_bytes =
            committer.map_or(0, |committer| 4 + committer.member.as_str().len() + 8);
        let kafka_bytes = if self.has_kafka_fields() {
            1 + KAFKA_FIELDS_BYTES_MAX * self.offsets.len()
        } else {
            0
        };
        19 + self.group.as_str().len() + committer_bytes + offset_bytes + kafka_bytes
    }

    pub(super) fn has_kafka_fields(&self) -> bool {
        self.offsets.iter().any(|offset| offset.kafka != KafkaFields::default())
    }

    /// Appends the commit without its kind.
    pub(super) fn write_body(&self, committer: Option<&Committer>, writer: &mut Writer) {
        writer.u64(self.time.0);
        writer.bool(self.reset);
        self.group.write(writer);
        if let Some(Committer { member, generation }) = committer {
            member.write(writer);
            generation.write(writer);
        }
        writer.count(self.offsets.len());
        for commit in &self.offsets {
            commit.topic.write(writer);
            writer.u32(commit.partition);
            writer.u64(commit.offset);
            writer.option(commit.metadata.as_deref(), Writer::text);
        }
    }

    /// Reads what `write_body` wrote, with a committer or without.
    pub(super) fn read(reader: &mut Reader, by_member: bool) -> Result<CommitOffsets, DecodeError> {
        let time = EntryTime(reader.u64()?);
        let reset = reader.bool()?;
        let group = GroupName::read(reader)?;
        let committer = if by_member {
            Some(Committer {
                member: MemberId::read(reader)?,
                generation: Generation::read(reader)?,
            })
        } else {
            None
        };
        let count = reader.count(COMMIT_OFFSETS_MAX, OFFSET_BYTES_MIN)?;
        let mut offsets = Vec::with_capacity(count);
        for _ in 0..count {
            offsets.push(OffsetCommit {
                topic: TopicName::read(reader)?,
                partition: reader.u32()?,
                offset: reader.u64()?,
                metadata: reader.option(|reader| reader.text(OFFSET_METADATA_BYTES_MAX))?,
                kafka: KafkaFields::default(),
            });
        }
        Ok(CommitOffsets { group, offsets, committer, reset, time })
    }
}

pub(super) fn commit(table: &mut GroupTable, commit: &CommitOffsets) -> GroupOutcome {
    match may_commit(table, commit) {
        Ok(()) => store_offsets(table, commit, commit.reset),
        Err(refused) => refused,
    }
}

/// Stores the offsets of a commit whose committer has been validated.
pub(super) fn store_offsets(
    table: &mut GroupTable,
    commit: &CommitOffsets,
    may_go_back: bool,
) -> GroupOutcome {
    match check_offsets(table, commit, may_go_back) {
        Ok(offsets) => {
            table.pending.supersede(usize::MAX, &commit.group, &offsets, may_go_back);
            put_offsets(table, &commit.group, offsets);
            GroupOutcome::Committed
        }
        Err(refused) => refused,
    }
}

/// The offsets that a commit would store.
pub(super) fn check_offsets(
    table: &GroupTable,
    commit: &CommitOffsets,
    may_go_back: bool,
) -> Result<Offsets, GroupOutcome> {
    let current = table.offsets(&commit.group);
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
            committed_at: table.time_last,
            kafka: wanted.kafka,
        };
        staged.insert(key, offset);
    }
    if bytes_with(table, &commit.group, &staged) > GROUP_TABLE_BYTES_MAX.max(table.bytes) {
        return Err(GroupOutcome::TableFull { limit_bytes: GROUP_TABLE_BYTES_MAX });
    }
    Ok(staged)
}

pub(super) fn put_offsets(table: &mut GroupTable, group: &GroupName, offsets: Offsets) {
    if !offsets.is_empty() {
        table.bytes = bytes_with(table, group, &offsets);
        table.groups.entry(group.clone()).or_default().offsets.extend(offsets);
    }
}

/// The table's size once a group has these offsets.
fn bytes_with(table: &GroupTable, group: &GroupName, offsets: &Offsets) -> usize {
    let current = table.offsets(group);
    let freed = offsets.keys().filter_map(|key| Some(offset_bytes(key, current?.get(key)?)));
    let added: usize = offsets.iter().map(|(key, offset)| offset_bytes(key, offset)).sum();
    let name_bytes = if current.is_none() { group.as_str().len() } else { 0 };
    table.bytes - freed.sum::<usize>() + added + name_bytes
}

/// Validates the committer: it must own every partition. Anyone may commit to an empty group.
pub(super) fn may_commit(table: &GroupTable, commit: &CommitOffsets) -> Result<(), GroupOutcome> {
    let consumer_group = table.consumer_group(&commit.group);
    let Some(committer) = &commit.committer else {
        return match table.member_count(&commit.group) {
            0 => Ok(()),
            members => Err(GroupOutcome::NotEmpty { members }),
        };
    };
    let unknown = || membership::unknown_member(table, &commit.group);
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

/// One offset's size in the table's accounting, in bytes.
pub(super) fn offset_bytes(key: &(TopicName, u32), offset: &GroupOffset) -> usize {
    OFFSET_BYTES + key.0.as_str().len() + offset.metadata.as_ref().map_or(0, String::len)
}
