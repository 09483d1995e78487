//! A test coordinator that acts like the leader: evaluates heartbeats, logs those that change
//! something, and responds from the table.

use std::collections::{BTreeMap, BTreeSet};

use node_core::groups::assignor::Assignor;
use node_core::groups::kafka::KafkaHeartbeat;
use node_core::groups::sessions::Sessions;
use node_core::groups::{
    CommitOffsets, Committer, ConsumerGroup, ExpireMembers, GroupCommand, GroupOutcome, GroupTable,
    Heartbeat, HeartbeatResult, LeaveGroup, MemberProfile, OffsetCommit, TopicFact,
    TopicPartitions, TopicUpdate,
};
use node_core::ids::{Generation, GroupName, InstanceId, MemberId, TopicId, TopicName};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use uuid::Uuid;

pub(crate) fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

pub(crate) fn group() -> GroupName {
    GroupName::new("billing").unwrap()
}

pub(crate) fn member(id: &str) -> MemberId {
    MemberId::new(id).unwrap()
}

pub(crate) fn profile(topics: &[&str]) -> MemberProfile {
    MemberProfile {
        instance: None,
        client: "test".to_owned(),
        session_ms: 10_000,
        rebalance_ms: 60_000,
        topics: topics.iter().map(|name| topic(name)).collect(),
    }
}

pub(crate) fn with_instance(instance: &str, topics: &[&str]) -> MemberProfile {
    let instance = Some(InstanceId::new(instance).unwrap());
    MemberProfile { instance, ..profile(topics) }
}

pub(crate) fn partitions(topic_name: &str, numbers: &[u32]) -> TopicPartitions {
    match numbers {
        [] => TopicPartitions::new(),
        numbers => [(topic(topic_name), numbers.iter().copied().collect())].into(),
    }
}

/// A heartbeat response: the member's generation and assignment.
pub(crate) type Response = (Generation, TopicPartitions);

/// A KIP-848 heartbeat request; `None` fields are unchanged.
#[derive(Debug, Clone)]
pub(crate) struct KafkaRequest {
    pub(crate) id: String,
    pub(crate) generation: Generation,
    pub(crate) profile: Option<MemberProfile>,
    pub(crate) owned: Option<TopicPartitions>,
}

#[derive(Default)]
pub(crate) struct Coordinator {
    pub(crate) table: GroupTable,
    /// Topics as the metadata has them: identity and partitions.
    pub(crate) topics: BTreeMap<TopicName, TopicFact>,
    pub(crate) metadata_index: u64,
    pub(crate) entries: u64,
    pub(crate) sessions: Sessions,
    /// The assignor that KIP-848 consumers request.
    pub(crate) assignor: Assignor,
}

impl Coordinator {
    pub(crate) fn with_topics(topics: &[(&str, u32)]) -> Coordinator {
        let mut coordinator = Coordinator::default();
        for (name, partitions) in topics {
            coordinator.make_topic(name, *partitions);
        }
        coordinator
    }

    /// Creates or grows a topic in the metadata, without updating the table.
    pub(crate) fn make_topic(&mut self, name: &str, partitions: u32) {
        self.metadata_index += 1;
        let id = TopicId(Uuid::from_u128(u128::from(self.metadata_index)));
        let fact = self.topics.entry(topic(name)).or_insert(TopicFact { id, partitions });
        fact.partitions = partitions;
    }

    pub(crate) fn delete_topic(&mut self, name: &str) {
        self.metadata_index += 1;
        self.topics.remove(&topic(name));
    }

    pub(crate) fn topic_update(&self, of: impl IntoIterator<Item = TopicName>) -> TopicUpdate {
        let fact = |topic: TopicName| (topic.clone(), self.topics.get(&topic).copied());
        let topics = of.into_iter().map(fact).collect();
        TopicUpdate { metadata_index: self.metadata_index, topics }
    }

    /// Applies an update of all topics that the table knows or that members subscribe to.
    pub(crate) fn update_topics(&mut self) -> GroupOutcome {
        let mut topics: BTreeSet<TopicName> = self.table.topics().keys().cloned().collect();
        for (_, consumer_group) in self.table.consumer_groups() {
            topics.extend(
                consumer_group.members().values().flat_map(|member| member.profile.topics.clone()),
            );
        }
        let topic_update = self.topic_update(topics);
        self.apply(GroupCommand::TopicsChanged { topic_update, time: EntryTime::default() })
    }

    pub(crate) fn apply(&mut self, command: GroupCommand) -> GroupOutcome {
        let decoded = GroupCommand::decode(command.encode());
        assert_eq!(decoded.as_ref(), Ok(&command));
        self.entries += 1;
        self.table.apply(RaftPosition { term: 1, index: self.entries }, &command)
    }

    pub(crate) fn heartbeat(
        &self,
        id: &str,
        generation: Generation,
        profile: MemberProfile,
        owned: TopicPartitions,
    ) -> Heartbeat {
        let topics = self.topic_update(profile.topics.iter().cloned());
        let group = group();
        let member = member(id);
        let time = EntryTime::from_ms(self.entries);
        Heartbeat { group, member, generation, profile, owned, topics, time }
    }

