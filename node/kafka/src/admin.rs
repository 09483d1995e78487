//! Dispatches the requests of admin tools, and has the error type that their handlers share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::api::{PendingResponse, Request, RequestError, hang_up};
use super::{
    acls, configs, groups, log_dirs, metadata, nodes, producer_admin, quorum, quotas,
    reassignments, users,
};
use node_service::RequestContext;

/// The error code and message for one item of a request.
pub(super) type ItemError = (ResponseError, StrBytes);

/// Decodes an admin request and returns the future of its response. Passes other requests on.
pub(super) fn handle(
    ctx: Arc<RequestContext>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    Ok(match request.api.key {
        ApiKey::DescribeConfigs => {
            let describe = request.decode()?;
            async move { request.respond(&configs::describe(&ctx, describe).await) }.boxed()
        }
        ApiKey::IncrementalAlterConfigs => {
            let alter = request.decode()?;
            async move { request.respond(&configs::alter(&ctx, alter).await) }.boxed()
        }
        ApiKey::AlterConfigs => {
            let replace = request.decode()?;
            async move { request.respond(&configs::replace(&ctx, replace).await) }.boxed()
        }
        ApiKey::ListConfigResources => {
            let list = request.decode()?;
            async move { request.respond(&configs::list(&ctx, list, request.version).await) }
                .boxed()
        }
        ApiKey::DescribeLogDirs => {
            let describe = request.decode()?;
            async move { request.respond(&log_dirs::describe(&ctx, describe)) }.boxed()
        }
        ApiKey::DescribeCluster => {
            let describe = request.decode()?;
            async move { request.respond(&nodes::describe(&ctx, &describe)) }.boxed()
        }
        ApiKey::DescribeAcls => {
            let body = request.decode()?;
            async move { request.respond(&acls::describe(&ctx, body).await) }.boxed()
        }
        ApiKey::CreateAcls => {
            let body = request.decode()?;
            async move { request.respond(&acls::create(&ctx, body).await) }.boxed()
        }
        ApiKey::DeleteAcls => {
            let body = request.decode()?;
            async move { request.respond(&acls::delete(&ctx, body).await) }.boxed()
        }
        ApiKey::DescribeUserScramCredentials => {
            let body = request.decode()?;
            async move { request.respond(&users::describe(&ctx, body).await) }.boxed()
        }
        ApiKey::AlterUserScramCredentials => {
            let body = request.decode()?;
            async move { request.respond(&users::alter(&ctx, body).await) }.boxed()
        }
        ApiKey::DescribeClientQuotas => {
            let body = request.decode()?;
            async move { request.respond(&quotas::describe(&ctx, body).await) }.boxed()
        }
        ApiKey::AlterClientQuotas => {
            let body = request.decode()?;
            async move { request.respond(&quotas::alter(&ctx, body).await) }.boxed()
        }
        _ => return handle_partition_request(ctx, request),
    })
}

/// Like [`handle`], for requests about the leaders, replicas and producers of partitions.
fn handle_partition_request(
    ctx: Arc<RequestContext>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    let version = request.version;
    Ok(match request.api.key {
        ApiKey::ElectLeaders => {
            let body = request.decode()?;
            async move { request.respond(&reassignments::elect(&ctx, body, version).await) }.boxed()
        }
        ApiKey::AlterPartitionReassignments => {
            let body = request.decode()?;
            async move { request.respond(&reassignments::alter(&ctx, body).await) }.boxed()
        }
        ApiKey::ListPartitionReassignments => {
            let body = request.decode()?;
            async move { request.respond(&reassignments::list(&ctx, body).await) }.boxed()
        }
        ApiKey::DescribeQuorum => {
            let body = request.decode()?;
            async move { request.respond(&quorum::describe(&ctx, body, version).await) }.boxed()
        }
        ApiKey::DescribeProducers => {
            let body = request.decode()?;
            async move { request.respond(&producer_admin::describe(&ctx, body).await) }.boxed()
        }
        ApiKey::DescribeTopicPartitions => {
            let body = request.decode()?;
            async move {
                let page = metadata::pages::describe(&ctx, body).await;
                page.map_or_else(|| Some(hang_up()), |page| request.respond(&page))
            }
            .boxed()
        }
        _ => return groups::handle(ctx, request),
    })
}

pub(super) fn failure(error: ResponseError, message: &'static str) -> ItemError {
    (error, StrBytes::from_static_str(message))
}

/// Returns the error code and message of a result.
pub(super) fn outcome<T>(result: Result<T, ItemError>) -> (i16, Option<StrBytes>) {
    result.err().map_or((0, None), |(error, message)| (error.code(), Some(message)))
}

/// Groups the partitions of a request by topic, without duplicates.
pub(super) fn distinct_partitions(
    topics: impl Iterator<Item = (TopicName, Vec<i32>)>,
) -> BTreeMap<TopicName, BTreeSet<i32>> {
    let mut distinct: BTreeMap<TopicName, BTreeSet<i32>> = BTreeMap::new();
    for (name, numbers) in topics {
        distinct.entry(name).or_default().extend(numbers);
    }
    distinct
}
