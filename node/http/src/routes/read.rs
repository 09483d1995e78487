//! Reads one topic or several in pages, or as server-sent events.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use quipu_client::{EventPosition, HoldReason, OrderedCursor};
use quipu_proto::v1::SeekRequest;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::admission::Memory;
use crate::extract::{self, Json, Path, Query, TopicPath};
use crate::outgoing::{self, Event};
use crate::problem::{self, Problem, Reply};
use node_gateway::{OrderedReader, Page, Read, Reader, Session};
use node_runtime::limits;
use node_service::access::Operation;
use node_service::{ApiResult, Permit};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadQuery {
    /// A filter in CEL, such as `type == "order.paid" && data.amount > 100`.
    r#where: Option<String>,
    /// Where to start in each partition: `earliest` (the default), `latest`, an offset, `-5`,
    /// `@TIME` by arrival, `event@TIME` by timestamp, or after an event's `position`.
    from: Option<String>,
    /// Continues an earlier read with the same parameters, and then replaces `from`.
    cursor: Option<String>,
    /// Such as `0-9,17`. Default: all.
    partitions: Option<String>,
    /// Wait for a partition that holds the order back, instead of going on without it. Several
    /// topics, separated by commas, and a start at a `position` imply it.
    ordered: Option<bool>,
    /// Only for pages: the events before `from` (default: `latest`), the newest first.
    backward: Option<bool>,
    /// Only for pages. An ordered page may have more, to complete an atomic append.
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
    /// Only for pages: how long to wait for the first event, up to 30 s.
    wait_ms: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct EventPage {
    events: Vec<Event>,
    /// The events are ascending by `position`. Otherwise only each partition's are in order,
    /// or the read is backward.
    ordered: bool,
    /// An ordered read has all of each atomic append up to the cursor, or nothing of it.
    complete: bool,
    held_back_by: Vec<Hold>,
    cursor: String,
    /// The end is not reached. With a filter, this can be so for an empty page.
    more: bool,
    /// How many events were left out because they lack a field that the filter names, or have it
    /// with another type.
    undecided: u64,
    /// Events that the filter could not read.
    warnings: Vec<String>,
}

/// A partition for which the order waits.
#[derive(Serialize, ToSchema)]
struct Hold {
    topic: String,
    partition: u32,
    /// `no leader`, `open transaction` or `no leader of the metadata`.
    reason: &'static str,
}

enum AnyReader {
    Plain(Box<Reader>),
    Ordered(Box<OrderedReader>),
}

/// The state of a stream of server-sent events.
struct Follower {
    session: Session,
    reader: AnyReader,
    memory: Memory,
    _permit: Permit,
}

/// Read a page of events.
#[utoipa::path(get, path = "/v1/topics/{topic}/events", tag = "events",
    params(TopicPath, ReadQuery), responses((status = 200, body = EventPage)))]
pub(super) async fn read(
    session: Caller,
    Path(path): Path<TopicPath>,
    Query(query): Query<ReadQuery>,
) -> Reply<Json<EventPage>> {
    let (limit, wait) = (extract::limit(query.limit)?, extract::wait(query.wait_ms));
    let is_first = query.cursor.is_none();
    let (mut page, cursor) = if query.backward == Some(true) {
        read_backward(&session, &path.topic, query, limit as usize).await?
    } else {
        let mut reader = reader(&session, path.topic, query).await?;
        let page = session.ctx.unless_stopped(reader.next_page(limit as usize, wait)).await?;
        (page, reader.cursor())
    };
    // A missing field is usual in a topic of many types, but may be misspelt if nothing matches.
    if is_first && page.events.is_empty() && page.undecided_count > 0 {
        page.warnings.push(format!(
            "{} events lack a field that the filter names, or have it with another type",
            page.undecided_count
        ));
    }
    Ok(Json(EventPage {
        events: outgoing::events(&page.events),
        ordered: page.is_ordered,
        complete: page.is_complete,
        held_back_by: holds(&page),
        cursor: cursor.to_string(),
        more: page.has_more,
        undecided: page.undecided_count,
        warnings: page.warnings,
    }))
}

