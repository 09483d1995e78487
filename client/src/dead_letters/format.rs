//! Converts between dead letters and their records (docs/formats/dead-letters.md).
//!
//! A letter is a CloudEvent whose data has the original as the HTTP API shows events, which is what
//! earlier releases for Python and TypeScript read and write. That form loses details of a record,
//! so a letter also has what is needed to restore the record exactly.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quipu_batch::{Header, names};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{DeadLetter, DeadLetterStatus};
use crate::{AppendRecord, ConsumedRecord, EventReader, JsonParts, NewEvent};

/// Longer errors are cut.
const ERROR_BYTES_MAX: usize = 2_000;
const CONTENT_TYPE: &str = "content-type";
const SPEC_VERSION: &str = "ce_specversion";

#[derive(Serialize, Deserialize)]
struct Letter {
    status: String,
    attempts: u32,
    error: String,
    event: Box<RawValue>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Event {
    topic: String,
    partition: u32,
    offset: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic_id: Option<String>,
    /// The letter's key, if that is not the plain origin.
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<String>,
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    id: Option<String>,
    source: Option<String>,
    r#type: Option<String>,
    subject: Option<String>,
    time: Option<String>,
    causationid: Option<String>,
    correlationid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    headers: BTreeMap<String, Option<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_base64: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_repeated: BTreeMap<String, Vec<Option<String>>>,
    record: Option<Original>,
}

/// The bytes of a record, in base64.
#[derive(Serialize, Deserialize)]
struct Original {
    timestamp_ms: i64,
    headers: Vec<(String, Option<String>)>,
    /// Left out if the event's data is exactly this, and is either no JSON or large. Earlier
    /// releases may change the text of JSON when they rewrite the letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
}

pub(super) fn origin(record: &ConsumedRecord) -> String {
    format!("{}/{}:{}", record.topic, record.partition, record.offset)
}

/// The topic, partition and offset that an origin names.
pub(super) fn position_of(origin: &str) -> Option<(&str, u32, u64)> {
    let (topic, numbers) = origin.split('@').next()?.split_once('/')?;
    let (partition, offset) = numbers.split_once(':')?;
    Some((topic, partition.parse().ok()?, offset.parse().ok()?))
}

/// The key of a letter whose plain origin was taken by a letter of another record.
pub(super) fn origin_with_id(record: &ConsumedRecord, topic_id: &str) -> String {
    format!("{}@{topic_id}", origin(record))
}

/// Only a new letter needs the `reader` of its record.
pub(super) fn record(letter: &DeadLetter, reader: &EventReader) -> AppendRecord {
    let DeadLetter { record, status, attempts, error, stored_event, .. } = letter;
    let stored = stored_event.clone().and_then(|it| RawValue::from_string(it).ok());
    let new = || {
        let origin = Some(letter.origin()).filter(|key| *key != origin(record));
        let event =
            Event { topic_id: letter.topic_id.clone(), origin, ..Event::of(record, reader) };
        to_raw_value(&event).expect("its keys are text")
    };
    let data = Letter {
        status: status.name().to_owned(),
        attempts: *attempts,
        error: error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned(),
        event: stored.unwrap_or_else(new),
    };
    let data = serde_json::to_vec(&data).expect("its keys are text");
    let event = NewEvent::new("/dead-letters", "quipu.dead-letter").subject(letter.origin());
    record.caused(event.json(data)).into()
}

pub(super) fn tombstone(letter: &DeadLetter) -> AppendRecord {
    AppendRecord { key: Some(letter.origin().into()), ..AppendRecord::default() }
}

/// Reads a record of the topic; `None` if it is no dead letter.
pub(super) fn letter(stored: &ConsumedRecord) -> Option<DeadLetter> {
    let Letter { status, attempts, error, event } =
        serde_json::from_slice(stored.value.as_ref()?).ok()?;
    let statuses = [DeadLetterStatus::Failed, DeadLetterStatus::Waiting, DeadLetterStatus::Retry];
    let status = statuses.into_iter().find(|known| known.name() == status)?;
    let mut parsed = serde_json::from_str::<Event>(event.get()).ok()?;
    let (topic_id, key) = (parsed.topic_id.take(), parsed.origin.take());
    let record = parsed.into_record()?;
    let origin = key.unwrap_or_else(|| origin(&record));
    let is_own = stored.key.as_deref() == Some(origin.as_bytes());
    is_own.then_some(DeadLetter {
        record,
        status,
        attempts,
        error,
        written_at_ms: stored.timestamp_ms,
        topic_id,
        origin,
        stored_event: Some(event.get().to_owned()),
        stored_at: Some(stored.offset),
    })
}

pub(super) fn record_of_event(json: &str) -> Option<ConsumedRecord> {
    serde_json::from_str::<Event>(json).ok()?.into_record()
}

impl Event {
    fn of(original: &ConsumedRecord, reader: &EventReader) -> Event {
        let record = original.in_binary_mode(&reader.event(original));
        let (key, key_base64) = JsonParts::text_or_base64(record.key.as_deref());
        let mut parts = JsonParts::of(&record, record.header(CONTENT_TYPE));
        let mut event = Event::default();
        for (name, attribute) in event.attributes() {
            *attribute = parts.take(name);
        }
        let JsonParts { data, data_base64, headers, headers_base64, headers_repeated } = parts;
        let mut event = Event {
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
            key,
            key_base64,
            data,
            data_base64,
            headers,
            headers_base64,
            headers_repeated,
            ..event
        };
        let base64 = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| BASE64.encode(bytes));
        event.time = event.time.or_else(|| Some(quipu_event::rfc3339(record.timestamp_ms)));
        let header = |it: &Header| (BASE64.encode(&it.name), base64(&it.value));
        let is_small_json = |it: &RawValue| !it.get().starts_with('"') && it.get().len() < 1 << 20;
        let is_exact = event.value().as_ref() == Some(&original.value)
            && !event.data.as_deref().is_some_and(is_small_json);
        let record = Original {
            timestamp_ms: original.timestamp_ms,
            headers: original.headers.iter().map(header).collect(),
            value: base64(&original.value).filter(|_| !is_exact),
        };
        Event { record: Some(record), ..event }
    }

