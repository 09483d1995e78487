//! Dispatches the requests about consumer groups, and has the code that their handlers share.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, GroupId, ShareGroupHeartbeatResponse, TopicName};
use kafka_protocol::protocol::Encodable;
use node_core::limits::COMMIT_OFFSETS_MAX;
use tokio::time::Instant;

use super::api::{PendingResponse, Request, RequestError, ready};
use super::{classic_protocol, consumer_protocol, errors, group_admin, group_offsets};
use node_runtime::limits;
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::names::TopicPartition;
use node_service::{RequestContext, names};

/// The client id and address of a request's sender, as shown in group descriptions.
pub(super) struct Sender {
    /// The client id.
    pub(super) client: String,
    pub(super) host: String,
}

/// Tracks the size of a response about several groups.
pub(super) struct ResponseSize {
    version: i16,
    bytes: usize,
}

impl ResponseSize {
    pub(super) fn new(version: i16) -> Self {
        Self { version, bytes: 0 }
    }

    /// Fails once the response is full. The error is retriable, so clients request the remaining
    /// groups again.
    pub(super) fn check(&self) -> Result<(), i16> {
        if self.bytes < limits::KAFKA_GROUPS_ANSWER_BYTES_MAX {
            Ok(())
        } else {
            Err(ResponseError::CoordinatorLoadInProgress.code())
        }
    }

    /// Adds the size of one group, and yields to other tasks now and then.
    pub(super) async fn add(&mut self, group: &(impl Encodable + Sync)) {
        self.bytes += group.compute_size(self.version).unwrap_or(0);
        tokio::task::coop::consume_budget().await;
    }
}

impl Request {
    fn sender(&self) -> Sender {
        let client = String::from_utf8_lossy(&self.client).into_owned();
        Sender { client, host: self.host.to_string() }
    }
}

/// Decodes a group request and returns the future of its response. JoinGroup and SyncGroup wait for
/// other members.
pub(super) fn handle(
    ctx: Arc<RequestContext>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    let version = request.version;
    Ok(match request.api.key {
        ApiKey::JoinGroup => {
            let join = request.decode()?;
            let client = request.sender();
            async move {
                let response = classic_protocol::join(&ctx, client, join, version).await;
                request.respond(&response)
            }
            .boxed()
        }
        ApiKey::SyncGroup => {
            let sync = request.decode()?;
            async move { request.respond(&classic_protocol::sync(&ctx, sync, version).await) }
                .boxed()
        }
        ApiKey::Heartbeat => {
            let heartbeat = request.decode()?;
            async move { request.respond(&classic_protocol::heartbeat(&ctx, heartbeat).await) }
                .boxed()
        }
        ApiKey::LeaveGroup => {
            let leave = request.decode()?;
            async move { request.respond(&classic_protocol::leave(&ctx, leave, version).await) }
                .boxed()
        }
        ApiKey::OffsetCommit => {
            let commit = request.decode()?;
            async move { request.respond(&group_offsets::commit(&ctx, commit, Ok(None)).await) }
                .boxed()
        }
        ApiKey::OffsetFetch => {
            let fetch = request.decode()?;
            async move { request.respond(&group_offsets::fetch(&ctx, fetch, version).await) }
                .boxed()
        }
        ApiKey::FindCoordinator => {
            let find = request.decode()?;
            async move {
                let response = group_offsets::find_coordinator(&ctx, find, version).await;
                request.respond(&response)
            }
            .boxed()
        }
        ApiKey::ConsumerGroupHeartbeat => {
            let heartbeat = request.decode()?;
            let client = request.sender();
            async move {
                let response = consumer_protocol::heartbeat(&ctx, client, heartbeat).await;
                request.respond(&response)
            }
            .boxed()
        }
        ApiKey::ConsumerGroupDescribe => {
            let describe = request.decode()?;
            async move {
                let response = consumer_protocol::describe(&ctx, describe, version).await;
                request.respond(&response)
            }
            .boxed()
        }
        ApiKey::DescribeGroups => {
            let describe = request.decode()?;
            async move { request.respond(&group_admin::describe(&ctx, describe, version).await) }
                .boxed()
        }
        ApiKey::ListGroups => {
            let list = request.decode()?;
            async move { request.respond(&group_admin::list(&ctx, &list)) }.boxed()
        }
        ApiKey::DeleteGroups => {
            let delete = request.decode()?;
            async move { request.respond(&group_admin::delete(&ctx, delete).await) }.boxed()
        }
        ApiKey::OffsetDelete => {
            let delete = request.decode()?;
            async move { request.respond(&group_admin::delete_offsets(&ctx, delete).await) }.boxed()
        }
        ApiKey::ShareGroupHeartbeat => ready(request.respond(&no_share_groups())),
        key => return Err(RequestError::Unsupported { key: key as i16, version }),
    })
}

/// Ends a share consumer. librdkafka waits in silence if the request is not advertised.
fn no_share_groups() -> ShareGroupHeartbeatResponse {
    ShareGroupHeartbeatResponse::default()
        .with_error_code(ResponseError::UnsupportedVersion.code())
        .with_error_message(Some("this cluster has no share groups; use a consumer group".into()))
}

/// Returns the error code for a failed group request.
pub(super) fn code_of(error: ApiError) -> i16 {
    errors::of_group(&error.into()).code()
}

/// Removes duplicates, and keeps the order.
pub(super) fn distinct(mut groups: Vec<GroupId>) -> Vec<GroupId> {
    let mut seen = BTreeSet::new();
    groups.retain(|group| seen.insert(group.clone()));
    groups
}

/// Returns each named partition if it exists and the caller may read it, or else its error code.
/// Refreshes the metadata at most once, however many partitions are missing.
pub(super) async fn allowed_partitions(
    ctx: &RequestContext,
    operation: Operation,
    topics: &[(&TopicName, Vec<i32>)],
) -> Result<Vec<Result<TopicPartition, i16>>, ApiError> {
    let local_node = ctx.local_node()?;
    let count: usize = topics.iter().map(|(_, numbers)| numbers.len()).sum();
    if count > COMMIT_OFFSETS_MAX {
        let message = format!("offsets: a request has at most {COMMIT_OFFSETS_MAX}, not {count}");
        return Err(ApiError::invalid(message));
    }
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    let mut partitions = Vec::with_capacity(count);
    for (topic, numbers) in topics {
        let topic = names::topic(topic).map_err(|_| unknown).and_then(|topic| {
            ctx.allow(operation, access::topic(&topic)).map_err(code_of)?;
            Ok(topic)
        });
        partitions.extend(numbers.iter().map(|number| -> Result<TopicPartition, i16> {
            let topic = topic.clone()?;
            Ok(TopicPartition { topic, number: u32::try_from(*number).map_err(|_| unknown)? })
        }));
    }
    let mut metadata = local_node.metadata();
    let mut missing = unknown;
    let is_missing = |partition: &TopicPartition| {
        metadata.partition_group(&partition.topic, partition.number).is_none()
    };
    if partitions.iter().flatten().any(is_missing) {
        match local_node.fresh_metadata(Instant::now() + limits::CALL_WITHIN).await {
            Ok(fresh) => metadata = fresh,
            Err(error) => missing = code_of(error),
        }
    }
    let existing = |partition: TopicPartition| {
        let group = metadata.partition_group(&partition.topic, partition.number);
        group.map(|_| partition).ok_or(missing)
    };
    Ok(partitions.into_iter().map(|partition| partition.and_then(existing)).collect())
}
