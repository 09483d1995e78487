//! Reads a file of events for a dry run: CloudEvents, what `quipu read -o json` prints, or plain
//! JSON. Each value shows by its fields which it is.

use anyhow::Context as _;
use bytes::Bytes;
use quipu_batch::names;
use quipu_client::{AppendRecord, ConsumedRecord};
use quipu_query::cloudevents::{EventRecord, record_of_line};
use quipu_query::json::JsonFields;
use tokio::io::{AsyncBufRead, BufReader};

use super::json_values::JsonValues;
use super::times::time_at;
use super::{JSON_BYTES_MAX, printed, scalar_at};
use crate::args::RulesArgs;

/// The events of one topic, with the next one read ahead.
pub(crate) struct EventFile<'a> {
    topic: &'a str,
    path: &'a str,
    args: &'a RulesArgs,
    values: JsonValues<Box<dyn AsyncBufRead + Unpin>>,
    /// The time of an event that has none.
    now_ms: i64,
    next: Option<ConsumedRecord>,
}

impl<'a> EventFile<'a> {
    /// The path `-` is stdin.
    pub(crate) async fn open(
        topic: &'a str,
        path: &'a str,
        args: &'a RulesArgs,
        now_ms: i64,
    ) -> anyhow::Result<Self> {
        let input: Box<dyn AsyncBufRead + Unpin> = if path == "-" {
            Box::new(BufReader::new(tokio::io::stdin()))
        } else {
            let file = tokio::fs::File::open(path).await;
            Box::new(BufReader::new(file.with_context(|| format!("can't read {path}"))?))
        };
        let values = JsonValues::new(input, JSON_BYTES_MAX);
        let mut file = EventFile { topic, path, args, values, now_ms, next: None };
        file.take().await?;
        Ok(file)
    }

    /// The time of the next event; `None` at the end.
    pub(crate) fn time_ms(&self) -> Option<i64> {
        self.next.as_ref().map(|next| next.timestamp_ms)
    }

    pub(crate) async fn take(&mut self) -> anyhow::Result<Option<ConsumedRecord>> {
        let taken = self.next.take();
        if let Some(item) = self.values.next().await.with_context(|| self.path.to_owned())? {
            let AppendRecord { key, value, headers, timestamp_ms } = self
                .record_of(&item.bytes)
                .with_context(|| format!("{}: line {}", self.path, item.line))?;
            self.next = Some(ConsumedRecord {
                topic: self.topic.to_owned(),
                partition: 0,
                offset: taken.as_ref().map_or(0, |last| last.offset + 1),
                timestamp_ms: timestamp_ms.unwrap_or(self.now_ms),
                key,
                value,
                headers,
                leader_epoch: 0,
            });
        }
        Ok(taken)
    }

    fn record_of(&self, text: &Bytes) -> anyhow::Result<AppendRecord> {
        let fields = JsonFields::read(text).ok();
        let has = |name| fields.as_ref().is_some_and(|fields| fields.get(name).is_some());
        let mut record = if has("specversion") {
            let EventRecord { value, headers, timestamp_ms } = record_of_line(text)?;
            let header = |name| headers.iter().find(|header| header.name == name)?.value.clone();
            let key = header("ce_partitionkey").or_else(|| header(names::SUBJECT));
            AppendRecord { key, value, headers, timestamp_ms }
        } else if has("offset") && has("timestamp_ms") && has("headers") {
            printed::record_of_text(text).map_err(anyhow::Error::msg)?.record
        } else {
            AppendRecord::new(text.clone())
        };
        if let Some(path) = &self.args.key_path {
            record.key = Some(scalar_at(path, text, "key")?.into());
        }
        if let Some(path) = &self.args.time_path {
            record.timestamp_ms = Some(time_at(path, text, &self.args.time)?);
        }
        Ok(record)
    }
}
