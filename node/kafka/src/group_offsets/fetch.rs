//! OffsetFetch. A request can repeat groups and partitions; each is answered once.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{GroupId, OffsetFetchRequest, OffsetFetchResponse, TopicName};
use node_core::groups::GroupOffset;

use crate::classic_protocol::text;
use crate::consumer_protocol;
use crate::groups::{ResponseSize, code_of};
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::groups::{self, Committed, FetchOffsets};
use node_service::{RequestContext, names};

/// The first version that has several groups.
const FETCHES_MANY: i16 = 8;
/// The first version whose response has a top-level error code.
const HAS_GROUP_ERROR: i16 = 2;

/// The partitions that a request names, by topic.
type Named = Vec<(TopicName, Vec<i32>)>;

/// The partitions of one group that the request has named so far.
#[derive(Default)]
struct Requested {
    all: bool,
    named: BTreeMap<TopicName, BTreeSet<i32>>,
}

pub(crate) async fn fetch(
    ctx: &RequestContext,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    if version < FETCHES_MANY {
        return fetch_one(ctx, request, version).await;
    }
    let mut requested: BTreeMap<GroupId, Requested> = BTreeMap::new();
    let mut groups = Vec::new();
    let mut size = ResponseSize::new(version);
    for group in request.groups {
        let is_repeated = requested.contains_key(&group.group_id);
        let before = requested.entry(group.group_id.clone()).or_default();
        let named = group.topics.map(|topics| {
            before.only_new(topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)))
        });
        let adds_nothing = match &named {
            None => std::mem::replace(&mut before.all, true),
            Some(named) => is_repeated && named.is_empty(),
        };
        if adds_nothing {
            continue;
        }
        let member = group.member_id.as_ref();
        let topics = async {
            size.check()?;
            consumer_protocol::check(ctx, &group.group_id, member, group.member_epoch)
                .await
                .map_err(code_of)?;
            offsets(ctx, &group.group_id, named.as_ref(), request.require_stable)
                .await
                .map_err(code_of)
        };
        let response = OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone());
        let response = match topics.await {
            Ok(topics) => response.with_topics(topics),
            Err(code) => response.with_error_code(code),
        };
        size.add(&response).await;
        groups.push(response);
    }
    OffsetFetchResponse::default().with_groups(groups)
}

/// Handles the versions with a single group, which have the same fields in other types.
async fn fetch_one(
    ctx: &RequestContext,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    let named = request.topics.map(|topics| {
        Requested::default()
            .only_new(topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)))
    });
    let (topics, code) =
        match offsets(ctx, &request.group_id, named.as_ref(), request.require_stable).await {
            Ok(topics) => (topics, 0),
            Err(error) => {
                let code = code_of(error);
                (named.iter().flatten().map(|topic| refused(topic, code)).collect(), code)
            }
        };
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_committed_offset(partition.committed_offset)
                .with_committed_leader_epoch(partition.committed_leader_epoch)
                .with_metadata(partition.metadata)
                .with_error_code(partition.error_code)
        });
        let partitions = partitions.collect();
        OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    let code = if version >= HAS_GROUP_ERROR { code } else { 0 };
    OffsetFetchResponse::default().with_topics(topics.collect()).with_error_code(code)
}

impl Requested {
    /// Removes the partitions that were named before, and repeated topics that have no others.
    fn only_new(&mut self, topics: impl Iterator<Item = (TopicName, Vec<i32>)>) -> Named {
        let new = topics.filter_map(|(topic, mut numbers)| {
            let is_repeated = self.named.contains_key(&topic);
            let named = self.named.entry(topic.clone()).or_default();
            numbers.retain(|number| named.insert(*number));
            (!is_repeated || !numbers.is_empty()).then_some((topic, numbers))
        });
        new.collect()
    }
}

