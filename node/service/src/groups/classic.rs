//! Classic groups, as Kafka's clients ask for them. Meetings and their rules are in
//! `node_core::groups::classic`; what Kafka calls each error is the listener's business.

use futures::FutureExt as _;
use node_core::groups::classic::ClassicOutcome;
use node_core::groups::classic::join_rounds::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Sync, Synced,
};
use node_core::groups::{CommitOffsets, Committer, GroupOutcome, OffsetCommit};
use node_core::ids::{Generation, GroupName, MemberId};
use node_core::limits::{GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::coordinator::{of_outcome, refused};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};
use node_replica::member::LeaderClassicGroup;
use node_runtime::env::random_uuid;
use node_runtime::limits;

/// Why a classic group's member did not get what it asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicGroupError {
    /// By the rules of meetings; says what the member is to do.
    JoinRound(JoinRoundError),
    /// For any other reason: it is another node's business, or not possible now.
    Call(ApiError),
}

impl From<ApiError> for ClassicGroupError {
    fn from(api_error: ApiError) -> Self {
        Self::Call(api_error)
    }
}

/// Offsets that a Kafka client commits. They may go back.
#[derive(Debug)]
pub struct ClassicCommit {
    pub group: GroupName,
    /// Of partitions that exist.
    pub offsets: Vec<OffsetCommit>,
    /// `None` for somebody from outside of the group.
    pub caller: Option<Caller>,
}

/// An id for a member that has none: its client id, as far as that may stand in one, and a UUID.
pub fn new_member_id(client: &str) -> MemberId {
    let uuid = random_uuid().to_string();
    let allowed = client.chars().map(|c| if c.is_control() || c.is_whitespace() { '-' } else { c });
    let mut id = String::with_capacity(GROUP_MEMBER_NAME_BYTES_MAX);
    for character in allowed {
        if id.len() + character.len_utf8() + 1 + uuid.len() > GROUP_MEMBER_NAME_BYTES_MAX {
            break;
        }
        id.push(character);
    }
    MemberId::new(format!("{id}-{uuid}")).expect("neither too long nor with blanks")
}

/// Waits until the members of the group have met; that takes as long as the slowest may take.
pub async fn join(
    ctx: &RequestContext,
    asked: ApiResult<(GroupName, Join)>,
) -> Result<Joined, ClassicGroupError> {
    match ask(ctx, asked.map(|(group, join)| (group, Request::Join(join)))).await? {
        Reply::Joined(joined) => Ok(joined),
        other => Err(unexpected(&other)),
    }
}

/// Waits until the leader of the group has said who gets what.
pub async fn sync(
    ctx: &RequestContext,
    asked: ApiResult<(GroupName, Sync)>,
) -> Result<Synced, ClassicGroupError> {
    match ask(ctx, asked.map(|(group, sync)| (group, Request::Sync(sync)))).await? {
        Reply::Synced(synced) => Ok(synced),
        other => Err(unexpected(&other)),
    }
}

/// Has members leave; the answer says of each whether it did.
pub async fn leave_classic(
    ctx: &RequestContext,
    asked: ApiResult<(GroupName, Vec<Leaver>)>,
) -> Result<Vec<Result<(), JoinRoundError>>, ClassicGroupError> {
    // Each one is searched for among the members, while the coordinator's other groups wait.
    let asked = asked.and_then(|(group, leavers)| match leavers.len() > GROUP_MEMBERS_MAX {
        true => Err(ApiError::invalid(format!("members: a group has at most {GROUP_MEMBERS_MAX}"))),
        false => Ok((group, Request::Leave(leavers))),
    });
    match ask(ctx, asked).await? {
        Reply::Left(left) => Ok(left),
        other => Err(unexpected(&other)),
    }
}

