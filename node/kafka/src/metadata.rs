//! Metadata: the brokers, and the leader and replicas of each partition.

pub(super) mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use node_core::access::SYSTEM_TOPIC_IDS;
use node_core::ids::{GroupId, NodeUuid};
use node_core::metadata::{MetadataState, NodeRecord, TopicRecord};
use tokio::time::Instant;
use uuid::Uuid;

use super::epochs::Epochs;
use super::{authorized, topics};
use node_runtime::limits;
use node_service::access::{self, Operation, Resource};
use node_service::error::ApiError;
use node_service::local::LocalNode;
use node_service::{RequestContext, listeners, names};

/// A topic from the metadata, or an error.
type Found<'a> = Result<(&'a node_core::ids::TopicName, &'a TopicRecord), ResponseError>;

/// Describes the brokers and the requested topics.
pub(super) async fn answer(
    ctx: &RequestContext,
    request: MetadataRequest,
    version: i16,
) -> MetadataResponse {
    let response = MetadataResponse::default().with_controller_id(BrokerId(-1));
    let Ok(local_node) = ctx.local_node() else { return response };
    // In version 0, an empty list means all topics.
    let wanted = request.topics.filter(|topics| version > 0 || !topics.is_empty()).map(distinct);
    let may_create = request.allow_auto_topic_creation;
    let metadata = match &wanted {
        Some(topics) => with_topics(&local_node, topics).await,
        None => newest(&local_node).await,
    };
    let metadata = match &wanted {
        Some(topics) if may_create => with_new(ctx, &local_node, metadata, topics).await,
        _ => metadata,
    };
    let Ok(is_visible) = ctx.visibility_filter() else { return response };
    let found: Vec<_> = match &wanted {
        None => {
            let seen = metadata.topics().iter().filter(|(name, _)| is_visible(access::topic(name)));
            seen.map(Ok).collect()
        }
        Some(topics) => {
            let found = topics.iter().zip(find_all(&metadata, topics));
            let seen = found.map(|(requested, found)| {
                visible(ctx, requested.name.as_ref(), found).map_err(|error| (requested, error))
            });
            seen.collect()
        }
    };
    let describe_topics = || {
        let described = found.iter().map(|found| match *found {
            Ok((name, topic)) => {
                let is_requested = request.include_topic_authorized_operations;
                let operations = authorized::operations(ctx, is_requested, access::topic(name));
                describe(&local_node, &metadata, name, topic, ctx.listener)
                    .with_topic_authorized_operations(operations)
            }
            Err((requested, error)) => MetadataResponseTopic::default()
                .with_error_code(error.code())
                .with_name(requested.name.clone())
                .with_topic_id(requested.topic_id),
        });
        described.collect()
    };
    // Wait briefly for elections: some producers fail a record permanently if its partition has no
    // leader, or one that is not among the brokers.
    let deadline = Instant::now() + limits::KAFKA_LEADERS_WITHIN;
    let (brokers, topics) = loop {
        // List the brokers BEFORE the leaders, so a leader that is found dead in between is not
        // missing from them.
        let brokers = metadata
            .members()
            .filter_map(|(uuid, node)| broker(&local_node, uuid, node, ctx.listener));
        let (brokers, topics): (Vec<_>, Vec<_>) = (brokers.collect(), describe_topics());
        if !topics.iter().any(is_electing) || Instant::now() >= deadline {
            break (brokers, topics);
        }
        let partitions = topics.iter().map(|topic| topic.partitions.len()).sum();
        let pause = limits::for_groups(limits::URGENT_SCAN_PAUSE_PER_GROUP, partitions);
        tokio::time::sleep_until(deadline.min(Instant::now() + limits::KAFKA_LEADERS_POLL + pause))
            .await;
    };
    let is_requested = request.include_cluster_authorized_operations;
    response
        .with_cluster_authorized_operations(authorized::operations(
            ctx,
            is_requested,
            Resource::CLUSTER,
        ))
        .with_brokers(brokers)
        .with_cluster_id(Some(StrBytes::from_string(local_node.cluster_id().to_string())))
        // Every node names itself as the controller, since it forwards what it can't do itself.
        .with_controller_id(broker_id(local_node.label().0))
        .with_topics(without_ids(topics, version))
}

