//! A summary of an event for display: its type, source, links, position and time.

use jiff::Timestamp;
use quipu_batch::names;
use quipu_client::ConsumedRecord;
use serde::Serialize;

/// The fields of an event that `trace`, `history` and `diff` show. Field names are JSON keys.
#[derive(Debug, Clone, Serialize)]
pub struct EventSummary {
    pub id: Option<String>,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub source: Option<String>,
    pub key: Option<String>,
    pub time: String,
    pub causationid: Option<String>,
    pub correlationid: Option<String>,
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
}

impl EventSummary {
    pub fn of(record: &ConsumedRecord) -> EventSummary {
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

    /// The size of the fields that a producer chooses.
    pub fn text_bytes(&self) -> usize {
        let Self { id, kind, source, key, causationid, correlationid, .. } = self;
        [id, kind, source, key, causationid, correlationid]
            .into_iter()
            .flatten()
            .map(String::len)
            .sum()
    }

    pub fn position(&self) -> String {
        format!("{}/{}:{}", self.topic, self.partition, self.offset)
    }
}

/// Escapes control characters, so that text from a producer can't move the cursor or start a line.
pub fn cell(text: Option<&String>) -> String {
    let shown = |c: char| if c.is_control() { c.escape_default().collect() } else { c.to_string() };
    text.map_or_else(|| "-".to_owned(), |text| text.chars().map(shown).collect())
}

/// Formats where a record is, as `TOPIC/PARTITION:OFFSET`.
pub fn position(record: &ConsumedRecord) -> String {
    format!("{}/{}:{}", record.topic, record.partition, record.offset)
}
