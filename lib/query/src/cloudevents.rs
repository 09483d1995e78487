//! Converts between CloudEvents 1.0 JSON objects and records.
//!
//! Records use the binary mode of the Kafka binding: the value is the data, each attribute is a
//! header `ce_NAME`, `datacontenttype` is the header `content-type`, and `time` is also the
//! record's timestamp. JSON values are kept verbatim (numbers are not reformatted), so a round trip
//! preserves the object except for the order of its keys.
//!
//! Quipu adds its own headers, only when needed, for what the binding can't express: attributes
//! that were not strings (`quipu_ce_json`) or were null (`quipu_ce_null`), and the encoding of the
//! data (`quipu_ce_data`).
//!
//! Records in structured mode, whose value is the whole event, can be read too.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use quipu_batch::Header;
use quipu_event::{event_format, is_json_type, rfc3339_ms, split_tags};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::json::{JsonFields, on_one_line};

const ATTRIBUTE_PREFIX: &str = "ce_";
const CONTENT_TYPE: &str = "content-type";
/// Header with the comma-separated names of attributes whose values are JSON instead of text.
const JSON_ATTRIBUTES: &str = "quipu_ce_json";
/// Header with the comma-separated names of null members, which CloudEvents treats as absent.
const NULL_MEMBERS: &str = "quipu_ce_null";
/// Header with the data's encoding: `base64` if the event had `data_base64`, `text` if the value is
/// a string's content that would be mistaken for JSON, or `json` if the content type was implied.
const DATA_FORM: &str = "quipu_ce_data";
const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];

/// An event as the parts of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventRecord {
    /// `None` where the event has no data.
    pub value: Option<Bytes>,
    /// In the order of the object's keys.
    pub headers: Vec<Header>,
    /// From `time`, milliseconds since 1970.
    pub timestamp_ms: Option<i64>,
}

/// A JSON object or a record is not a valid CloudEvent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventError(String);

impl fmt::Display for EventError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for EventError {}

fn invalid<T>(why: impl Into<String>) -> Result<T, EventError> {
    Err(EventError(why.into()))
}

/// Whether this header name is reserved for the encoding of events.
pub fn is_reserved_header(name: &[u8]) -> bool {
    [ATTRIBUTE_PREFIX, CONTENT_TYPE, JSON_ATTRIBUTES, NULL_MEMBERS, DATA_FORM].iter().any(|own| {
        name == own.as_bytes() || (own.ends_with('_') && name.starts_with(own.as_bytes()))
    })
}

/// Converts one CloudEvents JSON object to a record.
pub fn record_of_line(line: &[u8]) -> Result<EventRecord, EventError> {
    let fields = JsonFields::read(line).map_err(EventError)?;
    check_required(&fields)?;
    let content_type = match fields.get("datacontenttype") {
        Some(raw) if !is_null(raw) => Some(text_of("datacontenttype", raw)?),
        _ => None,
    };

    let mut record = EventRecord { value: None, headers: Vec::new(), timestamp_ms: None };
    let mut json_attributes = Vec::new();
    let mut null_members = Vec::new();
    let mut data_form = None;
    for (name, raw) in &fields.0 {
        match name.as_str() {
            "data" => {
                let (value, form) = value_of_data(raw, content_type.as_deref())?;
                record.set_value(value)?;
                data_form = form;
                // Only the JSON format implies this type. Without it, SDKs return bytes.
                if content_type.is_none() {
                    record.headers.push(Header::new(CONTENT_TYPE, "application/json"));
                    data_form = Some("json");
                }
            }
            _ if is_null(raw) => {
                check_name(name)?;
                null_members.push(name.as_str());
            }
            "data_base64" => {
                let bytes = BASE64
                    .decode(text_of(name, raw)?)
                    .map_err(|error| EventError(format!("`data_base64` is not base64: {error}")))?;
                record.set_value(Bytes::from(bytes))?;
                data_form = Some("base64");
            }
            "datacontenttype" => {
                record.headers.push(Header::new(CONTENT_TYPE, text_of(name, raw)?));
            }
            _ => {
                check_name(name)?;
                if name == "time" {
                    record.timestamp_ms = Some(event_time_ms(&text_of(name, raw)?)?);
                }
                let (value, is_json) = attribute(name, raw)?;
                if is_json {
                    json_attributes.push(name.as_str());
                }
                record.headers.push(Header::new(format!("{ATTRIBUTE_PREFIX}{name}"), value));
            }
        }
    }
    for (header, names) in [(JSON_ATTRIBUTES, json_attributes), (NULL_MEMBERS, null_members)] {
        if !names.is_empty() {
            record.headers.push(Header::new(header, names.join(",")));
        }
    }
    record.headers.extend(data_form.map(|form| Header::new(DATA_FORM, form)));
    Ok(record)
}

