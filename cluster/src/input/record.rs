//! Builds a record's key, headers, timestamp and value from its input text and the flags.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quipu_client::AppendRecord;

use super::{Parsed, printed};
use crate::args::{AppendArgs, InputArg};
use crate::cloudevents::{EventRecord, record_of_line};
use crate::position::EPOCH_MS_MIN;
use crate::rfc3339;

/// Parses the text of one record.
///
/// # Errors
/// If the text does not match the input format or lacks a required key or time.
pub(crate) fn record_of(text: &Bytes, args: &AppendArgs) -> anyhow::Result<Parsed> {
    let mut partition = None;
    let mut record = match args.form() {
        InputArg::Json => {
            let printed = printed::record_of_text(text).map_err(anyhow::Error::msg)?;
            partition = printed.partition;
            printed.record
        }
        InputArg::Cloudevents => {
            let EventRecord { value, headers, timestamp_ms } = record_of_line(text)?;
            AppendRecord { key: None, value, headers, timestamp_ms }
        }
        InputArg::Lines | InputArg::Raw | InputArg::Whole => plain(text, args)?,
    };
    if let Some(key) = &args.key {
        record.key = Some(Bytes::copy_from_slice(key.as_bytes()));
    } else if let Some(path) = &args.key_path {
        record.key = Some(Bytes::from(path.key_of(text)?));
    }
    if let Some(path) = &args.time_path {
        let time = path.text_of(text, "time")?;
        record.timestamp_ms = Some(time_ms(&String::from_utf8_lossy(&time))?);
    }
    record.headers.extend(args.headers.iter().map(|header| header.0.clone()));
    Ok(Parsed { record, partition })
}

fn plain(text: &Bytes, args: &AppendArgs) -> anyhow::Result<AppendRecord> {
    let (key, value) = match &args.key_delimiter {
        None => (None, text.clone()),
        Some(delimiter) => {
            let at = text.windows(delimiter.0.len()).position(|window| window == delimiter.0);
            let at = at.context("no delimiter behind a key")?;
            (Some(text.slice(..at)), text.slice(at + delimiter.0.len()..))
        }
    };
    let value = Some(value).filter(|value| !args.empty_as_null || !value.is_empty());
    Ok(AppendRecord { key, value, ..AppendRecord::default() })
}

/// Parses RFC 3339 or milliseconds since 1970. A number small enough to be seconds is rejected,
/// since it would silently become a date in early 1970.
fn time_ms(text: &str) -> anyhow::Result<i64> {
    if let Some(ms) = rfc3339::milliseconds(text) {
        return Ok(ms);
    }
    match text.parse::<i64>() {
        Ok(ms) if ms >= EPOCH_MS_MIN => Ok(ms),
        Ok(_) => bail!("`{text}` is no time: milliseconds since 1970 have at least 11 digits"),
        Err(_) => {
            bail!("`{text}` is no time; expected 2013-01-05T10:00:00Z or milliseconds since 1970")
        }
    }
}
