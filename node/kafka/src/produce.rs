//! Produce. Each batch is queued on its partition before the next request is read, and the results
//! are awaited concurrently. A batch is acknowledged only once a majority has synced it, whatever
//! `acks` says.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TopicName};
use node_core::zoo::{self, Bug};

use super::api::{PendingResponse, Request, RequestError};
use super::errors;
use node_runtime::limits;
use node_service::access::{self, Meter};
use node_service::append::{Append, AppendRequest, Appended, PendingAppend};
use node_service::error::{ApiError, Detail};
use node_service::names::{self, TopicPartition};
use node_service::transactions::TransactionalWrite;
use node_service::{ApiResult, RequestContext};

/// One partition's batch, queued or failed.
struct Sent {
    number: i32,
    /// The partition whose log start offset is reported. `None` if the request itself is invalid.
    partition: Option<TopicPartition>,
    appending: Result<PendingAppend, ProduceError>,
}

/// The reason why a batch was not appended.
struct ProduceError {
    error: ResponseError,
    api_error: Option<ApiError>,
}

pub(super) async fn handle(
    ctx: Arc<RequestContext>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    let produce: ProduceRequest = request.decode()?;
    let id = produce.transactional_id.as_ref().filter(|id| !id.is_empty());
    let id = id.map(|id| names::transactional_id(id)).transpose()?;
    let write = id.map(|id| TransactionalWrite { id, enlists: request.version >= 12 });
    let refused = check(&produce);
    let min = limits::KAFKA_APPEND_WITHIN_MIN;
    let within = Duration::from_millis(u64::try_from(produce.timeout_ms).unwrap_or(0)).max(min);
    let appends = AppendRequest::of_kafka(write);
    // Queue concurrently, so that looking for one partition's leader delays no other.
    let topics = produce.topic_data.into_iter().map(async |topic| {
        let sent = topic.partition_data.into_iter().map(async |data| {
            let number = data.index;
            let partition =
                names::partition(&topic.name, u32::try_from(number).unwrap_or(u32::MAX));
            let mut batches = quipu_batch::split(data.records.clone().unwrap_or_default());
            let is_one_batch = matches!((batches.next(), batches.next()), (Some(Ok(_)), None));
            let appending = match refused {
                Some(error) => Err(ProduceError { error, api_error: None }),
                None => append(&ctx, &appends, partition.clone(), data.records, within).await,
            };
            let partition = partition.ok().filter(|_| is_one_batch && refused.is_none());
            Sent { number, partition, appending }
        });
        let sent = join_all(sent).await;
        (topic.name, sent)
    });
    let topics = join_all(topics).await;
    if produce.acks == 0 {
        // There is no response. As in Kafka, an error closes the connection, which makes the
        // producer look for the leader.
        let mut sent = topics.iter().flat_map(|(_, sent)| sent);
        if let Some(failure) = sent.find_map(|sent| sent.appending.as_ref().err()) {
            return Err(RequestError::FailedWithoutAcks { error: failure.error });
        }
        return Ok(futures::future::ready(None).boxed());
    }
    Ok(async move {
        let mut responses =
            join_all(topics.into_iter().map(|topic| answer_topic(&ctx, topic))).await;
        for response in responses.iter_mut().flat_map(|topic| &mut topic.partition_responses) {
            // Older clients lack this error. After the other they abort and renew their epoch.
            if request.version < 11
                && response.error_code == ResponseError::TransactionAbortable.code()
            {
                response.error_code = ResponseError::UnknownProducerId.code();
            }
        }
        let throttle_ms = super::session::throttle_ms(&ctx, Meter::BytesIn);
        request.respond(
            &ProduceResponse::default()
                .with_throttle_time_ms(throttle_ms)
                .with_responses(responses),
        )
    }
    .boxed())
}

/// Returns the error that applies to the whole request, if any.
fn check(produce: &ProduceRequest) -> Option<ResponseError> {
    (!(-1..=1).contains(&produce.acks)).then_some(ResponseError::InvalidRequiredAcks)
}

