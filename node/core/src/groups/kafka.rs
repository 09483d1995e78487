//! Members that are Kafka clients with `group.protocol=consumer` (KIP-848). They follow the rules
//! of this cluster's own members, and share groups with them. What differs is how they speak:
//!
//! - A heartbeat leaves out what has not changed, so the table keeps what a member said.
//! - What it says counts although the member may not have heard of its latest generation: it will
//!   not say it again.
//! - A newcomer gets an instance id only after the process before it has left.
//! - Topics may be chosen by a pattern. The coordinator's leader finds those that match it, and
//!   apply takes its word.

use std::collections::BTreeSet;

use super::assignor::Assignor;
use super::consumer_group::{ConsumerGroup, GroupMember, MemberProfile, TopicPartitions};
use super::heartbeat::{ascending, check_owned, read_owned, write_owned};
use super::{
    GroupOutcome, GroupTable, HeartbeatChange, HeartbeatResult, InvalidHeartbeat, TopicUpdate,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{Generation, GroupName, MemberId, TopicName};
use crate::limits::{
    GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX, SUBSCRIPTION_TOPICS_MAX,
    TOPIC_PATTERN_BYTES_MAX,
};
use crate::time::EntryTime;

/// Epochs that Kafka's clients can tell apart: 31 bits without 0, by which they join.
const EPOCHS: u64 = 0x7fff_ffff;

/// What the table keeps of a Kafka client beside its profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaMember {
    /// The address that it joined from, for people.
    pub host: String,
    /// How it chooses topics, unless by name alone.
    pub pattern: Option<TopicPattern>,
    /// The assignor that it asks for.
    pub assignor: Assignor,
    /// The generation in which it last said something new of itself; 0: when it joined.
    pub said_in: Generation,
}

/// Topics chosen by a regular expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPattern {
    /// The expression, at most [`TOPIC_PATTERN_BYTES_MAX`].
    pub text: String,
    /// Topics that the member names as well.
    pub named: BTreeSet<TopicName>,
}

/// A Kafka client joins, or says that it is there and what has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaHeartbeat {
    /// The group.
    pub group: GroupName,
    /// What the member's process calls itself.
    pub member: MemberId,
    /// The last that it was told; 0 joins.
    pub generation: Generation,
    /// What it says of itself, and where it says nothing, what the table has. With the topics that
    /// match its pattern; there may be none.
    pub profile: MemberProfile,
    /// The address that it comes from.
    pub host: String,
    /// How it chooses topics, unless by name alone.
    pub pattern: Option<TopicPattern>,
    /// The assignor that it asks for.
    pub assignor: Assignor,
    /// Every partition that it was assigned and has not given up; `None`: as it said before.
    pub owned: Option<TopicPartitions>,
    /// The topics of its subscription, as the coordinator's leader knows them.
    pub topics: TopicUpdate,
    /// When the leader proposed it.
    pub time: EntryTime,
}

/// A generation as Kafka's clients are told it.
#[must_use]
pub fn epoch_of(generation: Generation) -> i32 {
    let place = generation.0.checked_sub(1).map_or(0, |since| since % EPOCHS + 1);
    i32::try_from(place).expect("below 2^31")
}

/// The generation that a member means by an epoch: the last one until its `current` that has it.
/// Of one that it can't have had, and of a member that is not there, the epoch itself.
#[must_use]
pub fn generation_of(epoch: i32, current: Generation) -> Generation {
    let epoch = u64::try_from(epoch).unwrap_or(0);
    let now = u64::try_from(epoch_of(current)).unwrap_or(0);
    let ago = if epoch <= now { now - epoch } else { now + EPOCHS - epoch };
    let meant = current.0.checked_sub(ago).filter(|meant| epoch > 0 && *meant > 0);
    Generation(meant.unwrap_or(epoch))
}

impl KafkaHeartbeat {
    /// Checks the limits. The edge asks this; the log can't hold what breaks them.
    pub fn check(&self) -> Result<(), InvalidHeartbeat> {
        self.profile.check_limits()?;
        self.owned.as_ref().map_or(Ok(()), check_owned)?;
        let bytes = self.host.len();
        if bytes > GROUP_MEMBER_NAME_BYTES_MAX {
            return Err(InvalidHeartbeat::ClientTooLong { bytes });
        }
        self.pattern.as_ref().map_or(Ok(()), TopicPattern::check)
    }

    /// It says something of the member that the table does not have.
    fn is_news_of(&self, member: &GroupMember) -> bool {
        let known = member.kafka.as_ref().and_then(|kafka| kafka.pattern.as_ref());
        let assignor = member.kafka.as_ref().map(|kafka| kafka.assignor).unwrap_or_default();
        member.profile != self.profile
            || known != self.pattern.as_ref()
            || assignor != self.assignor
    }

