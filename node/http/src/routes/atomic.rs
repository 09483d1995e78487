//! The atomic append over several keys and topics.

use std::collections::BTreeSet;

use axum::Extension;
use axum::http::{HeaderMap, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quipu_client::{KeyVersion, LoadToken};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::Caller;
use super::append::{Appended, idempotency_key, typed};
use super::consume::Commit;
use crate::admission::RecordMemory;
use crate::append_size::{AppendSize, check_quotable, for_each_member};
use crate::extract::{Json, json_object};
use crate::incoming::Events;
use crate::problem::{Problem, Reply};
use node_gateway::{AtomicPart, Topic};
use node_service::access::Operation;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AtomicAppend {
    parts: Vec<Part>,
    /// The consumer group of `commit`.
    group: Option<String>,
    /// As a poll has returned it. It is committed with the events.
    commit: Option<Commit>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Part {
    #[schema(example = "flights")]
    topic: String,
    /// The key of all its events. At most one part of a topic has it.
    key: Option<String>,
    key_base64: Option<String>,
    /// The version that the key must have, also in a part without events.
    expected_version: Option<u64>,
    /// From the read that has returned that version.
    load_token: Option<String>,
    /// Makes plain data CloudEvents of this type.
    r#type: Option<String>,
    /// CloudEvents, or plain data.
    #[schema(value_type = Option<Vec<Value>>)]
    events: Option<Box<RawValue>>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct AtomicAppended {
    /// In the order of the request.
    parts: Vec<Appended>,
}

/// Append to several keys and topics, all or nothing.
#[utoipa::path(post, path = "/v1/append", tag = "events", request_body = AtomicAppend,
    params(("Idempotency-Key" = Option<String>, Header, nullable = false),
        ("Idempotency-Sequence" = Option<String>, Header, nullable = false)),
    responses((status = 200, body = AtomicAppended)))]
pub(super) async fn append_atomic(
    session: Caller,
    memory: Extension<RecordMemory>,
    uri: Uri,
    headers: HeaderMap,
    body: Extension<Bytes>,
) -> Reply<Json<AtomicAppended>> {
    let request = AtomicAppend::parse(json_object(&uri, &body)?)?;
    let _memory = memory.reserve(&request.size()?)?;
    let mut topics = Vec::new();
    for part in &request.parts {
        topics.push(session.topic(Operation::Write, &part.topic).await?);
    }
    let append = quipu_client::AtomicAppend::new();
    let append = match (request.group, request.commit.map(Commit::into_parts)) {
        (None, None) => append,
        (Some(group), Some((member, offsets))) => append.commit(group, Some(member), offsets),
        _ => return Err(Problem::invalid("group and commit: one needs the other")),
    };
    let (mut parts, mut keys) = (Vec::new(), BTreeSet::new());
    for (part, topic) in request.parts.into_iter().zip(topics) {
        let key = part.key()?;
        if key.clone().is_some_and(|key| !keys.insert((part.topic.clone(), key))) {
            return Err(Problem::invalid("parts: two have the same topic and key"));
        }
        parts.push(part.convert(topic, key)?);
    }
    let appended = session.append_atomic(append, parts, idempotency_key(&headers)?, &body).await?;
    Ok(Json(AtomicAppended { parts: appended.into_iter().map(Into::into).collect() }))
}

impl AtomicAppend {
    /// Counts the parts BEFORE it builds them.
    fn parse(json: &str) -> Reply<AtomicAppend> {
        let mut parts = AppendSize::default();
        for_each_member(json, |name, value| match name {
            "parts" if value.starts_with('[') => for_each_member(value, |_, part| {
                parts.add_event()?;
                if !part.starts_with('{') {
                    return Err(Problem::invalid("parts: each is a JSON object"));
                }
                for_each_member(part, |name, value| match name {
                    "events" | "key" | "key_base64" => Ok(()),
                    _ => check_quotable(name, value),
                })
            }),
            _ => check_quotable(name, value),
        })?;
        serde_json::from_str(json).map_err(|error| Problem::invalid(format!("body: {error}")))
    }

    /// A part without events counts as one.
    fn size(&self) -> Reply<AppendSize> {
        let mut size = AppendSize::default();
        for part in &self.parts {
            let before = size.event_count;
            let key_bytes = part.key()?.map_or(0, |key| key.len());
            let type_bytes = part.r#type.as_ref().map_or(0, String::len);
            part.events().count(&mut size, key_bytes + type_bytes)?;
            if size.event_count == before {
                size.add_event()?;
            }
        }
        Ok(size)
    }
}

impl Part {
    fn events(&self) -> Events<'_> {
        Events::Json(self.events.as_deref().map_or("[]", RawValue::get))
    }

    fn key(&self) -> Reply<Option<Bytes>> {
        match (&self.key, self.key_base64.as_ref().map(|text| BASE64.decode(text))) {
            (key, None) => Ok(key.clone().map(Into::into)),
            (None, Some(Ok(key))) => Ok(Some(key.into())),
            _ => Err(Problem::invalid("key_base64: is not base64, or stands beside `key`")),
        }
    }

    fn convert(self, topic: Topic, key: Option<Bytes>) -> Reply<AtomicPart> {
        let records = self.events().into_records()?;
        let mut records = typed(records, self.r#type)?;
        if key.is_some() {
            records.iter_mut().for_each(|record| record.key.clone_from(&key));
        } else if self.expected_version.is_some() {
            return Err(Problem::invalid("expected_version: needs a key"));
        }
        let expected =
            key.zip(self.expected_version).map(|(key, version)| KeyVersion::new(key, version));
        if self.load_token.as_ref().is_some_and(|token| token.is_empty() || expected.is_none()) {
            return Err(Problem::invalid("load_token: is empty, or lacks expected_version"));
        }
        let load_token = self.load_token.map(LoadToken::from);
        Ok(AtomicPart { topic, records, expected, load_token })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_runtime::limits;

    fn refusal(json: &str) -> String {
        format!("{:?}", AtomicAppend::parse(json).and_then(|it| it.size()).unwrap_err())
    }

    #[test]
    fn too_many_parts_are_refused_before_the_rest_is_read() {
        let parts = r#"{"topic":"t"},"#.repeat(limits::API_EVENTS_MAX + 1);
        let json = format!(r#"{{"parts":[{parts}{{"unknown":1}}]}}"#);
        assert!(refusal(&json).contains("at most 100000 events"));
    }

    #[test]
    fn the_events_of_all_parts_count_together() {
        let events = "0,".repeat(limits::API_EVENTS_MAX - 1);
        let json = format!(r#"{{"parts":[{{"topic":"t","events":[{events}0]}},{{"topic":"u"}}]}}"#);
        assert!(refusal(&json).contains("at most 100000 events"));
    }

    #[test]
    fn a_commit_has_the_limit_of_its_own_call() {
        let offsets = r#"{"topic":"t","partition":0,"offset":0},"#.repeat(30_000);
        let json = format!(r#"{{"parts":[],"commit":{{"offsets":[{offsets}{{}}]}}}}"#);
        assert!(refusal(&json).contains("`commit` has more than"));
    }
}
