//! Topics: making, listing, describing, changing and deleting them; `growth`: more partitions.

mod growth;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use node_core::ids::{GroupId, NodeLabel, TopicId, TopicName};
use node_core::limits::TOPIC_PARTITIONS_MAX;
use node_core::metadata::{
    CreateTopic, GroupRecord, MetadataCommand, MetadataOutcome, MetadataState, TopicRecord,
};
use node_core::time::EntryTime;
use node_core::topic_config::{ConfigChange, ConfigError, TopicConfig, parse_changes};
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

pub(crate) use self::growth::{MorePartitions, check_growth, grow};
use super::refusal::Refusal;
use super::{Asked, Door, names, route};
use crate::limits;
use crate::member::Member;
use crate::raft::RaftFailure;
use crate::service::access::{self, Operation};

/// A topic to make, that no rule but the cluster's own forbids.
#[derive(Debug)]
pub(crate) struct NewTopic {
    name: TopicName,
    partitions: u32,
    replication_factor: u32,
    config: TopicConfig,
}

/// New settings for a topic.
#[derive(Debug)]
pub(crate) struct NewSettings {
    topic: TopicName,
    changes: Vec<ConfigChange>,
}

/// A topic as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) name: TopicName,
    pub(crate) id: TopicId,
    pub(crate) replication_factor: u32,
    pub(crate) config: TopicConfig,
    /// In the order of their numbers, from 0.
    pub(crate) partitions: Vec<PartitionInfo>,
}

/// Where a partition is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionInfo {
    pub(crate) group: GroupId,
    /// `None` during an election, and while the leader is dead.
    pub(crate) leader: Option<Leader>,
    /// The nodes that have a replica; the one that should lead comes first.
    pub(crate) replicas: Vec<NodeLabel>,
}

/// Who leads a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leader {
    /// `None` where this node has not heard of that one.
    pub(crate) node: Option<NodeLabel>,
    /// "host:port", likewise.
    pub(crate) address: Option<String>,
    pub(crate) epoch: u64,
}

/// A topic in a list of all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicSummary {
    pub(crate) name: TopicName,
    pub(crate) partition_count: u32,
    pub(crate) replication_factor: u32,
}

/// What may be proposed again after an unknown outcome, because a second time changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    Harmless,
    Harmful,
}

impl NewTopic {
    /// With a replication factor of 0 there are three replicas where there are three nodes, else
    /// one. Settings that are not named have their defaults.
    pub(crate) fn new(
        name: &str,
        partitions: u32,
        replication_factor: u32,
        settings: impl IntoIterator<Item = (String, String)>,
    ) -> Asked<Self> {
        let name = names::topic(name)?;
        if !(1..=TOPIC_PARTITIONS_MAX).contains(&partitions) {
            return Err(Refusal::invalid(format!(
                "partitions: a topic has 1 to {TOPIC_PARTITIONS_MAX}, not {partitions}"
            )));
        }
        let settings = sorted(settings);
        let pairs = settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let config = TopicConfig::from_pairs(pairs).map_err(|error| invalid_config(&error))?;
        Ok(Self { name, partitions, replication_factor, config })
    }
}

impl NewSettings {
    /// The other settings stay.
    pub(crate) fn new(
        topic: &str,
        settings: impl IntoIterator<Item = (String, String)>,
    ) -> Asked<Self> {
        let topic = names::topic(topic)?;
        let settings = sorted(settings);
        if settings.is_empty() {
            return Err(Refusal::invalid("configs: name at least one setting to change"));
        }
        let pairs = settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let changes = parse_changes(pairs).map_err(|error| invalid_config(&error))?;
        Ok(Self { topic, changes })
    }
}

/// The same order in every run, whatever the map's.
fn sorted(settings: impl IntoIterator<Item = (String, String)>) -> Vec<(String, String)> {
    let mut settings: Vec<(String, String)> = settings.into_iter().collect();
    settings.sort_unstable();
    settings
}

fn invalid_config(error: &ConfigError) -> Refusal {
    Refusal::new(ErrorCode::InvalidConfig, error.to_string())
}

/// Makes a topic, and waits for the leaders of its partitions as long as there is time.
pub(crate) async fn create(door: &Door, asked: Asked<NewTopic>) -> Result<Topic, Refusal> {
    let (member, asked) = (door.member()?, asked?);
    let (name, what) = (asked.name.clone(), format!("create with {} partitions", asked.partitions));
    door.act((Operation::Create, access::topic(&name)), what, create_in(member, asked).boxed())
        .await
}

async fn create_in(member: Arc<Member>, asked: NewTopic) -> Result<Topic, Refusal> {
    let NewTopic { name, partitions, replication_factor, config } = asked;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let id = TopicId(crate::env::random_uuid());
    let time = EntryTime::from_ms(member.clock().now_ms());
    let create =
        CreateTopic { name: name.clone(), id, partitions, replication_factor, config, time };
    // The id tells a repeat from a second topic.
    let command = MetadataCommand::CreateTopic(create);
    match propose(&member, command, Repeat::Harmless, deadline).await? {
        MetadataOutcome::TopicCreated => {}
        other => return Err(Refusal::of_outcome(other, name.as_str())),
    }
    let made = Made { id, partitions, what: "the creation of the topic" };
    served(&member, &name, made, deadline).await
}

