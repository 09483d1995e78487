//! Converts the body of an append to records: CloudEvents in the three modes of the HTTP binding,
//! plain JSON, or other bytes. CloudEvents are stored as `quipu append --cloudevents` stores them.

use std::collections::BTreeMap;
use std::string::FromUtf8Error;

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use percent_encoding::percent_decode;
use quipu_batch::{Header, names};
use quipu_client::{AppendRecord, ErrorCode};
use quipu_event::{event_format, is_json_type};
use quipu_query::cloudevents::{EventRecord, record_of_line};
use quipu_query::json::JsonFields;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::extract::json_text;
use crate::problem::{Problem, Reply};
use node_runtime::limits;
use node_service::error::ApiError;

const JSON_LINES: [&str; 5] = [
    "application/jsonlines",
    "application/x-jsonlines",
    "application/x-ndjson",
    "application/ndjson",
    "application/jsonl",
];

/// What curl sends unless it is told a type.
const FORM: &str = "application/x-www-form-urlencoded";

/// A CloudEvent's key is its `partitionkey`, or else its `subject`. Other records have none.
pub(crate) fn records(headers: &HeaderMap, body: &Bytes) -> Reply<Vec<AppendRecord>> {
    let content_type = headers.get(header::CONTENT_TYPE).map(|value| value.to_str()).transpose();
    let content_type = content_type.map_err(|_| Problem::invalid("Content-Type: is not ASCII"))?;
    let media_type =
        content_type.unwrap_or("").split(';').next().unwrap_or("").trim().to_ascii_lowercase();
    let is_binary = headers.keys().any(|name| name.as_str().starts_with("ce-"));
    let is_lines = JSON_LINES.contains(&media_type.as_str());
    match event_format(&media_type) {
        Some("+json" | "-batch+json") => each_value(body, true, cloud_event),
        Some(_) => Err(Problem::unsupported_media("CloudEvents are supported only as JSON")),
        None if is_binary => Ok(vec![binary_event(headers, content_type, body)?]),
        None if is_lines || is_json_type(&media_type) => each_value(body, !is_lines, plain_json),
        None if ["", FORM].contains(&media_type.as_str())
            || media_type.starts_with("multipart/") =>
        {
            Err(Problem::unsupported_media(
                "send the events with a Content-Type, such as application/json",
            ))
        }
        None => Ok(vec![plain(content_type.unwrap_or(""), body.clone())]),
    }
}

/// Converts each JSON value of the body, or each element if it is an array and `splits_arrays`.
fn each_value(
    body: &[u8],
    splits_arrays: bool,
    convert: fn(&str) -> Result<AppendRecord, String>,
) -> Reply<Vec<AppendRecord>> {
    let not_json = |error| Problem::invalid(format!("body: {error}"));
    let mut values: Vec<&RawValue> = Vec::new();
    let text = json_text(body)?;
    if text.trim().is_empty() {
        return Err(Problem::invalid("body: is empty"));
    }
    for value in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
        let value = value.map_err(not_json)?;
        if splits_arrays && value.get().starts_with('[') {
            // Counting takes no memory, which a list of millions of numbers would.
            let elements: Vec<IgnoredAny> = serde_json::from_str(value.get()).map_err(not_json)?;
            check_count(values.len() + elements.len())?;
            values.append(&mut serde_json::from_str(value.get()).map_err(not_json)?);
        } else {
            values.push(value);
            check_count(values.len())?;
        }
    }
    let records = (1..).zip(values).map(|(number, value)| {
        convert(value.get()).map_err(|error| Problem::invalid(format!("event {number}: {error}")))
    });
    records.collect()
}

pub(crate) fn check_count(count: usize) -> Reply<()> {
    let most = limits::API_EVENTS_MAX;
    if count > most {
        let message = format!("an append has at most {most} events");
        return Err(ApiError::new(ErrorCode::BatchTooLarge, message).into());
    }
    Ok(())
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
    let has_version = |fields: JsonFields<'_>| fields.get("specversion").is_some();
    if json.contains("\"specversion\"") && JsonFields::read(json.as_bytes()).is_ok_and(has_version)
    {
        return cloud_event(json);
    }
    Ok(plain("application/json", json.to_owned().into()))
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

/// The records of a JSON array of CloudEvents or plain data.
pub(crate) fn json_records(events: &RawValue) -> Reply<Vec<AppendRecord>> {
    each_value(events.get().as_bytes(), true, plain_json)
}
