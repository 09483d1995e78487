//! Classic groups, as Kafka's clients ask for them. Meetings and their rules are in
//! `node_core::groups::classic`; what Kafka calls each error is the listener's business.

use futures::FutureExt as _;
use node_core::groups::classic::ClassicOutcome;
use node_core::groups::classic::meetings::{
    Caller, Join, Joined, Leaver, MeetingError, Reply, Request, Sync, Synced,
};
use node_core::groups::{CommitOffsets, Committer, GroupOutcome, OffsetCommit};
use node_core::ids::{Generation, GroupName, MemberId};
use node_core::limits::{GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::coordinator::{of_outcome, refused};
use crate::env::random_uuid;
use crate::limits;
use crate::member::LedGroup;
use crate::service::access::{self, Operation};
use crate::service::refusal::Refusal;
use crate::service::{Asked, Door};

/// Why a classic group's member did not get what it asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClassicRefusal {
    /// By the rules of meetings; says what the member is to do.
    Meeting(MeetingError),
    /// For any other reason: it is another node's business, or not possible now.
    Call(Refusal),
}

impl From<Refusal> for ClassicRefusal {
    fn from(refusal: Refusal) -> Self {
        Self::Call(refusal)
    }
}

/// Offsets that a Kafka client commits. They may go back.
#[derive(Debug)]
pub(crate) struct ClassicCommit {
    pub(crate) group: GroupName,
    /// Of partitions that exist.
    pub(crate) offsets: Vec<OffsetCommit>,
    /// `None` for somebody from outside of the group.
    pub(crate) caller: Option<Caller>,
}

/// An id for a member that has none: its client id, as far as that may stand in one, and a UUID.
pub(crate) fn new_member_id(client: &str) -> MemberId {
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
pub(crate) async fn join(
    door: &Door,
    asked: Asked<(GroupName, Join)>,
) -> Result<Joined, ClassicRefusal> {
    match ask(door, asked.map(|(group, join)| (group, Request::Join(join)))).await? {
        Reply::Joined(joined) => Ok(joined),
        other => Err(unexpected(&other)),
    }
}

/// Waits until the leader of the group has said who gets what.
pub(crate) async fn sync(
    door: &Door,
    asked: Asked<(GroupName, Sync)>,
) -> Result<Synced, ClassicRefusal> {
    match ask(door, asked.map(|(group, sync)| (group, Request::Sync(sync)))).await? {
        Reply::Synced(synced) => Ok(synced),
        other => Err(unexpected(&other)),
    }
}

/// Has members leave; the answer says of each whether it did.
pub(crate) async fn leave_classic(
    door: &Door,
    asked: Asked<(GroupName, Vec<Leaver>)>,
) -> Result<Vec<Result<(), MeetingError>>, ClassicRefusal> {
    // Each one is searched for among the members, while the coordinator's other groups wait.
    let asked = asked.and_then(|(group, leavers)| match leavers.len() > GROUP_MEMBERS_MAX {
        true => Err(Refusal::invalid(format!("members: a group has at most {GROUP_MEMBERS_MAX}"))),
        false => Ok((group, Request::Leave(leavers))),
    });
    match ask(door, asked).await? {
        Reply::Left(left) => Ok(left),
        other => Err(unexpected(&other)),
    }
}

async fn ask(door: &Door, asked: Asked<(GroupName, Request)>) -> Result<Reply, ClassicRefusal> {
    let answered = async {
        let member = door.member()?;
        let (group, request) = asked?;
        door.allow_reading(&group, [])?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let reply = member.ask_classic(&group, request, deadline).boxed().await;
        reply.map_err(|failure| refused(&member, &group, failure, deadline))
    };
    match door.unless_stopped(answered).await? {
        Reply::Refused(error) => Err(ClassicRefusal::Meeting(error)),
        reply => Ok(reply),
    }
}

fn unexpected(reply: &Reply) -> ClassicRefusal {
    ClassicRefusal::Call(Refusal::internal(&format!("the meeting answered {reply:?}")))
}

/// Hears a member.
pub(crate) async fn hear_classic(
    door: &Door,
    asked: Asked<(GroupName, Caller)>,
) -> Result<(), ClassicRefusal> {
    let heard = async {
        let member = door.member()?;
        let (group, caller) = asked?;
        door.allow_reading(&group, [])?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let heard = member.hear_classic(&group, &caller, deadline).boxed().await;
        heard.map_err(|failure| refused(&member, &group, failure, deadline))
    };
    door.unless_stopped(heard).await?.map_err(ClassicRefusal::Meeting)
}

/// A group as the leader of its coordinator sees it.
pub(crate) async fn describe_led(
    door: &Door,
    asked: Asked<GroupName>,
) -> Result<LedGroup, Refusal> {
    let described = async {
        let member = door.member()?;
        let group = asked?;
        door.allow(Operation::Describe, access::group(&group))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let found = member.led_group(&group, deadline).boxed().await;
        let found = found.map_err(|failure| refused(&member, &group, failure, deadline))?;
        found.ok_or_else(|| Refusal::unknown_group(group.as_str()))
    };
    door.unless_stopped(described).await
}

/// The groups whose coordinators this node leads.
pub(crate) fn list_led(door: &Door) -> Result<Vec<LedGroup>, Refusal> {
    let (led, sees) = (door.member()?.led_groups(), door.sight()?);
    Ok(led.into_iter().filter(|it| sees(access::group(&it.name))).collect())
}

/// Commits all offsets or none.
pub(crate) async fn commit_classic(
    door: &Door,
    asked: Asked<ClassicCommit>,
) -> Result<(), ClassicRefusal> {
    let member = door.member()?;
    let ClassicCommit { group, offsets, caller } = asked?;
    door.allow_reading(&group, offsets.iter().map(|it| &it.topic))?;
    let time = EntryTime::from_ms(member.clock().now_ms());
    // It is checked at its largest: with the member that it may get in its group.
    let member_id = caller.as_ref().map(|caller| caller.member.clone());
    let committer = member_id.map(|member| Committer { member, generation: Generation(0) });
    let commit = CommitOffsets { group: group.clone(), offsets, committer, reset: true, time };
    commit.check().map_err(|error| Refusal::invalid(format!("offsets: {error}")))?;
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
        | GroupOutcome::NotEmpty { .. } => MeetingError::UnknownMember,
        GroupOutcome::InstanceFenced => MeetingError::InstanceFenced,
        GroupOutcome::Classic(ClassicOutcome::IllegalGeneration) => MeetingError::IllegalGeneration,
        GroupOutcome::Classic(ClassicOutcome::Rebalancing) => MeetingError::Rebalancing,
        other => return Err(of_outcome(&group, &other).into()),
    };
    Err(ClassicRefusal::Meeting(error))
}