/// Whether the caller may make a topic. Changes nothing.
pub(crate) fn check_creation(door: &Door, asked: Asked<NewTopic>) -> Result<(), Refusal> {
    door.allow(Operation::Create, access::topic(&asked?.name))
}

/// Partitions that were made.
struct Made {
    id: TopicId,
    /// At least so many has the topic now.
    partitions: u32,
    /// For who asked.
    what: &'static str,
}

/// The topic, when all of its partitions have a leader, or when time is up.
async fn served(
    member: &Member,
    name: &TopicName,
    made: Made,
    deadline: Instant,
) -> Result<Topic, Refusal> {
    let least = usize::try_from(made.partitions).unwrap_or(usize::MAX);
    let is_made = |it: &&TopicRecord| it.id == made.id && it.partitions.len() >= least;
    loop {
        let metadata = member.metadata();
        let topic = metadata.topics().get(name).filter(is_made);
        let is_late = Instant::now() + limits::LEADERS_POLL >= deadline;
        let is_led = |topic: &TopicRecord| {
            topic.partitions.iter().all(|group| member.leader_of(*group).is_some())
        };
        match topic {
            Some(topic) if is_late || is_led(topic) => {
                return Ok(describe_record(member, &metadata, name, topic));
            }
            // It was made, and this node has not heard of it, or has heard of its end.
            None if is_late => {
                return Err(Refusal::outcome_unknown(made.what, false));
            }
            Some(_) | None => tokio::time::sleep(limits::LEADERS_POLL).await,
        }
    }
}

/// All topics, with everything acknowledged before this call.
pub(crate) async fn list(door: &Door) -> Result<Vec<TopicSummary>, Refusal> {
    let listed = async {
        let member = door.member()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let metadata = route::fresh_metadata(&member, deadline).await?;
        let sees = door.sight()?;
        let topics = metadata.topics().iter().filter(|(name, _)| sees(access::topic(name)));
        let topics = topics.map(|(name, topic)| TopicSummary {
            name: name.clone(),
            partition_count: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: topic.replication_factor,
        });
        Ok(topics.collect())
    };
    door.unless_stopped(listed).await
}

/// The topics with these names, in their order, where the caller may do `operation` to them. Ask
/// for several at once: it costs no more.
pub(crate) async fn describe(
    door: &Door,
    operation: Operation,
    asked: Asked<Vec<TopicName>>,
) -> Result<Vec<Result<Topic, Refusal>>, Refusal> {
    let described = async {
        let member = door.member()?;
        let names = asked?;
        let metadata = metadata_for_clients(&member, &names).await?;
        let topics = names.iter().map(|name| {
            door.allow(operation, access::topic(name))?;
            describe_in(&member, &metadata, name)
        });
        Ok(topics.collect())
    };
    door.unless_stopped(described).await
}

/// Clients look for new leaders this way, just when the metadata may have lost theirs. What this
/// node has of the topics is then enough; only that there is no such topic it can't know.
async fn metadata_for_clients(
    member: &Member,
    names: &[TopicName],
) -> Result<Arc<MetadataState>, Refusal> {
    let now = Instant::now();
    let led = member.leader_of(GroupId::METADATA);
    let led = led.is_some_and(|(place, _)| member.liveness().is_alive(place.node));
    let patience = if led { limits::METADATA_FRESH_WITHIN } else { Duration::ZERO };
    if let Ok(fresh) = route::fresh_metadata(member, now + patience).await {
        return Ok(fresh);
    }
    let own = member.metadata();
    if names.iter().all(|name| own.topics().contains_key(name)) {
        return Ok(own);
    }
    route::fresh_metadata(member, now + limits::CALL_WITHIN).await
}

fn describe_in(
    member: &Member,
    metadata: &MetadataState,
    name: &TopicName,
) -> Result<Topic, Refusal> {
    let topic = metadata.topics().get(name);
    let topic = topic.ok_or_else(|| Refusal::unknown_topic(name.as_str()))?;
    Ok(describe_record(member, metadata, name, topic))
}

/// Changes settings, and describes what the topic has then.
pub(crate) async fn alter(door: &Door, asked: Asked<NewSettings>) -> Result<Topic, Refusal> {
    let (member, asked) = (door.member()?, asked?);
    let (name, what) = (asked.topic.clone(), format!("alter {:?}", asked.changes));
    door.act((Operation::AlterConfigs, access::topic(&name)), what, alter_in(member, asked).boxed())
        .await
}

async fn alter_in(member: Arc<Member>, asked: NewSettings) -> Result<Topic, Refusal> {
    let NewSettings { topic: name, changes } = asked;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let command = MetadataCommand::AlterTopic { name: name.clone(), changes };
    match propose(&member, command, Repeat::Harmful, deadline).await? {
        MetadataOutcome::TopicAltered => {}
        other => return Err(Refusal::of_outcome(other, name.as_str())),
    }
    let metadata = route::fresh_metadata(&member, deadline).await;
    // The change is made, only its result can't be shown.
    let unseen = |_| Refusal::outcome_unknown("the change of the topic", false);
    let metadata = metadata.map_err(unseen)?;
    describe_in(&member, &metadata, &name)
}

