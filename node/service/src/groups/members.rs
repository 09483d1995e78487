//! Heartbeats, assignments and leaving, for the members of groups that use the native protocol.
//! KIP-848 consumers also leave through [`leave`].

use std::time::Duration;

use futures::FutureExt as _;
use node_core::groups::{
    GroupOutcome, Heartbeat, LeaveGroup, MemberProfile, TopicPartitions, TopicUpdate,
};
use node_core::ids::{Generation, GroupName, MemberId};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::coordinator::{group_error, of_outcome};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};
pub use node_replica::cluster_node::Assignment;
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// A member's heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHeartbeat {
    pub group: GroupName,
    pub member: MemberId,
    /// The last generation that the member received; 0 to join.
    pub generation: Generation,
    pub profile: MemberProfile,
    /// The partitions that the member was assigned and has not released. No topic has an empty set.
    pub owned: TopicPartitions,
    /// How long to hold the response for a change, capped at [`limits::GROUP_HEARTBEAT_WAIT_MAX`].
    pub wait: Duration,
}

/// The response to a heartbeat.
pub struct MemberHeartbeatResult {
    pub assignment: Assignment,
    /// Whether the generation or the assignment differs from what the member reported.
    pub has_changed: bool,
    /// The interval until the next heartbeat.
    pub pause: Duration,
}

/// A request to leave a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leave {
    pub group: GroupName,
    pub member: MemberId,
    /// A temporary leave: a member with an instance id keeps its partitions until its session
    /// expires.
    pub stays: bool,
}

/// Handles a member's heartbeat.
pub async fn heartbeat(
    ctx: &RequestContext,
    request: ApiResult<MemberHeartbeat>,
) -> Result<MemberHeartbeatResult, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let request = request?;
    ctx.allow_reading(&request.group, &request.profile.topics)?;
    ctx.unless_stopped(handle_heartbeat(&cluster_node, request)).await
}

async fn handle_heartbeat(
    cluster_node: &ClusterNode,
    request: MemberHeartbeat,
) -> Result<MemberHeartbeatResult, ApiError> {
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let MemberHeartbeat { group, member: id, generation, profile, owned, wait } = request;
    let session = Duration::from_millis(profile.session_ms.into());
    let heartbeat = Heartbeat {
        group,
        member: id,
        generation,
        profile,
        owned,
        topics: TopicUpdate::default(),
        time: EntryTime::from_ms(cluster_node.clock().now_ms()),
    };
    heartbeat.check().map_err(|error| ApiError::invalid(error.to_string()))?;
    let wait = wait.min(session / 3).min(limits::GROUP_HEARTBEAT_WAIT_MAX);
    let outcome = cluster_node
        .coordinators()
        .handle_member_heartbeat(heartbeat.clone(), deadline)
        .boxed()
        .await;
    let outcome = outcome
        .map_err(|failure| group_error(cluster_node, &heartbeat.group, failure, deadline))?;
    let GroupOutcome::HeartbeatAccepted { .. } = outcome else {
        return Err(of_outcome(&heartbeat.group, &outcome));
    };
    let assignment = await_assignment(cluster_node, &heartbeat, Instant::now() + wait).await?;
    let is_new_generation = assignment.generation != heartbeat.generation;
    // A member that long-polls sends its next heartbeat at once, so the coordinator always has one
    // to respond to. The exception is a member that does not report all partitions of its current
    // generation: its heartbeats return without waiting, so it could spin.
    let pause =
        if wait.is_zero() || (!is_new_generation && has_new_partitions(&heartbeat, &assignment)) {
            (session / 3).min(limits::GROUP_HEARTBEAT_INTERVAL_MAX)
        } else {
            Duration::ZERO
        };
    let has_changed = is_new_generation || heartbeat.owned != assignment.assigned;
    Ok(MemberHeartbeatResult { assignment, has_changed, pause })
}

/// Waits until the member has a new generation or new partitions, or until `until`, and returns its
/// assignment.
async fn await_assignment(
    cluster_node: &ClusterNode,
    heartbeat: &Heartbeat,
    until: Instant,
) -> Result<Assignment, ApiError> {
    let Heartbeat { group, member: id, profile, .. } = heartbeat;
    let failed = |failure| group_error(cluster_node, group, failure, until);
    let mut changes = cluster_node.coordinators().group_changes(group).map_err(failed)?;
    loop {
        changes.mark_unchanged();
        // This also checks that this node still leads the coordinator.
        let assignment = cluster_node
            .coordinators()
            .member_assignment(group, id, profile.instance.as_ref())
            .map_err(failed)?;
        let assignment = assignment.map_err(|removed| of_outcome(group, &removed))?;
        let is_new_generation = assignment.generation != heartbeat.generation;
        if is_new_generation
            || has_new_partitions(heartbeat, &assignment)
            || Instant::now() >= until
        {
            return Ok(assignment);
        }
        cluster_node
            .coordinators()
            .group_changed(group, &mut changes, until)
            .await
            .map_err(failed)?;
    }
}

/// Returns whether the member is assigned a partition that it does not report as owned.
fn has_new_partitions(heartbeat: &Heartbeat, assignment: &Assignment) -> bool {
    assignment.assigned.iter().any(|(topic, partitions)| {
        heartbeat.owned.get(topic).is_none_or(|owned| !partitions.is_subset(owned))
    })
}

/// Removes a member from its group.
pub async fn leave(ctx: &RequestContext, request: ApiResult<Leave>) -> Result<(), ApiError> {
    let left = async {
        let cluster_node = ctx.cluster_node()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let Leave { group, member: id, stays } = request?;
        ctx.allow_reading(&group, [])?;
        let time = EntryTime::from_ms(cluster_node.clock().now_ms());
        let leave = LeaveGroup { group: group.clone(), member: id, stays, time };
        let outcome = cluster_node.coordinators().leave_group(leave, deadline).boxed().await;
        match outcome.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))? {
            GroupOutcome::Left => Ok(()),
            other => Err(of_outcome(&group, &other)),
        }
    };
    ctx.unless_stopped(left).await
}