/// Converts a record to a CloudEvents JSON object on one line, without a line feed.
pub fn line_of_record(headers: &[Header], value: Option<&[u8]>) -> Result<String, EventError> {
    let mut attributes: Vec<(&str, &str)> = Vec::new();
    let mut json_attributes = "";
    let mut null_members = "";
    let mut data_form = "";
    for header in headers {
        let (name, text) = header_text(header)?;
        match name {
            CONTENT_TYPE => attributes.push(("datacontenttype", text)),
            JSON_ATTRIBUTES => json_attributes = text,
            NULL_MEMBERS => null_members = text,
            DATA_FORM => data_form = text,
            _ => {
                if let Some(attribute) = name.strip_prefix(ATTRIBUTE_PREFIX) {
                    attributes.push((attribute, text));
                }
            }
        }
    }
    attributes.retain(|(name, _)| *name != "datacontenttype" || data_form != "json");
    let lists = attributes.iter().filter(|(name, _)| *name == "tags");
    let tags = Vec::from_iter(lists.map(|(_, list)| *list)).join(",");
    attributes.iter_mut().filter(|(name, _)| *name == "tags").for_each(|it| it.1 = &tags);
    // The JavaScript SDK writes `datacontenttype` as two headers. Of repeated ones the last counts.
    let mut seen = BTreeSet::new();
    attributes.reverse();
    attributes.retain(|(name, _)| seen.insert(*name));
    attributes.reverse();
    let attribute =
        |wanted: &str| attributes.iter().find(|(name, _)| *name == wanted).map(|(_, text)| *text);
    let content_type = attribute("datacontenttype");
    let is_binary = attribute("specversion").is_some();
    if let Some(format) = content_type.and_then(event_format)
        && (!is_binary || holds_event(value, attribute("id"), attribute("source")))
    {
        return line_of_structured(format, value, &tags);
    }
    if !is_binary {
        // Version 1 of the Python SDK writes structured mode without its content type.
        if let Ok(line) = line_of_structured("+json", value, &tags) {
            return Ok(line);
        }
        return invalid(
            "not a CloudEvent: the record has no header `ce_specversion`; --decode adds it if the \
             topic's paths find an id, a source and a type in the record",
        );
    }

    let mut line = String::from("{");
    for (name, text) in &attributes {
        let is_json = json_attributes.split(',').any(|listed| listed == *name);
        if is_json && !is_json_text(text.as_bytes()) {
            return invalid(format!("header `{ATTRIBUTE_PREFIX}{name}` is not JSON"));
        }
        let text = if is_json { (*text).to_owned() } else { json_string(text) };
        push_field(&mut line, name, &text);
    }
    for name in null_members.split(',').filter(|name| !name.is_empty()) {
        push_field(&mut line, name, "null");
    }
    if let Some(value) = value {
        push_data(&mut line, value, data_form, content_type);
    }
    line.push('}');
    Ok(line)
}

/// Whether the value is the same event that the `ce_` headers describe, since structured mode may
/// have those headers too. An event's data may itself be an event, but with another id.
fn holds_event(value: Option<&[u8]>, id: Option<&str>, source: Option<&str>) -> bool {
    let Ok(fields) = JsonFields::read(value.unwrap_or_default()) else { return false };
    let text = |name| fields.get(name).and_then(|raw| text_of(name, raw).ok());
    text("id").as_deref() == id && text("source").as_deref() == source
}

