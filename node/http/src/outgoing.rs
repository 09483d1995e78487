//! An event as every call returns it. JSON data keeps its text, so no number is rounded.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::Timestamp;
use quipu_batch::names;
use quipu_client::JsonParts;
use quipu_event::rfc3339_ms;
use quipu_query::json::{depth, on_one_line};
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use node_runtime::env::in_place;
use node_runtime::limits;

/// Deeper data is returned as text. It would make many parsers fail on its whole page.
const DATA_DEPTH_MAX: usize = 120;

/// An event, whatever client and format it was appended with.
#[derive(Serialize, ToSchema)]
pub(crate) struct Event {
    topic: String,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    #[serde(flatten)]
    key: Key,
    /// Its place in the order of all events: 40 hex digits, which compare as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<String>,
    /// When its leader appended it (RFC 3339).
    #[serde(skip_serializing_if = "Option::is_none")]
    appended_at: Option<String>,
    /// In an atomic append: a token, the same for all its events, after which none of them comes.
    #[serde(skip_serializing_if = "Option::is_none")]
    complete_at: Option<String>,
    /// The key's version after this event, in a topic with `keys=indexed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u64>,
    id: Option<String>,
    source: Option<String>,
    r#type: Option<String>,
    subject: Option<String>,
    /// The event's own time, or else its record's timestamp (RFC 3339).
    time: Option<String>,
    causationid: Option<String>,
    correlationid: Option<String>,
    /// The tags of its headers `ce_tags`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    /// In a trace, the index of the event's cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<usize>,
    /// JSON as it was appended or decoded by its schema; other text as a string.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    data: Option<Box<RawValue>>,
    /// Instead of `data`, for bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    /// The record's other headers; `ce_NAME` is an extension. Of repeated ones, the last.
    headers: BTreeMap<String, Option<String>>,
    /// The headers whose values are not UTF-8.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_base64: BTreeMap<String, String>,
    /// The earlier values of the repeated ones in `headers`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_repeated: BTreeMap<String, Vec<Option<String>>>,
    /// Why the event's data or time could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Key {
    pub(crate) key: Option<String>,
    /// Instead of `key`, if that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_base64: Option<String>,
}

impl Key {
    pub(crate) fn of(bytes: Option<&[u8]>) -> Key {
        let (key, key_base64) = JsonParts::text_or_base64(bytes);
        Key { key, key_base64 }
    }
}

/// Converts a large page off the threads of Raft.
pub(crate) fn events(events: &[node_gateway::Event]) -> Vec<Event> {
    let convert = || events.iter().map(Event::of).collect();
    let bytes: usize = events.iter().map(|event| event.record.view().size_bytes()).sum();
    if bytes > limits::LARGE_REQUEST_BYTES { in_place(convert) } else { convert() }
}

impl Event {
    pub(crate) fn of(
        node_gateway::Event { record, error, is_decoded, cause, info }: &node_gateway::Event,
    ) -> Event {
        let mut parts =
            JsonParts::of(record, record.header("content-type").filter(|_| !is_decoded));
        let mut data = parts.data.take();
        // A line break would end a server-sent event.
        if let Some(json) = data.take_if(|json| has_line_break(json.get().as_bytes())) {
            data = serde_json::from_slice(&on_one_line(json.get().as_bytes())).ok();
        }
        let mut tags = Vec::new();
        if parts.headers.contains_key(names::TAGS) {
            let event = quipu_event::Event::new(record.partition, record.view());
            tags.extend(event.tags().into_iter().map(Cow::into_owned));
        }
        let mut take = |name: &str| parts.take(name);
        let time = take("ce_time").filter(|time| rfc3339_ms(time).is_some());
        let rfc3339 = |ms| Some(Timestamp::from_millisecond(ms).ok()?.to_string());
        let mut error = error.as_ref().map(ToString::to_string);
        if let Some(deep) = data.take_if(|json| depth(json.get().as_bytes()) > DATA_DEPTH_MAX) {
            data = serde_json::value::to_raw_value(deep.get()).ok();
            error = Some(format!("its data has more than {DATA_DEPTH_MAX} levels, so it is text"));
        }
        let links = record.envelope();
        Event {
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
            key: Key::of(record.key.as_deref()),
            position: info.map(|info| info.position.to_string()),
            appended_at: info.and_then(|info| rfc3339(info.append_time_ms.try_into().ok()?)),
            complete_at: info.and_then(|info| Some(info.complete_at?.to_string())),
            version: info.and_then(|info| info.version),
            id: take(names::ID),
            source: take(names::SOURCE),
            r#type: take(names::TYPE),
            subject: take(names::SUBJECT),
            time: time.or_else(|| rfc3339(record.timestamp_ms)),
            causationid: take(names::CAUSE).or_else(|| text(links.cause)),
            correlationid: take(names::CORRELATION).or_else(|| text(links.correlation)),
            tags,
            cause: *cause,
            data,
            data_base64: parts.data_base64,
            headers: parts.headers,
            headers_base64: parts.headers_base64,
            headers_repeated: parts.headers_repeated,
            error,
        }
    }
}

fn has_line_break(json: &[u8]) -> bool {
    json.contains(&b'\n') || json.contains(&b'\r')
}

fn text(bytes: Option<&[u8]>) -> Option<String> {
    str::from_utf8(bytes?).ok().map(str::to_owned)
}
