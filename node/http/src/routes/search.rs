//! Finds and traces events by id. The id is in the query, since ids are often URLs themselves.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{self, Json, Query};
use crate::outgoing::{self, Event};
use crate::problem::{Problem, Reply};
use node_gateway::{Search, SearchKind, Session};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct SearchQuery {
    #[param(example = "13b17c6a-4a4b-5c72-af24-415fea12ec96")]
    id: String,
    /// Separated by commas. Default: all with `events=indexed` that the caller may read.
    topics: Option<String>,
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Found {
    events: Vec<Event>,
    /// There are more events than the limit, or than fit into a response.
    truncated: bool,
}

/// Find the events with an id.
#[utoipa::path(get, path = "/v1/events", tag = "events",
    params(SearchQuery), responses((status = 200, body = Found)))]
pub(super) async fn get(session: Caller, Query(query): Query<SearchQuery>) -> Reply<Json<Found>> {
    search(&session, SearchKind::Get, query).await
}

/// Trace an event, a correlation id or a W3C trace id.
///
/// Each event comes after its cause, and siblings are ordered by time.
#[utoipa::path(get, path = "/v1/trace", tag = "events",
    params(SearchQuery), responses((status = 200, body = Found)))]
pub(super) async fn trace(session: Caller, Query(query): Query<SearchQuery>) -> Reply<Json<Found>> {
    search(&session, SearchKind::Trace, query).await
}

async fn search(session: &Session, kind: SearchKind, query: SearchQuery) -> Reply<Json<Found>> {
    let topics =
        query.topics.iter().flat_map(|names| names.split(',')).map(str::to_owned).collect();
    let limit = extract::limit(query.limit)? as usize;
    let found = session.search(Search { kind, id: query.id.clone(), topics, limit }).await?;
    if found.events.is_empty() {
        let topics = query.topics.as_deref().unwrap_or("the indexed topics that you may read");
        return Err(Problem::not_found(format!("there is no event {:?} in {topics}", query.id)));
    }
    Ok(Json(Found { events: outgoing::events(&found.events), truncated: found.is_truncated }))
}
