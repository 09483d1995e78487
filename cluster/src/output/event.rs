//! A summary of an event for display: its type, source, links, position and time.

use jiff::Timestamp;
use quipu_batch::names;
use quipu_client::ConsumedRecord;
use serde::Serialize;

/// The fields of an event that `trace`, `history` and `diff` show. Field names are JSON keys.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct EventSummary {
    pub(crate) id: Option<String>,
    #[serde(rename = "type")]
    pub(crate) kind: Option<String>,
    pub(crate) source: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) time: String,
    pub(crate) causationid: Option<String>,
    correlationid: Option<String>,
    topic: String,
    partition: u32,
    offset: u64,
}

impl EventSummary {
    pub(crate) fn of(record: &ConsumedRecord) -> EventSummary {
        let text =
            |bytes: Option<&[u8]>| bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        let envelope = record.envelope();
        let time = Timestamp::from_millisecond(record.timestamp_ms);
        EventSummary {
            id: text(envelope.id),
            kind: text(record.header(names::TYPE)),
            source: text(record.header(names::SOURCE)),
            key: text(record.key.as_deref()),
            time: time.map_or_else(|_| record.timestamp_ms.to_string(), |time| time.to_string()),
            causationid: text(envelope.cause),
            correlationid: text(envelope.correlation),
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
        }
    }

    pub(crate) fn position(&self) -> String {
        format!("{}/{}:{}", self.topic, self.partition, self.offset)
    }
}

/// Escapes control characters, so that text from a producer can't move the cursor or start a line.
pub(crate) fn cell(text: Option<&String>) -> String {
    let shown = |c: char| if c.is_control() { c.escape_default().collect() } else { c.to_string() };
    text.map_or_else(|| "-".to_owned(), |text| text.chars().map(shown).collect())
}
