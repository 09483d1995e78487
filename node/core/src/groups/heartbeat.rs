//! The heartbeat command and the topic metadata that it carries, with their encoding.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::consumer_group::{MemberProfile, TopicPartitions};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{Generation, GroupName, InstanceId, MemberId, TopicId, TopicName};
use crate::limits::{
    GROUP_MEMBER_NAME_BYTES_MAX, GROUPS_MAX, REBALANCE_MS, SESSION_MS, SUBSCRIPTION_TOPICS_MAX,
    TOPIC_PARTITIONS_MAX, TOPIC_PATTERN_BYTES_MAX, TOPIC_UPDATES_MAX,
};
use crate::time::EntryTime;

/// The smallest encoded topic name.
const NAME_BYTES_MIN: usize = 4 + 1;
/// A member can own partitions of its current subscription and of its previous one.
const OWNED_TOPICS_MAX: usize = 2 * SUBSCRIPTION_TOPICS_MAX;

/// A member joins, or reports its subscription and the partitions that it owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub group: GroupName,
    /// The id that the member's process chose for itself.
    pub member: MemberId,
    /// The last generation that the member received; 0 to join.
    pub generation: Generation,
    pub profile: MemberProfile,
    /// Every assigned partition that the member has not released.
    pub owned: TopicPartitions,
    /// The metadata of the subscribed topics, as the coordinator's leader knows it.
    pub topics: TopicUpdate,
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
}

/// A copy of some topics' metadata. Commands carry it, because apply can't read another Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicUpdate {
    /// The metadata group's Raft index. A table that has seen a higher one ignores the update.
    pub metadata_index: u64,
    /// At most [`TOPIC_UPDATES_MAX`]. `None`: there is no such topic.
    pub topics: BTreeMap<TopicName, Option<TopicFact>>,
}

/// The topic metadata that a coordinator needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicFact {
    /// Distinguishes the topic from an earlier one of the same name.
    pub id: TopicId,
    /// At most [`TOPIC_PARTITIONS_MAX`].
    pub partitions: u32,
}

/// Why a heartbeat is rejected before it is proposed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHeartbeatError {
    #[error("the subscription is empty; name at least one topic")]
    EmptySubscription,
    #[error("a subscription has at most {SUBSCRIPTION_TOPICS_MAX} topics, this one has {count}")]
    TooManyTopics { count: usize },
    /// The member claims more partitions than can have been assigned.
    #[error("{topics} topics with {partitions} partitions are more than a member can own")]
    OwnsTooMuch {
        topics: usize,
        /// The total over all topics.
        partitions: usize,
    },
    #[error("a client's name has at most {GROUP_MEMBER_NAME_BYTES_MAX} bytes, not {bytes}")]
    ClientTooLong { bytes: usize },
    /// Matching the pattern would cost too much.
    #[error("a pattern of topics has at most {TOPIC_PATTERN_BYTES_MAX} bytes, not {bytes}")]
    PatternTooLong { bytes: usize },
    /// A timeout is out of bounds.
    #[error("a {which} time-out is {} to {} ms, not {ms}", .limits.start(), .limits.end())]
    TimeOut {
        /// Session or rebalance.
        which: &'static str,
        ms: u32,
        limits: RangeInclusive<u32>,
    },
}

impl MemberProfile {
    /// Checks the limits. Call this before proposing: the log's encoding and apply rely on them.
    pub fn check(&self) -> Result<(), InvalidHeartbeatError> {
        if self.topics.is_empty() {
            Err(InvalidHeartbeatError::EmptySubscription)
        } else {
            self.check_limits()
        }
    }

    /// As `check`, but allows an empty subscription.
    pub(super) fn check_limits(&self) -> Result<(), InvalidHeartbeatError> {
        let count = self.topics.len();
        if count > SUBSCRIPTION_TOPICS_MAX {
            return Err(InvalidHeartbeatError::TooManyTopics { count });
        }
        let bytes = self.client.len();
        if bytes > GROUP_MEMBER_NAME_BYTES_MAX {
            return Err(InvalidHeartbeatError::ClientTooLong { bytes });
        }
        let time_outs = [
            ("session", self.session_ms, SESSION_MS),
            ("rebalance", self.rebalance_ms, REBALANCE_MS),
        ];
        match time_outs.into_iter().find(|(_, ms, limits)| !limits.contains(ms)) {
            Some((which, ms, limits)) => Err(InvalidHeartbeatError::TimeOut { which, ms, limits }),
            None => Ok(()),
        }
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.option(self.instance.as_ref(), |writer, instance| instance.write(writer));
        writer.text(&self.client);
        writer.u32(self.session_ms);
        writer.u32(self.rebalance_ms);
        writer.count(self.topics.len());
        for topic in &self.topics {
            topic.write(writer);
        }
    }

    /// Reads what `write` wrote. The subscription may be empty.
    pub(super) fn read(reader: &mut Reader) -> Result<MemberProfile, DecodeError> {
        let profile = MemberProfile {
            instance: reader.option(InstanceId::read)?,
            client: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            session_ms: reader.u32()?,
            rebalance_ms: reader.u32()?,
            topics: ascending(
                reader.list(SUBSCRIPTION_TOPICS_MAX, NAME_BYTES_MIN, TopicName::read)?,
                reader,
            )?,
        };
        profile.check_limits().map_err(|_| reader.invalid("a member's profile is too large"))?;
        Ok(profile)
    }
}

