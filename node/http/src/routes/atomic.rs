//! The atomic append over several keys and topics.

use std::collections::BTreeSet;

use axum::Extension;
use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quipu_client::KeyVersion;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::Caller;
use super::append::{Appended, check_copies, idempotency_key, typed};
use super::consume::Commit;
use crate::extract::{Json, json_text};
use crate::incoming;
use crate::problem::{Problem, Reply};
use node_gateway::{AtomicPart, Session};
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
    headers: HeaderMap,
    body: Extension<Bytes>,
) -> Reply<Json<AtomicAppended>> {
    let request: AtomicAppend = serde_json::from_str(json_text(&body)?)
        .map_err(|error| Problem::invalid(format!("body: {error}")))?;
    let append = quipu_client::AtomicAppend::new();
    let append = match (request.group, request.commit.map(Commit::into_parts)) {
        (None, None) => append,
        (Some(group), Some((member, offsets))) => append.commit(group, Some(member), offsets),
        _ => return Err(Problem::invalid("group and commit: one needs the other")),
    };
    let (mut parts, mut keys, mut count, mut copied_bytes) = (Vec::new(), BTreeSet::new(), 0, 0);
    for part in request.parts {
        let key = part.key()?;
        if key.clone().is_some_and(|key| !keys.insert((part.topic.clone(), key))) {
            return Err(Problem::invalid("parts: two have the same topic and key"));
        }
        let shared_bytes =
            key.as_ref().map_or(0, Bytes::len) + part.r#type.as_ref().map_or(0, String::len);
        let part = part.resolve(&session, key).await?;
        count += part.records.len().max(1);
        copied_bytes += shared_bytes * part.records.len();
        incoming::check_count(count)?;
        check_copies("key or type", copied_bytes)?;
        parts.push(part);
    }
    let appended = session.append_atomic(append, parts, idempotency_key(&headers)?, &body).await?;
    Ok(Json(AtomicAppended { parts: appended.into_iter().map(Into::into).collect() }))
}

impl Part {
    fn key(&self) -> Reply<Option<Bytes>> {
        match (&self.key, self.key_base64.as_ref().map(|text| BASE64.decode(text))) {
            (key, None) => Ok(key.clone().map(Into::into)),
            (None, Some(Ok(key))) => Ok(Some(key.into())),
            _ => Err(Problem::invalid("key_base64: is not base64, or stands beside `key`")),
        }
    }

    async fn resolve(self, session: &Session, key: Option<Bytes>) -> Reply<AtomicPart> {
        let topic = session.topic(Operation::Write, &self.topic).await?;
        let records = self.events.as_deref().map(incoming::json_records).transpose()?;
        let mut records = typed(records.unwrap_or_default(), self.r#type)?;
        if key.is_some() {
            records.iter_mut().for_each(|record| record.key.clone_from(&key));
        } else if self.expected_version.is_some() {
            return Err(Problem::invalid("expected_version: needs a key"));
        }
        let expected =
            key.zip(self.expected_version).map(|(key, version)| KeyVersion::new(key, version));
        Ok(AtomicPart { topic, records, expected })
    }
}
