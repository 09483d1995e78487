//! An event in short: what happened, who said so, where and when.

use jiff::Timestamp;
use quipu_batch::names;
use quipu_client::ConsumedRecord;
use serde::Serialize;

/// What `trace`, `history` and `diff` say of an event. These are its keys in JSON.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Brief {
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

impl Brief {
    pub(crate) fn of(record: &ConsumedRecord) -> Brief {
        let text = |bytes: Option<&[u8]>| bytes.map(|it| String::from_utf8_lossy(it).into_owned());
        let (envelope, time) =
            (record.envelope(), Timestamp::from_millisecond(record.timestamp_ms));
        Brief {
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

    pub(crate) fn place(&self) -> String {
        format!("{}/{}:{}", self.topic, self.partition, self.offset)
    }
}

/// A producer's text for a terminal, where it must not move the cursor or begin a line.
pub(crate) fn cell(text: Option<&String>) -> String {
    let shown =
        |it: char| if it.is_control() { it.escape_default().collect() } else { it.to_string() };
    text.map_or_else(|| "-".to_owned(), |text| text.chars().map(shown).collect())
}