async fn append(
    ctx: &RequestContext,
    appends: &AppendRequest,
    partition: ApiResult<TopicPartition>,
    records: Option<Bytes>,
    within: Duration,
) -> Result<PendingAppend, ProduceError> {
    let batch = records.unwrap_or_default();
    let expect_end_offset = None;
    let expect_versions = Vec::new();
    let request = partition.map(|partition| Append {
        partition,
        batch,
        expect_end_offset,
        expect_versions,
        within,
    });
    appends.enqueue(ctx, request).await.map_err(ProduceError::from)
}

async fn answer_topic(
    ctx: &RequestContext,
    (name, sent): (TopicName, Vec<Sent>),
) -> TopicProduceResponse {
    let partitions = join_all(sent.into_iter().map(|sent| answer(ctx, sent))).await;
    TopicProduceResponse::default().with_name(name).with_partition_responses(partitions)
}

async fn answer(ctx: &RequestContext, sent: Sent) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default()
        .with_index(sent.number)
        .with_base_offset(-1)
        .with_log_append_time_ms(-1)
        .with_log_start_offset(sent.partition.map_or(-1, |partition| log_start(ctx, &partition)));
    let is_stamped = sent.appending.as_ref().is_ok_and(|pending| pending.log_append_time);
    let appended = match sent.appending {
        Ok(appending) => match appending.answer().await {
            Ok(appended) if appended.duplicate && zoo::is(Bug::DuplicateOutOfOrder) => {
                let error = ResponseError::OutOfOrderSequenceNumber;
                Err(ProduceError { error, api_error: None })
            }
            result => result.map_err(ProduceError::from),
        },
        Err(failure) => Err(failure),
    };
    let stamped = appended.as_ref().ok().filter(|_| is_stamped);
    let time_ms = stamped.and_then(|appended| i64::try_from(appended.entry_time_ms).ok());
    let response = response.with_log_append_time_ms(time_ms.unwrap_or(-1));
    let failure = match appended {
        Ok(Appended { base_offset: Some(base_offset), .. }) => {
            return response.with_base_offset(i64::try_from(base_offset).unwrap_or(i64::MAX));
        }
        // Some events were duplicates, and Kafka's response can't express non-contiguous offsets.
        Ok(appended) if !appended.repeats.indexes.is_empty() => return response,
        // A retry of a batch so old that its offset is forgotten. Producers treat this error as
        // success.
        Ok(_) => ProduceError { error: ResponseError::DuplicateSequenceNumber, api_error: None },
        Err(failure) => failure,
    };
    let text = failure.api_error.as_ref().map(errors::text);
    let response = match failure.error {
        ResponseError::CorruptMessage | ResponseError::MessageTooLarge => {
            response.with_log_start_offset(-1)
        }
        _ => response,
    };
    response
        .with_error_code(failure.error.code())
        .with_error_message(text)
        .with_record_errors(failure.api_error.as_ref().map(record_errors).unwrap_or_default())
}

/// Lists the invalid records. Only the first gets the message, to keep the response small.
fn record_errors(api_error: &ApiError) -> Vec<BatchIndexAndErrorMessage> {
    let indexes = match &api_error.detail {
        Detail::InvalidRecords(indexes) | Detail::InvalidTimestamps(indexes) => indexes,
        Detail::RecordVersion { record, .. } => std::slice::from_ref(record),
        _ => return Vec::new(),
    };
    let mut text = Some(errors::text(api_error));
    let error = |index: &u32| {
        BatchIndexAndErrorMessage::default()
            .with_batch_index(i32::try_from(*index).unwrap_or(i32::MAX))
            .with_batch_index_error_message(text.take())
    };
    indexes.iter().map(error).collect()
}

/// Returns the log start offset, or -1. An unknown producer uses it to tell whether retention
/// deleted its records.
fn log_start(ctx: &RequestContext, partition: &TopicPartition) -> i64 {
    let found = ctx.local_node().ok().and_then(|local_node| {
        let group = local_node.metadata().partition_group(&partition.topic, partition.number)?;
        i64::try_from(local_node.open_replica(group)?.view().log_start).ok()
    });
    let is_seen =
        ctx.visibility_filter().is_ok_and(|is_visible| is_visible(access::topic(&partition.topic)));
    found.filter(|_| is_seen).unwrap_or(-1)
}

impl From<ApiError> for ProduceError {
    fn from(api_error: ApiError) -> Self {
        Self { error: errors::of_append(&api_error), api_error: Some(api_error) }
    }
}
