//! The snapshot encoding of a group coordinator; see `docs/formats/checkpoints.md`.
//!
//! A table is written in the lowest version that can represent it: version 1 has no members, 2 no
//! Kafka clients, and 3 no expiry. So older releases can read it until it uses a newer feature.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::assignor::Assignor;
use super::classic::{ClassicGeneration, ClassicGroup};
use super::consumer_group::{
    ConsumerGroup, GroupMember, MemberProfile, Ownership, PartitionAssignment,
};
use super::heartbeat::TopicFact;
use super::kafka::KafkaMember;
use super::{Group, GroupOffset, GroupTable, GroupType, KafkaFields, PendingOffsets, kafka};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{Generation, GroupId, GroupName, MemberId, TopicName};
use crate::limits::{
    GROUP_MEMBERS_MAX, GROUP_TABLE_ROWS_MAX, OFFSET_METADATA_BYTES_MAX, TOPIC_PARTITIONS_MAX,
};
use crate::partition::Membership;
use crate::position::RaftPosition;
use crate::time::EntryTime;
use crate::transactions::TransactionTable;

/// Offsets only.
const OFFSETS_VERSION: u8 = 1;
/// Offsets, members and topics.
const MEMBERS_VERSION: u8 = 2;
/// Adds classic groups and KIP-848 consumers.
const KAFKA_VERSION: u8 = 3;
/// Adds leader epochs, negative offsets, assignors, and the usage of groups.
pub(super) const USAGE_VERSION: u8 = 4;
/// Adds transactions and pending offsets.
const TRANSACTIONS_VERSION: u8 = 5;
/// Adds the incarnations of topics.
const INCARNATIONS_VERSION: u8 = 6;

/// A member's flags: it has left temporarily; the state of a KIP-848 consumer follows; that
/// consumer requests the range assignor.
const AWAY: u8 = 1;
const KAFKA: u8 = 2;
const RANGE: u8 = 4;

impl GroupTable {
    /// The whole state in one buffer; the same bytes on every replica.
    #[must_use]
    pub fn encode_snapshot(&self) -> Bytes {
        let mut writer = Writer::with_capacity(self.bytes + 256);
        let version = version_of(self);
        writer.u8(version);
        RaftPosition::write_option(self.applied, &mut writer);
        Membership::write_option(self.membership.as_ref(), &mut writer);
        writer.u64(self.time_last.0);
        if version >= MEMBERS_VERSION {
            self.generation_last.write(&mut writer);
            writer.u64(self.metadata_index);
            writer.count(self.topics.len());
            for (topic, fact) in &self.topics {
                topic.write(&mut writer);
                fact.write(&mut writer);
            }
        }
        if version >= KAFKA_VERSION {
            writer.u32(self.classic_last.0);
        }
        writer.count(self.groups.len());
        for (name, group) in &self.groups {
            name.write(&mut writer);
            write_offsets(&group.offsets, &mut writer, version);
            if version >= MEMBERS_VERSION {
                group.consumer_group.write(&mut writer, version);
            }
            if version >= KAFKA_VERSION {
                writer.option(group.classic.as_ref(), |writer, classic| classic.write(writer));
            }
            if version >= USAGE_VERSION {
                group.last_type.write(&mut writer);
                writer.option(group.empty_since, |writer, since| writer.u64(since.0));
            }
        }
        if version >= TRANSACTIONS_VERSION {
            self.transactions.write(&mut writer);
            self.pending.write(&mut writer);
        }
        if version >= INCARNATIONS_VERSION {
            writer.count(self.incarnations.len());
            for (topic, first_group) in &self.incarnations {
                topic.write(&mut writer);
                first_group.write(&mut writer);
            }
        }
        writer.finish_with_checksum()
    }

