//! KIP-848 consumer groups, whose partitions the coordinator assigns, as it does for native
//! clients. The Kafka listener maps the errors to codes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt as _;
use node_core::groups::GroupOutcome;
use node_core::groups::kafka::{epoch_of, generation_of};
use node_core::ids::{GroupName, MemberId, TopicId};
use tokio::time::Instant;

use super::coordinator::{group_error, of_outcome, read_coordinator};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};
use node_replica::cluster_node::Assignment;
pub use node_replica::cluster_node::{KafkaHeartbeatRequest, LeaderConsumerGroup};
use node_runtime::limits;

/// The response to a KIP-848 heartbeat.
#[derive(Debug)]
pub struct KafkaHeartbeatResponse {
    pub epoch: i32,
    /// The member's assignment. `None` if the member already has it.
    pub assigned: Option<BTreeMap<TopicId, BTreeSet<u32>>>,
    /// The interval until the next heartbeat.
    pub pause: Duration,
}

/// Handles a KIP-848 heartbeat.
pub async fn handle_kafka_heartbeat(
    ctx: &RequestContext,
    request: ApiResult<KafkaHeartbeatRequest>,
) -> Result<KafkaHeartbeatResponse, ApiError> {
    let handled = async {
        let cluster_node = ctx.cluster_node()?;
        let heartbeat = request?;
        ctx.allow_reading(&heartbeat.group, heartbeat.topics.iter().flatten())?;
        heartbeat.check().map_err(|error| ApiError::invalid(error.to_string()))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        if let Some(pattern) = heartbeat.pattern.as_ref().filter(|pattern| !pattern.is_empty()) {
            let matched = cluster_node.coordinators().topics_matching(pattern);
            matched.map_err(|error| ApiError::invalid(format!("pattern: {error}")))?;
        }
        let group = &heartbeat.group;
        let outcome =
            cluster_node.coordinators().handle_kafka_heartbeat(&heartbeat, deadline).boxed().await;
        let outcome =
            outcome.map_err(|failure| group_error(&cluster_node, group, failure, deadline))?;
        let GroupOutcome::HeartbeatAccepted { .. } = outcome else {
            return Err(of_outcome(group, &outcome));
        };
        let assignment = cluster_node.coordinators().member_assignment(
            group,
            &heartbeat.member,
            heartbeat.instance.as_ref(),
        );
        let assignment =
            assignment.map_err(|failure| group_error(&cluster_node, group, failure, deadline))?;
        let mut assignment = assignment.map_err(|removed| of_outcome(group, &removed))?;
        // A subscription pattern may match topics that the caller may not see.
        let is_visible = ctx.visibility_filter()?;
        assignment.assigned.retain(|topic, _| is_visible(access::topic(topic)));
        let interval_ms = cluster_node.metadata().settings().group_heartbeat_interval_ms(group);
        let interval = interval_ms.map(|ms| Duration::from_millis(ms.into()));
        Ok(response_of(
            &heartbeat,
            &assignment,
            interval.unwrap_or(limits::KAFKA_HEARTBEAT_INTERVAL),
        ))
    };
    ctx.unless_stopped(handled).await
}

fn response_of(
    heartbeat: &KafkaHeartbeatRequest,
    assignment: &Assignment,
    interval: Duration,
) -> KafkaHeartbeatResponse {
    let epoch = epoch_of(assignment.generation);
    // A full heartbeat gets a full response, as KIP-848 requires.
    let is_full_heartbeat =
        heartbeat.rebalance_ms.is_some() && heartbeat.topics.is_some() && heartbeat.owned.is_some();
    let assigned = || {
        let assigned = assignment.assigned.iter();
        let by_id = |(topic, partitions): (_, &BTreeSet<u32>)| {
            Some((*assignment.topic_ids.get(topic)?, partitions.clone()))
        };
        assigned.filter_map(by_id).collect()
    };
    KafkaHeartbeatResponse {
        epoch,
        assigned: (is_full_heartbeat || epoch != heartbeat.epoch).then(assigned),
        pause: if assignment.moves {
            interval.min(limits::KAFKA_HEARTBEAT_INTERVAL_MOVING)
        } else {
            interval
        },
    }
}

/// Checks a member's id and epoch before it fetches committed offsets. Classic groups are not
/// checked.
pub async fn check_member(
    ctx: &RequestContext,
    request: ApiResult<(GroupName, MemberId, i32)>,
) -> Result<(), ApiError> {
    let checked = async {
        let cluster_node = ctx.cluster_node()?;
        let (group, id, epoch) = request?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let outcome = read_coordinator(&cluster_node, &group, |table| {
            let consumer_group = table.consumer_group(&group)?;
            let Some((joined, found)) = consumer_group.member(&id) else {
                return Some(GroupOutcome::UnknownMember);
            };
            let current = found.generation;
            let has_had = (joined..=current).contains(&generation_of(epoch, current));
            (!has_had).then_some(GroupOutcome::MemberFenced { current })
        });
        match outcome.await? {
            None => Ok(()),
            Some(outcome) => Err(of_outcome(&group, &outcome)),
        }
    };
    ctx.unless_stopped(checked).await
}

/// Describes a KIP-848 group; this node must lead its coordinator. Returns `None` if the group is
/// of another type, or subscribes to a topic that the caller may not see.
pub async fn describe_consumer_group(
    ctx: &RequestContext,
    request: ApiResult<GroupName>,
) -> Result<Option<LeaderConsumerGroup>, ApiError> {
    let described = async {
        let cluster_node = ctx.cluster_node()?;
        let group = request?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let found =
            cluster_node.coordinators().leader_consumer_group(&group, deadline).boxed().await;
        let found =
            found.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))?;
        let is_visible = ctx.visibility_filter()?;
        Ok(found.filter(|found| {
            super::topics_of(&found.consumer_group).all(|topic| is_visible(access::topic(topic)))
        }))
    };
    ctx.unless_stopped(described).await
}
