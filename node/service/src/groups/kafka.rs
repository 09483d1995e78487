//! KIP-848 consumer groups, whose partitions the coordinator assigns, as it does for native
//! clients. The Kafka listener maps the errors to codes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt as _;
use node_core::groups::GroupOutcome;
use node_core::groups::kafka::{epoch_of, generation_of};
use node_core::ids::{GroupName, MemberId, TopicId};
use tokio::time::Instant;

use super::coordinator::{look, of_outcome, refused};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};
use node_replica::member::Assignment;
pub use node_replica::member::{KafkaHeartbeatRequest, LeaderConsumerGroup};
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
pub async fn check_kafka_heartbeat(
    ctx: &RequestContext,
    asked: ApiResult<KafkaHeartbeatRequest>,
) -> Result<KafkaHeartbeatResponse, ApiError> {
    let heard = async {
        let member = ctx.member()?;
        let says = asked?;
        ctx.allow_reading(&says.group, says.topics.iter().flatten())?;
        says.check().map_err(|error| ApiError::invalid(error.to_string()))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        if let Some(pattern) = says.pattern.as_ref().filter(|pattern| !pattern.is_empty()) {
            let matched = member.topics_like(pattern);
            matched.map_err(|refused| ApiError::invalid(format!("pattern: {refused}")))?;
        }
        let group = &says.group;
        let outcome = member.check_kafka_heartbeat(&says, deadline).boxed().await;
        let outcome = outcome.map_err(|failure| refused(&member, group, failure, deadline))?;
        let GroupOutcome::Heard { .. } = outcome else { return Err(of_outcome(group, &outcome)) };
        let node_state = member.node_state(group, (&says.member, says.instance.as_ref()));
        let node_state =
            node_state.map_err(|failure| refused(&member, group, failure, deadline))?;
        let mut node_state = node_state.map_err(|removed| of_outcome(group, &removed))?;
        // A subscription pattern may match topics that the caller may not see.
        let sees = ctx.sight()?;
        node_state.assigned.retain(|topic, _| sees(access::topic(topic)));
        let interval_ms = member.metadata().settings().group_heartbeat_interval_ms(group);
        let interval = interval_ms.map(|ms| Duration::from_millis(ms.into()));
        Ok(told(&says, &node_state, interval.unwrap_or(limits::KAFKA_HEARTBEAT_INTERVAL)))
    };
    ctx.unless_stopped(heard).await
}

fn told(
    says: &KafkaHeartbeatRequest,
    node_state: &Assignment,
    interval: Duration,
) -> KafkaHeartbeatResponse {
    let epoch = epoch_of(node_state.generation);
    // A full heartbeat gets a full response, as KIP-848 requires.
    let says_all = says.rebalance_ms.is_some() && says.topics.is_some() && says.owned.is_some();
    let assigned = || {
        let assigned = node_state.assigned.iter();
        let by_id = |(topic, partitions): (_, &BTreeSet<u32>)| {
            Some((*node_state.topic_ids.get(topic)?, partitions.clone()))
        };
        assigned.filter_map(by_id).collect()
    };
    KafkaHeartbeatResponse {
        epoch,
        assigned: (says_all || epoch != says.epoch).then(assigned),
        pause: match node_state.moves {
            true => interval.min(limits::KAFKA_HEARTBEAT_INTERVAL_MOVING),
            false => interval,
        },
    }
}

/// Checks a member's id and epoch before it fetches committed offsets. Classic groups are not
/// checked.
pub async fn check_member(
    ctx: &RequestContext,
    asked: ApiResult<(GroupName, MemberId, i32)>,
) -> Result<(), ApiError> {
    let checked = async {
        let member = ctx.member()?;
        let (group, id, epoch) = asked?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let outcome = look(&member, &group, |table| {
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
            Some(refused) => Err(of_outcome(&group, &refused)),
        }
    };
    ctx.unless_stopped(checked).await
}

/// Describes a KIP-848 group; this node must lead its coordinator. Returns `None` if the group is
/// of another type, or subscribes to a topic that the caller may not see.
pub async fn describe_consumer_group(
    ctx: &RequestContext,
    asked: ApiResult<GroupName>,
) -> Result<Option<LeaderConsumerGroup>, ApiError> {
    let described = async {
        let member = ctx.member()?;
        let group = asked?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let found = member.leader_consumer_group(&group, deadline).boxed().await;
        let found = found.map_err(|failure| refused(&member, &group, failure, deadline))?;
        let sees = ctx.sight()?;
        Ok(found
            .filter(|it| super::topics_of(&it.consumer_group).all(|it| sees(access::topic(it)))))
    };
    ctx.unless_stopped(described).await
}