    /// Reads what [`GroupTable::encode_snapshot`] wrote.
    pub fn decode_snapshot(bytes: Bytes) -> Result<GroupTable, DecodeError> {
        let known = |version: &u8| (OFFSETS_VERSION..=INCARNATIONS_VERSION).contains(version);
        let version = bytes.first().copied().filter(known).unwrap_or(INCARNATIONS_VERSION);
        let mut reader = Reader::with_checksum("group snapshot", version, bytes)?;
        let mut table = GroupTable {
            applied: RaftPosition::read_option(&mut reader)?,
            membership: Membership::read_option(&mut reader)?,
            time_last: EntryTime(reader.u64()?),
            tracks_usage: version >= USAGE_VERSION,
            ..GroupTable::default()
        };
        if version >= MEMBERS_VERSION {
            table.generation_last = Generation::read(&mut reader)?;
            table.metadata_index = reader.u64()?;
            for _ in 0..reader.count(GROUP_TABLE_ROWS_MAX, 4 + 1 + 16 + 4)? {
                let topic = TopicName::read(&mut reader)?;
                if table.topics.insert(topic, TopicFact::read(&mut reader)?).is_some() {
                    return Err(reader.invalid("two facts of one topic"));
                }
            }
        }
        if version >= KAFKA_VERSION {
            table.classic_last = ClassicGeneration(reader.u32()?);
        }
        for _ in 0..reader.count(GROUP_TABLE_ROWS_MAX, 4 + 1 + 4)? {
            let name = GroupName::read(&mut reader)?;
            let offsets = read_offsets(&mut reader, version)?;
            let consumer_group = match version {
                OFFSETS_VERSION => ConsumerGroup::default(),
                _ => ConsumerGroup::read(&mut reader, version, table.generation_last)?,
            };
            let classic = match version {
                KAFKA_VERSION.. => reader.option(ClassicGroup::read)?,
                _ => None,
            };
            if classic.as_ref().is_some_and(|classic| {
                classic.generation > table.classic_last || !consumer_group.members.is_empty()
            }) {
                return Err(reader.invalid("a classic group ahead of its table, or another too"));
            }
            let mut group = Group { offsets, consumer_group, classic, ..Group::default() };
            if version >= USAGE_VERSION {
                read_usage(&mut reader, &mut group)?;
            }
            if group.is_empty() || table.groups.insert(name, group).is_some() {
                return Err(reader.invalid("a group with nothing in it, or two of one name"));
            }
        }
        if version >= TRANSACTIONS_VERSION {
            table.transactions = TransactionTable::read(&mut reader)?;
            table.pending = PendingOffsets::read(&mut reader)?;
        }
        if version >= INCARNATIONS_VERSION {
            for _ in 0..reader.count(GROUP_TABLE_ROWS_MAX, 4 + 1 + 4)? {
                let topic = TopicName::read(&mut reader)?;
                if table.incarnations.insert(topic, GroupId::read(&mut reader)?).is_some() {
                    return Err(reader.invalid("two incarnations of one topic"));
                }
            }
        }
        if version_of(&table) != version {
            return Err(reader.invalid("a table that an older version could tell"));
        }
        reader.finish()?;
        table.bytes = table.compute_bytes();
        Ok(table)
    }

    /// The feature level that a build must support to read the table's snapshot.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        match version_of(self) {
            INCARNATIONS_VERSION => FeatureLevel::INCARNATIONS,
            TRANSACTIONS_VERSION => FeatureLevel::TRANSACTIONS,
            USAGE_VERSION => FeatureLevel::KAFKA_OFFSETS,
            KAFKA_VERSION => FeatureLevel::KAFKA,
            _ => FeatureLevel::FIRST,
        }
    }
}

/// The lowest snapshot version that can represent the table.
fn version_of(table: &GroupTable) -> u8 {
    let had_members = table.generation_last != Generation::default()
        || table.metadata_index != 0
        || !table.topics.is_empty();
    if !table.incarnations.is_empty() {
        INCARNATIONS_VERSION
    } else if table.transactions != TransactionTable::default()
        || table.pending != PendingOffsets::default()
    {
        TRANSACTIONS_VERSION
    } else if table.tracks_usage {
        USAGE_VERSION
    } else if table.classic_last != ClassicGeneration::default() || kafka::has_kafka_members(table)
    {
        KAFKA_VERSION
    } else if had_members {
        MEMBERS_VERSION
    } else {
        OFFSETS_VERSION
    }
}

impl ConsumerGroup {
    fn write(&self, writer: &mut Writer, version: u8) {
        self.generation.write(writer);
        writer.count(self.members.len());
        for (joined, member) in &self.members {
            joined.write(writer);
            member.id.write(writer);
            member.profile.write(writer);
            member.generation.write(writer);
            writer.u64(member.joined_at.0);
            let kafka = member.kafka.as_ref().map_or(0, |kafka| match kafka.assignor {
                Assignor::Uniform => KAFKA,
                Assignor::Range => KAFKA | RANGE,
            });
            writer.u8(kafka | if member.away { AWAY } else { 0 });
            if let Some(kafka) = &member.kafka {
                kafka.write(writer);
            }
        }
        writer.count(self.assignments.len());
        for (topic, assignments) in &self.assignments {
            topic.write(writer);
            writer.count(assignments.len());
            for assignment in assignments {
                writer.option(assignment.target, |writer, target| target.write(writer));
                writer.option(assignment.owner, |writer, owner| {
                    owner.member.write(writer);
                    owner.since.write(writer);
                    if version >= KAFKA_VERSION {
                        writer.option(owner.revoked_in, |writer, revoked_in| {
                            revoked_in.write(writer)
                        });
                    }
                });
            }
        }
    }

