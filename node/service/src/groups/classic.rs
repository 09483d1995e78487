//! Kafka's classic group protocol, in which the members assign partitions themselves. The rules of
//! join rounds are in `node_core::groups::classic`; the Kafka listener maps the errors to codes.

use futures::FutureExt as _;
use node_core::groups::classic::join_rounds::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Sync, Synced,
};
use node_core::groups::classic::{ClassicCommitter, ClassicOutcome};
use node_core::groups::{CommitOffsets, Committer, GroupOutcome, OffsetCommit, StageOffsets};
use node_core::ids::{Generation, GroupName, MemberId};
use node_core::limits::{GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX};
use node_core::time::EntryTime;
use node_core::transactions::Session;
use tokio::time::Instant;

use super::coordinator::{coordinator_of, group_error, of_outcome};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::transactions::TransactionalWrite;
use crate::{ApiResult, RequestContext};
pub use node_replica::cluster_node::LeaderClassicGroup;
use node_runtime::env::random_uuid;
use node_runtime::limits;

/// The error of a request about a classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicGroupError {
    /// An error of the group protocol, which tells the member what to do next.
    JoinRound(JoinRoundError),
    /// Any other error, such as that this node is not the coordinator or is unavailable.
    Call(ApiError),
}

impl From<ApiError> for ClassicGroupError {
    fn from(error: ApiError) -> Self {
        Self::Call(error)
    }
}

/// Offsets that a Kafka client commits. They may be lower than the committed ones.
#[derive(Debug)]
pub struct ClassicCommit {
    pub group: GroupName,
    /// The partitions must be known to exist.
    pub offsets: Vec<OffsetCommit>,
    /// `None` if the committer is not a member of the group.
    pub caller: Option<Caller>,
    /// The offsets belong to this producer's transaction.
    pub transaction: Option<(TransactionalWrite, Session)>,
}

/// Generates a member id: the client id, sanitized and truncated to fit, and a UUID.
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

/// Joins a group, and waits for the join round to end, at most the members' longest rebalance
/// timeout.
pub async fn join(
    ctx: &RequestContext,
    request: ApiResult<(GroupName, Join)>,
) -> Result<Joined, ClassicGroupError> {
    match send_to_coordinator(ctx, request.map(|(group, join)| (group, Request::Join(join))))
        .await?
    {
        Reply::Joined(joined) => Ok(joined),
        other => Err(unexpected(&other)),
    }
}

/// Waits for the group's leader to send the assignment, and returns this member's part.
pub async fn sync(
    ctx: &RequestContext,
    request: ApiResult<(GroupName, Sync)>,
) -> Result<Synced, ClassicGroupError> {
    match send_to_coordinator(ctx, request.map(|(group, sync)| (group, Request::Sync(sync))))
        .await?
    {
        Reply::Synced(synced) => Ok(synced),
        other => Err(unexpected(&other)),
    }
}

/// Removes members from a group, and returns a result for each.
pub async fn leave_classic(
    ctx: &RequestContext,
    request: ApiResult<(GroupName, Vec<Leaver>)>,
) -> Result<Vec<Result<(), JoinRoundError>>, ClassicGroupError> {
    // Bounded, because searching for each member blocks the coordinator's other groups.
    let request = request.and_then(|(group, leavers)| {
        if leavers.len() > GROUP_MEMBERS_MAX {
            Err(ApiError::invalid(format!("members: a group has at most {GROUP_MEMBERS_MAX}")))
        } else {
            Ok((group, Request::Leave(leavers)))
        }
    });
    match send_to_coordinator(ctx, request).await? {
        Reply::Left(left) => Ok(left),
        other => Err(unexpected(&other)),
    }
}