/// Extracts the event from the value of a structured-mode record, with the `tags` of its headers.
fn line_of_structured(
    format: &str,
    value: Option<&[u8]>,
    tags: &str,
) -> Result<String, EventError> {
    if format != "+json" {
        return invalid(format!(
            "the record's value is an event in the format `application/cloudevents{format}`; only \
             JSON can be read"
        ));
    }
    let value = value.unwrap_or_default();
    let fields = JsonFields::read(value).map_err(EventError)?;
    check_required(&fields)?;
    let line = if tags.is_empty() { one_line(value) } else { with_tags(&fields, tags)? };
    let line = String::from_utf8(line);
    line.map_err(|_| EventError("the event in the record's value is not UTF-8".to_owned()))
}

/// Returns the event on one line, with each of its own and the further `tags` once.
fn with_tags(fields: &JsonFields<'_>, tags: &str) -> Result<Vec<u8>, EventError> {
    let own = fields.get("tags").filter(|raw| !is_null(raw)).map(|raw| attribute("tags", raw));
    let (own, _) = own.transpose()?.unwrap_or_default();
    let (own, mut seen) = (String::from_utf8_lossy(&own), BTreeSet::new());
    let all = split_tags(&own).chain(split_tags(tags)).filter(|tag| seen.insert(*tag));
    let mut line = String::from("{");
    for (name, raw) in fields.0.iter().filter(|(name, _)| name != "tags") {
        push_field(&mut line, name, raw.get());
    }
    push_field(&mut line, "tags", &json_string(&Vec::from_iter(all).join(",")));
    line.push('}');
    Ok(one_line(line.as_bytes()))
}

fn header_text(header: &Header) -> Result<(&str, &str), EventError> {
    let name = str::from_utf8(&header.name);
    let text = str::from_utf8(header.value.as_deref().unwrap_or_default());
    match (name, text) {
        (Ok(name), Ok(text)) => Ok((name, text)),
        _ => invalid(format!("header `{}` is not UTF-8", header.name_lossy())),
    }
}

/// Returns the record value for `data`, and a [`DATA_FORM`] if `push_data` could not infer it.
fn value_of_data(
    raw: &RawValue,
    content_type: Option<&str>,
) -> Result<(Bytes, Option<&'static str>), EventError> {
    let json = Bytes::copy_from_slice(raw.get().as_bytes());
    let is_string = json.first() == Some(&b'"');
    let Some(content_type) =
        content_type.filter(|media_type| is_string && !is_json_type(media_type))
    else {
        return Ok((json, None));
    };
    let text = text_of("data", raw)?;
    check_charset(content_type, &text)?;
    let form = is_json_text(text.as_bytes()).then_some("text");
    Ok((Bytes::from(text), form))
}

/// Appends the `data` or `data_base64` member. A value without a [`DATA_FORM`] is treated as JSON
/// if it parses, which also covers records of release 0.2, where strings kept their quotes.
fn push_data(line: &mut String, value: &[u8], form: &str, content_type: Option<&str>) {
    let text = str::from_utf8(value).ok().filter(|_| form != "base64");
    let Some(text) = text else {
        return push_field(line, "data_base64", &json_string(&BASE64.encode(value)));
    };
    if form != "text" && is_json_text(value) {
        let json = String::from_utf8(one_line(value)).expect("it is a text without some blanks");
        push_field(line, "data", &json);
    } else if form != "text" && content_type.is_some_and(is_json_type) {
        // The content type claims JSON, but the value is not. Emitting a string would wrongly turn
        // it into valid JSON.
        push_field(line, "data_base64", &json_string(&BASE64.encode(value)));
    } else {
        push_field(line, "data", &json_string(text));
    }
}

/// Returns `json` unchanged, or minified if it spans several lines.
fn one_line(json: &[u8]) -> Vec<u8> {
    if json.iter().any(|byte| matches!(byte, b'\n' | b'\r')) {
        return on_one_line(json);
    }
    json.to_vec()
}

