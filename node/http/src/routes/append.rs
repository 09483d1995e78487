//! Appends, with their conditions and idempotency keys. `crate::incoming` reads the body.

use axum::Extension;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use quipu_batch::{Header, names};
use quipu_client::{AppendRecord, KeyVersion, LoadToken};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::admission::RecordMemory;
use crate::append_size::AppendSize;
use crate::extract::{Json, KeyPath, Path, Query, TopicPath, etag};
use crate::incoming::Events;
use crate::problem::{Problem, Reply};
use crate::webhook;
use node_gateway::{Append, IdempotencyKey, Session, Topic};
use node_service::access::Operation;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct AppendQuery {
    /// Makes plain data a CloudEvent of this type, with a new id.
    r#type: Option<String>,
    /// Tags for all events, separated by commas.
    tags: Option<String>,
    /// Where the key is in each event's data, such as `.order.id`.
    key_path: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyAppendQuery {
    /// Makes plain data a CloudEvent of this type, with a new id.
    r#type: Option<String>,
    /// Tags for all events, separated by commas.
    tags: Option<String>,
    key_base64: Option<String>,
    /// From the read that has returned the expected version. The append then also fails with 412
    /// if that read may have been stale.
    load_token: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
struct Conditions<'a> {
    /// The version that the events' key must have, such as `"3"`; `"0"` for a new key.
    #[param(rename = "If-Match", nullable = false)]
    if_match: Option<&'a str>,
    /// `*`: the key must be new.
    #[param(rename = "If-None-Match", nullable = false)]
    if_none_match: Option<&'a str>,
    /// A repeat with the same key and the same events appends nothing.
    #[param(rename = "Idempotency-Key", nullable = false)]
    key: Option<&'a str>,
    /// 0 to 32767. Numbers the appends of a program that keeps one idempotency key.
    #[param(rename = "Idempotency-Sequence", nullable = false)]
    sequence: Option<&'a str>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Appended {
    /// In the order of the request.
    events: Vec<Placed>,
    /// After a conditional append, the key's version.
    version: Option<u64>,
}

/// Where an event, or its first copy, is.
#[derive(Serialize, ToSchema)]
struct Placed {
    id: Option<String>,
    partition: u32,
    offset: Option<u64>,
    /// An earlier attempt, or an event with the same id, had been appended.
    duplicate: bool,
}

/// Append events.
///
/// The events of one partition are appended atomically. With `Prefer: return=minimal` or
/// `Prefer: reply`, the answer has no body.
#[utoipa::path(post, path = "/v1/topics/{topic}/events", tag = "events",
    params(TopicPath, AppendQuery, Conditions<'_>),
    request_body(content((Value = "application/json"), (Object = "application/cloudevents+json"),
        (Vec<Object> = "application/cloudevents-batch+json"), (String = "text/plain"))),
    responses((status = 200, body = Appended), (status = 204)))]
