//! What groups have consumed: OffsetCommit and OffsetFetch; and FindCoordinator, which says whom to
//! ask for a group.

use std::collections::BTreeMap;

use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, GroupId, OffsetCommitRequest,
    OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use node_core::groups::OffsetCommit;
use tokio::time::{Instant, sleep};

use super::{errors, members, metadata, sharers};
use crate::limits;
use crate::service::access::{self, Operation};
use crate::service::groups::{self, ClassicCommit, ClassicRefusal, Committed, FetchOffsets};
use crate::service::refusal::Refusal;
use crate::service::{Asked, Door, names, route};

/// The kind of key that names a group; the other is that of transactions.
const KEY_OF_GROUP: i8 = 0;
/// From this version on one request is about several groups.
const FINDS_MANY: i16 = 4;
/// Likewise.
const FETCHES_MANY: i16 = 8;

pub(super) async fn commit(door: &Door, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let mut offsets = Vec::new();
    let mut codes = Vec::new();
    let deadline = Instant::now() + limits::CALL_WITHIN;
    for topic in &request.topics {
        for partition in &topic.partitions {
            let wanted = offset_of(door, &topic.name, partition, deadline).await;
            codes.push(wanted.as_ref().err().map(ResponseError::code));
            offsets.extend(wanted);
        }
    }
    let committed = match offsets.is_empty() {
        true => Ok(()),
        false => groups::commit_classic(door, commit_of(&request, offsets)).await,
    };
    let code = committed.err().map_or(0, |refusal| errors::of_group(&refusal).code());
    let mut codes = codes.into_iter().map(|own| own.unwrap_or(code));
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes).map(|(partition, code)| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
        });
        let partitions = partitions.collect();
        OffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// Who has neither an id nor a generation is not in the group: an operator's tool, or a consumer
/// that was told its partitions by its program.
fn commit_of(request: &OffsetCommitRequest, offsets: Vec<OffsetCommit>) -> Asked<ClassicCommit> {
    let OffsetCommitRequest { member_id, group_instance_id, .. } = request;
    let generation = request.generation_id_or_member_epoch;
    let is_member = generation >= 0 || !member_id.is_empty() || group_instance_id.is_some();
    let caller = || members::caller(member_id, group_instance_id.as_ref(), generation);
    let group = names::group(&request.group_id)?;
    Ok(ClassicCommit { group, offsets, caller: is_member.then(caller).transpose()? })
}

