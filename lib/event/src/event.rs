//! Finds the attributes, the time and the data of a record's event. Each is read when it is first
//! needed, so an event with headers costs no parsing.
//!
//! An attribute comes from the first of these that has it: a header (CloudEvents' binary mode), the
//! value's envelope (structured mode), the topic's path into the data.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::Bytes;
use quipu_batch::{Envelope, Header, Record, RecordView, names};

use crate::json::{self, Lookup, NotJsonError};
use crate::mapping::{Attribute, Mapping};
use crate::path::Path;
use crate::schemas::{Encoded, NoSchemas, Schemas};
use crate::structured::{CONTENT_TYPE, SPEC_VERSION, Structured, bytes_of, event_format};
use crate::time::{rfc3339, time_ms};

/// Characters of an invalid time that an error quotes.
const QUOTED_CHARS_MAX: usize = 40;

/// A record, read as an event.
///
/// A part that can't be read counts as absent. Ask [`Event::error`] afterwards, so that this is not
/// mistaken for an event without that part.
pub struct Event<'a> {
    /// The record's partition.
    pub partition: u32,
    /// The record as it is stored.
    pub record: RecordView<'a>,
    mapping: &'a Mapping,
    schemas: &'a dyn Schemas,
    content: OnceLock<Content<'a>>,
    /// The JSON of [`Content::Encoded`].
    decoded: OnceLock<Result<Vec<u8>, EventError>>,
    error: OnceLock<EventError>,
}

/// Why a part of an event can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EventError {
    /// The data is text or bytes of another kind.
    #[error("its data is not JSON")]
    NotJson,
    /// The event can be read once the schema with this id has been fetched.
    #[error("its data needs schema {0} from the schema registry")]
    SchemaNotLoaded(u32),
    /// The data has a schema registry's prefix, but can't be decoded, for this reason.
    #[error("{0}")]
    Undecodable(String),
    /// The event has this text as its time.
    #[error("its time {0:?} is neither RFC 3339 nor a number since 1970")]
    InvalidTime(String),
    /// The data has no time at this path of its topic, which may be misspelt.
    #[error("it has no time at event.time.path={0}")]
    NoTime(String),
}

/// An event's id and its links to other events; see [`Links::envelope`].
#[derive(Debug, Clone, Default)]
pub struct Links<'a> {
    id: Option<Cow<'a, [u8]>>,
    cause: Option<Cow<'a, [u8]>>,
    correlation: Option<Cow<'a, [u8]>>,
    trace_parent: Option<Cow<'a, [u8]>>,
}

