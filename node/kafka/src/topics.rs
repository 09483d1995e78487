//! CreateTopics and DeleteTopics, and the automatic creation of topics.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    TopicName,
};
use kafka_protocol::protocol::StrBytes;
use node_core::ids::NodeLabel;
use node_core::metadata::{NodeRecord, NodeState};
use quipu_proto::v1::ErrorCode;
use uuid::Uuid;

use super::settings::{self, Entry};
use super::{configs, errors};
use node_runtime::limits;
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::topics::{self, NewTopic, Planned};
use node_service::{ApiResult, RequestContext, names};

/// Stands for the default number of partitions or replicas.
const DEFAULT: i32 = -1;

pub(super) async fn create(
    ctx: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let validate_only = request.validate_only;
    let topics = configs::limited(once_each(request.topics, |topic| topic.name.clone()));
    let results = concurrently(topics, |(topic, is_taken)| async move {
        let parsed = is_taken.and_then(|()| new_topic(ctx, &topic));
        let created = if validate_only {
            topics::check_creation(ctx, parsed).await
        } else {
            // This waits for the leaders, because producers start right after the response.
            topics::create(ctx, parsed).await.map(|topic| {
                let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
                let replication_factor = topic.replication_factor;
                let config = topic.config;
                Planned { id: topic.id, partitions, replication_factor, config }
            })
        };
        let (code, message) = code_and_message(&created);
        let result = CreatableTopicResult::default().with_name(topic.name);
        let result = result.with_error_code(code).with_error_message(message);
        match created {
            Ok(planned) => with_settings(ctx, result.with_topic_id(planned.id.0), &planned),
            Err(_) => result,
        }
    });
    CreateTopicsResponse::default().with_topics(results.await)
}

/// Processes the items with bounded concurrency, and returns the results in order.
pub(super) async fn concurrently<T, F: Future>(
    items: Vec<T>,
    handle: impl FnMut(T) -> F,
) -> Vec<F::Output> {
    futures::stream::iter(items).map(handle).buffered(limits::KAFKA_TOPICS_AT_ONCE).collect().await
}

/// Removes duplicates, and keeps the order. An item that was repeated is paired with an error.
pub(super) fn once_each<T, K: Ord>(
    items: Vec<T>,
    key: impl Fn(&T) -> K,
) -> Vec<(T, ApiResult<()>)> {
    let mut counts: BTreeMap<K, usize> = BTreeMap::new();
    for item in &items {
        *counts.entry(key(item)).or_default() += 1;
    }
    let first = items.into_iter().filter_map(|item| match counts.remove(&key(&item))? {
        1 => Some((item, Ok(()))),
        _ => Some((item, Err(ApiError::invalid("the request names it more than once")))),
    });
    first.collect()
}

/// Adds the topic's settings to its result. The encoder omits fields that a version lacks.
fn with_settings(
    ctx: &RequestContext,
    result: CreatableTopicResult,
    topic: &Planned,
) -> CreatableTopicResult {
    let may = |name| ctx.may(Operation::DescribeConfigs, access::topic(&name));
    let (Ok(true), Ok(local_node)) = (names::topic(&result.name).and_then(may), ctx.local_node())
    else {
        return result.with_topic_config_error_code(ResponseError::TopicAuthorizationFailed.code());
    };
    let metadata = local_node.metadata();
    let entries = settings::of_topic(&topic.config, topic.replication_factor, metadata.settings());
    result
        .with_num_partitions(i32::try_from(topic.partitions).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(topic.replication_factor).unwrap_or(i16::MAX))
        .with_configs(Some(entries.into_iter().map(Entry::created).collect()))
}

fn new_topic(ctx: &RequestContext, topic: &CreatableTopic) -> ApiResult<NewTopic> {
    let lists = assigned(topic)?;
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let (partitions, replicas) = match (topic.num_partitions, i32::from(topic.replication_factor)) {
        given if lists.is_empty() => given,
        (DEFAULT, DEFAULT) => (count(lists.len()), count(lists[0].len().max(1))),
        _ => return Err(ApiError::invalid("with assignments, partitions and replicas must be -1")),
    };
    // A negative count becomes 0, which is rejected with a message that gives the valid range.
    let partitions = (partitions != DEFAULT).then(|| u32::try_from(partitions).unwrap_or(0));
    let replicas = match replicas {
        DEFAULT => 0,
        0 => return Err(ApiError::new(ErrorCode::InvalidReplication, "-1 is the default, not 0")),
        // A cluster of two nodes can't hold three replicas, so it keeps two.
        2 if nodes(ctx) == 2 => 2,
        // Round up to an odd number: an even number of voters tolerates no more failures than one
        // voter fewer. A client that wants two copies gets them as a majority of three.
        number => u32::try_from(number).unwrap_or(u32::MAX) | 1,
    };
    let given = topic.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    let edits = configs::of_new_topic(given)?;
    Ok(NewTopic::new(&topic.name, partitions, replicas, edits)?.on_nodes(lists))
}