fn push_field(line: &mut String, name: &str, json: &str) {
    if line.len() > 1 {
        line.push(',');
    }
    line.push_str(&json_string(name));
    line.push(':');
    line.push_str(json);
}

fn json_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn is_json_text(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(text).is_ok()
}

fn is_null(raw: &RawValue) -> bool {
    raw.get() == "null"
}

/// Rejects text whose declared charset would misread it, since text is stored as UTF-8.
fn check_charset(content_type: &str, text: &str) -> Result<(), EventError> {
    let parameters =
        content_type.split(';').skip(1).filter_map(|parameter| parameter.split_once('='));
    let charset =
        parameters.into_iter().find(|(name, _)| name.trim().eq_ignore_ascii_case("charset"));
    let Some((_, charset)) = charset else { return Ok(()) };
    let charset = charset.trim().trim_matches('"').to_ascii_lowercase();
    let is_wide = charset.starts_with("utf-16") || charset.starts_with("utf-32");
    if matches!(charset.as_str(), "utf-8" | "utf8") || (text.is_ascii() && !is_wide) {
        return Ok(());
    }
    invalid(format!(
        "`data` would be stored in UTF-8, but `datacontenttype` says {charset}; say utf-8, or give \
         the bytes as `data_base64`"
    ))
}

/// Checks an attribute name against the CloudEvents rules. Only input is checked: headers of stored
/// records are printed whatever their names.
fn check_name(name: &str) -> Result<(), EventError> {
    let is_name = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    if (is_name && !name.is_empty()) || name == "data_base64" {
        return Ok(());
    }
    invalid(format!(
        "`{}` can't be the name of an attribute, which has lower-case letters and digits only; \
         anything else belongs into `data`",
        name.escape_debug()
    ))
}

/// Returns an attribute's header value, and whether it is JSON (true for all but strings).
fn attribute(name: &str, raw: &RawValue) -> Result<(Bytes, bool), EventError> {
    match raw.get().as_bytes().first() {
        Some(b'"') => Ok((Bytes::from(text_of(name, raw)?), false)),
        Some(b'[') if name == "tags" => {
            let Ok(tags) = serde_json::from_str::<Vec<String>>(raw.get()) else {
                return invalid("`tags` is a list of strings");
            };
            let checked = tags.iter().try_for_each(|tag| quipu_event::check_tag(tag));
            checked.or_else(|error| invalid(error.to_string()))?;
            Ok((tags.join(",").into(), false))
        }
        Some(b'{' | b'[') => invalid(format!(
            "attribute `{name}` is an object or a list; CloudEvents allows strings, numbers and \
             booleans, anything else belongs into `data`"
        )),
        _ => Ok((Bytes::copy_from_slice(raw.get().as_bytes()), true)),
    }
}

fn text_of(name: &str, raw: &RawValue) -> Result<String, EventError> {
    serde_json::from_str(raw.get()).or_else(|_| invalid(format!("`{name}` is not a string")))
}

fn event_time_ms(text: &str) -> Result<i64, EventError> {
    rfc3339_ms(text).ok_or_else(|| {
        EventError(format!(
            "`time` is `{}`, expected RFC 3339: 2013-01-05T10:00:00Z or 2013-01-05T11:00:00+01:00",
            text.escape_debug()
        ))
    })
}

impl EventRecord {
    fn set_value(&mut self, value: Bytes) -> Result<(), EventError> {
        if self.value.replace(value).is_some() {
            return invalid("has both `data` and `data_base64`");
        }
        Ok(())
    }
}