/// Deletes a topic, and waits until it can't acknowledge appends any more.
pub(crate) async fn delete(door: &Door, asked: Asked<TopicName>) -> Result<(), Refusal> {
    let (member, asked) = (door.member()?, asked?);
    let (name, what) = (asked.clone(), "delete");
    door.act((Operation::Delete, access::topic(&name)), what, delete_in(member, asked).boxed())
        .await
}

async fn delete_in(member: Arc<Member>, name: TopicName) -> Result<(), Refusal> {
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let metadata = route::fresh_metadata(&member, deadline).await?;
    let Some(topic) = metadata.topics().get(&name) else {
        // Perhaps this is asked again, because the first answer was not known.
        let remains = metadata.remains_of(&name).collect();
        return Err(match member.are_gone(remains, deadline).await {
            true => Refusal::unknown_topic(name.as_str()),
            false => Refusal::topic_not_gone(name.as_str()),
        });
    };
    let command = MetadataCommand::DeleteTopic { name: name.clone(), id: topic.id };
    match propose(&member, command, Repeat::Harmless, deadline).await? {
        // Also where it is gone by now: this one will not come back.
        MetadataOutcome::TopicDeleted | MetadataOutcome::UnknownTopic => {}
        other => return Err(Refusal::of_outcome(other, name.as_str())),
    }
    // With partitions that it got since it was looked up.
    let metadata = route::fresh_metadata(&member, deadline).await;
    let metadata = metadata.map_err(|_| Refusal::topic_not_gone(name.as_str()))?;
    let remains = metadata.remains_of(&name).chain(topic.partitions.iter().copied()).collect();
    match member.are_gone(remains, deadline).await {
        true => Ok(()),
        false => Err(Refusal::topic_not_gone(name.as_str())),
    }
}

/// Has the metadata group apply a command. While the cluster is being formed, while a deleted topic
/// of the same name is not gone, and after an unknown outcome where that is harmless, it is
/// proposed again.
pub(super) async fn propose(
    member: &Member,
    command: MetadataCommand,
    repeat: Repeat,
    deadline: Instant,
) -> Result<MetadataOutcome, Refusal> {
    loop {
        let outcome = member.propose(command.clone(), deadline).boxed().await;
        let may_repeat = match &outcome {
            Ok(outcome) => {
                matches!(outcome, MetadataOutcome::NotBootstrapped | MetadataOutcome::TopicNotGone)
            }
            Err(RaftFailure::OutcomeUnknown) => repeat == Repeat::Harmless,
            Err(_) => false,
        };
        let in_time = Instant::now() + limits::READ_INDEX_RETRY < deadline;
        if !(may_repeat && in_time) {
            let what = "the change of the metadata";
            return outcome.map_err(|failure| Refusal::of_proposal(failure, what, in_time));
        }
        tokio::time::sleep(limits::READ_INDEX_RETRY).await;
    }
}

fn describe_record(
    member: &Member,
    metadata: &MetadataState,
    name: &TopicName,
    topic: &TopicRecord,
) -> Topic {
    let partitions = topic.partitions.iter();
    let partitions =
        partitions.map(|group| describe_partition(member, metadata.groups().get(group), *group));
    Topic {
        name: name.clone(),
        id: topic.id,
        replication_factor: topic.replication_factor,
        config: topic.config.clone(),
        partitions: partitions.collect(),
    }
}

fn describe_partition(
    member: &Member,
    record: Option<&GroupRecord>,
    group: GroupId,
) -> PartitionInfo {
    let leader = member.live_leader_of(group).map(|(place, epoch)| Leader {
        node: member.label_of(place.node),
        address: member.address_of(place.node),
        epoch,
    });
    let replicas = record.map_or(&[][..], |record| &record.replicas).iter();
    let replicas = replicas.filter_map(|replica| member.label_of(replica.node));
    PartitionInfo { group, leader, replicas: replicas.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_partitions_of_a_new_topic_are_checked() {
        let code = |partitions, name: &str, value: &str| {
            let settings = [(name.to_owned(), value.to_owned())];
            NewTopic::new("t", partitions, 0, settings).map(drop).map_err(|refusal| refusal.code)
        };
        assert_eq!(code(1, "retention.ms", "7d"), Ok(()));
        assert_eq!(code(0, "retention.ms", "7d"), Err(ErrorCode::InvalidArgument));
        let many = TOPIC_PARTITIONS_MAX + 1;
        assert_eq!(code(many, "retention.ms", "7d"), Err(ErrorCode::InvalidArgument));
        assert_eq!(code(1, "retention", "7d"), Err(ErrorCode::InvalidConfig));
        assert_eq!(code(1, "retention.ms", "soon"), Err(ErrorCode::InvalidConfig));
    }
}