/// Returns the client's replica assignment, ordered by partition.
fn assigned(topic: &CreatableTopic) -> ApiResult<Vec<Vec<NodeLabel>>> {
    let mut assignments: Vec<_> = topic.assignments.iter().collect();
    assignments.sort_unstable_by_key(|assignment| assignment.partition_index);
    if !(0..).zip(&assignments).all(|(index, assignment)| assignment.partition_index == index) {
        return Err(ApiError::assignment("it must name each partition once, from 0 on"));
    }
    assignments.into_iter().map(|assignment| labels(&assignment.broker_ids)).collect()
}

/// Converts broker ids to node labels.
pub(super) fn labels(brokers: &[BrokerId]) -> ApiResult<Vec<NodeLabel>> {
    let label = |id: &BrokerId| match u64::try_from(id.0) {
        Ok(label) => Ok(NodeLabel(label)),
        Err(_) => Err(ApiError::assignment(&format!("node {} is unknown", id.0))),
    };
    brokers.iter().map(label).collect()
}

/// Counts the nodes that may hold replicas of a new topic.
fn nodes(ctx: &RequestContext) -> usize {
    let takes = |(_, node): &(_, &NodeRecord)| node.node_state != NodeState::Removing;
    ctx.local_node().map_or(0, |local_node| local_node.metadata().members().filter(takes).count())
}

/// Returns the error code and message of a result, with the codes for topic requests.
pub(super) fn code_and_message<T>(result: &Result<T, ApiError>) -> (i16, Option<StrBytes>) {
    result
        .as_ref()
        .err()
        .map_or((0, None), |error| (kafka_error(error).code(), Some(errors::text(error))))
}

fn kafka_error(error: &ApiError) -> ResponseError {
    match error.code {
        ErrorCode::InvalidArgument if error.message.starts_with("topic:") => {
            ResponseError::InvalidTopicException
        }
        ErrorCode::InvalidArgument if error.message.starts_with("partitions:") => {
            ResponseError::InvalidPartitions
        }
        ErrorCode::InvalidReplication if error.message.starts_with("assignment:") => {
            ResponseError::InvalidReplicaAssignment
        }
        // Only this error makes clients look for the controller again.
        ErrorCode::NotLeader | ErrorCode::LeaderUnknown | ErrorCode::LeadershipLost => {
            ResponseError::NotController
        }
        _ => errors::of(error),
    }
}

/// Kafka's internal topics. sarama requests the first when it finds no coordinator.
const INTERNAL_TOPICS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// Auto-creates a topic, if the cluster's settings allow it.
pub(super) async fn auto_create(ctx: &RequestContext, name: &TopicName) -> Result<(), ApiError> {
    if INTERNAL_TOPICS.contains(&name.as_str()) {
        return Err(ApiError::invalid("topic: Kafka keeps one of this name for itself"));
    }
    if !ctx.local_node()?.metadata().settings().auto_create_topics() {
        return Err(ApiError::unknown_topic(name));
    }
    let request = NewTopic::new(name, None, 0, Vec::new());
    match topics::create(ctx, request).await {
        Ok(topic) => {
            let topic = topic.name.as_str();
            tracing::info!(topic, "made for a Kafka client that asked for it");
            Ok(())
        }
        Err(error) if error.code == ErrorCode::TopicExists => Ok(()),
        Err(error) => Err(error),
    }
}

pub(super) async fn delete(
    ctx: &RequestContext,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    // Clients that don't want to wait for the replicas' removal send 0.
    let timeout_ms = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    let timeout = timeout_ms.map(Duration::from_millis);
    let named = request.topic_names.into_iter().map(|name| (Some(name), Uuid::nil()));
    let either = request.topics.into_iter().map(|topic| (topic.name, topic.topic_id));
    let requested = once_each(named.chain(either).collect(), Clone::clone);
    let by_id = if requested.iter().any(|((name, _), _)| name.is_none()) {
        names_by_id(ctx)
    } else {
        BTreeMap::new()
    };
    let by_id = &by_id;
    let responses = concurrently(requested, |((name, id), is_once)| async move {
        let is_clear = if name.is_some() == id.is_nil() {
            is_once
        } else {
            Err(ApiError::invalid("name a topic by either its name or its id"))
        };
        let name = name.or_else(|| by_id.get(&id).cloned());
        let mut result = DeletableTopicResult::default().with_topic_id(id);
        let (code, message) = match (is_clear, &name) {
            (Ok(()), Some(name)) => {
                let deleted = topics::delete(ctx, names::topic(name), timeout).await;
                code_and_message(&deleted.map(|deleted| result.topic_id = deleted.id.0))
            }
            (Ok(()), None) => (ResponseError::UnknownTopicId.code(), None),
            (refused, _) => code_and_message(&refused),
        };
        result.with_name(name).with_error_code(code).with_error_message(message)
    });
    DeleteTopicsResponse::default().with_responses(responses.await)
}

/// Maps the ids of the topics that the caller may see to their names.
fn names_by_id(ctx: &RequestContext) -> BTreeMap<Uuid, TopicName> {
    let (Ok(local_node), Ok(is_visible)) = (ctx.local_node(), ctx.visibility_filter()) else {
        return BTreeMap::new();
    };
    let metadata = local_node.metadata();
    let seen = metadata.topics().iter().filter(|(name, _)| is_visible(access::topic(name)));
    seen.map(|(name, topic)| (topic.id.0, TopicName(name.to_string().into()))).collect()
}