fn check_required(fields: &JsonFields<'_>) -> Result<(), EventError> {
    for required in REQUIRED {
        let Some(raw) = fields.get(required).filter(|raw| !is_null(raw)) else {
            return invalid(format!("no attribute `{required}`, which CloudEvents requires"));
        };
        let text = text_of(required, raw)?;
        if text.is_empty() {
            return invalid(format!("attribute `{required}` is empty"));
        }
        if required == "specversion" && text != "1.0" {
            return invalid(format!("specversion `{text}` is not supported, only `1.0`"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_structured_event_gets_the_tags_of_its_headers() {
        let event =
            |tags| format!(r#"{{"specversion":"1.0","id":"1","source":"s","type":"t"{tags}}}"#);
        let headers = [Header::new("ce_tags", "b,c")];
        let line = |own| line_of_record(&headers, Some(event(own).as_bytes()));
        assert_eq!(line(""), Ok(event(r#","tags":"b,c""#)));
        for own in [r#","tags":"a, b""#, r#","tags":["a","b"]"#] {
            assert_eq!(line(own), Ok(event(r#","tags":"a,b,c""#)));
        }
    }

    #[test]
    fn the_tags_of_a_list_and_of_further_headers_are_one_attribute() {
        let line = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","tags":["a","b"]}"#;
        let mut record = record_of_line(line.as_bytes()).unwrap();
        record.headers.push(Header::new("ce_tags", "c"));
        assert!(line_of_record(&record.headers, None).unwrap().contains(r#""tags":"a,b,c""#));
        assert!(record_of_line(line.replace(r#""a""#, r#""a,""#).as_bytes()).is_err());
    }

    fn round_trip(line: &str) -> String {
        let record = record_of_line(line.as_bytes()).unwrap();
        line_of_record(&record.headers, record.value.as_deref()).unwrap()
    }

    fn error_of(line: &str) -> String {
        record_of_line(line.as_bytes()).unwrap_err().to_string()
    }

    fn header<'a>(record: &'a EventRecord, name: &str) -> Option<&'a [u8]> {
        let found = record.headers.iter().find(|header| header.name == name)?;
        found.value.as_deref()
    }

    const DEPARTED: &str = concat!(
        r#"{"specversion":"1.0","id":"a-1","source":"/airports/EWR","type":"flight.departed","#,
        r#""subject":"N14228","time":"2013-01-01T10:17:00Z","datacontenttype":"application/json","#,
        r#""correlationid":"f-1","data":{"flight":1545, "delay":2.50}}"#
    );

    #[test]
    fn an_event_becomes_headers_data_and_a_timestamp() {
        let record = record_of_line(DEPARTED.as_bytes()).unwrap();
        assert_eq!(record.value.as_deref(), Some(&br#"{"flight":1545, "delay":2.50}"#[..]));
        assert_eq!(record.timestamp_ms, Some(1_357_035_420_000));
        assert_eq!(header(&record, "ce_type"), Some(&b"flight.departed"[..]));
        assert_eq!(header(&record, "ce_correlationid"), Some(&b"f-1"[..]));
        assert_eq!(header(&record, "content-type"), Some(&b"application/json"[..]));
        assert_eq!(header(&record, "quipu_ce_json"), None);
    }

    #[test]
    fn an_event_comes_back_as_it_was_written() {
        assert_eq!(round_trip(DEPARTED), DEPARTED);
    }

    #[test]
    fn numbers_booleans_and_null_keep_their_type_and_spelling() {
        let line = concat!(
            r#"{"specversion":"1.0","id":"1","source":"s","type":"t","sequence":"7","n":1.50,"#,
            r#""urgent":true,"none":null}"#
        );
        assert_eq!(round_trip(line), line);
    }

    #[test]
    fn data_of_any_form_survives() {
        let head = r#"{"specversion":"1.0","id":"1","source":"s","type":"t""#;
        for tail in [
            r#","data":"plain text"}"#,
            r#","data":null}"#,
            r#","data":[]}"#,
            r#","data_base64":"AP8="}"#,
            r#","data_base64":""}"#,
            r#","data_base64":"e30="}"#,
            "}",
        ] {
            let line = format!("{head}{tail}");
            assert_eq!(round_trip(&line), line);
        }
    }

    #[test]
    fn a_value_that_is_no_json_is_given_as_text_or_base64() {
        let headers = [Header::new("ce_specversion", "1.0")];
        let text = line_of_record(&headers, Some(b"hi {")).unwrap();
        assert_eq!(text, r#"{"specversion":"1.0","data":"hi {"}"#);
        let binary = line_of_record(&headers, Some(b"\x00\xff")).unwrap();
        assert_eq!(binary, r#"{"specversion":"1.0","data_base64":"AP8="}"#);
    }

    #[test]
    fn what_is_no_event_is_refused_with_the_reason() {
        assert!(error_of("[]").contains("not a JSON object"));
        assert!(error_of("{").contains("not a JSON object"));
        let no_type = r#"{"specversion":"1.0","id":"1","source":"s"}"#;
        assert_eq!(error_of(no_type), "no attribute `type`, which CloudEvents requires");
        let head = r#"{"specversion":"1.0","id":"1","source":"s","type":"t""#;
        for (tail, why) in [
            (r#","time":"yesterday"}"#, "`time` is `yesterday`"),
            (r#","ext":{}}"#, "attribute `ext` is an object"),
            (r#","data":1,"data_base64":"AA=="}"#, "has both"),
            (r#","data_base64":"A"}"#, "not base64"),
            (r#","id":"2"}"#, "`id` is there twice"),
            (r#","time":"2013-01-01T10:17Z"}"#, "expected RFC 3339"),
            (r#","Subject":"x"}"#, "`Subject` can't be the name"),
            (r#","a_b":null}"#, "`a_b` can't be the name"),
            (r#","":"x"}"#, "`` can't be the name"),
            (r#","datacontenttype":"text/plain; charset=latin1","data":"\u00eb"}"#, "says latin1"),
        ] {
            let error = error_of(&format!("{head}{tail}"));
            assert!(error.contains(why), "{error}");
        }
        let old = r#"{"specversion":"0.3","id":"1","source":"s","type":"t"}"#;
        assert!(error_of(old).contains("`0.3` is not supported"));
    }

    #[test]
    fn a_record_without_attributes_is_no_event() {
        let error = line_of_record(&[Header::new("a", "b")], None).unwrap_err();
        assert!(error.to_string().contains("ce_specversion"));
    }

    const HEAD: &str = r#"{"specversion":"1.0","id":"1","source":"s","type":"t""#;

    fn value_of(tail: &str) -> Option<String> {
        let record = record_of_line(format!("{HEAD}{tail}").as_bytes()).unwrap();
        record.value.map(|value| String::from_utf8(value.to_vec()).unwrap())
    }

    #[test]
    fn data_that_is_no_json_keeps_its_bytes() {
        for (tail, wanted) in [
            (
                r#","datacontenttype":"application/xml","data":"<much wow=\"xml\"/>"}"#,
                "<much wow=\"xml\"/>",
            ),
            (r#","data":"1\n","datacontenttype":"TEXT/Plain; CharSet=utf-8"}"#, "1\n"),
            (r#","datacontenttype":"text/plain","data":"\"quoted\""}"#, "\"quoted\""),
            (r#","datacontenttype":"text/plain","data":""}"#, ""),
            (r#","datacontenttype":"application/cbor","data_base64":"AQI="}"#, "\u{1}\u{2}"),
            // These are stored as JSON, so a string keeps its quotes.
            (r#","data":"a"}"#, "\"a\""),
            (r#","datacontenttype":"application/json; charset=utf-8","data":"a"}"#, "\"a\""),
            (r#","datacontenttype":"application/vnd.x+json","data":"a"}"#, "\"a\""),
            (r#","datacontenttype":"text/plain","data":{"a":1}}"#, "{\"a\":1}"),
        ] {
            assert_eq!(value_of(tail).as_deref(), Some(wanted), "{tail}");
            let back: serde_json::Value =
                serde_json::from_str(&round_trip(&format!("{HEAD}{tail}"))).unwrap();
            let line: serde_json::Value = serde_json::from_str(&format!("{HEAD}{tail}")).unwrap();
            assert_eq!(back, line);
        }
    }

    #[test]
    fn null_data_is_not_missing_data_and_a_null_attribute_is_a_missing_one() {
        assert_eq!(value_of(r#","data":null}"#).as_deref(), Some("null"));
        assert_eq!(value_of("}"), None);
        let line = format!("{HEAD}{}", r#","subject":null,"time":null,"data_base64":null}"#);
        let record = record_of_line(line.as_bytes()).unwrap();
        assert_eq!((header(&record, "ce_subject"), record.timestamp_ms), (None, None));
        assert_eq!(header(&record, "quipu_ce_null"), Some(&b"subject,time,data_base64"[..]));
        assert_eq!(round_trip(&line), line);
    }

    #[test]
    fn what_0_2_stored_reads_as_before() {
        // Release 0.2 stored strings with their quotes, and null attributes as headers.
        let headers = [
            Header::new("ce_specversion", "1.0"),
            Header::new("ce_Odd-Name", "x"),
            Header::new("ce_subject", "null"),
            Header::new("content-type", "application/xml"),
            Header::new("quipu_ce_json", "subject"),
        ];
        let line = line_of_record(&headers, Some(b"\"<a/>\"")).unwrap();
        let wanted = concat!(
            r#"{"specversion":"1.0","Odd-Name":"x","subject":null,"#,
            r#""datacontenttype":"application/xml","data":"<a/>"}"#
        );
        assert_eq!(line, wanted);
    }

    #[test]
    fn an_attribute_in_two_headers_is_printed_once() {
        let headers = ["ce_specversion", "content-type", "ce_datacontenttype"];
        let line = line_of_record(&headers.map(|name| Header::new(name, "1.0")), None);
        assert_eq!(line.unwrap(), r#"{"specversion":"1.0","datacontenttype":"1.0"}"#);
    }

    #[test]
    fn an_event_in_structured_mode_is_read_from_the_value() {
        let event = format!("{HEAD},\n  \"data\": {{\"a\": 1}}\r\n}}");
        let read = |content_type: &str, value: &str| {
            let headers = [Header::new("content-type", content_type.to_owned())];
            line_of_record(&headers, Some(value.as_bytes())).map_err(|error| error.to_string())
        };
        let wanted = format!("{HEAD},\"data\":{{\"a\":1}}}}");
        let structured = "Application/CloudEvents+JSON; charset=UTF-8";
        assert_eq!(read(structured, &event).as_ref(), Ok(&wanted));
        assert_eq!(read("application/cloudevents", &wanted), Ok(wanted));
        assert!(read(structured, "{}").unwrap_err().contains("no attribute"));
        assert!(read("application/cloudevents+avro", "x").unwrap_err().contains("only JSON"));
        assert_eq!(read("application/json", &event), read(structured, &event));
        assert!(read("application/json", "{}").unwrap_err().contains("ce_specversion"));
    }

    #[test]
    fn an_event_whose_data_is_an_event_is_not_taken_for_it() {
        let inner = format!("{HEAD}}}");
        let outer = concat!(
            r#"{"specversion":"1.0","id":"2","source":"s","type":"t","#,
            r#""datacontenttype":"application/cloudevents+json","data":"#
        );
        let line = format!("{outer}{inner}}}");
        assert_eq!(round_trip(&line), line);
        let both = [
            Header::new("ce_specversion", "1.0"),
            Header::new("ce_id", "1"),
            Header::new("ce_source", "s"),
            Header::new("content-type", "application/cloudevents+json"),
        ];
        assert_eq!(line_of_record(&both, Some(inner.as_bytes())), Ok(inner));
    }

    #[test]
    fn a_value_that_contradicts_its_type_is_given_in_base64() {
        let headers =
            [Header::new("ce_specversion", "1.0"), Header::new("content-type", "text/json")];
        for (value, wanted) in [(&b"hi {"[..], "aGkgew=="), (b"", "")] {
            let line = line_of_record(&headers, Some(value)).unwrap();
            assert!(line.ends_with(&format!(r#""data_base64":"{wanted}"}}"#)), "{line}");
        }
    }

    #[test]
    fn headers_of_events_are_known_by_their_names() {
        for name in ["ce_id", "ce_", "content-type", "quipu_ce_data"] {
            assert!(is_reserved_header(name.as_bytes()), "{name}");
        }
        assert!(!is_reserved_header(b"trace") && !is_reserved_header(b"content-types"));
    }
}
