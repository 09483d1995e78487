//! Lists, describes, moves and deletes consumer groups. `consume` has the calls of members.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use futures::FutureExt as _;
use quipu_client::GroupOffset;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{self, GroupPath, Json, NoParameters, Path, Query};
use crate::problem::Reply;
use node_runtime::limits;
use node_service::access::Operation;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    /// Only the names after this one.
    after: Option<String>,
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct GroupList {
    groups: Vec<String>,
    more: bool,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Group {
    name: String,
    /// No partition is on its way to another member.
    settled: bool,
    members: Vec<Member>,
    partitions: Vec<Lag>,
    /// Null if the group has no topic of dead letters, or the caller can't read it.
    dead_letters: Option<LetterCounts>,
}

/// The lag does not count these events.
#[derive(Serialize, ToSchema)]
struct LetterCounts {
    failed: usize,
    /// Behind a failed letter of their key, or for a retry.
    waiting: usize,
}

#[derive(Serialize, ToSchema)]
struct Member {
    id: String,
    /// The name in a poll, or another client's instance id.
    name: Option<String>,
    client: String,
    topics: Vec<String>,
    partition_count: usize,
}

/// The end and the lag are null if no replica has answered.
#[derive(Serialize, ToSchema)]
struct Lag {
    topic: String,
    partition: u32,
    committed_offset: Option<u64>,
    end_offset: Option<u64>,
    lag: Option<u64>,
    /// How long the oldest unconsumed record has been waiting.
    lag_ms: Option<u64>,
    member_id: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Seek {
    #[schema(example = "flights")]
    topic: String,
    /// A position, as `from` of a read.
    #[schema(example = "earliest")]
    to: String,
    /// Such as `0-9,17`. Default: all.
    partitions: Option<String>,
    /// Only returns the moves.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Moves {
    moves: Vec<Move>,
}

#[derive(Serialize, ToSchema)]
struct Move {
    partition: u32,
    from: Option<u64>,
    to: u64,
}

/// List groups by name.
#[utoipa::path(get, path = "/v1/groups", tag = "groups",
    params(ListQuery), responses((status = 200, body = GroupList)))]
pub(super) async fn list_groups(
    session: Caller,
    Query(query): Query<ListQuery>,
) -> Reply<Json<GroupList>> {
    let (after, limit) = (query.after.unwrap_or_default(), extract::limit(query.limit)?);
    let page = session.client.groups().list_page(&after, limit).boxed().await?;
    Ok(Json(GroupList { groups: page.groups, more: page.more }))
}

/// Describe a group's members, lag and dead letters.
#[utoipa::path(get, path = "/v1/groups/{group}", tag = "groups",
    params(GroupPath), responses((status = 200, body = Group)))]
pub(super) async fn describe_group(
    session: Caller,
    Path(path): Path<GroupPath>,
) -> Reply<Json<Group>> {
    let group = session.client.groups().describe(&path.group).boxed().await?;
    let members = group.members.into_iter().map(|member| Member {
        id: member.member_id,
        name: member.instance_id,
        client: member.client,
        topics: member.topics,
        partition_count: member.assigned.len() + member.giving_up.len(),
    });
    let partitions = group.lags.into_iter().map(|lag| Lag {
        topic: lag.topic,
        partition: lag.partition,
        committed_offset: lag.group_offset,
        end_offset: lag.high_watermark,
        lag: lag.lag,
        lag_ms: lag.lag_time.and_then(|time| time.as_millis().try_into().ok()),
        member_id: lag.member_id,
    });
    let (members, partitions) = (members.collect(), partitions.collect());
    let index = timeout(limits::APPLICATIONS_MEASURED_WITHIN, session.letters_if_any(&path.group));
    let dead_letters = index.boxed().await.ok().flatten().map(|index| {
        let (failed, waiting) = index.counts();
        LetterCounts { failed, waiting }
    });
    Ok(Json(Group { name: group.group, settled: group.settled, members, partitions, dead_letters }))
}

/// Delete a group without members, and its offsets.
#[utoipa::path(delete, path = "/v1/groups/{group}", tag = "groups",
    params(GroupPath), responses((status = 204)))]
pub(super) async fn delete_group(
    session: Caller,
    Path(path): Path<GroupPath>,
    _: NoParameters,
) -> Reply<StatusCode> {
    session.client.groups().delete(&path.group).boxed().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Move the offsets of a group without members, forwards or backwards.
#[utoipa::path(post, path = "/v1/groups/{group}/seek", tag = "groups",
    params(GroupPath), request_body = Seek, responses((status = 200, body = Moves)))]
pub(super) async fn seek(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(seek): Json<Seek>,
) -> Reply<Json<Moves>> {
    let topic = session.topic(Operation::Describe, &seek.topic).await?;
    let partitions = match &seek.partitions {
        Some(text) => extract::partitions(text, topic.partition_count())?,
        None => (0..topic.partition_count()).collect(),
    };
    let position = extract::position(&session, Some(&seek.to))?;
    let groups = session.client.groups();
    let mut committed = groups.fetch(&path.group, &[]).boxed().await?;
    committed.retain(|commit| commit.topic == seek.topic);
    let committed = BTreeMap::from_iter(committed.iter().map(|it| (it.partition, it.offset)));
    let targets = session.offsets_at(&topic, partitions, position).await?.into_iter();
    let moves = Vec::from_iter(targets.map(|(partition, to)| Move {
        partition,
        from: committed.get(&partition).copied(),
        to,
    }));
    if !seek.dry_run {
        let offsets =
            moves.iter().map(|it| GroupOffset::new(&seek.topic, it.partition, it.to)).collect();
        groups.reset(&path.group, offsets).boxed().await?;
    }
    Ok(Json(Moves { moves }))
}
