//! CreateTopics and DeleteTopics, and topics that are made because somebody asks for them.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use node_core::metadata::{NodeRecord, Standing};
use quipu_proto::v1::ErrorCode;
use uuid::Uuid;

use super::settings::{self, Given};
use super::{configs, errors, metadata};
use crate::service::access;
use crate::service::refusal::Refusal;
use crate::service::topics::{self, NewTopic, Topic};
use crate::service::{Asked, Door, names};

/// Partitions of a topic for which nobody says how many: as in Kafka.
const PARTITIONS_DEFAULT: u32 = 1;

pub(super) async fn create(door: &Door, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let mut results = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let result = CreatableTopicResult::default().with_name(topic.name.clone());
        let asked = new_topic(door, &topic);
        let created = match (request.validate_only, asked) {
            (true, asked) => topics::check_creation(door, asked).map(|()| None),
            // It is answered when leaders serve: producers go on at once.
            (false, asked) => topics::create(door, asked).await.map(Some),
        };
        results.push(match created {
            Ok(created) => result_of(result, created),
            Err(refusal) => result
                .with_error_code(error(&refusal).code())
                .with_error_message(Some(errors::text(&refusal)))
                .with_configs(None),
        });
    }
    CreateTopicsResponse::default().with_topics(results)
}

/// Of versions that lack a field, the encoder leaves it out.
fn result_of(result: CreatableTopicResult, created: Option<Topic>) -> CreatableTopicResult {
    let Some(topic) = created else { return result.with_configs(None) };
    result
        .with_topic_id(topic.id.0)
        .with_num_partitions(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(topic.replication_factor).unwrap_or(i16::MAX))
        .with_configs(Some(configs::of_new_topic(&topic)))
}

fn new_topic(door: &Door, topic: &CreatableTopic) -> Asked<NewTopic> {
    if !topic.assignments.is_empty() {
        return Err(assigned());
    }
    let partitions = match topic.num_partitions {
        -1 => PARTITIONS_DEFAULT,
        // What can't be is refused with the bounds.
        number => u32::try_from(number).unwrap_or(0),
    };
    let replicas = match topic.replication_factor {
        -1 => 0,
        0 => return Err(Refusal::new(ErrorCode::InvalidReplication, "-1 is the default, not 0")),
        // Where there are no three nodes, two hold both.
        2 if nodes(door) == 2 => 2,
        // A majority of an even number outlives no more nodes than one replica less. Who wants two
        // copies has them among three.
        number => u32::try_from(number).unwrap_or(u32::MAX) | 1,
    };
    let given = topic.configs.iter();
    let given = given.filter_map(|it| Some((it.name.as_str(), it.value.as_deref()?)));
    NewTopic::new(&topic.name, partitions, replicas, settings::translate(Given::ToNew, given)?)
}

/// Nodes that may hold replicas of a new topic.
fn nodes(door: &Door) -> usize {
    let takes = |(_, node): &(_, &NodeRecord)| node.standing != Standing::Removing;
    door.member().map_or(0, |member| member.metadata().members().filter(takes).count())
}

/// Of a request that says where replicas go.
pub(super) fn assigned() -> Refusal {
    let message = "replicas are placed by the cluster; leave the assignments out, and even them \
                   out afterwards with `quipu rebalance`";
    Refusal::invalid(message)
}

pub(super) fn error(refusal: &Refusal) -> ResponseError {
    match refusal.code {
        ErrorCode::InvalidArgument if refusal.message.starts_with("topic:") => {
            ResponseError::InvalidTopicException
        }
        ErrorCode::InvalidArgument if refusal.message.starts_with("partitions:") => {
            ResponseError::InvalidPartitions
        }
        // Clients look for the leader of the metadata after this alone.
        ErrorCode::NotLeader | ErrorCode::LeaderUnknown | ErrorCode::LeadershipLost => {
            ResponseError::NotController
        }
        _ => errors::of(refusal),
    }
}

/// Topics that Kafka keeps for itself. sarama asks for the first when it finds no coordinator.
const OF_KAFKA: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// Makes a topic that a client names and that is not there.
pub(super) async fn create_unasked(door: &Door, name: &TopicName) -> Result<(), Refusal> {
    if OF_KAFKA.contains(&name.as_str()) {
        return Err(Refusal::invalid("topic: Kafka keeps one of this name for itself"));
    }
    let asked = NewTopic::new(name, PARTITIONS_DEFAULT, 0, []);
    match topics::create(door, asked).await {
        Ok(topic) => {
            let topic = topic.name.as_str();
            tracing::info!(topic, "made for a Kafka client that asked for it");
            Ok(())
        }
        Err(refusal) if refusal.code == ErrorCode::TopicExists => Ok(()),
        Err(refusal) => Err(refusal),
    }
}

pub(super) async fn delete(door: &Door, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let named = request.topic_names.into_iter().map(|name| (Some(name), Uuid::nil()));
    let either = request.topics.into_iter().map(|topic| (topic.name, topic.topic_id));
    let mut responses = Vec::new();
    for (name, id) in named.chain(either) {
        let result = DeletableTopicResult::default().with_topic_id(id);
        let name = name.or_else(|| name_of(door, id));
        let Some(name) = name else {
            responses
                .push(result.with_name(None).with_error_code(ResponseError::UnknownTopicId.code()));
            continue;
        };
        let deleted = topics::delete(door, names::topic(&name)).await;
        let result = result.with_name(Some(name));
        responses.push(match deleted {
            Ok(()) => result,
            Err(refusal) => result
                .with_error_code(error(&refusal).code())
                .with_error_message(Some(errors::text(&refusal))),
        });
    }
    DeleteTopicsResponse::default().with_responses(responses)
}

fn name_of(door: &Door, id: Uuid) -> Option<TopicName> {
    let metadata = door.member().ok()?.metadata();
    let sees = door.sight().ok()?;
    let (name, _) = metadata::by_id(&metadata, id).filter(|it| sees(access::topic(it.0)))?;
    Some(TopicName(StrBytes::from_string(name.to_string())))
}
