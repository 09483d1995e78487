//! Members of groups: their heartbeats in, their assignments out.

use std::time::Duration;

use futures::FutureExt as _;
use node_core::groups::{
    GroupOutcome, Heartbeat, LeaveGroup, MemberProfile, TopicNews, TopicPartitions,
};
use node_core::ids::{Generation, GroupName, MemberId};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::coordinator::{of_outcome, refused};
use crate::limits;
pub(crate) use crate::member::Assignment;
use crate::member::Member;
use crate::service::refusal::Refusal;
use crate::service::{Asked, Door};

/// A member says that it is there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hear {
    pub(crate) group: GroupName,
    pub(crate) member: MemberId,
    /// The last that it was told; 0 joins.
    pub(crate) generation: Generation,
    pub(crate) profile: MemberProfile,
    /// Every partition that it was assigned and has not given up; no topic without partitions.
    pub(crate) owned: TopicPartitions,
    /// The answer may wait so long for news; cut to [`limits::GROUP_HEARTBEAT_WAIT_MAX`].
    pub(crate) wait: Duration,
}

/// What a member is told.
pub(crate) struct Heard {
    pub(crate) assignment: Assignment,
    /// It differs from what the member said.
    pub(crate) is_news: bool,
    /// The next heartbeat should come after so long.
    pub(crate) pause: Duration,
}

/// A member leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leave {
    pub(crate) group: GroupName,
    pub(crate) member: MemberId,
    /// For a moment: one with an instance id keeps its partitions until its session ends.
    pub(crate) stays: bool,
}

/// Hears a member.
pub(crate) async fn hear(door: &Door, asked: Asked<Hear>) -> Result<Heard, Refusal> {
    let (member, hear) = (door.member()?, asked?);
    door.allow_reading(&hear.group, &hear.profile.topics)?;
    door.unless_stopped(hear_in(&member, hear)).await
}

async fn hear_in(member: &Member, hear: Hear) -> Result<Heard, Refusal> {
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let Hear { group, member: id, generation, profile, owned, wait } = hear;
    let session = Duration::from_millis(profile.session_ms.into());
    let heartbeat = Heartbeat {
        group,
        member: id,
        generation,
        profile,
        owned,
        topics: TopicNews::default(),
        time: EntryTime::from_ms(member.clock().now_ms()),
    };
    heartbeat.check().map_err(|error| Refusal::invalid(error.to_string()))?;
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
    Ok(Heard { assignment, is_news, pause })
}

/// Where the member stands, once that is news to it or `until` has come.
async fn news(
    member: &Member,
    heartbeat: &Heartbeat,
    until: Instant,
) -> Result<Assignment, Refusal> {
    let Heartbeat { group, member: id, profile, .. } = heartbeat;
    let failed = |failure| refused(member, group, failure, until);
    let mut changes = member.group_changes(group).map_err(failed)?;
    loop {
        changes.mark_unchanged();
        // Also asks whether this node still leads.
        let assignment = member.standing(group, (id, profile.instance.as_ref())).map_err(failed)?;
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
pub(crate) async fn leave(door: &Door, asked: Asked<Leave>) -> Result<(), Refusal> {
    let left = async {
        let member = door.member()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let Leave { group, member: id, stays } = asked?;
        door.allow_reading(&group, [])?;
        let time = EntryTime::from_ms(member.clock().now_ms());
        let leave = LeaveGroup { group: group.clone(), member: id, stays, time };
        let outcome = member.leave_group(leave, deadline).boxed().await;
        match outcome.map_err(|failure| refused(&member, &group, failure, deadline))? {
            GroupOutcome::Left => Ok(()),
            other => Err(of_outcome(&group, &other)),
        }
    };
    door.unless_stopped(left).await
}