async fn offset_of(
    door: &Door,
    topic: &TopicName,
    wanted: &OffsetCommitRequestPartition,
    deadline: Instant,
) -> Result<OffsetCommit, ResponseError> {
    let unknown = ResponseError::UnknownTopicOrPartition;
    let number = u32::try_from(wanted.partition_index).map_err(|_| unknown)?;
    let offset =
        u64::try_from(wanted.committed_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
    let text = wanted.committed_metadata.as_ref().map(ToString::to_string);
    let metadata = text.filter(|text| !text.is_empty());
    let commit = groups::offset_commit(topic, number, offset, metadata);
    let commit = commit.map_err(|refusal| match refusal.message.starts_with("metadata:") {
        true => ResponseError::OffsetMetadataTooLarge,
        false => unknown,
    })?;
    let member = door.member().map_err(|_| ResponseError::NotCoordinator)?;
    door.allow(Operation::Read, access::topic(&commit.topic))
        .map_err(|it| errors::of_group(&it.into()))?;
    let partition = [(&commit.topic, commit.partition)];
    let found = route::partitions_exist(&member, partition.into_iter(), deadline).await;
    found.map_err(|refusal| errors::of_group(&ClassicRefusal::Call(refusal)))?;
    Ok(commit)
}

/// What was asked for of a group: partitions by topic, or all there are.
type Wanted = Option<Vec<(TopicName, Vec<i32>)>>;
/// What is told of a topic: by partition, what was committed.
type Told = Vec<(TopicName, Vec<(i32, Option<Committed>)>)>;

pub(super) async fn fetch(
    door: &Door,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    if version < FETCHES_MANY {
        let topics = request.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        let (told, code) = fetch_one(door, &request.group_id, topics).await;
        let topics = told.into_iter().map(|(name, partitions)| {
            let partitions = partitions.into_iter().map(|(number, at)| {
                OffsetFetchResponsePartition::default()
                    .with_partition_index(number)
                    .with_committed_offset(offset_out(at.as_ref()))
                    .with_committed_leader_epoch(-1)
                    .with_metadata(Some(text_out(at)))
                    .with_error_code(code)
            });
            let partitions = partitions.collect();
            OffsetFetchResponseTopic::default().with_name(name).with_partitions(partitions)
        });
        let topics = topics.collect();
        // Version 1 has no place for it but at the partitions.
        let code = if version >= 2 { code } else { 0 };
        return OffsetFetchResponse::default().with_topics(topics).with_error_code(code);
    }
    let mut groups = Vec::with_capacity(request.groups.len());
    for group in request.groups {
        let topics = group.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        let member = (group.member_id.as_ref(), group.member_epoch);
        let (told, code) = match sharers::check(door, &group.group_id, member).await {
            Ok(()) => fetch_one(door, &group.group_id, topics).await,
            Err(refusal) => (Told::new(), errors::of_group(&ClassicRefusal::Call(refusal)).code()),
        };
        let topics = told.into_iter().map(|(name, partitions)| {
            let partitions = partitions.into_iter().map(|(number, at)| {
                OffsetFetchResponsePartitions::default()
                    .with_partition_index(number)
                    .with_committed_offset(offset_out(at.as_ref()))
                    .with_committed_leader_epoch(-1)
                    .with_metadata(Some(text_out(at)))
            });
            let partitions = partitions.collect();
            OffsetFetchResponseTopics::default().with_name(name).with_partitions(partitions)
        });
        groups.push(
            OffsetFetchResponseGroup::default()
                .with_group_id(group.group_id)
                .with_topics(topics.collect())
                .with_error_code(code),
        );
    }
    OffsetFetchResponse::default().with_groups(groups)
}

async fn fetch_one(door: &Door, group: &GroupId, wanted: Wanted) -> (Told, i16) {
    let asked = names::group(group);
    let asked = asked.map(|group| FetchOffsets { group, partitions: Vec::new() });
    let (committed, code) = match groups::fetch_offsets(door, asked).await {
        Ok(committed) => (committed, 0),
        Err(refusal) => (Vec::new(), errors::of_group(&ClassicRefusal::Call(refusal)).code()),
    };
    let mut by_topic: BTreeMap<String, BTreeMap<i32, Committed>> = BTreeMap::new();
    for at in committed {
        let number = i32::try_from(at.partition).unwrap_or(i32::MAX);
        by_topic.entry(at.topic.to_string()).or_default().insert(number, at);
    }
    let told = match wanted {
        None => by_topic
            .into_iter()
            .map(|(topic, partitions)| {
                let partitions = partitions.into_iter().map(|(number, at)| (number, Some(at)));
                (TopicName(StrBytes::from_string(topic)), partitions.collect())
            })
            .collect(),
        Some(topics) => topics
            .into_iter()
            .map(|(topic, numbers)| {
                let mut known = by_topic.remove(topic.as_str()).unwrap_or_default();
                let partitions = numbers.into_iter().map(|number| (number, known.remove(&number)));
                let partitions = partitions.collect();
                (topic, partitions)
            })
            .collect(),
    };
    (told, code)
}

/// -1 where nothing was committed.
fn offset_out(at: Option<&Committed>) -> i64 {
    at.map_or(-1, |at| i64::try_from(at.at.offset).unwrap_or(i64::MAX))
}

fn text_out(at: Option<Committed>) -> StrBytes {
    at.and_then(|at| at.at.metadata).unwrap_or_default().into()
}

/// Waits a while where an election is under way: after a refusal kafka-go leaves its group, and
/// sarama looks for a topic.
pub(super) async fn find_coordinator(
    door: &Door,
    request: FindCoordinatorRequest,
    version: i16,
) -> FindCoordinatorResponse {
    let keys = match version >= FINDS_MANY {
        true => request.coordinator_keys,
        false => vec![request.key],
    };
    let deadline = Instant::now() + limits::KAFKA_COORDINATOR_WITHIN;
    let found = keys.into_iter().map(async |key| {
        let coordinator = match request.key_type {
            KEY_OF_GROUP => coordinator_by(door, &key, deadline).await,
            _ => Err((
                ResponseError::InvalidRequest,
                "there are no transactions; use a producer without a transactional.id".to_owned(),
            )),
        };
        let answer = Coordinator::default().with_key(key);
        match coordinator {
            Ok((node, host, port)) => answer.with_node_id(node).with_host(host).with_port(port),
            Err((error, message)) => answer
                .with_node_id(BrokerId(-1))
                .with_port(-1)
                .with_error_code(error.code())
                .with_error_message(Some(message.into())),
        }
    });
    let mut found = join_all(found).await;
    if version >= FINDS_MANY {
        return FindCoordinatorResponse::default().with_coordinators(found);
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } =
        found.pop().unwrap_or_default();
    FindCoordinatorResponse::default()
        .with_node_id(node_id)
        .with_host(host)
        .with_port(port)
        .with_error_code(error_code)
        .with_error_message(error_message)
}

/// Where a coordinator is, or why nobody can tell.
type Found = Result<(BrokerId, StrBytes, i32), (ResponseError, String)>;

async fn coordinator_by(door: &Door, group: &StrBytes, deadline: Instant) -> Found {
    loop {
        let found = coordinator(door, group);
        let is_over = Instant::now() >= deadline;
        if is_over || !matches!(found, Err((ResponseError::CoordinatorNotAvailable, _))) {
            return found;
        }
        sleep(limits::LEADERS_POLL).await;
    }
}

/// The node that leads the group's coordinator.
fn coordinator(door: &Door, group: &StrBytes) -> Found {
    let refused = |refusal: Refusal| {
        let error = errors::of_group(&ClassicRefusal::Call(refusal.clone()));
        (error, refusal.message)
    };
    let group = names::group(group).map_err(refused)?;
    door.allow(Operation::Describe, access::group(&group)).map_err(refused)?;
    let member = door.member().map_err(refused)?;
    let later = || (ResponseError::CoordinatorNotAvailable, "no node leads it now".to_owned());
    let coordinator = member.coordinator_of(&group).ok_or_else(later)?;
    let (leader, _) = member.live_leader_of(coordinator).ok_or_else(later)?;
    let metadata = member.metadata();
    let node = metadata.nodes().get(&leader.node).ok_or_else(later)?;
    let broker = metadata::broker(&member, leader.node, node, door.listener).ok_or_else(later)?;
    Ok((broker.node_id, broker.host, broker.port))
}