    fn into_record(mut self) -> Option<ConsumedRecord> {
        let (mut value, mut headers) = (self.value()?, Vec::new());
        let mut timestamp_ms = self.time.as_deref().and_then(quipu_event::rfc3339_ms).unwrap_or(-1);
        match self.record.take() {
            Some(original) => {
                for (name, value) in original.headers {
                    let name = BASE64.decode(name).ok()?.into();
                    headers.push(Header { name, value: bytes(None, value.as_deref())? });
                }
                value = bytes(None, original.value.as_deref())?.or(value);
                timestamp_ms = original.timestamp_ms;
            }
            None => headers = self.take_headers()?,
        }
        Some(ConsumedRecord {
            key: bytes(self.key, self.key_base64.as_deref())?,
            topic: self.topic,
            partition: self.partition,
            offset: self.offset,
            timestamp_ms,
            value,
            headers,
            leader_epoch: 0,
        })
    }

    /// Returns the headers of the event in binary mode.
    fn take_headers(&mut self) -> Option<Vec<Header>> {
        let header = |name: &str, text: Option<String>| Header {
            name: name.to_owned().into(),
            value: text.map(Bytes::from),
        };
        let mut headers = Vec::new();
        for (name, earlier) in &self.headers_repeated {
            headers.extend(earlier.iter().map(|text| header(name, text.clone())));
        }
        match self.id {
            Some(_) => headers.push(Header::new(SPEC_VERSION, "1.0")),
            // The time of a plain record is its timestamp.
            None => self.time = None,
        }
        for (name, attribute) in self.attributes() {
            headers.extend(attribute.take().map(|text| header(name, Some(text))));
        }
        headers.extend(self.headers.iter().map(|(name, text)| header(name, text.clone())));
        for (name, encoded) in &self.headers_base64 {
            headers.push(Header::new(name.clone(), BASE64.decode(encoded).ok()?));
        }
        Some(headers)
    }

    /// Returns the data as a record's value. A string is text, unless the content type says JSON.
    #[allow(clippy::option_option, reason = "as `bytes`")]
    fn value(&self) -> Option<Option<Bytes>> {
        let content_type = self.headers.get(CONTENT_TYPE).and_then(Option::as_deref);
        let is_json = content_type.is_some_and(|it| it.contains("json"));
        let text = |json: &str| serde_json::from_str(json).ok().filter(|_| !is_json);
        let data = self.data.as_deref().map(RawValue::get).filter(|json| *json != "null");
        let data = data.map(|json| text(json).unwrap_or_else(|| json.to_owned()));
        bytes(data, self.data_base64.as_deref())
    }