pub(super) async fn append(
    session: Caller,
    memory: Extension<RecordMemory>,
    Path(path): Path<TopicPath>,
    Query(query): Query<AppendQuery>,
    headers: HeaderMap,
    body: Extension<Bytes>,
) -> Reply<Response> {
    let topic = session.topic(Operation::Write, &path.topic).await?;
    let (events, mut size) = (Events::of(&headers, &body)?, AppendSize::default());
    events.count(&mut size, copied_bytes(&query.r#type, &query.tags))?;
    let _memory = memory.reserve(&size)?;
    let mut records = tagged(typed(events.into_records()?, query.r#type)?, query.tags);
    if let Some(path) = query.key_path {
        let path: quipu_event::Path =
            path.parse().map_err(|error| Problem::invalid(format!("key_path: {error}")))?;
        for (number, record) in (1..).zip(&mut records) {
            let missing = || Problem::invalid(format!("event {number}: has no key at `{path}`"));
            let key =
                record.value.as_ref().and_then(|data| path.scalar(data)).ok_or_else(missing)?;
            record.key = Some(key.into_owned().into());
        }
    }
    send(&session, topic, &headers, records, None).await
}

/// Append events to a key, all or none.
#[utoipa::path(post, path = "/v1/topics/{topic}/keys/{key}/events", tag = "keys",
    params(KeyPath, KeyAppendQuery, Conditions<'_>),
    request_body(content((Value = "application/json"), (Object = "application/cloudevents+json"),
        (Vec<Object> = "application/cloudevents-batch+json"), (String = "text/plain"))),
    responses((status = 200, body = Appended), (status = 204)))]
pub(super) async fn append_to_key(
    session: Caller,
    memory: Extension<RecordMemory>,
    Path(path): Path<KeyPath>,
    Query(query): Query<KeyAppendQuery>,
    headers: HeaderMap,
    body: Extension<Bytes>,
) -> Reply<Response> {
    let topic = session.topic(Operation::Write, &path.topic).await?;
    let key = path.key(query.key_base64.as_deref())?;
    if query.load_token.as_deref() == Some("") {
        return Err(Problem::invalid("load_token: is empty; omit it if the read had none"));
    }
    let (events, mut size) = (Events::of(&headers, &body)?, AppendSize::default());
    events.count(&mut size, key.len() + copied_bytes(&query.r#type, &query.tags))?;
    let _memory = memory.reserve(&size)?;
    let mut records = tagged(typed(events.into_records()?, query.r#type)?, query.tags);
    records.iter_mut().for_each(|record| record.key = Some(key.clone()));
    send(&session, topic, &headers, records, query.load_token.map(LoadToken::from)).await
}

async fn send(
    session: &Session,
    topic: Topic,
    headers: &HeaderMap,
    records: Vec<AppendRecord>,
    load_token: Option<LoadToken>,
) -> Reply<Response> {
    let conditions = Conditions::of(headers)?;
    let (expected, idempotency) = (conditions.expected(&records)?, conditions.idempotency()?);
    let append = Append { records, expected, load_token, condition: None, idempotency };
    let appended = session.append(topic, append).await?;
    let version = appended.version.map(etag);
    Ok(if webhook::prefers_no_body(headers) {
        (StatusCode::NO_CONTENT, version, ()).into_response()
    } else {
        (version, Json(Appended::from(appended))).into_response()
    })
}

pub(super) fn typed(
    mut records: Vec<AppendRecord>,
    event_type: Option<String>,
) -> Reply<Vec<AppendRecord>> {
    let Some(event_type) = event_type.map(Bytes::from) else { return Ok(records) };
    for AppendRecord { headers, .. } in &mut records {
        if event_type.is_empty() || headers.iter().any(|header| header.name == names::TYPE) {
            return Err(Problem::invalid("type: is empty, or an event has a type of its own"));
        }
        headers.push(Header::new("ce_specversion", "1.0"));
        headers.push(Header::new(names::SOURCE, "/http"));
        headers.push(Header::new(names::TYPE, event_type.clone()));
    }
    Ok(records)
}

fn tagged(mut records: Vec<AppendRecord>, tags: Option<String>) -> Vec<AppendRecord> {
    if let Some(tags) = tags.map(Bytes::from) {
        records.iter_mut().for_each(|it| it.headers.push(Header::new(names::TAGS, tags.clone())));
    }
    records
}

fn copied_bytes(event_type: &Option<String>, tags: &Option<String>) -> usize {
    event_type.iter().chain(tags).map(String::len).sum()
}

/// The idempotency key of a call whose conditions are in its body.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Reply<Option<IdempotencyKey>> {
    Conditions::of(headers)?.idempotency()
}

impl From<node_gateway::Appended> for Appended {
    fn from(appended: node_gateway::Appended) -> Appended {
        let events = appended.events.into_iter().map(|event| Placed {
            id: event.id.map(|id| String::from_utf8_lossy(&id).into_owned()),
            partition: event.partition,
            offset: event.offset,
            duplicate: event.is_duplicate,
        });
        Appended { events: events.collect(), version: appended.version }
    }
}

impl<'a> Conditions<'a> {
    fn of(headers: &'a HeaderMap) -> Reply<Conditions<'a>> {
        let single = |name: &str| {
            let mut values = headers.get_all(name).iter().map(|value| value.to_str());
            match (values.next(), values.next()) {
                (None, _) => Ok(None),
                (Some(Ok(text)), None) if !text.is_empty() => Ok(Some(text)),
                _ => Err(Problem::invalid(format!("{name}: needs one value, in ASCII"))),
            }
        };
        Ok(Conditions {
            if_match: single("If-Match")?,
            if_none_match: single("If-None-Match")?,
            key: single("Idempotency-Key")?,
            sequence: single("Idempotency-Sequence")?,
        })
    }

    fn expected(&self, records: &[AppendRecord]) -> Reply<Option<KeyVersion>> {
        let version = match (self.if_match, self.if_none_match) {
            (None, None) => return Ok(None),
            (None, Some("*")) => Some(0),
            // A proxy that compresses a response makes its tag weak.
            (Some(tag), None) => tag.trim_start_matches("W/").trim_matches('"').parse().ok(),
            _ => None,
        };
        let syntax = r#"a condition is one version, as in `If-Match: "3"`, or `If-None-Match: *`"#;
        let version = version.ok_or_else(|| Problem::invalid(syntax))?;
        match records.first().and_then(|first| first.key.as_ref()) {
            Some(key) if records.iter().all(|record| record.key.as_ref() == Some(key)) => {
                Ok(Some(KeyVersion::new(key.clone(), version)))
            }
            _ => Err(Problem::invalid("a conditional append needs events that all have one key")),
        }
    }

    fn idempotency(&self) -> Reply<Option<IdempotencyKey>> {
        let sequence = self.sequence.map(|text| {
            let sequence = self.key.and(text.parse::<i16>().ok()).and_then(|it| it.try_into().ok());
            let syntax = "Idempotency-Sequence: is 0 to 32767, and needs an Idempotency-Key";
            sequence.ok_or_else(|| Problem::invalid(syntax))
        });
        let sequence = sequence.transpose()?;
        Ok(self.key.map(|key| IdempotencyKey { key: key.to_owned().into(), sequence }))
    }
}
