//! Dispatches the requests of admin tools, and has the error type that their handlers share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::api::{Answering, NotARequest, Request, hang_up};
use super::{
    acls, configs, groups, log_dirs, metadata, nodes, producer_admin, quorum, quotas,
    reassignments, users,
};
use node_service::RequestContext;

/// The error code and message for one item of a request.
pub(super) type Failure = (ResponseError, StrBytes);

/// Decodes an admin request and returns the future of its response. Passes other requests on.
pub(super) fn take(ctx: Arc<RequestContext>, request: Request) -> Result<Answering, NotARequest> {
    Ok(match request.what.key {
        ApiKey::DescribeConfigs => {
            let describe = request.decode()?;
            async move { request.answer(&configs::describe(&ctx, describe).await) }.boxed()
        }
        ApiKey::IncrementalAlterConfigs => {
            let alter = request.decode()?;
            async move { request.answer(&configs::alter(&ctx, alter).await) }.boxed()
        }
        ApiKey::AlterConfigs => {
            let replace = request.decode()?;
            async move { request.answer(&configs::replace(&ctx, replace).await) }.boxed()
        }
        ApiKey::ListConfigResources => {
            let list = request.decode()?;
            async move { request.answer(&configs::list(&ctx, list, request.version).await) }.boxed()
        }
        ApiKey::DescribeLogDirs => {
            let describe = request.decode()?;
            async move { request.answer(&log_dirs::describe(&ctx, describe)) }.boxed()
        }
        ApiKey::DescribeCluster => {
            let describe = request.decode()?;
            async move { request.answer(&nodes::describe(&ctx, &describe)) }.boxed()
        }
        ApiKey::DescribeAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::describe(&ctx, asked).await) }.boxed()
        }
        ApiKey::CreateAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::create(&ctx, asked).await) }.boxed()
        }
        ApiKey::DeleteAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::delete(&ctx, asked).await) }.boxed()
        }
        ApiKey::DescribeUserScramCredentials => {
            let asked = request.decode()?;
            async move { request.answer(&users::describe(&ctx, asked).await) }.boxed()
        }
        ApiKey::AlterUserScramCredentials => {
            let asked = request.decode()?;
            async move { request.answer(&users::alter(&ctx, asked).await) }.boxed()
        }
        ApiKey::DescribeClientQuotas => {
            let asked = request.decode()?;
            async move { request.answer(&quotas::describe(&ctx, asked).await) }.boxed()
        }
        ApiKey::AlterClientQuotas => {
            let asked = request.decode()?;
            async move { request.answer(&quotas::alter(&ctx, asked).await) }.boxed()
        }
        _ => return take_about_partitions(ctx, request),
    })
}

/// Like [`take`], for requests about the leaders, replicas and producers of partitions.
fn take_about_partitions(
    ctx: Arc<RequestContext>,
    request: Request,
) -> Result<Answering, NotARequest> {
    let version = request.version;
    Ok(match request.what.key {
        ApiKey::ElectLeaders => {
            let asked = request.decode()?;
            async move { request.answer(&reassignments::elect(&ctx, asked, version).await) }.boxed()
        }
        ApiKey::AlterPartitionReassignments => {
            let asked = request.decode()?;
            async move { request.answer(&reassignments::alter(&ctx, asked).await) }.boxed()
        }
        ApiKey::ListPartitionReassignments => {
            let asked = request.decode()?;
            async move { request.answer(&reassignments::list(&ctx, asked).await) }.boxed()
        }
        ApiKey::DescribeQuorum => {
            let asked = request.decode()?;
            async move { request.answer(&quorum::describe(&ctx, asked, version).await) }.boxed()
        }
        ApiKey::DescribeProducers => {
            let asked = request.decode()?;
            async move { request.answer(&producer_admin::describe(&ctx, asked).await) }.boxed()
        }
        ApiKey::ListTransactions => {
            let asked = request.decode()?;
            async move { request.answer(&producer_admin::list_transactions(asked)) }.boxed()
        }
        ApiKey::DescribeTopicPartitions => {
            let asked = request.decode()?;
            async move {
                let page = metadata::pages::describe(&ctx, asked).await;
                page.map_or_else(|| Some(hang_up()), |page| request.answer(&page))
            }
            .boxed()
        }
        _ => return groups::take(ctx, request),
    })
}

pub(super) fn failure(error: ResponseError, message: &'static str) -> Failure {
    (error, StrBytes::from_static_str(message))
}

/// Returns the error code and message of a result.
pub(super) fn outcome<T>(result: Result<T, Failure>) -> (i16, Option<StrBytes>) {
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
