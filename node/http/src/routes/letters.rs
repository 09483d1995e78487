//! A group's dead letters, for operators. `handler` has the calls of its members.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use node_gateway::LetterAction;
use quipu_client::{DeadLetter, DeadLetterStatus};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{self, GroupPath, Json, Path, Query};
use crate::outgoing::Event;
use crate::problem::{Problem, Reply};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct LettersQuery {
    cursor: Option<String>,
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct LetterPage {
    /// By topic, partition and offset.
    letters: Vec<Letter>,
    /// For the next page, if there is one.
    cursor: Option<String>,
    /// The group's letters with each status, on all pages.
    counts: LetterCounts,
}

#[derive(Serialize, ToSchema)]
struct LetterCounts {
    failed: usize,
    waiting: usize,
    retry: usize,
}

#[derive(Serialize, ToSchema)]
struct Letter {
    /// Its name: `TOPIC/PARTITION:OFFSET`, which `@TOPIC_ID` may follow.
    origin: String,
    /// `failed`, `waiting` or `retry`.
    status: &'static str,
    attempts: u32,
    error: String,
    written_at_ms: i64,
    /// `null` if the caller may not read its topic.
    event: Option<Event>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LetterChoice {
    origins: Option<Vec<String>>,
    /// Instead of `origins`: all failed letters. Those that wait follow by themselves.
    #[serde(default)]
    all: bool,
}

#[derive(Serialize, ToSchema)]
pub(super) struct LettersChanged {
    count: usize,
    /// The origins that name no letter.
    missing: Vec<String>,
}

/// List a group's dead letters.
#[utoipa::path(get, path = "/v1/groups/{group}/dead-letters", tag = "groups",
    params(GroupPath, LettersQuery), responses((status = 200, body = LetterPage)))]
pub(super) async fn list_letters(
    session: Caller,
    Path(path): Path<GroupPath>,
    Query(query): Query<LettersQuery>,
) -> Reply<Json<LetterPage>> {
    let limit = extract::limit(query.limit)? as usize;
    let index = session.letter_index(&path.group).boxed().await?;
    let origins = index.origins(None, query.cursor.as_deref(), limit + 1);
    let origins = origins.ok_or_else(|| Problem::invalid("cursor: is none of this call"))?;
    let (letters, count) = index.letters(&origins[..origins.len().min(limit)]).boxed().await?;
    let events = session.letter_events(&index, &letters).boxed().await?;
    let shown = |(letter, event): (DeadLetter, Option<node_gateway::Event>)| Letter {
        origin: letter.origin(),
        status: letter.status.name(),
        attempts: letter.attempts,
        error: letter.error,
        written_at_ms: letter.written_at_ms,
        event: event.as_ref().map(Event::of),
    };
    Ok(Json(LetterPage {
        letters: letters.into_iter().zip(events).map(shown).collect(),
        cursor: (count < origins.len()).then(|| origins[count - 1].clone()),
        counts: LetterCounts {
            failed: index.count(DeadLetterStatus::Failed),
            waiting: index.count(DeadLetterStatus::Waiting),
            retry: index.count(DeadLetterStatus::Retry),
        },
    }))
}

/// Have the group's members handle dead letters again.
#[utoipa::path(post, path = "/v1/groups/{group}/dead-letters/retry", tag = "groups",
    params(GroupPath), request_body = LetterChoice,
    responses((status = 200, body = LettersChanged)))]
pub(super) async fn retry_letters(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(choice): Json<LetterChoice>,
) -> Reply<Json<LettersChanged>> {
    act(&session, &path.group, LetterAction::Retry, choice).await
}

/// Remove dead letters unhandled. The events that wait behind them are then handled.
#[utoipa::path(post, path = "/v1/groups/{group}/dead-letters/drop", tag = "groups",
    params(GroupPath), request_body = LetterChoice,
    responses((status = 200, body = LettersChanged)))]
pub(super) async fn drop_letters(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(choice): Json<LetterChoice>,
) -> Reply<Json<LettersChanged>> {
    act(&session, &path.group, LetterAction::Drop, choice).await
}

async fn act(
    session: &Caller,
    group: &str,
    action: LetterAction,
    LetterChoice { origins, all }: LetterChoice,
) -> Reply<Json<LettersChanged>> {
    if origins.is_some() == all {
        return Err(Problem::invalid("body: needs either `origins` or `all`"));
    }
    let found =
        BTreeSet::from_iter(session.act_on_letters(group, action, origins.clone()).boxed().await?);
    let missing = origins.into_iter().flatten().filter(|origin| !found.contains(origin));
    Ok(Json(LettersChanged { count: found.len(), missing: missing.collect() }))
}
