//! Heartbeats of Kafka clients that follow the protocol of this cluster's own members (KIP-848).
//! What a client left out, because it did not change, is filled in from the table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use node_core::groups::assignor::Assignor;
use node_core::groups::kafka::{KafkaHeartbeat, TopicPattern, generation_of};
use node_core::groups::{
    Committer, ConsumerGroup, GroupCommand, GroupMember, GroupOutcome, GroupTable, GroupType,
    InvalidHeartbeat, MemberProfile, TopicPartitions, TopicUpdate,
};
use node_core::ids::{Generation, GroupName, InstanceId, MemberId, TopicId, TopicName};
use node_core::limits::{GROUPS_MAX, SESSION_MS, SUBSCRIPTION_TOPICS_MAX};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::patterns::PatternError;
use super::sessions::{Judged, news_of, read};
use super::{CoordinatorError, Member, Replica};
use node_runtime::limits;

/// What a Kafka client says of itself; `None` for what is as before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaHeartbeatRequest {
    pub group: GroupName,
    pub member: MemberId,
    /// The last generation that it was told, as an epoch; 0 joins.
    pub epoch: i32,
    pub instance: Option<InstanceId>,
    pub client: String,
    pub host: String,
    pub rebalance_ms: Option<u32>,
    pub topics: Option<BTreeSet<TopicName>>,
    /// Chooses topics beside those; an empty one chooses none.
    pub pattern: Option<String>,
    pub assignor: Option<Assignor>,
    pub owned: Option<BTreeMap<TopicId, BTreeSet<u32>>>,
}

/// A group whose coordinator this node leads, with its members and the ids of their topics.
pub struct LeaderConsumerGroup {
    pub consumer_group: ConsumerGroup,
    pub topic_ids: BTreeMap<TopicName, TopicId>,
}

/// A pattern, and the topics that match it.
type Matched = (String, Arc<BTreeSet<TopicName>>);

impl Member {
    /// The topics that match a Kafka client's pattern.
    pub fn topics_like(&self, pattern: &str) -> Result<Arc<BTreeSet<TopicName>>, PatternError> {
        self.sessions.patterns.matched(&self.metadata(), pattern)
    }

    /// Hears a Kafka client, where this node leads the coordinator of its group.
    pub async fn check_kafka_heartbeat(
        &self,
        says: &KafkaHeartbeatRequest,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let (replica, _) = self.leads(&says.group, false, deadline).await?;
        let kept = read(&replica, |table| {
            Some(says.known(table)?.kafka.as_ref()?.pattern.as_ref()?.text.clone())
        });
        let pattern = says.pattern.clone().or_else(|| kept.flatten());
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let matched = pattern.and_then(|text| {
            let matched = self.topics_like(&text).ok()?;
            Some((text, matched))
        });
        let time = EntryTime::from_ms(self.node_ctx.clock.now_ms());
        let session_ms = self.metadata().settings().group_session_timeout_ms(&says.group);
        let session_ms = session_ms.unwrap_or(limits::KAFKA_SESSION_MS);
        let session_ms = session_ms.clamp(*SESSION_MS.start(), *SESSION_MS.end());
        let judge = |table: &GroupTable| {
            let heartbeat = says.fill_in(table, matched.as_ref(), session_ms, time);
            if let Some(late) = self.overtaken(&replica, table, &heartbeat) {
                return Judged::Refused(late);
            }
            Judged::of(table.check_kafka_heartbeat(&heartbeat), || {
                let topics = news_of(&self.metadata(), &heartbeat.profile.topics);
                GroupCommand::KafkaHeartbeat(KafkaHeartbeat { topics, ..heartbeat.clone() })
            })
        };
        self.hear_judged((&says.group, &says.member), judge, deadline).await
    }

    /// Why nothing in a heartbeat may count, if the member has said later things already.
    fn overtaken(
        &self,
        replica: &Replica,
        table: &GroupTable,
        heartbeat: &KafkaHeartbeat,
    ) -> Option<GroupOutcome> {
        let KafkaHeartbeat { group, member, generation, .. } = heartbeat;
        let (joined, found) = table.consumer_group(group)?.member(member)?;
        if !(joined..=found.generation).contains(generation) {
            return None;
        }
        let (coordinator, term) = (replica.local_replica().group, replica.raft().summary().term);
        let now_ms = self.sessions.now_ms();
        let follows = self.sessions.with(coordinator, term, |reign| {
            reign.sessions.follows(group, joined, *generation, now_ms)
        });
        (!follows).then_some(GroupOutcome::MemberFenced { current: found.generation })
    }

