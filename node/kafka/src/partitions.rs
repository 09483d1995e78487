//! CreatePartitions adds partitions to topics, and DeleteRecords trims partitions.

use std::collections::BTreeMap;

use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, DeleteRecordsRequest, DeleteRecordsResponse,
    TopicName,
};

use super::{errors, topics};
use node_service::error::ApiError;
use node_service::topics::{MorePartitions, check_growth, grow};
use node_service::trim::{Trim, trim};
use node_service::{ApiResult, RequestContext, names};

/// Stands for the high watermark.
const ALL_RECORDS: i64 = -1;

pub(super) async fn create(
    ctx: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let validate_only = request.validate_only;
    let requested = topics::once_each(request.topics, |topic| topic.name.clone());
    let results = topics::concurrently(requested, |(topic, is_once)| async move {
        let grown = match is_once {
            Ok(()) => create_in(ctx, &topic, validate_only).await,
            refused => refused,
        };
        let (code, message) = topics::code_and_message(&grown);
        let result = CreatePartitionsTopicResult::default().with_name(topic.name);
        result.with_error_code(code).with_error_message(message)
    });
    CreatePartitionsResponse::default().with_results(results.await)
}

async fn create_in(
    ctx: &RequestContext,
    topic: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), ApiError> {
    let growth = check_growth(ctx, more(topic)).await?;
    // Kafka rejects a request that changes nothing.
    if i32::try_from(growth.partitions_now) == Ok(topic.count) {
        let count = topic.count;
        return Err(ApiError::invalid(format!("partitions: the topic has {count} already")));
    }
    if !validate_only {
        grow(ctx, growth).await?;
    }
    Ok(())
}

fn more(topic: &CreatePartitionsTopic) -> ApiResult<MorePartitions> {
    let nodes =
        topic.assignments.iter().flatten().map(|assignment| topics::labels(&assignment.broker_ids));
    let nodes = nodes.collect::<ApiResult<Vec<_>>>()?;
    // A negative count becomes 0, which is rejected as fewer than the topic has.
    Ok(MorePartitions::new(&topic.name, u32::try_from(topic.count).unwrap_or(0))?.on_nodes(nodes))
}

/// DeleteRecords. Clients send it to the partitions' leaders.
pub(super) async fn delete_records(
    ctx: &RequestContext,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    // Of a partition that is named several times the last offset counts, as in Kafka.
    let mut wanted: BTreeMap<TopicName, BTreeMap<i32, DeleteRecordsPartition>> = BTreeMap::new();
    for topic in request.topics {
        let partitions =
            topic.partitions.into_iter().map(|partition| (partition.partition_index, partition));
        wanted.entry(topic.name).or_default().extend(partitions);
    }
    let topics = wanted.into_iter().map(async |(name, partitions)| {
        let name = &name;
        let partitions = partitions.into_values().map(async |requested| {
            let result = DeleteRecordsPartitionResult::default()
                .with_partition_index(requested.partition_index);
            match delete_first(ctx, name, &requested).await {
                Ok(log_start) => {
                    result.with_low_watermark(i64::try_from(log_start).unwrap_or(i64::MAX))
                }
                Err(error) => result.with_low_watermark(-1).with_error_code(error.code()),
            }
        });
        let partitions = join_all(partitions).await;
        DeleteRecordsTopicResult::default().with_name(name.clone()).with_partitions(partitions)
    });
    DeleteRecordsResponse::default().with_topics(join_all(topics).await)
}

async fn delete_first(
    ctx: &RequestContext,
    topic: &TopicName,
    requested: &DeleteRecordsPartition,
) -> Result<u64, ResponseError> {
    let before = match requested.offset {
        ALL_RECORDS => None,
        offset => Some(u64::try_from(offset).map_err(|_| ResponseError::OffsetOutOfRange)?),
    };
    let number = u32::try_from(requested.partition_index).unwrap_or(u32::MAX);
    let partition = names::partition(topic, number);
    let deleted = trim(ctx, partition.map(|partition| Trim { partition, before })).await;
    deleted.map_err(|error| errors::of(&error))
}
