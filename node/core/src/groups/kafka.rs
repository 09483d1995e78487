//! KIP-848 consumers: Kafka clients with `group.protocol=consumer`. They follow the same rules as
//! native members and can be in the same group. Their protocol differs in four ways:
//!
//! - A heartbeat omits unchanged fields, so the table stores the last values.
//! - A heartbeat counts even if the member has not received its latest generation, because the
//!   member will not send those fields again.
//! - A new process can take an instance id only after the previous one has left.
//! - A subscription may be a regular expression. The coordinator's leader resolves it to topics,
//!   and apply trusts the result.

use std::collections::BTreeSet;

use super::assignor::Assignor;
use super::consumer_group::{ConsumerGroup, GroupMember, MemberProfile, TopicPartitions};
use super::heartbeat::{ascending, check_owned, read_owned, write_owned};
use super::{
    GroupOutcome, GroupTable, HeartbeatChange, HeartbeatResult, InvalidHeartbeatError, TopicUpdate,
    membership,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{Generation, GroupName, MemberId, TopicName};
use crate::limits::{
    GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX, SUBSCRIPTION_TOPICS_MAX,
    TOPIC_PATTERN_BYTES_MAX,
};
use crate::time::EntryTime;

/// The number of distinct member epochs: 31 bits, without 0, which means "join".
const EPOCHS: u64 = 0x7fff_ffff;

/// The state of a KIP-848 consumer in addition to its profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaMember {
    /// The client's address, for display.
    pub host: String,
    /// `None` if the member subscribes by name only.
    pub pattern: Option<TopicPattern>,
    /// The assignor that the member requests.
    pub assignor: Assignor,
    /// The generation in which the member last changed its settings; 0 if not since it joined.
    pub changed_in: Generation,
}

/// Topics chosen by a regular expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPattern {
    /// The expression, at most [`TOPIC_PATTERN_BYTES_MAX`].
    pub text: String,
    /// The topics that the member also subscribes to by name.
    pub named: BTreeSet<TopicName>,
}

/// The heartbeat command of a KIP-848 consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaHeartbeat {
    pub group: GroupName,
    /// The id that the member's process chose for itself.
    pub member: MemberId,
    /// The last generation that the member received; 0 to join.
    pub generation: Generation,
    /// The member's settings, with omitted fields filled in from the table. Includes the topics
    /// that match its pattern, and may have no topics.
    pub profile: MemberProfile,
    /// The client's address, for display.
    pub host: String,
    /// `None` if the member subscribes by name only.
    pub pattern: Option<TopicPattern>,
    /// The assignor that the member requests.
    pub assignor: Assignor,
    /// Every assigned partition that the member has not released; `None` if unchanged.
    pub owned: Option<TopicPartitions>,
    /// The metadata of the subscribed topics, as the coordinator's leader knows it.
    pub topics: TopicUpdate,
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
}

/// Converts a generation to a Kafka member epoch, which wraps around.
#[must_use]
pub fn epoch_of(generation: Generation) -> i32 {
    let epoch = generation.0.checked_sub(1).map_or(0, |since| since % EPOCHS + 1);
    i32::try_from(epoch).expect("below 2^31")
}

/// Converts a member epoch to the latest generation up to `current` that maps to it. If there is
/// none, as for an unknown member, returns the epoch itself.
#[must_use]
pub fn generation_of(epoch: i32, current: Generation) -> Generation {
    let epoch = u64::try_from(epoch).unwrap_or(0);
    let now = u64::try_from(epoch_of(current)).unwrap_or(0);
    let ago = if epoch <= now { now - epoch } else { now + EPOCHS - epoch };
    let meant = current.0.checked_sub(ago).filter(|meant| epoch > 0 && *meant > 0);
    Generation(meant.unwrap_or(epoch))
}

impl KafkaHeartbeat {
    /// Checks the limits. Call this before proposing: the log's encoding and apply rely on them.
    pub fn check(&self) -> Result<(), InvalidHeartbeatError> {
        self.profile.check_limits()?;
        self.owned.as_ref().map_or(Ok(()), check_owned)?;
        let bytes = self.host.len();
        if bytes > GROUP_MEMBER_NAME_BYTES_MAX {
            return Err(InvalidHeartbeatError::ClientTooLong { bytes });
        }
        self.pattern.as_ref().map_or(Ok(()), TopicPattern::check)
    }

    /// Whether the heartbeat changes the member's profile, pattern or assignor.
    fn changes_settings_of(&self, member: &GroupMember) -> bool {
        let known = member.kafka.as_ref().and_then(|kafka| kafka.pattern.as_ref());
        let assignor = member.kafka.as_ref().map(|kafka| kafka.assignor).unwrap_or_default();
        member.profile != self.profile
            || known != self.pattern.as_ref()
            || assignor != self.assignor
    }

