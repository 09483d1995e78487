//! Requests of tools that administer a cluster, and the files that answer them.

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
use crate::service::Door;

/// Why a part of a request has failed.
pub(super) type Failure = (ResponseError, StrBytes);

/// Takes a request in.
pub(super) fn take(door: Arc<Door>, request: Request) -> Result<Answering, NotARequest> {
    Ok(match request.what.key {
        ApiKey::DescribeConfigs => {
            let describe = request.decode()?;
            async move { request.answer(&configs::describe(&door, describe).await) }.boxed()
        }
        ApiKey::IncrementalAlterConfigs => {
            let alter = request.decode()?;
            async move { request.answer(&configs::alter(&door, alter).await) }.boxed()
        }
        ApiKey::AlterConfigs => {
            let replace = request.decode()?;
            async move { request.answer(&configs::replace(&door, replace).await) }.boxed()
        }
        ApiKey::ListConfigResources => {
            let list = request.decode()?;
            async move { request.answer(&configs::list(&door, list, request.version).await) }
                .boxed()
        }
        ApiKey::DescribeLogDirs => {
            let describe = request.decode()?;
            async move { request.answer(&log_dirs::describe(&door, describe)) }.boxed()
        }
        ApiKey::DescribeCluster => {
            let describe = request.decode()?;
            async move { request.answer(&nodes::describe(&door, &describe)) }.boxed()
        }
        ApiKey::DescribeAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::describe(&door, asked).await) }.boxed()
        }
        ApiKey::CreateAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::create(&door, asked).await) }.boxed()
        }
        ApiKey::DeleteAcls => {
            let asked = request.decode()?;
            async move { request.answer(&acls::delete(&door, asked).await) }.boxed()
        }
        ApiKey::DescribeUserScramCredentials => {
            let asked = request.decode()?;
            async move { request.answer(&users::describe(&door, asked).await) }.boxed()
        }
        ApiKey::AlterUserScramCredentials => {
            let asked = request.decode()?;
            async move { request.answer(&users::alter(&door, asked).await) }.boxed()
        }
        ApiKey::DescribeClientQuotas => {
            let asked = request.decode()?;
            async move { request.answer(&quotas::describe(&door, asked).await) }.boxed()
        }
        ApiKey::AlterClientQuotas => {
            let asked = request.decode()?;
            async move { request.answer(&quotas::alter(&door, asked).await) }.boxed()
        }
        _ => return take_about_partitions(door, request),
    })
}

/// The same for requests about the leaders, replicas and producers of partitions.
fn take_about_partitions(door: Arc<Door>, request: Request) -> Result<Answering, NotARequest> {
    let version = request.version;
    Ok(match request.what.key {
        ApiKey::ElectLeaders => {
            let asked = request.decode()?;
            async move { request.answer(&reassignments::elect(&door, asked, version).await) }
                .boxed()
        }
        ApiKey::AlterPartitionReassignments => {
            let asked = request.decode()?;
            async move { request.answer(&reassignments::alter(&door, asked).await) }.boxed()
        }
        ApiKey::ListPartitionReassignments => {
            let asked = request.decode()?;
            async move { request.answer(&reassignments::list(&door, asked).await) }.boxed()
        }
        ApiKey::DescribeQuorum => {
            let asked = request.decode()?;
            async move { request.answer(&quorum::describe(&door, asked, version).await) }.boxed()
        }
        ApiKey::DescribeProducers => {
            let asked = request.decode()?;
            async move { request.answer(&producer_admin::describe(&door, asked).await) }.boxed()
        }
        ApiKey::ListTransactions => {
            let asked = request.decode()?;
            async move { request.answer(&producer_admin::list_transactions(asked)) }.boxed()
        }
        ApiKey::DescribeTopicPartitions => {
            let asked = request.decode()?;
            async move {
                let page = metadata::pages::describe(&door, asked).await;
                page.map_or_else(|| Some(hang_up()), |page| request.answer(&page))
            }
            .boxed()
        }
        _ => return groups::take(door, request),
    })
}

pub(super) fn failure(error: ResponseError, message: &'static str) -> Failure {
    (error, StrBytes::from_static_str(message))
}

/// The code and the message that an answer has for a result.
pub(super) fn outcome<T>(result: Result<T, Failure>) -> (i16, Option<StrBytes>) {
    result.err().map_or((0, None), |(error, message)| (error.code(), Some(message)))
}

/// The partitions that a request names, each once.
pub(super) fn distinct_partitions(
    topics: impl Iterator<Item = (TopicName, Vec<i32>)>,
) -> BTreeMap<TopicName, BTreeSet<i32>> {
    let mut distinct: BTreeMap<TopicName, BTreeSet<i32>> = BTreeMap::new();
    for (name, numbers) in topics {
        distinct.entry(name).or_default().extend(numbers);
    }
    distinct
}
