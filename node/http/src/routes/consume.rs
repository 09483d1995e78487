//! Consumes in a group: poll, commit, leave. `groups` has the calls for operators.

use axum::http::StatusCode;
use futures::FutureExt as _;
use quipu_client::GroupOffset;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{self, GroupPath, Json, NoParameters, Path};
use crate::outgoing::{self, Event};
use crate::problem::Reply;
use node_runtime::limits;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct MemberPath {
    #[param(example = "alerts")]
    group: String,
    /// A name that no other running consumer of the group has.
    #[param(example = "worker-1")]
    member: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Poll {
    #[schema(example = "flights")]
    topic: String,
    /// A filter in CEL. Give all members the same.
    r#where: Option<String>,
    /// Where a new group starts, as for a read. Default: `earliest`.
    from: Option<String>,
    #[schema(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
    /// How long to wait for the first event, up to 30 s.
    wait_ms: Option<u32>,
    /// The member loses its partitions if it does not poll again in this time. Default: 30 s.
    session_timeout_ms: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Polled {
    events: Vec<Event>,
    /// Send this to the group's `commit` after handling the events.
    commit: Commit,
    /// Events that the filter could not read.
    warnings: Vec<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Commit {
    /// From a poll. Without it, the group must have no members.
    #[serde(default)]
    member_id: String,
    #[serde(default)]
    generation: i64,
    offsets: Vec<Offset>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Offset {
    topic: String,
    partition: u32,
    /// The next offset to consume.
    offset: u64,
    /// Free text of the committer, at most 4 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Offsets {
    offsets: Vec<Offset>,
}

/// Join a group, and read the member's events after the committed offsets.
#[utoipa::path(post, path = "/v1/groups/{group}/members/{member}/poll", tag = "groups",
    params(MemberPath), request_body = Poll, responses((status = 200, body = Polled)))]
pub(super) async fn poll(
    session: Caller,
    Path(MemberPath { group, member }): Path<MemberPath>,
    Json(poll): Json<Poll>,
) -> Reply<Json<Polled>> {
    let poll = node_gateway::Poll {
        group,
        member,
        topic: poll.topic,
        filter: poll.r#where,
        from: extract::position(&session, poll.from.as_deref())?,
        limit: extract::limit(poll.limit)? as usize,
        wait: extract::wait(poll.wait_ms),
        session_timeout_ms: poll.session_timeout_ms.unwrap_or(limits::POLL_SESSION_DEFAULT_MS),
    };
    let node_gateway::Polled { page, member_id, generation, offsets } =
        session.ctx.unless_stopped(session.poll(poll)).await?;
    Ok(Json(Polled {
        events: outgoing::events(&page.events),
        commit: Commit {
            member_id,
            generation,
            offsets: offsets.into_iter().map(Offset::from).collect(),
        },
        warnings: page.warnings,
    }))
}

/// Commit offsets, all or none.
#[utoipa::path(post, path = "/v1/groups/{group}/commit", tag = "groups",
    params(GroupPath), request_body = Commit, responses((status = 204)))]
pub(super) async fn commit(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(commit): Json<Commit>,
) -> Reply<StatusCode> {
    let ((member_id, generation), offsets) = commit.into_parts();
    // A poll without events has nothing to commit.
    if !offsets.is_empty() {
        session
            .client
            .groups()
            .commit_as(&path.group, (&member_id, generation), offsets)
            .boxed()
            .await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// List a group's committed offsets, with their metadata.
#[utoipa::path(get, path = "/v1/groups/{group}/offsets", tag = "groups",
    params(GroupPath), responses((status = 200, body = Offsets)))]
pub(super) async fn list_offsets(
    session: Caller,
    Path(path): Path<GroupPath>,
) -> Reply<Json<Offsets>> {
    let offsets = session.client.groups().fetch(&path.group, &[]).boxed().await?;
    Ok(Json(Offsets { offsets: offsets.into_iter().map(Offset::from).collect() }))
}

/// Leave a group, so that the other members get the partitions at once.
#[utoipa::path(delete, path = "/v1/groups/{group}/members/{member}", tag = "groups",
    params(MemberPath), responses((status = 204)))]
pub(super) async fn leave(
    session: Caller,
    Path(path): Path<MemberPath>,
    _: NoParameters,
) -> Reply<StatusCode> {
    session.leave(path.group, path.member).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl From<GroupOffset> for Offset {
    fn from(GroupOffset { topic, partition, offset, metadata, .. }: GroupOffset) -> Offset {
        Offset { topic, partition, offset, metadata }
    }
}

impl Commit {
    pub(super) fn into_parts(self) -> ((String, i64), Vec<GroupOffset>) {
        let offset = |it: Offset| GroupOffset {
            metadata: it.metadata,
            ..GroupOffset::new(it.topic, it.partition, it.offset)
        };
        ((self.member_id, self.generation), self.offsets.into_iter().map(offset).collect())
    }
}