    /// Handles a heartbeat like the leader: logs it only if it changes something.
    pub(crate) fn send_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
    ) -> Result<Response, GroupOutcome> {
        match self.table.check_heartbeat(heartbeat) {
            HeartbeatResult::Refused(outcome) => {
                let before = self.table.clone();
                assert_eq!(self.apply(GroupCommand::Heartbeat(heartbeat.clone())), outcome);
                assert_eq!(self.table.consumer_group(&group()), before.consumer_group(&group()));
                return Err(outcome);
            }
            HeartbeatResult::Unchanged { .. } => {}
            HeartbeatResult::Changes(_) => {
                let outcome = self.apply(GroupCommand::Heartbeat(heartbeat.clone()));
                assert!(matches!(outcome, GroupOutcome::HeartbeatAccepted { .. }), "{outcome:?}");
            }
        }
        Ok(self.response(heartbeat.member.as_str()))
    }

    /// Builds the command for a KIP-848 request, filling in omitted fields like the leader.
    pub(crate) fn fill_in(&self, request: &KafkaRequest) -> KafkaHeartbeat {
        let known = self
            .table
            .consumer_group(&group())
            .and_then(|consumer_group| consumer_group.member(&member(&request.id)));
        let known = known.filter(|_| request.generation != Generation(0));
        let known = || known.map(|(_, member)| member.profile.clone());
        let profile = request.profile.clone().or_else(known).unwrap_or_else(|| profile(&[]));
        KafkaHeartbeat {
            group: group(),
            member: member(&request.id),
            generation: request.generation,
            host: "/10.0.0.7".to_owned(),
            pattern: None,
            assignor: self.assignor,
            owned: request.owned.clone(),
            topics: self.topic_update(profile.topics.iter().cloned()),
            time: EntryTime::from_ms(self.entries),
            profile,
        }
    }

    /// As `send_heartbeat`, for a KIP-848 consumer.
    pub(crate) fn send_kafka_heartbeat(
        &mut self,
        request: &KafkaRequest,
    ) -> Result<Response, GroupOutcome> {
        let mut heartbeat = self.fill_in(request);
        self.sessions.admit(&self.table, &mut heartbeat, 0)?;
        match self.table.check_kafka_heartbeat(&heartbeat) {
            HeartbeatResult::Refused(outcome) => return Err(outcome),
            HeartbeatResult::Unchanged { .. } => {}
            HeartbeatResult::Changes(_) => {
                let outcome = self.apply(GroupCommand::KafkaHeartbeat(heartbeat));
                assert!(matches!(outcome, GroupOutcome::HeartbeatAccepted { .. }), "{outcome:?}");
            }
        }
        let response = self.response(&request.id);
        let (joined, _) = self.consumer_group().member(&member(&request.id)).expect("a member");
        self.sessions.record_assignment(&group(), joined, &response.1);
        Ok(response)
    }

    pub(crate) fn join(&mut self, id: &str, profile: MemberProfile) -> Response {
        let heartbeat = self.heartbeat(id, Generation(0), profile, TopicPartitions::new());
        self.send_heartbeat(&heartbeat).unwrap()
    }

    pub(crate) fn response(&self, id: &str) -> Response {
        let (joined, found) = self.consumer_group().member(&member(id)).expect("a member");
        (found.generation, self.consumer_group().assigned(joined))
    }

    pub(crate) fn consumer_group(&self) -> &ConsumerGroup {
        self.table.consumer_group(&group()).expect("a group with members")
    }

    pub(crate) fn leave(&mut self, id: &str, stays: bool) -> GroupOutcome {
        let group = group();
        let member = member(id);
        let time = EntryTime::default();
        self.apply(GroupCommand::Leave(LeaveGroup { group, member, stays, time }))
    }

    pub(crate) fn expire(&mut self, id: &str) -> GroupOutcome {
        let found = self
            .table
            .consumer_group(&group())
            .and_then(|consumer_group| consumer_group.member(&member(id)));
        let joined = found.map_or(Generation(0), |(joined, _)| joined);
        let members = vec![(member(id), joined)];
        let time = EntryTime::default();
        self.apply(GroupCommand::Expire(ExpireMembers { group: group(), members, time }))
    }

    pub(crate) fn commit(
        &mut self,
        by: Option<(&str, Generation)>,
        offsets: &[(&str, u32, u64)],
    ) -> GroupOutcome {
        self.apply(GroupCommand::Commit(commit(by, offsets)))
    }

    pub(crate) fn offset(&self, topic_name: &str, partition: u32) -> Option<u64> {
        self.table.offset(&group(), &topic(topic_name), partition)?.position()
    }
}

pub(crate) fn commit(
    by: Option<(&str, Generation)>,
    offsets: &[(&str, u32, u64)],
) -> CommitOffsets {
    let offsets = offsets.iter().map(|(name, partition, offset)| OffsetCommit {
        topic: topic(name),
        partition: *partition,
        offset: *offset,
        metadata: None,
        kafka: Default::default(),
    });
    CommitOffsets {
        group: group(),
        offsets: offsets.collect(),
        committer: by.map(|(id, generation)| Committer { member: member(id), generation }),
        reset: false,
        time: EntryTime::default(),
    }
}