/// Removes duplicates, since a topic's description can be far larger than its name.
fn distinct(mut topics: Vec<MetadataRequestTopic>) -> Vec<MetadataRequestTopic> {
    let mut seen = BTreeSet::new();
    topics.retain_mut(|topic| {
        // Java's admin client sends an empty name beside an id.
        topic.name.take_if(|name| name.is_empty() && !topic.topic_id.is_nil());
        seen.insert(topic.name.clone().ok_or(topic.topic_id))
    });
    topics
}

/// Whether a partition has no leader, but enough live replicas to elect one.
fn is_electing(topic: &MetadataResponseTopic) -> bool {
    topic.partitions.iter().any(|partition| {
        partition.error_code == ResponseError::LeaderNotAvailable.code()
            && 2 * partition.offline_replicas.len() < partition.replica_nodes.len()
    })
}

/// Converts a node label to a broker id. The label of a node that serves Kafka clients always fits.
pub(super) fn broker_id(label: u64) -> BrokerId {
    BrokerId(i32::try_from(label).unwrap_or(-1))
}

/// Describes a node as a broker. Returns `None` if it is dead or lacks this listener.
pub(super) fn broker(
    local_node: &LocalNode,
    uuid: NodeUuid,
    node: &NodeRecord,
    listener: usize,
) -> Option<MetadataResponseBroker> {
    let address = listeners::kafka_address(node, listener)?.to_string();
    if local_node.was_found_dead(uuid) {
        return None;
    }
    let (host, port) = address.rsplit_once(':')?;
    // Clients want IPv6 addresses without their brackets.
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let rack = node.rack.as_ref().map(|rack| StrBytes::from_string(rack.to_string()));
    let broker = MetadataResponseBroker::default().with_node_id(broker_id(node.label.0));
    Some(broker.with_host(host.into()).with_port(port.parse().ok()?).with_rack(rack))
}

/// Returns up-to-date metadata, or the local copy if it can't be refreshed.
async fn newest(local_node: &LocalNode) -> Arc<MetadataState> {
    let deadline = Instant::now() + limits::METADATA_FRESH_WITHIN;
    local_node.fresh_metadata(deadline).await.unwrap_or_else(|_| local_node.metadata())
}

/// Returns the local metadata if it has all these topics, and otherwise refreshes it.
async fn with_topics(
    local_node: &LocalNode,
    topics: &[MetadataRequestTopic],
) -> Arc<MetadataState> {
    let metadata = local_node.metadata();
    let has_all = find_all(&metadata, topics).iter().all(Result::is_ok);
    if has_all { metadata } else { newest(local_node).await }
}

/// Auto-creates the topics that don't exist, and returns the metadata afterwards.
async fn with_new(
    ctx: &RequestContext,
    local_node: &LocalNode,
    metadata: Arc<MetadataState>,
    topics: &[MetadataRequestTopic],
) -> Arc<MetadataState> {
    let mut any = false;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    for name in topics.iter().filter_map(|topic| topic.name.as_ref()) {
        let unknown = Err(ResponseError::UnknownTopicOrPartition);
        // Stop at the deadline: without a metadata leader, each attempt takes long.
        let is_late = Instant::now() >= deadline;
        if !is_late && by_name(&metadata, name).map(drop) == unknown {
            any = true;
            if let Err(error) = topics::auto_create(ctx, name).await {
                tracing::debug!(message = error.message, "a topic was not made");
            }
        }
    }
    if any { local_node.metadata() } else { metadata }
}

