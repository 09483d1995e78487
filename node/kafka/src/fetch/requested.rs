//! Resolves the partitions of a Fetch request: removes duplicates and maps topic ids to names.
//!
//! The metadata is refreshed for the whole request, not for each unknown partition.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use node_core::ids::TopicName;
use node_core::metadata::MetadataState;
use tokio::time::Instant;
use uuid::Uuid;

use crate::errors;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::access::{self, Operation};
use node_service::local::LocalNode;
use node_service::names::{self, TopicPartition};
use node_service::read::Isolation;

/// The requested topics and partitions, in request order.
#[derive(Default)]
pub(super) struct RequestedPartitions {
    /// The topics of the response, still without their partitions.
    topics: Vec<FetchableTopicResponse>,
    /// Each partition with its index into `topics`. Of duplicates the last one counts, as in Kafka.
    pub(super) partitions: Vec<(usize, FetchPartition, Result<TopicPartition, ResponseError>)>,
}

impl RequestedPartitions {
    pub(super) async fn of(ctx: &RequestContext, topics: Vec<FetchTopic>, version: i16) -> Self {
        let local_node = ctx.local_node().map_err(|api_error| errors::of_read(&api_error));
        let by_id = match &local_node {
            Ok(local_node) if version >= 13 => names_by_id(local_node, &topics).await,
            _ => BTreeMap::new(),
        };
        let mut targets = Self::default();
        let mut topic_at = BTreeMap::new();
        let mut partition_at = BTreeMap::new();
        for FetchTopic { topic, topic_id, partitions, .. } in topics {
            let name = match (&local_node, version) {
                (Err(error), _) => Err(*error),
                (_, 13..) => {
                    by_id.get(&topic_id).cloned().flatten().ok_or(ResponseError::UnknownTopicId)
                }
                _ => names::topic(&topic).map_err(|_| ResponseError::UnknownTopicOrPartition),
            };
            let position = *topic_at.entry((topic.clone(), topic_id)).or_insert_with(|| {
                let response = FetchableTopicResponse::default();
                targets.topics.push(response.with_topic(topic).with_topic_id(topic_id));
                targets.topics.len() - 1
            });
            for requested in partitions {
                let next = targets.partitions.len();
                let at = *partition_at.entry((position, requested.partition)).or_insert(next);
                let number = u32::try_from(requested.partition).unwrap_or(u32::MAX);
                let name = name.clone().map(|topic| TopicPartition { topic, number });
                match targets.partitions.get_mut(at) {
                    Some((_, earlier, _)) => *earlier = requested,
                    None => targets.partitions.push((position, requested, name)),
                }
            }
        }
        if let Ok(local_node) = &local_node {
            targets.refuse_unknown(ctx, local_node).await;
        }
        targets
    }

    pub(super) fn position(&self, partition: &TopicPartition) -> Option<usize> {
        self.partitions.iter().position(|(.., name)| name.as_ref() == Ok(partition))
    }

    /// Groups the responses for [`Self::partitions`] by topic.
    pub(super) fn answer(
        mut self,
        responses: Vec<PartitionData>,
        isolation: Isolation,
    ) -> Vec<FetchableTopicResponse> {
        for ((topic, _, name), mut data) in self.partitions.iter().zip(responses) {
            // As in Kafka, a partition that was read lists aborted transactions only for
            // read_committed.
            let is_read_committed = isolation == Isolation::ReadCommitted && data.error_code == 0;
            let aborted = (is_read_committed || name.is_err())
                .then(|| data.aborted_transactions.take().unwrap_or_default());
            self.topics[*topic].partitions.push(data.with_aborted_transactions(aborted));
        }
        self.topics
    }

    /// Marks unknown partitions as failed, after refreshing the metadata, which may be stale.
    async fn refuse_unknown(&mut self, ctx: &RequestContext, local_node: &LocalNode) {
        let lacks = |metadata: &MetadataState, name: &TopicPartition| {
            metadata.partition_group(&name.topic, name.number).is_none()
        };
        let local = local_node.metadata();
        if !self
            .partitions
            .iter()
            .any(|(.., name)| name.as_ref().is_ok_and(|name| lacks(&local, name)))
        {
            return;
        }
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let (metadata, error) = match local_node.fresh_metadata(deadline).await {
            Ok(fresh) => (fresh, ResponseError::UnknownTopicOrPartition),
            Err(api_error) => (local, errors::of_read(&api_error)),
        };
        for (.., name) in &mut self.partitions {
            if let Some(unknown) = name.as_ref().ok().filter(|name| lacks(&metadata, name)) {
                let allowed = ctx.allow(Operation::Read, access::topic(&unknown.topic));
                *name =
                    Err(allowed.map_or_else(|api_error| errors::of_read(&api_error), |()| error));
            }
        }
    }
}

/// Maps topic ids to names, since version 13 of the request has only ids.
async fn names_by_id(
    local_node: &LocalNode,
    topics: &[FetchTopic],
) -> BTreeMap<Uuid, Option<TopicName>> {
    let look_up = |metadata: &MetadataState| {
        let mut names = BTreeMap::from_iter(topics.iter().map(|topic| (topic.topic_id, None)));
        for (name, topic) in metadata.topics() {
            if let Some(found) = names.get_mut(&topic.id.0) {
                *found = Some(name.clone());
            }
        }
        names
    };
    let names = look_up(&local_node.metadata());
    if names.values().all(Option::is_some) {
        return names;
    }
    let deadline = Instant::now() + limits::METADATA_FRESH_WITHIN;
    local_node.fresh_metadata(deadline).await.map_or(names, |fresh| look_up(&fresh))
}
