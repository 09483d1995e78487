//! Reads the structured mode of CloudEvents: a value that is the whole event as a JSON object.
//!
//! The binding for Kafka marks this mode by the header `content-type`. Version 1 of the Python SDK
//! omits that mark, so a record without `ce_` headers is also recognised by its value alone.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quipu_batch::{Headers, names};
use serde_json::value::RawValue;

use crate::json;

pub(crate) const CONTENT_TYPE: &str = "content-type";
pub(crate) const SPEC_VERSION: &str = "ce_specversion";
/// How the content type of structured mode begins.
const EVENT: &str = "application/cloudevents";

/// The members of an event in structured mode.
#[derive(Debug)]
pub(crate) struct Structured<'a> {
    members: BTreeMap<String, &'a RawValue>,
    /// The value that the event would have in binary mode.
    pub(crate) data: Option<Cow<'a, [u8]>>,
}

/// Returns the format suffix of a structured-mode content type: `+json`, `+avro`, `-batch+json`.
/// Returns `None` for any other content type, which describes only the data.
#[must_use]
pub fn event_format(content_type: &str) -> Option<&str> {
    let (start, format) = media_type(content_type).split_at_checked(EVENT.len())?;
    start.eq_ignore_ascii_case(EVENT).then_some(match format {
        // Without a suffix, assume JSON, as is common practice.
        "" => "+json",
        _ if format.eq_ignore_ascii_case("+json") => "+json",
        _ => format,
    })
}

/// Whether a content type is `*/json` or `*/*+json`.
#[must_use]
pub fn is_json_type(content_type: &str) -> bool {
    let subtype = media_type(content_type).rsplit(['/', '+']).next();
    subtype.is_some_and(|subtype| subtype.eq_ignore_ascii_case("json"))
}

impl<'a> Structured<'a> {
    /// Returns `None` if the record is not in structured mode.
    pub(crate) fn of(headers: &Headers<'a>, value: &'a [u8]) -> Option<Structured<'a>> {
        // Every event whose data is read comes here, so the headers are read only once.
        let (mut content_type, mut header_id) = (None, None);
        for (name, text) in headers.clone() {
            if name == CONTENT_TYPE.as_bytes() {
                content_type = text.filter(|text| text.len() >= EVENT.len());
            } else if name == names::ID.as_bytes() {
                header_id = text;
            }
        }
        let content_type = content_type.and_then(|text| str::from_utf8(text).ok());
        let is_marked = content_type.and_then(event_format) == Some("+json");
        let may_be_unmarked =
            || header_id.is_none() && memchr::memmem::find(value, b"\"specversion\"").is_some();
        if !is_marked && !may_be_unmarked() {
            return None;
        }
        let members = serde_json::from_str(json::text_of(value).ok()?).ok()?;
        let mut event = Structured { members, data: None };
        let required = ["specversion", "id", "source", "type"].map(|name| event.attribute(name));
        let [Some(_), Some(id), Some(source), Some(_)] = required else { return None };
        // In binary mode the data may be an event too, but one with another source or id.
        let differs =
            |header: Option<&[u8]>, own: &str| header.is_some_and(|text| text != own.as_bytes());
        if differs(header_id, &id) || differs(headers.get(names::SOURCE), &source) {
            return None;
        }
        event.data = event.read_data();
        Some(event)
    }

    pub(crate) fn attribute(&self, name: &str) -> Option<Cow<'a, str>> {
        let json = self.members.get(name)?.get();
        if name == "tags" && json.starts_with('[') {
            // CloudEvents has no lists, but producers write one all the same.
            let mut tags = Vec::new();
            json::for_each_element(json, |tag| tags.extend(json::scalar(tag)));
            return Some(tags.join(",").into());
        }
        json::scalar(json)
    }

    /// All attributes, extensions included.
    pub(crate) fn attributes(&self) -> impl Iterator<Item = (&str, Cow<'a, str>)> {
        let names = self.members.keys().filter(|name| !matches!(&name[..], "data" | "data_base64"));
        names.filter_map(|name| Some((name.as_str(), self.attribute(name)?)))
    }

    fn read_data(&self) -> Option<Cow<'a, [u8]>> {
        if let Some(text) = self.attribute("data_base64") {
            // Invalid base64 stays as it is, and so is reported as data that is not JSON.
            return Some(BASE64.decode(&*text).map_or_else(|_| bytes_of(text), Cow::Owned));
        }
        let data = self.members.get("data")?.get();
        let is_text = data.starts_with('"')
            && self.attribute("datacontenttype").is_some_and(|kind| !is_json_type(&kind));
        match data {
            "null" => None,
            _ if is_text => json::scalar(data).map(bytes_of),
            _ => Some(Cow::Borrowed(data.as_bytes())),
        }
    }
}

pub(crate) fn bytes_of(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}
