//! Converts the body of an append to records: CloudEvents in the three modes of the HTTP binding,
//! plain JSON, or other bytes. CloudEvents are stored as `quipu append --cloudevents` stores them.

use std::collections::BTreeMap;
use std::string::FromUtf8Error;

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use percent_encoding::percent_decode;
use quipu_batch::{Header, names};
use quipu_client::AppendRecord;
use quipu_event::{event_format, is_json_type};
use quipu_query::cloudevents::{EventRecord, record_of_line};
use quipu_query::json::JsonFields;
use serde_json::value::RawValue;

use crate::append_size::{AppendSize, for_each_member};
use crate::extract::json_text;
use crate::problem::{Problem, Reply};

const JSON_LINES: [&str; 5] = [
    "application/jsonlines",
    "application/x-jsonlines",
    "application/x-ndjson",
    "application/ndjson",
    "application/jsonl",
];

/// What curl sends unless it is told a type.
const FORM: &str = "application/x-www-form-urlencoded";

/// The events of an append. Count them BEFORE they are converted.
pub(crate) enum Events<'a> {
    /// CloudEvents, as JSON values or arrays of them.
    Structured(&'a str),
    /// CloudEvents or plain data, as JSON values or arrays of them.
    Json(&'a str),
    /// The same, but an array is the data of one event.
    JsonLines(&'a str),
    One(AppendRecord),
}

impl<'a> Events<'a> {
    pub(crate) fn of(headers: &HeaderMap, body: &'a Bytes) -> Reply<Events<'a>> {
        let content_type = headers.get(header::CONTENT_TYPE).map(|it| it.to_str()).transpose();
        let content_type =
            content_type.map_err(|_| Problem::invalid("Content-Type: is not ASCII"))?;
        let media_type =
            content_type.unwrap_or("").split(';').next().unwrap_or("").trim().to_ascii_lowercase();
        let is_binary = headers.keys().any(|name| name.as_str().starts_with("ce-"));
        let text = || match json_text(body)? {
            text if text.trim().is_empty() => Err(Problem::invalid("body: is empty")),
            text => Ok(text),
        };
        match event_format(&media_type) {
            Some("+json" | "-batch+json") => text().map(Events::Structured),
            Some(_) => Err(Problem::unsupported_media("CloudEvents are supported only as JSON")),
            None if is_binary => binary_event(headers, content_type, body).map(Events::One),
            None if JSON_LINES.contains(&media_type.as_str()) => text().map(Events::JsonLines),
            None if is_json_type(&media_type) => text().map(Events::Json),
            None if ["", FORM].contains(&media_type.as_str())
                || media_type.starts_with("multipart/") =>
            {
                Err(Problem::unsupported_media(
                    "send the events with a Content-Type, such as application/json",
                ))
            }
            None => Ok(Events::One(plain(content_type.unwrap_or(""), body.clone()))),
        }
    }

    /// Adds the events to `size`, each with a copy of parameters that have `copied_bytes`.
    pub(crate) fn count(&self, size: &mut AppendSize, copied_bytes: usize) -> Reply<()> {
        let before = size.event_count;
        if matches!(self, Events::One(_)) {
            size.add_event()?;
        }
        self.for_each_value(|json| {
            size.add_event()?;
            if matches!(self, Events::Structured(_)) || has_spec_version(json) {
                size.add_attributes(json)?;
            }
            Ok(())
        })?;
        size.add_copies(copied_bytes, size.event_count - before)
    }

    /// A CloudEvent's key is its `partitionkey`, or else its `subject`. Other records have none.
    pub(crate) fn into_records(self) -> Reply<Vec<AppendRecord>> {
        let convert = match self {
            Events::One(record) => return Ok(vec![record]),
            Events::Structured(_) => cloud_event,
            Events::Json(_) | Events::JsonLines(_) => plain_json,
        };
        let mut records = Vec::new();
        self.for_each_value(|json| {
            let number = records.len() + 1;
            let invalid = |error| Problem::invalid(format!("event {number}: {error}"));
            records.push(convert(json).map_err(invalid)?);
            Ok(())
        })?;
        Ok(records)
    }

    /// Refuses what looks like a CloudEvent with tags, but would be stored as data without them.
    pub(crate) fn check_tags_are_kept(&self) -> Reply<()> {
        self.for_each_value(|json| {
            if has_member(json, "tags") && has_member(json, "data") && !has_spec_version(json) {
                return Err(Problem::invalid(
                    "events: an object with `tags` and `data` needs `specversion`, `id`, `source` \
                     and `type`, or else it is plain data without these tags",
                ));
            }
            Ok(())
        })
    }

    fn for_each_value(&self, mut visit: impl FnMut(&'a str) -> Reply<()>) -> Reply<()> {
        let (text, splits_arrays) = match *self {
            Events::Structured(text) | Events::Json(text) => (text, true),
            Events::JsonLines(text) => (text, false),
            Events::One(_) => return Ok(()),
        };
        for value in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
            let json = value.map_err(|error| Problem::invalid(format!("body: {error}")))?.get();
            if splits_arrays && json.starts_with('[') {
                for_each_member(json, |_, element| visit(element))?;
            } else {
                visit(json)?;
            }
        }
        Ok(())
    }
}

fn cloud_event(json: &str) -> Result<AppendRecord, String> {
    let EventRecord { value, headers, timestamp_ms } =
        record_of_line(json.as_bytes()).map_err(|error| error.to_string())?;
    let header = |name| headers.iter().find(|header| header.name == name)?.value.clone();
    let key = header("ce_partitionkey").or_else(|| header(names::SUBJECT));
    Ok(AppendRecord { key, value, headers, timestamp_ms })
}

/// Readers take an object with a `specversion` for a CloudEvent, so it is checked and keyed as one.
fn plain_json(json: &str) -> Result<AppendRecord, String> {
    if has_spec_version(json) && JsonFields::read(json.as_bytes()).is_ok() {
        return cloud_event(json);
    }
    Ok(plain("application/json", json.to_owned().into()))
}

fn has_spec_version(json: &str) -> bool {
    has_member(json, "specversion")
}

fn has_member(json: &str, wanted: &str) -> bool {
    let mut is_found = false;
    let search = |name: &str, _| {
        is_found = name == wanted;
        if is_found { Err(Problem::invalid("this only ends the search")) } else { Ok(()) }
    };
    if json.contains(wanted) {
        drop(for_each_member(json, search));
    }
    is_found
}

fn plain(content_type: &str, value: Bytes) -> AppendRecord {
    let headers = vec![Header::new("content-type", content_type.to_owned())];
    AppendRecord { headers, ..AppendRecord::new(value) }
}

fn binary_event(
    headers: &HeaderMap,
    content_type: Option<&str>,
    body: &Bytes,
) -> Reply<AppendRecord> {
    let mut attributes = BTreeMap::new();
    for (header, value) in headers {
        let Some(name) = header.as_str().strip_prefix("ce-") else { continue };
        let invalid = |why| Problem::invalid(format!("{header}: {why}"));
        // SDKs that do not percent-encode send UTF-8 or Latin-1.
        let latin_1 =
            |error: FromUtf8Error| error.into_bytes().into_iter().map(char::from).collect();
        let sent = String::from_utf8(unquoted(value.as_bytes())).unwrap_or_else(latin_1);
        let text = String::from_utf8(percent_decode(sent.as_bytes()).collect());
        let text = text.map_err(|_| invalid("is not percent-encoded UTF-8"))?;
        if matches!(name, "data" | "data_base64") {
            return Err(invalid("the data is the body"));
        }
        if attributes.insert(name, text).is_some() {
            return Err(invalid("is there twice"));
        }
    }
    attributes.extend(content_type.map(|text| ("datacontenttype", text.to_owned())));
    let json = serde_json::to_string(&attributes).expect("its keys are text");
    let event =
        cloud_event(&json).map_err(|error| Problem::invalid(format!("ce- headers: {error}")))?;
    Ok(AppendRecord { value: (!body.is_empty()).then(|| body.clone()), ..event })
}

/// Reads a quoted string of RFC 7230, which earlier versions of the binding allowed.
fn unquoted(value: &[u8]) -> Vec<u8> {
    let [b'"', quoted @ .., b'"'] = value else { return value.to_vec() };
    let mut is_escape = false;
    let is_kept = |byte: &u8| {
        is_escape = *byte == b'\\' && !is_escape;
        !is_escape
    };
    quoted.iter().copied().filter(is_kept).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_members_of_a_cloud_event_count_as_attributes() {
        let members = String::from_iter((0..10_001).map(|number| format!(r#""a{number}":1,"#)));
        let count = |json: &str| Events::Json(json).count(&mut AppendSize::default(), 0);
        count(&format!(r#"[{{{members}"specversion":"1.0"}}]"#)).unwrap_err();
        let plain = format!(r#"[{{{members}"inner":{{"specversion":"1.0"}}}}]"#);
        count(&plain).unwrap();
        assert_eq!(Events::Json(&plain).into_records().unwrap()[0].headers.len(), 1);
    }

    #[test]
    fn a_parameter_counts_once_for_each_event() {
        let bytes = |events: Events<'_>, copied_bytes| {
            let mut size = AppendSize::default();
            events.count(&mut size, copied_bytes).map(|()| size.memory_bytes()).ok()
        };
        let one = bytes(Events::JsonLines("[1,2,3]"), 0).unwrap();
        assert_eq!(bytes(Events::Json("[1,2] 3"), 100), Some(3 * (one + 100)));
        assert_eq!(bytes(Events::Json("[1,2] 3"), 11 << 20), None);
    }
}