/// Follow a topic as server-sent events.
///
/// Each message has an `Event` as its data and a cursor as its id. Messages of the type `cursor`
/// only move the id, `warning` reports unreadable events, `held-back` names the partitions for
/// which an ordered stream waits, and `problem` ends the stream.
#[utoipa::path(get, path = "/v1/topics/{topic}/follow", tag = "events",
    params(TopicPath, ReadQuery, ("Last-Event-ID" = Option<String>, Header, nullable = false)),
    responses((status = 200, body = String, content_type = "text/event-stream")))]
pub(super) async fn follow(
    Extension(session): Caller,
    Extension(memory): Extension<Memory>,
    Path(path): Path<TopicPath>,
    Query(mut query): Query<ReadQuery>,
    headers: HeaderMap,
) -> Reply<Response> {
    if query.limit.or(query.wait_ms).is_some() || query.backward == Some(true) {
        return Err(Problem::invalid("a stream has no `limit`, `wait_ms` or `backward`"));
    }
    if let Some(id) = headers.get("last-event-id").filter(|id| !id.is_empty()) {
        query.cursor = Some(String::from_utf8_lossy(id.as_bytes()).into_owned());
    }
    let _permit = session.ctx.streams.take()?;
    let reader = reader(&session, path.topic, query).await?;
    // Without an id from the start, `from=latest` would skip events when the client reconnects.
    let start = format!("retry: 500\n{}", cursor_message(&reader.cursor()));
    let mut follower = Follower { session, reader, memory, _permit };
    // BEFORE the status is sent, so that a wrong filter or cursor is an HTTP error.
    let first = follower.next_messages(Duration::ZERO).await?;
    let later = stream::unfold(Some(follower), |follower| async move {
        let mut follower = follower?;
        follower.session.ctx.throttle_stream().await;
        Some(match follower.next_messages(limits::API_KEEP_ALIVE).await {
            Ok(messages) => (messages, Some(follower)),
            Err(error) => (Problem::from(error).to_message().into(), None),
        })
    });
    let messages = stream::iter([start.into(), first]).chain(later).map(Ok::<_, Infallible>);
    // nginx buffers a response unless it is told not to.
    let headers = [("content-type", problem::EVENT_STREAM), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(messages)).into_response())
}

impl Follower {
    async fn next_messages(&mut self, wait: Duration) -> ApiResult<Bytes> {
        let mut cursor = self.reader.cursor();
        let page = self.reader.next_page(limits::API_STREAM_EVENTS as usize, wait);
        let page = self.session.ctx.unless_stopped(page).await?;
        // The reader may have gone on in a restored topic.
        let end = self.reader.cursor();
        cursor.0.topics.iter_mut().zip(&end.0.topics).for_each(|(it, now)| it.number = now.number);
        let mut text = String::new();
        for warning in &page.warnings {
            let _ = write!(text, "event: warning\ndata: {}\n\n", json!({ "detail": warning }));
        }
        let is_ordered = matches!(self.reader, AnyReader::Ordered(_));
        if is_ordered && page.events.is_empty() && !page.held_back_by.is_empty() {
            let holds = json!({ "held_back_by": holds(&page) });
            let _ = write!(text, "event: held-back\ndata: {holds}\n\n");
        }
        for (event, read) in outgoing::events(&page.events).into_iter().zip(&page.events) {
            match read.info.filter(|_| is_ordered) {
                Some(info) => cursor.advance(&read.record, &info),
                None => drop(cursor.0.topics[0].offsets.insert(event.partition, event.offset + 1)),
            }
            let json = serde_json::to_string(&event).expect("its maps have text as keys");
            let _ = write!(text, "id: {cursor}\ndata: {json}\n\n");
        }
        // Some Python clients split lines at these too. JSON has them only within strings.
        for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
            if text.contains(separator) {
                text = text.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
            }
        }
        if cursor.to_string() != end.to_string() {
            text += &cursor_message(&end);
        }
        self.memory.count(if text.is_empty() { ":\n".into() } else { text.into() })
    }
}