    /// The revoked partitions that the member may still be consuming: it has received their
    /// assignment, and has not reported them released since it received their revocation.
    fn not_given_up(&self, consumer_group: &ConsumerGroup, joined: Generation) -> TopicPartitions {
        let mut kept = consumer_group.giving_up(joined);
        kept.retain(|topic, partitions| {
            partitions.retain(|partition| {
                let Some(owner) = consumer_group.owner(topic, *partition) else { return false };
                let has = |owned: &TopicPartitions| {
                    owned.get(topic).is_some_and(|owned| owned.contains(partition))
                };
                let knows =
                    owner.revoked_in.is_some_and(|revoked_in| revoked_in <= self.generation);
                owner.since <= self.generation && (!knows || self.owned.as_ref().is_none_or(has))
            });
            !partitions.is_empty()
        });
        kept
    }

    fn newcomer(&self) -> GroupMember {
        GroupMember {
            id: self.member.clone(),
            profile: self.profile.clone(),
            kafka: Some(self.kafka_member(Generation(0))),
            generation: Generation(0),
            joined_at: EntryTime::default(),
            away: false,
        }
    }

    fn kafka_member(&self, changed_in: Generation) -> KafkaMember {
        KafkaMember {
            host: self.host.clone(),
            pattern: self.pattern.clone(),
            assignor: self.assignor,
            changed_in,
        }
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.time.0);
        self.group.write(writer);
        self.member.write(writer);
        self.generation.write(writer);
        self.profile.write(writer);
        writer.text(&self.host);
        writer.option(self.pattern.as_ref(), |writer, pattern| pattern.write(writer));
        writer.option(self.owned.as_ref(), |writer, owned| write_owned(owned, writer));
        self.topics.write(writer);
    }

    /// `assignor` is encoded in the command's kind, so the caller passes it.
    pub(super) fn read(
        reader: &mut Reader,
        assignor: Assignor,
    ) -> Result<KafkaHeartbeat, DecodeError> {
        Ok(KafkaHeartbeat {
            time: EntryTime(reader.u64()?),
            group: GroupName::read(reader)?,
            member: MemberId::read(reader)?,
            generation: Generation::read(reader)?,
            profile: MemberProfile::read(reader)?,
            host: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            pattern: reader.option(TopicPattern::read)?,
            assignor,
            owned: reader.option(read_owned)?,
            topics: TopicUpdate::read(reader)?,
        })
    }
}

impl GroupTable {
    /// Determines the effect of a KIP-848 heartbeat, without changing anything.
    #[must_use]
    pub fn check_kafka_heartbeat(&self, heartbeat: &KafkaHeartbeat) -> HeartbeatResult {
        if self.classic(&heartbeat.group).is_some() {
            let members = self.member_count(&heartbeat.group);
            return HeartbeatResult::Refused(GroupOutcome::NotEmpty { members });
        }
        let consumer_group = self.consumer_group(&heartbeat.group);
        let instance = heartbeat.profile.instance.as_ref();
        let joins = heartbeat.generation == Generation(0);
        let other = consumer_group.zip(instance).and_then(|(consumer_group, instance)| {
            consumer_group
                .with_instance(instance)
                .filter(|(_, member)| member.id != heartbeat.member)
        });
        let known = consumer_group.and_then(|consumer_group| {
            Some((consumer_group, consumer_group.member(&heartbeat.member)?))
        });
        let Some((consumer_group, (joined, member))) = known else {
            return match (joins, other) {
                (true, Some((old, member))) if member.away => {
                    HeartbeatResult::Changes(HeartbeatChange::TakeOver(old))
                }
                (_, Some(_)) => HeartbeatResult::Refused(GroupOutcome::InstanceFenced),
                (true, None)
                    if consumer_group.is_some_and(|consumer_group| {
                        consumer_group.members.len() >= GROUP_MEMBERS_MAX
                    }) =>
                {
                    HeartbeatResult::Refused(GroupOutcome::GroupFull { limit: GROUP_MEMBERS_MAX })
                }
                (true, None) => HeartbeatResult::Changes(HeartbeatChange::Join),
                (false, None) => {
                    HeartbeatResult::Refused(membership::unknown_member(self, &heartbeat.group))
                }
            };
        };
        let current = member.generation;
        let has_changes = heartbeat.changes_settings_of(member);
        // A delayed heartbeat must not restore older settings.
        let changed_in = member.kafka.as_ref().map(|kafka| kafka.changed_in);
        let is_late =
            changed_in.is_none_or(|changed_in| has_changes && heartbeat.generation < changed_in);
        let had = joined..=current;
        if !joins && (is_late || !had.contains(&heartbeat.generation)) {
            return HeartbeatResult::Refused(GroupOutcome::MemberFenced { current });
        }
        if other.is_some() || (!joins && member.profile.instance.as_ref() != instance) {
            return HeartbeatResult::Refused(GroupOutcome::InstanceFenced);
        }
        let is_settled = || !member.away && consumer_group.giving_up(joined).is_empty();
        if joins && (has_changes || changed_in.is_none() || !is_settled()) {
            // The member rejoins under its old id, which voids its previous assignment.
            return HeartbeatResult::Changes(HeartbeatChange::TakeOver(joined));
        }
        let gave_up =
            || consumer_group.gave_up(joined, &heartbeat.not_given_up(consumer_group, joined));
        if member.away || has_changes || gave_up() {
            HeartbeatResult::Changes(HeartbeatChange::Update(joined))
        } else {
            HeartbeatResult::Unchanged { joined, generation: current }
        }
    }
}

