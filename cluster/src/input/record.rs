//! Builds a record's key, headers, timestamp and value from its input text and the flags.

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use quipu_batch::{Header, names};
use quipu_client::AppendRecord;
use quipu_event::Path;
use quipu_query::cloudevents::{EventRecord, record_of_line};
use quipu_query::json_error;
use serde::de::IgnoredAny;

use super::times::time_at;
use super::{Parsed, printed};
use crate::args::{AppendArgs, InputArg};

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
        InputArg::Array => check_json(text).and_then(|()| plain(text, args))?,
        InputArg::Lines | InputArg::Raw | InputArg::Csv | InputArg::Whole => plain(text, args)?,
    };
    if let Some(key) = &args.key {
        record.key = Some(Bytes::copy_from_slice(key.as_bytes()));
    } else if let Some(path) = &args.key_path {
        record.key = Some(Bytes::from(scalar_at(path, text, "key")?));
    }
    if let Some(path) = &args.time_path {
        record.timestamp_ms = Some(time_at(path, text, &args.time)?);
    }
    for name in &args.dropped_headers {
        record.headers.retain(|header| !header.name.eq_ignore_ascii_case(name.as_bytes()));
    }
    record.headers.extend(args.headers.iter().map(|header| header.0.clone()));
    if !args.tagging.tags.is_empty() {
        record.headers.push(Header::new(names::TAGS, args.tagging.tags.join(",")));
    }
    let path = args.atomic.topic_path.as_ref();
    let path = path.filter(|path| path.find(text).is_some() || check_json(text).is_err());
    let topic = path.map(|path| scalar_at(path, text, "topic")).transpose()?;
    Ok(Parsed { record, partition, topic })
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

/// Returns the string, number or boolean at `path`; `what` names its purpose in errors. A missing
/// key is an error, because its record would go to an arbitrary partition and lose its order.
pub(crate) fn scalar_at(path: &Path, json: &[u8], what: &str) -> anyhow::Result<String> {
    if let Some(text) = path.scalar(json) {
        return Ok(text.into_owned());
    }
    check_json(json)?;
    match path.find(json) {
        Some(_) => {
            bail!("`{path}` is not a string, a number or a boolean, so it can't be a {what}")
        }
        None => bail!("there is no `{path}` to take the {what} from"),
    }
}

fn check_json(text: &[u8]) -> anyhow::Result<()> {
    let parsed = serde_json::from_slice::<IgnoredAny>(text);
    parsed.map(drop).map_err(|error| anyhow!("not JSON: {}", json_error::text_in(&error, text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_without_the_path_is_an_error_that_names_it() {
        let error = |path: &str, line: &str| {
            scalar_at(&path.parse().unwrap(), line.as_bytes(), "key").unwrap_err().to_string()
        };
        for line in [r#"{"a":[1]}"#, r#"{"b":1}"#] {
            assert_eq!(error(".a[2]", line), "there is no `.a[2]` to take the key from");
        }
        assert!(error(".a", r#"{"a":null}"#).contains("can't be a key"));
        assert!(error(".a", "plain").starts_with("not JSON"));
    }
}
