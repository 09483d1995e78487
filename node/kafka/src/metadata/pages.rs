//! DescribeTopicPartitions: the same information as Metadata, ordered by name and paginated.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition as Partition,
    DescribeTopicPartitionsResponseTopic as Topic,
};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use node_core::access::SYSTEM_TOPIC_IDS;

use super::{by_name, newest, partition, visible};
use crate::authorized;
use crate::epochs::Epochs;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::access;

/// Returns one page, or `None` if this node can't serve it now: the response has no top-level
/// error.
pub(crate) async fn describe(
    ctx: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> Option<DescribeTopicPartitionsResponse> {
    let local_node = ctx.local_node().ok()?;
    let is_visible = ctx.visibility_filter().ok()?;
    let metadata = newest(&local_node).await;
    let mut names = BTreeSet::from_iter(request.topics.into_iter().map(|topic| topic.name));
    let cursor = request.cursor.unwrap_or_default();
    let response = DescribeTopicPartitionsResponse::default();
    let Ok(cursor_number) = usize::try_from(cursor.partition_index) else {
        let topics = names.into_iter().map(|name| refused(name, ResponseError::InvalidRequest));
        return Some(response.with_topics(topics.collect()));
    };
    if names.is_empty() {
        let seen = metadata.topics().keys().filter(|name| is_visible(access::topic(name)));
        names.extend(seen.map(|name| TopicName(StrBytes::from_string(name.to_string()))));
    }
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
    let mut remaining = limit.clamp(1, limits::KAFKA_PAGE_PARTITIONS_MAX);
    let mut topics = Vec::new();
    let mut next = None;
    for name in names.split_off(&cursor.topic_name) {
        if remaining == 0 {
            next = Some(Cursor::default().with_topic_name(name));
            break;
        }
        let (valid, topic) = match visible(ctx, Some(&name), by_name(&metadata, &name)) {
            Ok(found) => found,
            Err(error) => {
                topics.push(refused(name, error));
                continue;
            }
        };
        let first = if name == cursor.topic_name { cursor_number } else { 0 };
        let mut rest = (0..).zip(&topic.partitions).skip(first);
        let partitions = Vec::from_iter(rest.by_ref().take(remaining).map(|(number, group)| {
            described(partition(
                &local_node,
                &metadata,
                Epochs::of(topic),
                number,
                *group,
                ctx.listener,
            ))
        }));
        remaining -= partitions.len();
        let described = Topic::default()
            .with_name(Some(name.clone()))
            .with_topic_id(topic.id.0)
            .with_is_internal(SYSTEM_TOPIC_IDS.contains(&topic.id))
            .with_topic_authorized_operations(authorized::operations(
                ctx,
                true,
                access::topic(valid),
            ));
        topics.push(described.with_partitions(partitions));
        if let Some((number, _)) = rest.next() {
            next = Some(Cursor::default().with_topic_name(name).with_partition_index(number));
            break;
        }
    }
    Some(response.with_topics(topics).with_next_cursor(next))
}

fn refused(name: TopicName, error: ResponseError) -> Topic {
    Topic::default().with_name(Some(name)).with_error_code(error.code())
}

fn described(partition: MetadataResponsePartition) -> Partition {
    Partition::default()
        .with_partition_index(partition.partition_index)
        .with_leader_id(partition.leader_id)
        .with_leader_epoch(partition.leader_epoch)
        .with_replica_nodes(partition.replica_nodes)
        .with_isr_nodes(partition.isr_nodes)
        .with_offline_replicas(partition.offline_replicas)
        // Raft needs no eligible leader replicas. Java's client does not accept null here.
        .with_eligible_leader_replicas(Some(Vec::new()))
        .with_last_known_elr(Some(Vec::new()))
}