/// Looks up each topic by its name, or by its id if the request has no name.
fn find_all<'a>(metadata: &'a MetadataState, topics: &[MetadataRequestTopic]) -> Vec<Found<'a>> {
    let mut by_id = BTreeMap::new();
    if topics.iter().any(|topic| topic.name.is_none()) {
        by_id.extend(metadata.topics().iter().map(|(name, topic)| (topic.id.0, (name, topic))));
    }
    let found = topics.iter().map(|topic| match &topic.name {
        Some(name) => by_name(metadata, name),
        None => by_id.get(&topic.topic_id).copied().ok_or(ResponseError::UnknownTopicId),
    });
    found.collect()
}

fn by_name<'a>(metadata: &'a MetadataState, name: &TopicName) -> Found<'a> {
    let name = names::topic(name).map_err(|_| ResponseError::InvalidTopicException)?;
    metadata.topics().get_key_value(&name).ok_or(ResponseError::UnknownTopicOrPartition)
}

/// Passes the result of a lookup through if the caller may describe the topic.
fn visible<'a>(ctx: &RequestContext, name: Option<&TopicName>, known: Found<'a>) -> Found<'a> {
    // The response is the same whether a hidden topic exists or not.
    let named = known.ok().map(|(name, _)| name.clone()).or_else(|| names::topic(name?).ok());
    let allowed =
        named.map_or(Ok(()), |topic| ctx.allow(Operation::Describe, access::topic(&topic)));
    let refused = |error: ApiError| {
        if error.retriable() {
            ResponseError::LeaderNotAvailable
        } else {
            ResponseError::TopicAuthorizationFailed
        }
    };
    allowed.map_err(refused).and(known)
}

fn describe(
    local_node: &LocalNode,
    metadata: &MetadataState,
    name: &node_core::ids::TopicName,
    topic: &TopicRecord,
    listener: usize,
) -> MetadataResponseTopic {
    let epochs = Epochs::of(topic);
    let partitions = (0..).zip(&topic.partitions);
    let partitions = partitions
        .map(|(index, group)| partition(local_node, metadata, epochs, index, *group, listener));
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(StrBytes::from_string(name.to_string()))))
        .with_is_internal(SYSTEM_TOPIC_IDS.contains(&topic.id))
        .with_topic_id(topic.id.0)
        .with_partitions(partitions.collect())
}

fn partition(
    local_node: &LocalNode,
    metadata: &MetadataState,
    epochs: Epochs,
    index: i32,
    group: GroupId,
    listener: usize,
) -> MetadataResponsePartition {
    let mut response = MetadataResponsePartition::default()
        .with_partition_index(index)
        .with_leader_id(BrokerId(-1));
    let leader = local_node.live_leader_of(group);
    // As in Kafka, a replica that is being moved away is listed until it is gone.
    let record = metadata.groups().get(&group);
    for replica in record.iter().flat_map(|record| record.replicas.iter().chain(&record.retiring)) {
        let Some(node) = metadata.nodes().get(&replica.node) else { continue };
        let id = broker_id(node.label.0);
        // A lost replica has the label of the one that replaces it.
        if response.replica_nodes.contains(&id) {
            continue;
        }
        response.replica_nodes.push(id);
        let leads = leader.is_some_and(|(leader, _)| leader.replica == replica.id);
        if leads || local_node.is_in_sync(group, *replica) {
            response.isr_nodes.push(id);
        } else if local_node.was_found_dead(replica.node) {
            response.offline_replicas.push(id);
        }
    }
    let Some((leader, term)) = leader else {
        return response.with_error_code(ResponseError::LeaderNotAvailable.code());
    };
    let node = metadata.nodes().get(&leader.node);
    match node.filter(|node| listeners::kafka_address(node, listener).is_some()) {
        Some(node) => {
            response.with_leader_id(broker_id(node.label.0)).with_leader_epoch(epochs.epoch(term))
        }
        None => response.with_error_code(ResponseError::ListenerNotFound.code()),
    }
}

/// Clears the topic ids for versions that lack the field.
fn without_ids(mut topics: Vec<MetadataResponseTopic>, version: i16) -> Vec<MetadataResponseTopic> {
    if version < 10 {
        topics.iter_mut().for_each(|topic| topic.topic_id = Uuid::nil());
    }
    topics
}
