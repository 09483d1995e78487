//! Queries by types and tags, and appends with such a condition. Tags are in the body, because
//! proxies log paths.

use axum::Extension;
use axum::http::{HeaderMap, Uri};
use bytes::Bytes;
use futures::FutureExt as _;
use quipu_client::{TagCondition, TagOptions};
use quipu_event::{TagItem, TagQuery};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::Caller;
use super::append::{Appended, idempotency_key};
use crate::admission::RecordMemory;
use crate::append_size::{AppendSize, check_quotable, for_each_member};
use crate::extract::{self, Json, Path, TopicPath, json_object};
use crate::incoming::Events;
use crate::outgoing::{self, Event};
use crate::problem::{Problem, Reply};
use node_gateway::Append;
use node_service::access::Operation;

/// Matches the events that have all of its tags, and one of its types if it has any.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TagItem)]
struct Item {
    #[serde(default)]
    types: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TagSearch {
    /// An event matches if it matches any item, or if there is none.
    #[serde(default)]
    query: Vec<Item>,
    #[serde(default)]
    from_offset: u64,
    /// The first offset not to look at. Default: the end of the topic.
    before_offset: Option<u64>,
    /// The newest events first.
    #[serde(default)]
    backward: bool,
    #[schema(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
    /// How long a forward query waits while no event matches.
    wait_ms: Option<u32>,
    /// That of the page whose offsets this query continues. The query then has status 410 if the
    /// topic was created again or restored since.
    token: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct TagPage {
    /// All that match from `start_offset` up to `next_offset`.
    events: Vec<Event>,
    /// The `before_offset` of the next page of a backward query.
    start_offset: u64,
    /// The `from_offset` of the next page of a forward query, and of a condition.
    next_offset: u64,
    /// The query has further offsets to look at.
    more: bool,
    /// Retention has deleted the events before this offset.
    log_start_offset: u64,
    /// For the next page, and for a condition.
    token: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TagAppend {
    /// CloudEvents. With `event.tags.paths` or `event.type.path`, also plain data.
    #[schema(value_type = Vec<Value>)]
    events: Box<RawValue>,
    condition: Option<Condition>,
}

/// No event from `from_offset` on may match the query.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TagCondition)]
struct Condition {
    query: Vec<Item>,
    /// The greatest `next_offset` of the query's pages; 0 if no matching event may exist at all.
    #[serde(default)]
    from_offset: u64,
    /// That of the query's first page. The condition then also fails if the topic was created
    /// again or restored.
    token: Option<String>,
}

/// Read the events with some types and tags.
///
/// The topic has `tags=indexed`.
#[utoipa::path(post, path = "/v1/topics/{topic}/tags/query", tag = "events", params(TopicPath),
    request_body = TagSearch, responses((status = 200, body = TagPage)))]
pub(super) async fn query_tags(
    session: Caller,
    Path(path): Path<TopicPath>,
    Json(body): Json<TagSearch>,
) -> Reply<Json<TagPage>> {
    let topic = session.topic(Operation::Read, &path.topic).await?;
    if body.backward && body.wait_ms.is_some_and(|ms| ms > 0) {
        return Err(Problem::invalid("wait_ms: a backward query does not wait"));
    }
    let options = TagOptions {
        from_offset: body.from_offset,
        before_offset: body.before_offset,
        backward: body.backward,
        limit: extract::limit(body.limit)?,
        wait: extract::wait(body.wait_ms),
        token: body.token.map(Into::into),
        ..TagOptions::default()
    };
    let query = query_of(body.query);
    let page = session.client.query_tags(topic.name(), &query, options).boxed().await?;
    Ok(Json(TagPage {
        events: outgoing::events(&session.decode(page.records).await?),
        start_offset: page.start_offset,
        next_offset: page.next_offset,
        more: page.more,
        log_start_offset: page.log_start_offset,
        token: page.token.to_string(),
    }))
}

/// Append events, all or none, unless an event that matches a query has come.
///
/// The topic has `tags=indexed`. A conflict has status 412 and the code `TAG_CONFLICT`.
#[utoipa::path(post, path = "/v1/topics/{topic}/tags/append", tag = "events",
    request_body = TagAppend,
    params(TopicPath, ("Idempotency-Key" = Option<String>, Header, nullable = false),
        ("Idempotency-Sequence" = Option<String>, Header, nullable = false)),
    responses((status = 200, body = Appended)))]
pub(super) async fn append_if(
    session: Caller,
    memory: Extension<RecordMemory>,
    Path(path): Path<TopicPath>,
    uri: Uri,
    headers: HeaderMap,
    body: Extension<Bytes>,
) -> Reply<Json<Appended>> {
    let topic = session.topic_with_tags(&path.topic).await?;
    let json = json_object(&uri, &body)?;
    for_each_member(
        json,
        |name, it| if name == "events" { Ok(()) } else { check_quotable(name, it) },
    )?;
    let request: TagAppend =
        serde_json::from_str(json).map_err(|error| Problem::invalid(format!("body: {error}")))?;
    // Elsewhere plain data could match no condition, whatever members it has.
    let form = if topic.has_tag_paths() { Events::Json } else { Events::Structured };
    let (events, mut size) = (form(request.events.get()), AppendSize::default());
    events.count(&mut size, 0)?;
    if size.event_count == 0 || !request.events.get().starts_with('[') {
        return Err(Problem::invalid("events: is an array of at least one event"));
    }
    if topic.has_tag_paths() {
        events.check_tags_are_kept()?;
    }
    let _memory = memory.reserve(&size)?;
    let append =
        Append {
            records: events.into_records()?,
            expected: None,
            load_token: None,
            condition: request.condition.map(|Condition { query, from_offset, token }| {
                TagCondition { query: query_of(query), from_offset, token: token.map(Into::into) }
            }),
            idempotency: idempotency_key(&headers)?,
        };
    Ok(Json(session.append(topic, append).await.map_err(Problem::of_tag_append)?.into()))
}

fn query_of(items: Vec<Item>) -> TagQuery {
    TagQuery {
        items: items.into_iter().map(|Item { types, tags }| TagItem { types, tags }).collect(),
    }
}