    /// What the member may still be at work on, of all that it is to give up: it was told that it
    /// has it, and has not said since it was asked for it that it has it no more.
    fn not_given_up(&self, consumer_group: &ConsumerGroup, joined: Generation) -> TopicPartitions {
        let mut kept = consumer_group.giving_up(joined);
        kept.retain(|topic, partitions| {
            partitions.retain(|partition| {
                let Some(owner) = consumer_group.owner(topic, *partition) else { return false };
                let has = |owned: &TopicPartitions| {
                    owned.get(topic).is_some_and(|owned| owned.contains(partition))
                };
                let knows = owner.asked.is_some_and(|asked| asked <= self.generation);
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
            kafka: Some(self.said(Generation(0))),
            generation: Generation(0),
            joined_at: EntryTime::default(),
            away: false,
        }
    }

    fn said(&self, said_in: Generation) -> KafkaMember {
        KafkaMember {
            host: self.host.clone(),
            pattern: self.pattern.clone(),
            assignor: self.assignor,
            said_in,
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

    /// The kind of the command says which `assignor` it is.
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
    /// What a Kafka client's heartbeat would do.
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
                    if consumer_group.is_some_and(|it| it.members.len() >= GROUP_MEMBERS_MAX) =>
                {
                    HeartbeatResult::Refused(GroupOutcome::GroupFull { limit: GROUP_MEMBERS_MAX })
                }
                (true, None) => HeartbeatResult::Changes(HeartbeatChange::Join),
                (false, None) => HeartbeatResult::Refused(self.unknown_member(&heartbeat.group)),
            };
        };
        let current = member.generation;
        let is_news = heartbeat.is_news_of(member);
        // What comes late must not bring back what the member said before.
        let said_in = member.kafka.as_ref().map(|kafka| kafka.said_in);
        let is_late = said_in.is_none_or(|said_in| is_news && heartbeat.generation < said_in);
        let had = joined..=current;
        if !joins && (is_late || !had.contains(&heartbeat.generation)) {
            return HeartbeatResult::Refused(GroupOutcome::MemberFenced { current });
        }
        if other.is_some() || (!joins && member.profile.instance.as_ref() != instance) {
            return HeartbeatResult::Refused(GroupOutcome::InstanceFenced);
        }
        let is_settled = || !member.away && consumer_group.giving_up(joined).is_empty();
        if joins && (is_news || said_in.is_none() || !is_settled()) {
            // It begins anew under its old id. All that it was told before is void.
            return HeartbeatResult::Changes(HeartbeatChange::TakeOver(joined));
        }
        let gave_up =
            || consumer_group.gave_up(joined, &heartbeat.not_given_up(consumer_group, joined));
        match member.away || is_news || gave_up() {
            true => HeartbeatResult::Changes(HeartbeatChange::Update(joined)),
            false => HeartbeatResult::AsBefore { joined, generation: current },
        }
    }

    pub(super) fn kafka_heartbeat(&mut self, heartbeat: &KafkaHeartbeat) -> GroupOutcome {
        let about = (&heartbeat.group, &heartbeat.topics);
        let heartbeat_result = self.check_kafka_heartbeat(heartbeat);
        self.carry_out(
            heartbeat_result,
            about,
            heartbeat.newcomer(),
            |consumer_group, joined, generation| {
                let kept = heartbeat.not_given_up(consumer_group, joined);
                consumer_group.release(joined, &kept);
                consumer_group.free_untold(joined, heartbeat.generation);
                let member =
                    consumer_group.members.get_mut(&joined).expect("it was judged to be there");
                member.away = false;
                if heartbeat.is_news_of(member) {
                    member.profile = heartbeat.profile.clone();
                    member.kafka = Some(heartbeat.said(generation));
                    member.generation = generation;
                }
            },
        )
    }

    /// Some member is a Kafka client: only newer builds can read of it.
    pub(super) fn has_kafka_members(&self) -> bool {
        let mut members = self
            .consumer_groups()
            .flat_map(|(_, consumer_group)| consumer_group.members().values());
        members.any(|member| member.kafka.is_some())
    }
}

impl KafkaMember {
    /// Size in the table's account, without the topics of its profile.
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
        self.said_in.write(writer);
    }

    /// The member's flags say which `assignor` it is.
    pub(super) fn read(
        reader: &mut Reader,
        assignor: Assignor,
    ) -> Result<KafkaMember, DecodeError> {
        Ok(KafkaMember {
            host: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            pattern: reader.option(TopicPattern::read)?,
            assignor,
            said_in: Generation::read(reader)?,
        })
    }
}

impl TopicPattern {
    fn check(&self) -> Result<(), InvalidHeartbeat> {
        let (bytes, count) = (self.text.len(), self.named.len());
        match bytes > TOPIC_PATTERN_BYTES_MAX {
            true => Err(InvalidHeartbeat::PatternTooLong { bytes }),
            false if count > SUBSCRIPTION_TOPICS_MAX => {
                Err(InvalidHeartbeat::TooManyTopics { count })
            }
            false => Ok(()),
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
                let Some(told) = u64::checked_sub(current, ago).filter(|told| *told > 0) else {
                    continue;
                };
                let epoch = epoch_of(Generation(told));
                assert!(epoch > 0);
                assert_eq!(generation_of(epoch, Generation(current)), Generation(told));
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