impl Heartbeat {
    /// Checks the limits. Call this before proposing: the log's encoding and apply rely on them.
    pub fn check(&self) -> Result<(), InvalidHeartbeatError> {
        self.profile.check()?;
        check_owned(&self.owned)
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.time.0);
        self.group.write(writer);
        self.member.write(writer);
        self.generation.write(writer);
        self.profile.write(writer);
        write_owned(&self.owned, writer);
        self.topics.write(writer);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Heartbeat, DecodeError> {
        let heartbeat = Heartbeat {
            time: EntryTime(reader.u64()?),
            group: GroupName::read(reader)?,
            member: MemberId::read(reader)?,
            generation: Generation::read(reader)?,
            profile: MemberProfile::read(reader)?,
            owned: read_owned(reader)?,
            topics: TopicUpdate::read(reader)?,
        };
        if heartbeat.profile.topics.is_empty() {
            Err(reader.invalid("a member without a subscription"))
        } else {
            Ok(heartbeat)
        }
    }
}

/// Checks the limits on the partitions that a member claims to own.
pub(super) fn check_owned(owned: &TopicPartitions) -> Result<(), InvalidHeartbeatError> {
    let topics = owned.len();
    let partitions = owned.values().map(BTreeSet::len).sum();
    if topics > OWNED_TOPICS_MAX || partitions > GROUPS_MAX {
        return Err(InvalidHeartbeatError::OwnsTooMuch { topics, partitions });
    }
    Ok(())
}

pub(super) fn write_owned(owned: &TopicPartitions, writer: &mut Writer) {
    writer.count(owned.len());
    for (topic, partitions) in owned {
        topic.write(writer);
        writer.count(partitions.len());
        for partition in partitions {
            writer.u32(*partition);
        }
    }
}

pub(super) fn read_owned(reader: &mut Reader) -> Result<TopicPartitions, DecodeError> {
    let mut owned = TopicPartitions::new();
    for _ in 0..reader.count(OWNED_TOPICS_MAX, NAME_BYTES_MIN + 4)? {
        let topic = TopicName::read(reader)?;
        let partitions = reader.list(GROUPS_MAX, 4, Reader::u32)?;
        let partitions = ascending(partitions, reader)?;
        if owned.last_key_value().is_some_and(|(last, _)| *last >= topic) {
            return Err(reader.invalid("topics are not in ascending order"));
        }
        owned.insert(topic, partitions);
    }
    if owned.values().map(BTreeSet::len).sum::<usize>() > GROUPS_MAX {
        return Err(reader.invalid("more partitions than a cluster has"));
    }
    Ok(owned)
}

/// Collects `items` into a set. They must be strictly ascending, so that a set has one encoding.
pub(super) fn ascending<T: Ord>(
    items: Vec<T>,
    reader: &Reader,
) -> Result<BTreeSet<T>, DecodeError> {
    if items.is_sorted_by(|a, b| a < b) {
        Ok(items.into_iter().collect())
    } else {
        Err(reader.invalid("a set is not in ascending order"))
    }
}

impl TopicUpdate {
    /// # Panics
    /// Over [`TOPIC_UPDATES_MAX`] topics, or for a topic with more than [`TOPIC_PARTITIONS_MAX`]
    /// partitions: they could not be read again.
    pub(super) fn write(&self, writer: &mut Writer) {
        assert!(self.topics.len() <= TOPIC_UPDATES_MAX, "news of {} topics", self.topics.len());
        writer.u64(self.metadata_index);
        writer.count(self.topics.len());
        for (topic, fact) in &self.topics {
            topic.write(writer);
            writer.option(fact.as_ref(), |writer, fact| fact.write(writer));
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<TopicUpdate, DecodeError> {
        let metadata_index = reader.u64()?;
        let mut topics = BTreeMap::new();
        for _ in 0..reader.count(TOPIC_UPDATES_MAX, NAME_BYTES_MIN + 1)? {
            let topic = TopicName::read(reader)?;
            if topics.last_key_value().is_some_and(|(last, _)| *last >= topic) {
                return Err(reader.invalid("topics are not in ascending order"));
            }
            topics.insert(topic, reader.option(TopicFact::read)?);
        }
        Ok(TopicUpdate { metadata_index, topics })
    }
}

impl TopicFact {
    pub(super) fn write(&self, writer: &mut Writer) {
        assert!(self.partitions <= TOPIC_PARTITIONS_MAX, "{} partitions", self.partitions);
        self.id.write(writer);
        writer.u32(self.partitions);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<TopicFact, DecodeError> {
        let fact = TopicFact { id: TopicId::read(reader)?, partitions: reader.u32()? };
        if fact.partitions > TOPIC_PARTITIONS_MAX {
            return Err(reader.invalid("a topic with too many partitions"));
        }
        Ok(fact)
    }
}