async fn ask(
    ctx: &RequestContext,
    asked: ApiResult<(GroupName, Request)>,
) -> Result<Reply, ClassicGroupError> {
    let answered = async {
        let member = ctx.member()?;
        let (group, request) = asked?;
        ctx.allow_reading(&group, [])?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let reply = member.ask_classic(&group, request, deadline).boxed().await;
        reply.map_err(|failure| refused(&member, &group, failure, deadline))
    };
    match ctx.unless_stopped(answered).await? {
        Reply::Refused(error) => Err(ClassicGroupError::JoinRound(error)),
        reply => Ok(reply),
    }
}

fn unexpected(reply: &Reply) -> ClassicGroupError {
    ClassicGroupError::Call(ApiError::internal(&format!("the meeting answered {reply:?}")))
}

/// Hears a member.
pub async fn hear_classic(
    ctx: &RequestContext,
    asked: ApiResult<(GroupName, Caller)>,
) -> Result<(), ClassicGroupError> {
    let heard = async {
        let member = ctx.member()?;
        let (group, caller) = asked?;
        ctx.allow_reading(&group, [])?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let heard = member.hear_classic(&group, &caller, deadline).boxed().await;
        heard.map_err(|failure| refused(&member, &group, failure, deadline))
    };
    ctx.unless_stopped(heard).await?.map_err(ClassicGroupError::JoinRound)
}

/// A group as the leader of its coordinator sees it.
pub async fn describe_led(
    ctx: &RequestContext,
    asked: ApiResult<GroupName>,
) -> Result<LeaderClassicGroup, ApiError> {
    let described = async {
        let member = ctx.member()?;
        let group = asked?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let found = member.led_group(&group, deadline).boxed().await;
        let found = found.map_err(|failure| refused(&member, &group, failure, deadline))?;
        found.ok_or_else(|| ApiError::unknown_group(group.as_str()))
    };
    ctx.unless_stopped(described).await
}

/// The groups whose coordinators this node leads.
pub fn list_led(ctx: &RequestContext) -> Result<Vec<LeaderClassicGroup>, ApiError> {
    let (led, sees) = (ctx.member()?.led_groups(), ctx.sight()?);
    Ok(led.into_iter().filter(|it| sees(access::group(&it.name))).collect())
}

/// Commits all offsets or none.
pub async fn commit_classic(
    ctx: &RequestContext,
    asked: ApiResult<ClassicCommit>,
) -> Result<(), ClassicGroupError> {
    let member = ctx.member()?;
    let ClassicCommit { group, offsets, caller } = asked?;
    ctx.allow_reading(&group, offsets.iter().map(|it| &it.topic))?;
    let time = EntryTime::from_ms(member.clock().now_ms());
    // It is checked at its largest: with the member that it may get in its group.
    let member_id = caller.as_ref().map(|caller| caller.member.clone());
    let committer = member_id.map(|member| Committer { member, generation: Generation(0) });
    let commit = CommitOffsets { group: group.clone(), offsets, committer, reset: true, time };
    commit.check().map_err(|error| ApiError::invalid(format!("offsets: {error}")))?;
    let commit = CommitOffsets { committer: None, ..commit };
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let outcome = match caller {
        Some(caller) => member.commit_as_classic(commit, caller, deadline).boxed().await,
        None => member.commit_offsets(commit, deadline).boxed().await,
    };
    let error = match outcome.map_err(|failure| refused(&member, &group, failure, deadline))? {
        GroupOutcome::Committed => {
            member.metrics().group_offset_commits.inc();
            return Ok(());
        }
        GroupOutcome::UnknownGroup
        | GroupOutcome::UnknownMember
        | GroupOutcome::NotEmpty { .. } => JoinRoundError::UnknownMember,
        GroupOutcome::InstanceFenced => JoinRoundError::InstanceFenced,
        GroupOutcome::Classic(ClassicOutcome::IllegalGeneration) => {
            JoinRoundError::IllegalGeneration
        }
        GroupOutcome::Classic(ClassicOutcome::Rebalancing) => JoinRoundError::Rebalancing,
        other => return Err(of_outcome(&group, &other).into()),
    };
    Err(ClassicGroupError::JoinRound(error))
}