pub(super) fn kafka_heartbeat(table: &mut GroupTable, heartbeat: &KafkaHeartbeat) -> GroupOutcome {
    let heartbeat_result = table.check_kafka_heartbeat(heartbeat);
    membership::apply_heartbeat_result(
        table,
        heartbeat_result,
        &heartbeat.group,
        &heartbeat.topics,
        heartbeat.newcomer(),
        |consumer_group, joined, generation| {
            let kept = heartbeat.not_given_up(consumer_group, joined);
            consumer_group.release(joined, &kept);
            consumer_group.free_unacknowledged(joined, heartbeat.generation);
            let member =
                consumer_group.members.get_mut(&joined).expect("it was judged to be there");
            member.away = false;
            if heartbeat.changes_settings_of(member) {
                member.profile = heartbeat.profile.clone();
                member.kafka = Some(heartbeat.kafka_member(generation));
                member.generation = generation;
            }
        },
    )
}

/// Whether any member is a KIP-848 consumer, which needs a newer snapshot version.
pub(super) fn has_kafka_members(table: &GroupTable) -> bool {
    let mut members =
        table.consumer_groups().flat_map(|(_, consumer_group)| consumer_group.members().values());
    members.any(|member| member.kafka.is_some())
}

impl KafkaMember {
    /// The size in the table's accounting, without the topics in the member's profile.
    pub(super) fn bytes(&self) -> usize {
        let pattern_bytes = self.pattern.as_ref().map_or(0, |pattern| {
            let named_bytes = |topic: &TopicName| 32 + topic.as_str().len();
            pattern.text.len() + pattern.named.iter().map(named_bytes).sum::<usize>()
        });
        64 + self.host.len() + pattern_bytes
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.text(&self.host);
        writer.option(self.pattern.as_ref(), |writer, pattern| pattern.write(writer));
        self.changed_in.write(writer);
    }

    /// `assignor` is encoded in the member's flags, so the caller passes it.
    pub(super) fn read(
        reader: &mut Reader,
        assignor: Assignor,
    ) -> Result<KafkaMember, DecodeError> {
        Ok(KafkaMember {
            host: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            pattern: reader.option(TopicPattern::read)?,
            assignor,
            changed_in: Generation::read(reader)?,
        })
    }
}

impl TopicPattern {
    fn check(&self) -> Result<(), InvalidHeartbeatError> {
        let bytes = self.text.len();
        let count = self.named.len();
        if bytes > TOPIC_PATTERN_BYTES_MAX {
            Err(InvalidHeartbeatError::PatternTooLong { bytes })
        } else if count > SUBSCRIPTION_TOPICS_MAX {
            Err(InvalidHeartbeatError::TooManyTopics { count })
        } else {
            Ok(())
        }
    }

    fn write(&self, writer: &mut Writer) {
        writer.text(&self.text);
        writer.count(self.named.len());
        for topic in &self.named {
            topic.write(writer);
        }
    }

    fn read(reader: &mut Reader) -> Result<TopicPattern, DecodeError> {
        let text = reader.text(TOPIC_PATTERN_BYTES_MAX)?;
        let named = reader.list(SUBSCRIPTION_TOPICS_MAX, 4 + 1, TopicName::read)?;
        Ok(TopicPattern { text, named: ascending(named, reader)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_means_its_generation_also_after_31_bits() {
        assert_eq!(epoch_of(Generation(0)), 0);
        for current in [1, 7, EPOCHS, EPOCHS + 1, 5 * EPOCHS + 3] {
            for ago in [0, 1, 6, EPOCHS - 1] {
                let Some(reported) =
                    u64::checked_sub(current, ago).filter(|reported| *reported > 0)
                else {
                    continue;
                };
                let epoch = epoch_of(Generation(reported));
                assert!(epoch > 0);
                assert_eq!(generation_of(epoch, Generation(current)), Generation(reported));
            }
        }
    }

    #[test]
    fn an_epoch_that_the_member_never_had_is_no_generation_of_it() {
        assert_eq!(generation_of(0, Generation(7)), Generation(0), "it joins");
        assert_eq!(generation_of(8, Generation(7)), Generation(8), "ahead of the member");
        assert_eq!(generation_of(8, Generation(0)), Generation(8), "there is no member");
        assert_eq!(generation_of(8, Generation(EPOCHS + 7)), Generation(8), "long ago");
    }
}