/// What a record's value holds.
enum Content<'a> {
    Data(Option<&'a [u8]>),
    Structured(Structured<'a>),
    Encoded(Encoded<'a>),
}

impl<'a> Event<'a> {
    /// Reads a record without a mapping and without schemas.
    #[must_use]
    #[inline]
    pub fn new(partition: u32, record: RecordView<'a>) -> Self {
        Self::of_topic(partition, record, Mapping::EMPTY, &NoSchemas)
    }

    /// Reads a record with its topic's mapping, and the schemas that have been fetched.
    #[must_use]
    #[inline]
    pub fn of_topic(
        partition: u32,
        record: RecordView<'a>,
        mapping: &'a Mapping,
        schemas: &'a dyn Schemas,
    ) -> Self {
        let (content, decoded, error) = Default::default();
        Event { partition, record, mapping, schemas, content, decoded, error }
    }

    /// Returns an attribute as text, or a header's bytes.
    #[inline]
    pub fn attribute(&self, attribute: Attribute) -> Option<Cow<'_, [u8]>> {
        let header = match attribute {
            Attribute::Cause => Envelope::of(self.record.headers.clone()).cause,
            Attribute::Correlation => Envelope::of(self.record.headers.clone()).correlation,
            _ => self.record.headers.get(attribute.header()),
        };
        header.map(Cow::Borrowed).or_else(|| self.attribute_in_value(attribute))
    }

    /// Returns the event's id and links. An empty one counts as absent.
    pub fn links(&self) -> Links<'_> {
        let headers = Envelope::of(self.record.headers.clone());
        let link = |header: Option<&'a [u8]>, attribute| {
            let in_value = || self.attribute_in_value(attribute).filter(|text| !text.is_empty());
            header.map(Cow::Borrowed).or_else(in_value)
        };
        let trace_parent = headers.trace_parent.map(Cow::Borrowed);
        Links {
            id: link(headers.id, Attribute::Id),
            cause: link(headers.cause, Attribute::Cause),
            correlation: link(headers.correlation, Attribute::Correlation),
            trace_parent: trace_parent.or_else(|| self.member(names::TRACE_PARENT)),
        }
    }

    /// Returns the event's time in milliseconds since 1970: its attribute `time` if it has a valid
    /// one, and otherwise the record's timestamp.
    pub fn time_ms(&self) -> i64 {
        self.valid_time_ms().unwrap_or(self.record.timestamp_ms)
    }

    /// Like [`Event::time_ms`], but `None` if the attribute is invalid.
    pub fn valid_time_ms(&self) -> Option<i64> {
        let Some(time) = self.attribute(Attribute::Time) else {
            if let Some(path) = self.mapping.path(Attribute::Time)
                && self.data().is_some()
            {
                self.note(EventError::NoTime(path.to_string()));
            }
            return Some(self.record.timestamp_ms);
        };
        let text = String::from_utf8_lossy(&time);
        time_ms(&text).or_else(|| {
            self.note(EventError::InvalidTime(text.chars().take(QUOTED_CHARS_MAX).collect()));
            None
        })
    }

    /// Returns a header. In structured mode, `ce_NAME` is also the attribute `NAME`.
    #[inline]
    pub fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let member = || self.member(name.strip_prefix("ce_")?);
        self.record.headers.get(name).map(Cow::Borrowed).or_else(member)
    }

    /// Returns the data, without an envelope or a registry's prefix. Avro and Protobuf become JSON.
    #[inline]
    pub fn data(&self) -> Option<&[u8]> {
        match self.content() {
            Content::Data(data) => *data,
            Content::Structured(event) => event.data.as_deref(),
            Content::Encoded(value) => {
                self.decoded.get_or_init(|| self.schemas.decode(*value)).as_deref().ok()
            }
        }
    }

    /// Returns the JSON text of the data, or of the value in it that these fields lead to.
    pub fn json_at(&self, fields: &[String]) -> Option<&str> {
        self.search(|data| {
            if fields.is_empty() {
                json::check(data)?;
            }
            fields.iter().try_fold(Some(data), |parent, name| {
                parent.map_or(Ok(None), |parent| json::field(parent, name))
            })
        })
    }

    /// Like [`Event::json_at`] for each of these fields of the data, which it reads only once.
    /// Names beyond the first `N` are ignored.
    pub fn json_fields<const N: usize>(&self, names: &[String]) -> [Option<&str>; N] {
        let mut found = [None; N];
        let is_json =
            self.search(|data| json::fields(data, names, &mut found).map(|()| Some(data)));
        is_json.map_or([None; N], |_| found)
    }

    /// Returns the size of the data if this attribute is searched in it by a path, which happens
    /// again each time that it is read.
    #[inline]
    pub fn searched_bytes(&self, attribute: Attribute) -> Option<usize> {
        self.mapping.path(attribute)?;
        if self.record.headers.get(attribute.header()).is_some() {
            return None;
        }
        Some(self.data().map_or(0, <[u8]>::len))
    }

    /// Returns why a part that was asked for could not be read.
    #[inline]
    pub fn error(&self) -> Option<&EventError> {
        // A missing schema must not be hidden by another error, since its event is read again.
        self.decoded.get().and_then(|decoded| decoded.as_ref().err()).or(self.error.get())
    }

    /// Returns the event in CloudEvents' binary mode: its attributes as headers, its data as the
    /// value and its time as the timestamp. A value that can't be decoded stays as it is.
    pub fn to_record(&self) -> Record {
        let mut record = self.record.to_record();
        let mut added = Vec::new();
        match self.content() {
            Content::Structured(event) => {
                record.value = event.data.as_deref().map(Bytes::copy_from_slice);
                if event.attribute("datacontenttype").is_some() || self.is_marked_structured() {
                    record.headers.retain(|header| header.name != CONTENT_TYPE);
                }
                added.extend(event.attributes().map(|(name, text)| match name {
                    "datacontenttype" => Header::new(CONTENT_TYPE, text.into_owned()),
                    _ => Header::new(format!("ce_{name}"), text.into_owned()),
                }));
            }
            Content::Data(_) | Content::Encoded(_) => {
                record.value = self.data().map(Bytes::copy_from_slice).or(record.value);
            }
        }
        let own = BTreeSet::from_iter(record.headers.iter().map(|header| header.name.clone()));
        added.retain(|header| header.name == names::TAGS || !own.contains(&header.name));
        record.headers.extend(added);
        self.add_mapped_headers(&mut record);
        Record { timestamp_ms: self.time_ms(), ..record }
    }

    fn add_mapped_headers(&self, record: &mut Record) {
        let has = |record: &Record, name: &str| record.headers.iter().any(|own| own.name == name);
        for &attribute in Attribute::ALL {
            if !has(record, attribute.header())
                && self.mapping.path(attribute).is_some()
                && let Some(mut text) = self.attribute(attribute).map(Cow::into_owned)
            {
                if attribute == Attribute::Time {
                    text = rfc3339(self.time_ms()).into_bytes();
                }
                record.headers.push(Header::new(attribute.header(), text));
            }
        }
        let required = [names::ID, names::SOURCE, names::TYPE];
        if required.iter().all(|name| has(record, name)) && !has(record, SPEC_VERSION) {
            record.headers.push(Header::new(SPEC_VERSION, "1.0"));
        }
    }

    fn is_marked_structured(&self) -> bool {
        let content_type = self.record.headers.get(CONTENT_TYPE).unwrap_or_default();
        event_format(&String::from_utf8_lossy(content_type)).is_some()
    }

    fn attribute_in_value(&self, attribute: Attribute) -> Option<Cow<'_, [u8]>> {
        let mapped = || json::scalar(self.json_by(self.mapping.path(attribute)?)?).map(bytes_of);
        self.member(attribute.header().trim_start_matches("ce_")).or_else(mapped)
    }

    pub(crate) fn json_by(&self, path: &Path) -> Option<&str> {
        self.search(|data| path.lookup(data))
    }

    /// Returns an attribute of an event in structured mode.
    pub(crate) fn member(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let Content::Structured(event) = self.content() else { return None };
        event.attribute(name).map(bytes_of)
    }

    fn search<'s>(&'s self, lookup: impl FnOnce(&'s str) -> Lookup<'s>) -> Option<&'s str> {
        // Some SDKs write an event without data as an empty value.
        let is_absent = |data: &[u8]| data.is_empty() && self.header(SPEC_VERSION).is_some();
        let found = json::text_of(self.data().filter(|data| !is_absent(data))?).and_then(lookup);
        found.map_err(|NotJsonError| self.note(EventError::NotJson)).ok()?
    }

    #[inline]
    fn content(&self) -> &Content<'a> {
        self.content.get_or_init(|| {
            let Some(value) = self.record.value else { return Content::Data(None) };
            let value = match Encoded::of(value) {
                Some(encoded) if encoded.is_json() => encoded.payload,
                Some(encoded) => return Content::Encoded(encoded),
                None => value,
            };
            let structured = Structured::of(&self.record.headers, value);
            structured.map_or(Content::Data(Some(value)), Content::Structured)
        })
    }

    /// Keeps only the first error.
    fn note(&self, error: EventError) {
        drop(self.error.set(error));
    }
}

impl Links<'_> {
    /// Borrows the id and the links.
    #[must_use]
    pub fn envelope(&self) -> Envelope<'_> {
        Envelope {
            id: self.id.as_deref(),
            cause: self.cause.as_deref(),
            correlation: self.correlation.as_deref(),
            trace_parent: self.trace_parent.as_deref(),
        }
    }
}
