//! Members of groups: their heartbeats in, their assignments out.

use std::time::Duration;

use futures::FutureExt as _;
use node_core::groups::{
    GroupOutcome, Heartbeat, LeaveGroup, MemberProfile, TopicPartitions, TopicUpdate,
};
use node_core::ids::{Generation, GroupName, MemberId};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::coordinator::{of_outcome, refused};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};
pub use node_replica::member::Assignment;
use node_replica::member::Member;
use node_runtime::limits;

/// A member says that it is there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHeartbeat {
    pub group: GroupName,
    pub member: MemberId,
    /// The last that it was told; 0 joins.
    pub generation: Generation,
    pub profile: MemberProfile,
    /// Every partition that it was assigned and has not given up; no topic without partitions.
    pub owned: TopicPartitions,
    /// The answer may wait so long for news; cut to [`limits::GROUP_HEARTBEAT_WAIT_MAX`].
    pub wait: Duration,
}

/// What a member is told.
pub struct MemberHeartbeatResult {
    pub assignment: Assignment,
    /// It differs from what the member said.
    pub is_news: bool,
    /// The next heartbeat should come after so long.
    pub pause: Duration,
}

/// A member leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leave {
    pub group: GroupName,
    pub member: MemberId,
    /// For a moment: one with an instance id keeps its partitions until its session ends.
    pub stays: bool,
}

/// Hears a member.
pub async fn hear(
    ctx: &RequestContext,
    asked: ApiResult<MemberHeartbeat>,
) -> Result<MemberHeartbeatResult, ApiError> {
    let (member, hear) = (ctx.member()?, asked?);
    ctx.allow_reading(&hear.group, &hear.profile.topics)?;
    ctx.unless_stopped(hear_in(&member, hear)).await
}

async fn hear_in(
    member: &Member,
    hear: MemberHeartbeat,
) -> Result<MemberHeartbeatResult, ApiError> {
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let MemberHeartbeat { group, member: id, generation, profile, owned, wait } = hear;
    let session = Duration::from_millis(profile.session_ms.into());
    let heartbeat = Heartbeat {
        group,
        member: id,
        generation,
        profile,
        owned,
        topics: TopicUpdate::default(),
        time: EntryTime::from_ms(member.clock().now_ms()),
    };
    heartbeat.check().map_err(|error| ApiError::invalid(error.to_string()))?;
    let wait = wait.min(session / 3).min(limits::GROUP_HEARTBEAT_WAIT_MAX);
    let outcome = member.hear_member(heartbeat.clone(), deadline).boxed().await;
    let outcome =
        outcome.map_err(|failure| refused(member, &heartbeat.group, failure, deadline))?;
    let GroupOutcome::Heard { .. } = outcome else {
        return Err(of_outcome(&heartbeat.group, &outcome));
    };
    let assignment = news(member, &heartbeat, Instant::now() + wait).await?;
    let told = assignment.generation != heartbeat.generation;
    // Who let the answer wait comes again at once, so that there is always one to answer.
    let pause = match wait.is_zero() || (!told && lacks(&heartbeat, &assignment)) {
        true => (session / 3).min(limits::GROUP_HEARTBEAT_INTERVAL_MAX),
        false => Duration::ZERO,
    };
    let is_news = told || heartbeat.owned != assignment.assigned;
    Ok(MemberHeartbeatResult { assignment, is_news, pause })
}

/// Where the member stands, once that is news to it or `until` has come.
async fn news(
    member: &Member,
    heartbeat: &Heartbeat,
    until: Instant,
) -> Result<Assignment, ApiError> {
    let Heartbeat { group, member: id, profile, .. } = heartbeat;
    let failed = |failure| refused(member, group, failure, until);
    let mut changes = member.group_changes(group).map_err(failed)?;
    loop {
        changes.mark_unchanged();
        // Also asks whether this node still leads.
        let assignment =
            member.node_state(group, (id, profile.instance.as_ref())).map_err(failed)?;
        let assignment = assignment.map_err(|removed| of_outcome(group, &removed))?;
        let told = assignment.generation != heartbeat.generation;
        if told || lacks(heartbeat, &assignment) || Instant::now() >= until {
            return Ok(assignment);
        }
        member.group_changed(group, &mut changes, until).await.map_err(failed)?;
    }
}

/// The member should have something that it does not have.
fn lacks(heartbeat: &Heartbeat, assignment: &Assignment) -> bool {
    assignment.assigned.iter().any(|(topic, partitions)| {
        heartbeat.owned.get(topic).is_none_or(|owned| !partitions.is_subset(owned))
    })
}

/// Has a member leave.
pub async fn leave(ctx: &RequestContext, asked: ApiResult<Leave>) -> Result<(), ApiError> {
    let left = async {
        let member = ctx.member()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let Leave { group, member: id, stays } = asked?;
        ctx.allow_reading(&group, [])?;
        let time = EntryTime::from_ms(member.clock().now_ms());
        let leave = LeaveGroup { group: group.clone(), member: id, stays, time };
        let outcome = member.leave_group(leave, deadline).boxed().await;
        match outcome.map_err(|failure| refused(&member, &group, failure, deadline))? {
            GroupOutcome::Left => Ok(()),
            other => Err(of_outcome(&group, &other)),
        }
    };
    ctx.unless_stopped(left).await
}