impl AnyReader {
    async fn next_page(&mut self, limit: usize, wait: Duration) -> ApiResult<Page> {
        match self {
            AnyReader::Plain(reader) => reader.next_page(limit, wait).await,
            AnyReader::Ordered(reader) => reader.next_page(limit, wait).await,
        }
    }

    fn cursor(&self) -> OrderedCursor {
        match self {
            AnyReader::Plain(reader) => reader.as_ordered_cursor(),
            AnyReader::Ordered(reader) => reader.cursor(),
        }
    }
}

fn holds(page: &Page) -> Vec<Hold> {
    let hold = |hold: &quipu_client::Hold| Hold {
        topic: hold.topic.clone(),
        partition: hold.partition,
        reason: match hold.reason() {
            HoldReason::OpenTransaction => "open transaction",
            HoldReason::NoMetadataLeader => "no leader of the metadata",
            HoldReason::NoLeader | HoldReason::Unspecified => "no leader",
        },
    };
    page.held_back_by.iter().map(hold).collect()
}

fn cursor_message(cursor: &OrderedCursor) -> String {
    format!("event: cursor\nid: {cursor}\ndata: {{}}\n\n")
}

/// Returns the topics of a read, and its partitions unless it has all.
async fn sources(
    session: &Session,
    topics: &str,
    query: &ReadQuery,
) -> Reply<(Vec<String>, Option<BTreeSet<u32>>)> {
    if query.cursor.as_ref().is_some_and(String::is_empty) {
        return Err(Problem::invalid("cursor: is not one that a read has returned"));
    }
    let topics = Vec::from_iter(topics.split(',').map(str::to_owned));
    let count = session.topic(Operation::Read, &topics[0]).await?.partition_count();
    let partitions = query.partitions.as_ref().map(|text| extract::partitions(text, count));
    Ok((topics, partitions.transpose()?))
}

async fn read_backward(
    session: &Session,
    topics: &str,
    query: ReadQuery,
    limit: usize,
) -> Reply<(Page, OrderedCursor)> {
    if query.wait_ms.is_some() || query.ordered.is_some() {
        return Err(Problem::invalid("a backward read has no `wait_ms` and no `ordered`"));
    }
    let (topics, partitions) = sources(session, topics, &query).await?;
    let end = SeekRequest {
        topics,
        partitions: partitions.into_iter().flatten().collect(),
        cursor: query.cursor.unwrap_or_default(),
        from: query.from.unwrap_or_else(|| "latest".to_owned()),
    };
    let page = session.read_backward(&end, query.r#where.as_deref(), limit);
    Ok(session.ctx.unless_stopped(page).await?)
}

async fn reader(session: &Session, topic: String, query: ReadQuery) -> Reply<AnyReader> {
    let (topics, partitions) = sources(session, &topic, &query).await?;
    let is_position = query.from.as_ref().is_some_and(|it| it.parse::<EventPosition>().is_ok());
    let needs_order = topics.len() > 1 || is_position;
    if needs_order && query.ordered == Some(false) {
        return Err(Problem::invalid("a read of several topics, or from a position, is ordered"));
    }
    if query.ordered.unwrap_or(needs_order) {
        let (from, cursor) = (query.from.unwrap_or_default(), query.cursor.unwrap_or_default());
        let partitions = partitions.into_iter().flatten().collect();
        let start = SeekRequest { topics, partitions, cursor, from };
        return Ok(AnyReader::Ordered(session.ordered_reader(start, query.r#where).await?.into()));
    }
    let read = Read {
        topic,
        partitions,
        filter: query.r#where,
        from: extract::position(session, query.from.as_deref())?,
        cursor: query.cursor.map(|text| text.parse()).transpose()?,
    };
    Ok(AnyReader::Plain(session.reader(read).await?.into()))
}