    fn read(
        reader: &mut Reader,
        version: u8,
        last: Generation,
    ) -> Result<ConsumerGroup, DecodeError> {
        let mut consumer_group =
            ConsumerGroup { generation: Generation::read(reader)?, ..ConsumerGroup::default() };
        if consumer_group.generation > last {
            return Err(reader.invalid("a group is ahead of its table"));
        }
        for _ in 0..reader.count(GROUP_MEMBERS_MAX, 8 + 4 + 1)? {
            let joined = Generation::read(reader)?;
            let member = read_member(reader, version)?;
            let instance = member.profile.instance.as_ref();
            if instance.is_some_and(|instance| consumer_group.with_instance(instance).is_some()) {
                return Err(reader.invalid("two members with one instance id"));
            }
            let in_order =
                joined <= member.generation && member.generation <= consumer_group.generation;
            let is_new = !consumer_group.ids.contains_key(&member.id);
            if !in_order || !is_new || consumer_group.members.contains_key(&joined) {
                return Err(reader.invalid("generations out of order, or a member twice"));
            }
            consumer_group.add(joined, member);
        }
        for _ in 0..reader.count(GROUP_TABLE_ROWS_MAX, 4 + 1 + 4)? {
            let topic = TopicName::read(reader)?;
            let limit = usize::try_from(TOPIC_PARTITIONS_MAX).unwrap_or(usize::MAX);
            let assignments =
                reader.list(limit, 1 + 1, |reader| read_assignment(reader, version))?;
            let has_unknown_member = |assignment: &PartitionAssignment| {
                let holders = [assignment.target, assignment.owner.map(|owner| owner.member)];
                holders
                    .into_iter()
                    .flatten()
                    .any(|holder| !consumer_group.members.contains_key(&holder))
            };
            if assignments.iter().any(has_unknown_member)
                || consumer_group.assignments.insert(topic, assignments).is_some()
            {
                return Err(reader.invalid("a partition of nobody's, or a topic twice"));
            }
        }
        if consumer_group.members.is_empty() && consumer_group != ConsumerGroup::default() {
            return Err(reader.invalid("a group without members that has more than offsets"));
        }
        Ok(consumer_group)
    }
}

fn read_usage(reader: &mut Reader, group: &mut Group) -> Result<(), DecodeError> {
    group.last_type = GroupType::read(reader)?;
    group.empty_since = reader.option(Reader::u64)?.map(EntryTime);
    let is_in_use = group.last_type == group.type_by_members() && group.empty_since.is_none();
    if is_in_use || group.member_count() == 0 {
        Ok(())
    } else {
        Err(reader.invalid("a group with members that counts as unused"))
    }
}

fn read_member(reader: &mut Reader, version: u8) -> Result<GroupMember, DecodeError> {
    let mut member = GroupMember {
        id: MemberId::read(reader)?,
        profile: MemberProfile::read(reader)?,
        kafka: None,
        generation: Generation::read(reader)?,
        joined_at: EntryTime(reader.u64()?),
        away: false,
    };
    let flags = reader.u8()?;
    member.away = flags & AWAY != 0;
    if flags & KAFKA != 0 {
        let assignor = if flags & RANGE != 0 { Assignor::Range } else { Assignor::Uniform };
        member.kafka = Some(KafkaMember::read(reader, assignor)?);
    }
    let known = match version {
        USAGE_VERSION.. if member.kafka.is_some() => AWAY | KAFKA | RANGE,
        KAFKA_VERSION.. => AWAY | KAFKA,
        _ => AWAY,
    };
    if flags & !known != 0 || (member.kafka.is_none() && member.profile.topics.is_empty()) {
        return Err(reader.invalid("a member that no release makes"));
    }
    Ok(member)
}

fn read_assignment(reader: &mut Reader, version: u8) -> Result<PartitionAssignment, DecodeError> {
    let target = reader.option(Generation::read)?;
    let owner = reader.option(|reader| {
        Ok(Ownership {
            member: Generation::read(reader)?,
            since: Generation::read(reader)?,
            revoked_in: match version {
                KAFKA_VERSION.. => reader.option(Generation::read)?,
                _ => None,
            },
        })
    })?;
    Ok(PartitionAssignment { target, owner })
}

pub(super) fn write_offsets(
    offsets: &BTreeMap<(TopicName, u32), GroupOffset>,
    writer: &mut Writer,
    version: u8,
) {
    writer.count(offsets.len());
    for ((topic, partition), offset) in offsets {
        topic.write(writer);
        writer.u32(*partition);
        writer.u64(offset.offset);
        writer.option(offset.metadata.as_deref(), Writer::text);
        writer.u64(offset.committed_at.0);
        if version >= USAGE_VERSION {
            offset.kafka.write(writer);
        }
    }
}

pub(super) fn read_offsets(
    reader: &mut Reader,
    version: u8,
) -> Result<BTreeMap<(TopicName, u32), GroupOffset>, DecodeError> {
    let mut offsets = BTreeMap::new();
    for _ in 0..reader.count(GROUP_TABLE_ROWS_MAX, 4 + 1 + 4 + 8 + 1 + 8)? {
        let key = (TopicName::read(reader)?, reader.u32()?);
        let offset = GroupOffset {
            offset: reader.u64()?,
            metadata: reader.option(|reader| reader.text(OFFSET_METADATA_BYTES_MAX))?,
            committed_at: EntryTime(reader.u64()?),
            kafka: match version {
                USAGE_VERSION.. => KafkaFields::read(reader)?,
                _ => KafkaFields::default(),
            },
        };
        if offsets.insert(key, offset).is_some() {
            return Err(reader.invalid("two offsets for one partition"));
        }
    }
    Ok(offsets)
}