    /// The members of a group as the leader of its coordinator sees them; `None`: there is no such
    /// group, or it is of another type.
    pub async fn leader_consumer_group(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<Option<LeaderConsumerGroup>, CoordinatorError> {
        let (replica, _) = self.leads(group, false, deadline).await?;
        let coordinator = replica.local_replica().group;
        let found = read(&replica, |table| {
            table.group_type(group).filter(|it| *it == GroupType::Consumer)?;
            let consumer_group = table.consumer_group(group).cloned().unwrap_or_default();
            let id = |topic: &TopicName| Some((topic.clone(), table.topics().get(topic)?.id));
            let topic_ids = consumer_group.seats().keys().filter_map(id).collect();
            Some(LeaderConsumerGroup { consumer_group, topic_ids })
        });
        found.ok_or(CoordinatorError::NotHere { coordinator })
    }
}

impl KafkaHeartbeatRequest {
    /// Checks what the log can hold. A real client is within these limits unless it names more
    /// topics than a member may have.
    pub fn check(&self) -> Result<(), InvalidHeartbeat> {
        let count = self.topics.as_ref().map_or(0, BTreeSet::len);
        if count > SUBSCRIPTION_TOPICS_MAX {
            return Err(InvalidHeartbeat::TooManyTopics { count });
        }
        let topics = self.owned.as_ref().map_or(0, BTreeMap::len);
        let owned = self.owned.iter().flatten();
        let partitions = owned.map(|(_, partitions)| partitions.len()).sum();
        if topics > 2 * SUBSCRIPTION_TOPICS_MAX || partitions > GROUPS_MAX {
            return Err(InvalidHeartbeat::OwnsTooMuch { topics, partitions });
        }
        Ok(())
    }

    fn known<'a>(&self, table: &'a GroupTable) -> Option<&'a GroupMember> {
        Some(table.consumer_group(&self.group)?.member(&self.member)?.1)
    }

    /// The whole heartbeat, but for the news of topics.
    fn fill_in(
        &self,
        table: &GroupTable,
        matched: Option<&Matched>,
        session_ms: u32,
        time: EntryTime,
    ) -> KafkaHeartbeat {
        let known = self.known(table);
        let current = known.map_or(Generation(0), |member| member.generation);
        let generation = generation_of(self.epoch, current);
        // Who joins says all of it.
        let known = known.filter(|_| generation != Generation(0));
        let before = known.map(|member| &member.profile);
        let pattern = known.and_then(|member| member.kafka.as_ref()?.pattern.as_ref());
        let (topics, pattern) = self.subscription(before, pattern, matched, generation == current);
        let rebalance_ms = before.map(|before| before.rebalance_ms);
        // A changed setting waits for a current heartbeat: news in a late one would fence it.
        let late = before.filter(|_| generation != current);
        let profile = MemberProfile {
            instance: self.instance.clone().or_else(|| before?.instance.clone()),
            client: before.map_or_else(|| self.client.clone(), |before| before.client.clone()),
            session_ms: late.map_or(session_ms, |before| before.session_ms),
            rebalance_ms: self
                .rebalance_ms
                .or(rebalance_ms)
                .unwrap_or(limits::GROUP_REBALANCE_DEFAULT_MS),
            topics,
        };
        let assignor = self.assignor.or_else(|| Some(known?.kafka.as_ref()?.assignor));
        KafkaHeartbeat {
            group: self.group.clone(),
            member: self.member.clone(),
            generation,
            profile,
            host: self.host.clone(),
            pattern,
            assignor: assignor.unwrap_or_default(),
            owned: self.owned.as_ref().map(|owned| by_name(table, &self.group, owned)),
            topics: TopicUpdate::default(),
            time,
        }
    }

    /// What it subscribes to. The topics that match a pattern change without a word of the member;
    /// they are looked at anew only when it knows how things stand, so that it never seems to have
    /// said what it did not.
    fn subscription(
        &self,
        before: Option<&MemberProfile>,
        pattern: Option<&TopicPattern>,
        matched: Option<&Matched>,
        is_current: bool,
    ) -> (BTreeSet<TopicName>, Option<TopicPattern>) {
        let before = || before.map(|before| before.topics.clone()).unwrap_or_default();
        let named = match (&self.topics, pattern) {
            (Some(named), _) => named.clone(),
            (None, Some(pattern)) => pattern.named.clone(),
            (None, None) => before(),
        };
        let text = self.pattern.clone().or_else(|| Some(pattern?.text.clone()));
        let Some(text) = text.filter(|text| !text.is_empty()) else { return (named, None) };
        let now = TopicPattern { text, named };
        let as_before = pattern == Some(&now);
        let matched = matched.filter(|(text, _)| *text == now.text && (is_current || !as_before));
        let all = matched.map(|(_, matched)| now.named.union(matched).cloned().collect());
        // Together with those it names they may be more than a member can have.
        let all = all.filter(|all: &BTreeSet<_>| all.len() <= SUBSCRIPTION_TOPICS_MAX);
        let topics = match all {
            Some(all) => all,
            None if as_before => before(),
            None => now.named.clone(),
        };
        (topics, Some(now))
    }
}

/// Partitions by the names of their topics, as far as the group shares them.
fn by_name(
    table: &GroupTable,
    group: &GroupName,
    owned: &BTreeMap<TopicId, BTreeSet<u32>>,
) -> TopicPartitions {
    let shared = table
        .consumer_group(group)
        .into_iter()
        .flat_map(|consumer_group| consumer_group.seats().keys());
    let owned = shared.filter_map(|topic| {
        let partitions = owned.get(&table.topics().get(topic)?.id)?;
        (!partitions.is_empty()).then(|| (topic.clone(), partitions.clone()))
    });
    owned.collect()
}

/// Who commits, by the epoch that a Kafka client says; `None`: the group has no members of this
/// kind.
pub(super) fn committer(
    table: &GroupTable,
    group: &GroupName,
    member: &MemberId,
    epoch: i32,
) -> Option<Committer> {
    let found = table.consumer_group(group)?.member(member);
    let current = found.map_or(Generation(0), |(_, found)| found.generation);
    Some(Committer { member: member.clone(), generation: generation_of(epoch, current) })
}
