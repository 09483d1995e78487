//! A key's state, history and diff, in the form of `quipu state -o json` and its siblings.

use quipu_client::Moment;
use quipu_query::position::parse_moment;
use quipu_query::state::Difference;
use quipu_query::summary::EventSummary;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{self, ETag, Json, KeyPath, Path, Query, etag};
use crate::problem::{Problem, Reply};
use node_gateway::{FoldResult, KeyFold, Session};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct StateQuery {
    /// A version, or a time: RFC 3339, a date, or relative as `-1h`. Default: now.
    at: Option<String>,
    /// Rules such as `count += 1`, one on each line. Default: the events' data are merged.
    fold: Option<String>,
    key_base64: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct SpanQuery {
    /// A version or a time. Default: before the first event.
    from: Option<String>,
    /// A version or a time. Default: now.
    to: Option<String>,
    /// As for the state.
    fold: Option<String>,
    /// Only for the history.
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
    key_base64: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct State {
    state: Value,
    /// The number of events that were folded.
    version: u64,
    /// Events that could not be read, and rules that never applied.
    warnings: Vec<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct History {
    revisions: Vec<Revision>,
    /// The last version of this page, and so the `from` of the next.
    version: u64,
    more: bool,
    warnings: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct Revision {
    version: u64,
    /// The event's attributes and position, without its data.
    #[schema(value_type = Object)]
    event: EventSummary,
    /// Each has the `path` of a field, and its values `from` and `to`.
    #[schema(value_type = Vec<Object>)]
    changes: Box<RawValue>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Diff {
    /// Each has `path`, `from` and `to`, and the `version` and `event` of the field's last change.
    #[schema(value_type = Vec<Object>)]
    changes: Vec<Difference>,
    /// The version at `to`.
    version: u64,
    warnings: Vec<String>,
}

/// Fold a key's events into its state.
#[utoipa::path(get, path = "/v1/topics/{topic}/keys/{key}/state", tag = "keys",
    params(KeyPath, StateQuery), responses((status = 200, body = State, headers(("ETag")))))]
pub(super) async fn state(
    session: Caller,
    Path(path): Path<KeyPath>,
    Query(query): Query<StateQuery>,
) -> Reply<(ETag, Json<State>)> {
    let key = path.key(query.key_base64.as_deref())?;
    let at = parse_moment(query.at.as_deref().unwrap_or("now"), session.now())?;
    let folded = session.state(KeyFold { topic: path.topic, key, rules: query.fold }, at).await?;
    let FoldResult { result: state, version, warnings } = folded.ok_or_else(unknown_key)?;
    Ok((etag(version), Json(State { state, version, warnings })))
}

/// List what each of a key's events has changed.
#[utoipa::path(get, path = "/v1/topics/{topic}/keys/{key}/history", tag = "keys",
    params(KeyPath, SpanQuery), responses((status = 200, body = History, headers(("ETag")))))]
pub(super) async fn history(
    session: Caller,
    Path(path): Path<KeyPath>,
    Query(query): Query<SpanQuery>,
) -> Reply<(ETag, Json<History>)> {
    let limit = extract::limit(query.limit)?;
    let (of, from, to) = span(&session, path, query)?;
    let folded = session.history(of, from, to, limit.into()).await?;
    let FoldResult { result, version, warnings } = folded.ok_or_else(unknown_key)?;
    let revisions = result.revisions.into_iter();
    let revisions = revisions
        .map(|it| Revision { version: it.version, event: it.event, changes: it.changes })
        .collect();
    Ok((etag(version), Json(History { revisions, version, more: result.has_more, warnings })))
}

/// Compare a key's states at two moments.
#[utoipa::path(get, path = "/v1/topics/{topic}/keys/{key}/diff", tag = "keys",
    params(KeyPath, SpanQuery), responses((status = 200, body = Diff, headers(("ETag")))))]
pub(super) async fn diff(
    session: Caller,
    Path(path): Path<KeyPath>,
    Query(query): Query<SpanQuery>,
) -> Reply<(ETag, Json<Diff>)> {
    if query.limit.is_some() {
        return Err(Problem::invalid("a diff has no `limit`"));
    }
    let (of, from, to) = span(&session, path, query)?;
    let folded = session.diff(of, from, to).await?;
    let FoldResult { result: changes, version, warnings } = folded.ok_or_else(unknown_key)?;
    Ok((etag(version), Json(Diff { changes, version, warnings })))
}

fn span(session: &Session, path: KeyPath, query: SpanQuery) -> Reply<(KeyFold, Moment, Moment)> {
    let key = path.key(query.key_base64.as_deref())?;
    let from = parse_moment(query.from.as_deref().unwrap_or("0"), session.now())?;
    let to = parse_moment(query.to.as_deref().unwrap_or("now"), session.now())?;
    Ok((KeyFold { topic: path.topic, key, rules: query.fold }, from, to))
}

fn unknown_key() -> Problem {
    Problem::not_found("the topic has no events with this key")
}
