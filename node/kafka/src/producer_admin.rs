//! DescribeProducers lists the producers that a partition remembers.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};
use node_core::partition::ProducerSummary;
use tokio::time::Instant;

use super::admin::{ItemError, distinct_partitions, failure, outcome};
use super::errors;
use node_runtime::limits;
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::{RequestContext, names};

/// Any replica describes its own state, as in Kafka. Clients ask the leader by default.
pub(super) async fn describe(
    ctx: &RequestContext,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    // Refresh once, not for each unknown partition. If that fails, the local copy is used.
    if let Ok(local_node) = ctx.local_node() {
        let deadline = Instant::now() + limits::METADATA_FRESH_WITHIN;
        drop(local_node.fresh_metadata(deadline).await);
    }
    let wanted = request.topics.into_iter().map(|topic| (topic.name, topic.partition_indexes));
    let mut topics = Vec::new();
    let mut count = 0;
    for (name, numbers) in distinct_partitions(wanted) {
        let topic = readable(ctx, &name);
        let mut partitions = Vec::new();
        for number in numbers {
            let found = match &topic {
                Ok(_) if count >= limits::KAFKA_PRODUCERS_DESCRIBED_MAX => {
                    Err(failure(ResponseError::InvalidRequest, "ask for fewer partitions"))
                }
                Ok(topic) => producers(ctx, topic, number).await,
                Err(failure) => Err(failure.clone()),
            };
            let states = found.clone().unwrap_or_default();
            count += states.len();
            let (code, message) = outcome(found);
            let response = PartitionResponse::default().with_partition_index(number);
            let response = response.with_error_code(code).with_error_message(message);
            partitions.push(response.with_active_producers(states));
        }
        topics.push(TopicResponse::default().with_name(name).with_partitions(partitions));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

fn readable(ctx: &RequestContext, name: &str) -> Result<node_core::ids::TopicName, ItemError> {
    let invalid = |_| failure(ResponseError::InvalidTopicException, "no topic can have this name");
    let name = names::topic(name).map_err(invalid)?;
    let denied = |error: ApiError| failure(errors::of(&error), "it needs read on the topic");
    ctx.allow(Operation::Read, access::topic(&name)).map_err(denied)?;
    Ok(name)
}

async fn producers(
    ctx: &RequestContext,
    topic: &node_core::ids::TopicName,
    number: i32,
) -> Result<Vec<ProducerState>, ItemError> {
    let local_node =
        ctx.local_node().map_err(|error| (errors::of(&error), errors::text(&error)))?;
    let group = u32::try_from(number)
        .ok()
        .and_then(|number| local_node.metadata().partition_group(topic, number));
    let group =
        group.ok_or(failure(ResponseError::UnknownTopicOrPartition, "no such partition"))?;
    let partition = local_node.open_replica(group);
    let partition =
        partition.ok_or(failure(ResponseError::NotLeaderOrFollower, "no replica here"))?;
    let producers = partition.producers(ctx).await.map_err(|error| {
        tracing::error!(%topic, number, %error, "the producers of a partition can't be read");
        failure(ResponseError::KafkaStorageError, "its producers can't be read; see the node's log")
    })?;
    let open_from = |id| partition.open_transaction(id).and_then(|(_, offset)| offset);
    Ok(producers.iter().map(|producer| state(producer, open_from(producer.id))).collect())
}

fn state(producer: &ProducerSummary, open_from: Option<u64>) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(i64::try_from(producer.id.0).unwrap_or(-1)))
        .with_producer_epoch(producer.epoch.0.into())
        .with_last_sequence(i32::try_from(producer.sequence_last).unwrap_or(-1))
        .with_last_timestamp(i64::try_from(producer.last_use.ms()).unwrap_or(-1))
        .with_coordinator_epoch(-1)
        .with_current_txn_start_offset(open_from.map_or(-1, u64::cast_signed))
}