/// Returns the group's offsets of the named partitions, or of all that the caller may see.
async fn offsets(
    ctx: &RequestContext,
    group: &GroupId,
    named: Option<&Named>,
    require_stable: bool,
) -> Result<Vec<OffsetFetchResponseTopics>, ApiError> {
    let partitions = named.map(|named| {
        let valid = named.iter().filter_map(|(topic, numbers)| {
            let numbers = numbers.iter().filter_map(|number| u32::try_from(*number).ok());
            Some((names::topic(topic).ok()?, numbers.collect()))
        });
        valid.collect()
    });
    let request = names::group(group).map(|group| FetchOffsets { group, partitions });
    let mut found: BTreeMap<TopicName, BTreeMap<i32, OffsetFetchResponsePartitions>> =
        BTreeMap::new();
    let fetched = groups::fetch_stable_offsets(ctx, request, false);
    let (offsets, unstable) = fetched.await?;
    let metadata = ctx.local_node()?.metadata();
    for Committed { topic, partition, mut at } in offsets {
        // The epoch may be that of the topic before its restore. A client would take that for a
        // truncation, and read everything again.
        if metadata.topics().get(&topic).is_some_and(|it| !it.lineage.ancestors.is_empty()) {
            at.kafka.leader_epoch = None;
        }
        let number = i32::try_from(partition).unwrap_or(i32::MAX);
        found
            .entry(TopicName(text(&topic)))
            .or_default()
            .insert(number, partition_out(number, Some(at)));
    }
    for (topic, partition) in unstable.into_iter().filter(|_| require_stable) {
        let number = i32::try_from(partition).unwrap_or(i32::MAX);
        let pending =
            partition_out(number, None).with_error_code(ResponseError::UnstableOffsetCommit.code());
        found.entry(TopicName(text(&topic))).or_default().insert(number, pending);
    }
    let Some(named) = named else {
        let all = found.into_iter().map(|(name, offsets)| topic_out(name, offsets.into_values()));
        return Ok(all.collect());
    };
    let topics = named.iter().map(|topic| {
        let (name, numbers) = topic;
        // A hidden topic gets an error: on "no offset" a consumer would reset its position.
        let allowed =
            names::topic(name).map(|topic| ctx.allow(Operation::Describe, access::topic(&topic)));
        if let Ok(Err(error)) = allowed {
            return refused(topic, code_of(error));
        }
        let mut offsets = found.get_mut(name);
        let partitions = numbers.iter().map(|number| {
            let found = offsets.as_mut().and_then(|offsets| offsets.remove(number));
            found.unwrap_or_else(|| partition_out(*number, None))
        });
        topic_out(name.clone(), partitions)
    });
    Ok(topics.collect())
}

fn refused((name, numbers): &(TopicName, Vec<i32>), code: i16) -> OffsetFetchResponseTopics {
    let partitions =
        numbers.iter().map(|number| partition_out(*number, None).with_error_code(code));
    topic_out(name.clone(), partitions)
}

fn topic_out(
    name: TopicName,
    partitions: impl Iterator<Item = OffsetFetchResponsePartitions>,
) -> OffsetFetchResponseTopics {
    OffsetFetchResponseTopics::default().with_name(name).with_partitions(partitions.collect())
}

/// Offset and leader epoch are -1 where none was committed.
fn partition_out(number: i32, at: Option<GroupOffset>) -> OffsetFetchResponsePartitions {
    let offset = at.as_ref().map_or(-1, |at| {
        at.kafka.negative_offset.unwrap_or(i64::try_from(at.offset).unwrap_or(i64::MAX))
    });
    let epoch = at.as_ref().and_then(|at| i32::try_from(at.kafka.leader_epoch?).ok());
    OffsetFetchResponsePartitions::default()
        .with_partition_index(number)
        .with_committed_offset(offset)
        .with_committed_leader_epoch(epoch.unwrap_or(-1))
        .with_metadata(Some(at.and_then(|at| at.metadata).unwrap_or_default().into()))
}
