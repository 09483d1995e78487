//! Heartbeats of KIP-848 consumers, which share the coordinator-side assignment of native members.
//! Fields that a client omits because they are unchanged are filled in from the table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use node_core::groups::assignor::Assignor;
use node_core::groups::kafka::{KafkaHeartbeat, TopicPattern, generation_of};
use node_core::groups::{
    Committer, ConsumerGroup, GroupCommand, GroupMember, GroupOutcome, GroupTable, GroupType,
    InvalidHeartbeatError, MemberProfile, TopicPartitions, TopicUpdate,
};
use node_core::ids::{Generation, GroupName, InstanceId, MemberId, TopicId, TopicName};
use node_core::limits::{GROUPS_MAX, SESSION_MS, SUBSCRIPTION_TOPICS_MAX};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::patterns::PatternError;
use super::sessions::{HeartbeatDecision, read, topic_update};
use crate::{CoordinatorError, Coordinators};
use node_runtime::limits;

/// A ConsumerGroupHeartbeat request. `None` in a field means unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaHeartbeatRequest {
    pub group: GroupName,
    pub member: MemberId,
    /// The member epoch: the last generation that the client received, or 0 to join.
    pub epoch: i32,
    pub instance: Option<InstanceId>,
    pub client: String,
    pub host: String,
    pub rebalance_ms: Option<u32>,
    pub topics: Option<BTreeSet<TopicName>>,
    /// A regular expression for topics in addition to `topics`; an empty one matches none.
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

impl Coordinators {
    /// The topics that match a Kafka client's pattern.
    pub fn topics_matching(&self, pattern: &str) -> Result<Arc<BTreeSet<TopicName>>, PatternError> {
        self.sessions.patterns.matched(&self.host.metadata(), pattern)
    }

    /// Handles the heartbeat of a KIP-848 consumer on the leader of its coordinator.
    pub async fn handle_kafka_heartbeat(
        &self,
        request: &KafkaHeartbeatRequest,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let (replica, _) = self.confirmed_leader(&request.group, false, deadline).await?;
        let kept = read(&replica, |table| {
            Some(request.known(table)?.kafka.as_ref()?.pattern.as_ref()?.text.clone())
        });
        let pattern = request.pattern.clone().or_else(|| kept.flatten());
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let matched = pattern.and_then(|text| {
            let matched = self.topics_matching(&text).ok()?;
            Some((text, matched))
        });
        let time = EntryTime::from_ms(self.host.clock().now_ms());
        let session_ms = self.host.metadata().settings().group_session_timeout_ms(&request.group);
        let session_ms = session_ms.unwrap_or(limits::KAFKA_SESSION_MS);
        let session_ms = session_ms.clamp(*SESSION_MS.start(), *SESSION_MS.end());
        let decide = |table: &GroupTable| {
            let mut heartbeat = request.fill_in(table, matched.as_ref(), session_ms, time);
            let coordinator = replica.local_replica().group;
            let term = replica.raft().summary().term;
            let now_ms = self.sessions.now_ms();
            let admitted = self.sessions.with(coordinator, term, |term_state| {
                term_state.sessions.admit(table, &mut heartbeat, now_ms)
            });
            if let Err(fenced) = admitted {
                return HeartbeatDecision::Refused(fenced);
            }
            HeartbeatDecision::of(table.check_kafka_heartbeat(&heartbeat), || {
                let topics = topic_update(&self.host.metadata(), &heartbeat.profile.topics);
                GroupCommand::KafkaHeartbeat(KafkaHeartbeat { topics, ..heartbeat.clone() })
            })
        };
        self.handle_heartbeat(&request.group, &request.member, decide, deadline).await
    }

    /// A group's members on the leader of its coordinator; `None` if there is no such group, or it
    /// is of another type.
    pub async fn leader_consumer_group(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<Option<LeaderConsumerGroup>, CoordinatorError> {
        let (replica, _) = self.confirmed_leader(group, false, deadline).await?;
        let coordinator = replica.local_replica().group;
        let found = read(&replica, |table| {
            table.group_type(group).filter(|kind| *kind == GroupType::Consumer)?;
            let consumer_group = table.consumer_group(group).cloned().unwrap_or_default();
            let id = |topic: &TopicName| Some((topic.clone(), table.topics().get(topic)?.id));
            let topic_ids = consumer_group.assignments().keys().filter_map(id).collect();
            Some(LeaderConsumerGroup { consumer_group, topic_ids })
        });
        found.ok_or(CoordinatorError::NotHere { coordinator })
    }
}

impl KafkaHeartbeatRequest {
    /// Checks the size limits of a log entry. A real client stays within them unless it subscribes
    /// to too many topics.
    pub fn check(&self) -> Result<(), InvalidHeartbeatError> {
        let count = self.topics.as_ref().map_or(0, BTreeSet::len);
        if count > SUBSCRIPTION_TOPICS_MAX {
            return Err(InvalidHeartbeatError::TooManyTopics { count });
        }
        let topics = self.owned.as_ref().map_or(0, BTreeMap::len);
        let owned = self.owned.iter().flatten();
        let partitions = owned.map(|(_, partitions)| partitions.len()).sum();
        if topics > 2 * SUBSCRIPTION_TOPICS_MAX || partitions > GROUPS_MAX {
            return Err(InvalidHeartbeatError::OwnsTooMuch { topics, partitions });
        }
        Ok(())
    }

    fn known<'a>(&self, table: &'a GroupTable) -> Option<&'a GroupMember> {
        Some(table.consumer_group(&self.group)?.member(&self.member)?.1)
    }

    /// Builds the complete heartbeat, except for its topic update.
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
        // A joining member sends every field.
        let known = known.filter(|_| generation != Generation(0));
        let before = known.map(|member| &member.profile);
        let pattern = known.and_then(|member| member.kafka.as_ref()?.pattern.as_ref());
        let (topics, pattern) = self.subscription(before, pattern, matched, generation == current);
        let rebalance_ms = before.map(|before| before.rebalance_ms);
        // Apply a changed session timeout only with a current heartbeat: a change in a late one
        // would fence the member.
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

    /// Computes the member's subscription. The topics that match a pattern change without a request
    /// from the member. They are re-evaluated only for a current heartbeat or a changed pattern, so
    /// that a late heartbeat never appears to carry a change.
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
        // Matched and named topics together may exceed a member's limit.
        let all = all.filter(|all: &BTreeSet<_>| all.len() <= SUBSCRIPTION_TOPICS_MAX);
        let topics = match all {
            Some(all) => all,
            None if as_before => before(),
            None => now.named.clone(),
        };
        (topics, Some(now))
    }
}

/// Converts topic ids to names, keeping only the topics that the group assigns.
fn by_name(
    table: &GroupTable,
    group: &GroupName,
    owned: &BTreeMap<TopicId, BTreeSet<u32>>,
) -> TopicPartitions {
    let shared = table
        .consumer_group(group)
        .into_iter()
        .flat_map(|consumer_group| consumer_group.assignments().keys());
    let owned = shared.filter_map(|topic| {
        let partitions = owned.get(&table.topics().get(topic)?.id)?;
        (!partitions.is_empty()).then(|| (topic.clone(), partitions.clone()))
    });
    owned.collect()
}

/// The committer for a Kafka client's member epoch; `None` if the group has no coordinator-assigned
/// members.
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