    fn attributes(&mut self) -> [(&'static str, &mut Option<String>); 7] {
        [
            (names::ID, &mut self.id),
            (names::SOURCE, &mut self.source),
            (names::TYPE, &mut self.r#type),
            (names::SUBJECT, &mut self.subject),
            ("ce_time", &mut self.time),
            (names::CAUSE, &mut self.causationid),
            (names::CORRELATION, &mut self.correlationid),
        ]
    }
}

/// Returns the bytes that a text or base64 stands for, if any; `None` if that is no base64.
#[allow(clippy::option_option, reason = "the outer one is for `?`")]
fn bytes(text: Option<String>, encoded: Option<&str>) -> Option<Option<Bytes>> {
    match encoded {
        Some(encoded) => BASE64.decode(encoded).ok().map(|bytes| Some(bytes.into())),
        None => Some(text.map(Bytes::from)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(AppendRecord { key, value, headers, .. }: AppendRecord) -> ConsumedRecord {
        let topic = "orders".to_owned();
        let (partition, offset, timestamp_ms, leader_epoch) = (2, 17, 5, 0);
        ConsumedRecord { topic, partition, offset, timestamp_ms, key, value, headers, leader_epoch }
    }

    #[test]
    fn a_letter_keeps_the_exact_bytes_of_its_record() {
        let values: [&[u8]; 8] =
            [b"{\"a\": 1.10}", b" 1", b"\"text\"", b"null", b"{broken", b"", b"\xff\0", b"1e999"];
        for value in values.map(Bytes::from_static).map(Some).into_iter().chain([None]) {
            let headers = vec![
                Header::new("twice", "first"),
                Header::new(names::ID, "e-1"),
                Header { name: "empty".into(), value: None },
                Header::new("twice", "second"),
                Header::new("binary", &b"\xfe"[..]),
            ];
            let original =
                stored(AppendRecord { key: value.clone(), value, headers, timestamp_ms: None });
            let failed = DeadLetter {
                attempts: 3,
                error: "no stock".to_owned(),
                written_at_ms: 5,
                topic_id: Some("5c1f".to_owned()),
                ..DeadLetter::new(original, DeadLetterStatus::Failed)
            };
            let read = letter(&stored(record(&failed, &EventReader::default()))).unwrap();
            assert_eq!(DeadLetter { stored_event: None, stored_at: None, ..read }, failed);
        }
    }

    #[test]
    fn a_letter_shows_a_structured_event_by_its_attributes_and_keeps_its_record() {
        let value = r#"{"specversion":"1.0","id":"s1","source":"/s","type":"t","data":{"v":1}}"#;
        let failed = DeadLetter::new(stored(AppendRecord::new(value)), DeadLetterStatus::Failed);
        let written = stored(record(&failed, &EventReader::default()));
        let json: serde_json::Value =
            serde_json::from_slice(written.value.as_ref().unwrap()).unwrap();
        let shown = ["id", "type", "time", "data"].map(|name| json["event"][name].to_string());
        assert_eq!(shown.join(" "), r#""s1" "t" "1970-01-01T00:00:00.005Z" {"v":1}"#);
        assert_eq!(letter(&written).unwrap().record, failed.record);
    }

    #[test]
    fn the_example_of_the_format_is_read() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/formats/dead-letters.md");
        let page = std::fs::read_to_string(page).unwrap();
        let example = page.split("```").nth(1).unwrap().trim_start_matches("json").to_owned();
        let key = Some("orders/2:17".into());
        let read = letter(&stored(AppendRecord { key, ..AppendRecord::new(example.clone()) }));
        let DeadLetter { record, status, attempts, .. } = read.unwrap();
        assert_eq!((status, attempts), (DeadLetterStatus::Failed, 5));
        assert_eq!(record.header(names::TYPE), Some(&b"order.placed"[..]));
        assert_eq!((record.value.unwrap(), record.timestamp_ms), ("{\"total\": -1}".into(), 1_000));
        assert_eq!(letter(&stored(AppendRecord::new(example))), None, "its key is not its origin");
    }
}