async fn send_to_coordinator(
    ctx: &RequestContext,
    parsed: ApiResult<(GroupName, Request)>,
) -> Result<Reply, ClassicGroupError> {
    let answered = async {
        let cluster_node = ctx.cluster_node()?;
        let (group, request) = parsed?;
        ctx.allow_reading(&group, [])?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let reply = cluster_node
            .coordinators()
            .handle_classic_request(&group, request, deadline)
            .boxed()
            .await;
        reply.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))
    };
    match ctx.unless_stopped(answered).await? {
        Reply::Refused(error) => Err(ClassicGroupError::JoinRound(error)),
        reply => Ok(reply),
    }
}

fn unexpected(reply: &Reply) -> ClassicGroupError {
    ClassicGroupError::Call(ApiError::internal(&format!("the meeting answered {reply:?}")))
}

/// Handles the heartbeat of a classic group's member.
pub async fn classic_heartbeat(
    ctx: &RequestContext,
    request: ApiResult<(GroupName, Caller)>,
) -> Result<(), ClassicGroupError> {
    let handled = async {
        let cluster_node = ctx.cluster_node()?;
        let (group, caller) = request?;
        ctx.allow_reading(&group, [])?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let result = cluster_node
            .coordinators()
            .handle_classic_heartbeat(&group, &caller, deadline)
            .boxed()
            .await;
        result.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))
    };
    ctx.unless_stopped(handled).await?.map_err(ClassicGroupError::JoinRound)
}

/// Describes a group. This node must lead its coordinator.
pub async fn describe_local(
    ctx: &RequestContext,
    request: ApiResult<GroupName>,
) -> Result<LeaderClassicGroup, ApiError> {
    let described = async {
        let cluster_node = ctx.cluster_node()?;
        let group = request?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let found =
            cluster_node.coordinators().leader_classic_group(&group, deadline).boxed().await;
        let found =
            found.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))?;
        found.ok_or_else(|| ApiError::unknown_group(group.as_str()))
    };
    ctx.unless_stopped(described).await
}

/// Lists the groups whose coordinators this node leads.
pub fn list_local(ctx: &RequestContext) -> Result<Vec<LeaderClassicGroup>, ApiError> {
    let groups = ctx.cluster_node()?.coordinators().leader_classic_groups();
    let is_visible = ctx.visibility_filter()?;
    Ok(groups.into_iter().filter(|group| is_visible(access::group(&group.name))).collect())
}

/// Commits all offsets or none.
pub async fn commit_classic(
    ctx: &RequestContext,
    request: ApiResult<ClassicCommit>,
) -> Result<(), ClassicGroupError> {
    let cluster_node = ctx.cluster_node()?;
    let ClassicCommit { group, offsets, caller, transaction } = request?;
    ctx.allow_reading(&group, offsets.iter().map(|offset| &offset.topic))?;
    let time = EntryTime::from_ms(cluster_node.clock().now_ms());
    // The commit is checked at its largest size, with the committer that the group may add to it.
    let member_id = caller.as_ref().map(|caller| caller.member.clone());
    let committer = member_id.map(|member| Committer { member, generation: Generation(0) });
    let commit = CommitOffsets { group: group.clone(), offsets, committer, reset: true, time };
    commit.check().map_err(|error| ApiError::invalid(format!("offsets: {error}")))?;
    let commit = CommitOffsets { committer: None, ..commit };
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let outcome = match (caller, transaction) {
        (caller, Some((write, session))) => {
            write.allow(ctx).await?;
            let participant = coordinator_of(&cluster_node, &group)?;
            let transaction = write.join(&cluster_node, session, participant, deadline).await?;
            let classic = caller.map(|Caller { member, instance, generation }| ClassicCommitter {
                member,
                instance,
                generation,
            });
            cluster_node
                .coordinators()
                .stage_offsets(StageOffsets { transaction, commit, classic }, deadline)
                .boxed()
                .await
        }
        (Some(caller), None) => {
            cluster_node.coordinators().commit_as_classic(commit, caller, deadline).boxed().await
        }
        (None, None) => cluster_node.coordinators().commit_offsets(commit, deadline).boxed().await,
    };
    let error =
        match outcome.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))? {
            GroupOutcome::Committed => {
                cluster_node.metrics().group_offset_commits.inc();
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
