//! Converts between dead letters and their records (docs/formats/dead-letters.md).
//!
//! A letter is a CloudEvent whose data has the original as the HTTP API shows events, so that the
//! Python and TypeScript clients and the console read and write the same letters.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quipu_batch::{Header, names};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{DeadLetter, DeadLetterStatus};
use crate::{AppendRecord, ConsumedRecord, NewEvent};

/// Longer errors are cut.
const ERROR_BYTES_MAX: usize = 2_000;

#[derive(Serialize, Deserialize)]
struct Letter {
    status: String,
    attempts: u32,
    error: String,
    event: Event,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Event {
    topic: String,
    partition: u32,
    offset: u64,
    timestamp_ms: Option<i64>,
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
}

pub(super) fn origin(record: &ConsumedRecord) -> String {
    format!("{}/{}:{}", record.topic, record.partition, record.offset)
}

pub(super) fn record(letter: &DeadLetter) -> AppendRecord {
    let DeadLetter { record, status, attempts, error, .. } = letter;
    let data = Letter {
        status: status.name().to_owned(),
        attempts: *attempts,
        error: error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned(),
        event: Event::of(record),
    };
    let data = serde_json::to_vec(&data).expect("its keys are text");
    let event = NewEvent::new("/dead-letters", "quipu.dead-letter").subject(origin(record));
    record.caused(event.json(data)).into()
}

pub(super) fn tombstone(record: &ConsumedRecord) -> AppendRecord {
    AppendRecord { key: Some(origin(record).into()), ..AppendRecord::default() }
}

/// Reads a record of the topic; `None` if it is no dead letter.
pub(super) fn letter(stored: &ConsumedRecord) -> Option<DeadLetter> {
    let Letter { status, attempts, error, event } =
        serde_json::from_slice(stored.value.as_ref()?).ok()?;
    let statuses = [DeadLetterStatus::Failed, DeadLetterStatus::Waiting, DeadLetterStatus::Retry];
    let status = statuses.into_iter().find(|known| known.name() == status)?;
    let record = event.into_record()?;
    let is_own = stored.key.as_deref() == Some(origin(&record).as_bytes());
    is_own.then_some(DeadLetter {
        record,
        status,
        attempts,
        error,
        written_at_ms: stored.timestamp_ms,
    })
}

impl Event {
    fn of(record: &ConsumedRecord) -> Event {
        let text = |bytes: &Bytes| str::from_utf8(bytes).ok().map(str::to_owned);
        let (key, data) =
            (record.key.as_ref().and_then(text), record.value.as_ref().and_then(json));
        let base64 = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| BASE64.encode(bytes));
        let mut event = Event {
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
            timestamp_ms: Some(record.timestamp_ms),
            key_base64: key.is_none().then(|| base64(&record.key)).flatten(),
            key,
            data_base64: data.is_none().then(|| base64(&record.value)).flatten(),
            data,
            ..Event::default()
        };
        for header in &record.headers {
            let name = header.name_lossy().into_owned();
            match (&header.value, header.value.as_ref().and_then(text)) {
                (Some(bytes), None) => {
                    drop(event.headers_base64.insert(name, BASE64.encode(bytes)))
                }
                (_, text) => {
                    if let Some(earlier) = event.headers.insert(name.clone(), text) {
                        event.headers_repeated.entry(name).or_default().push(earlier);
                    }
                }
            }
        }
        let mut headers = std::mem::take(&mut event.headers);
        for (name, attribute) in event.attributes() {
            *attribute = headers.remove(name).flatten();
        }
        Event { headers, ..event }
    }

    fn into_record(mut self) -> Option<ConsumedRecord> {
        let time_ms = self.time.as_deref().and_then(quipu_event::rfc3339_ms);
        let header = |name: &str, text: Option<String>| Header {
            name: name.to_owned().into(),
            value: text.map(Bytes::from),
        };
        let mut headers = Vec::new();
        for (name, earlier) in &self.headers_repeated {
            headers.extend(earlier.iter().map(|text| header(name, text.clone())));
        }
        // The HTTP API, whose events have no `timestamp_ms`, leaves the version out.
        if self.timestamp_ms.is_none() && self.id.is_some() {
            headers.push(Header::new("ce_specversion", "1.0"));
        }
        for (name, attribute) in self.attributes() {
            headers.extend(attribute.take().map(|text| header(name, Some(text))));
        }
        headers.extend(self.headers.into_iter().map(|(name, text)| header(&name, text)));
        for (name, encoded) in self.headers_base64 {
            headers.push(Header::new(name, BASE64.decode(encoded).ok()?));
        }
        let bytes = |text: Option<String>, encoded: Option<String>| match encoded {
            Some(encoded) => BASE64.decode(encoded).ok().map(|bytes| Some(Bytes::from(bytes))),
            None => Some(text.map(Bytes::from)),
        };
        let text = |json: &RawValue| serde_json::from_str(json.get()).ok();
        let data = self.data.map(|json| text(&json).unwrap_or_else(|| json.get().to_owned()));
        Some(ConsumedRecord {
            topic: self.topic,
            partition: self.partition,
            offset: self.offset,
            timestamp_ms: self.timestamp_ms.or(time_ms).unwrap_or(-1),
            key: bytes(self.key, self.key_base64)?,
            value: bytes(data, self.data_base64)?,
            headers,
            leader_epoch: 0,
        })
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

/// Returns a value as JSON from which its exact bytes can be read again: as it is, or else as a
/// string. `None` unless it is UTF-8.
fn json(value: &Bytes) -> Option<Box<RawValue>> {
    let text = str::from_utf8(value).ok()?;
    let is_exact =
        |json: &&RawValue| json.get() == text && text != "null" && !text.starts_with('"');
    match serde_json::from_str(text).ok().filter(is_exact) {
        Some(json) => Some(json.to_owned()),
        None => to_raw_value(text).ok(),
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
                ..DeadLetter::new(original, DeadLetterStatus::Failed)
            };
            assert_eq!(letter(&stored(record(&failed))), Some(failed));
        }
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
