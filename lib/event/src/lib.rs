//! Reads a record as an event, however its producer wrote it (docs/event-formats.md).
//!
//! Filters, indexes, unique ids, traces and states all use [`Event`], so they agree on an event's
//! attributes, time and data. Stored records are never changed.
//!
//! - `event` finds attributes and data; `structured` reads CloudEvents' structured mode.
//! - `mapping` has a topic's paths to the attributes in plain JSON; `path` is one of them.
//! - `tags` reads an event's tags, and matches them with queries.
//! - `schemas` recognises values that need a schema from a registry.
//! - `json` finds a field without parsing the rest; `time` parses times.

#![warn(missing_docs)]

mod event;
mod json;
mod mapping;
mod path;
mod schemas;
mod structured;
mod tags;
#[cfg(test)]
mod tests;
mod time;

pub use event::{Event, EventError, Links};
pub use json::json_field;
pub use mapping::{Attribute, Mapping};
pub use path::{Path, PathError};
pub use schemas::{ENCODED_BYTES_MAX, Encoded, Schemas};
pub use structured::{event_format, is_json_type};
pub use tags::{
    TAG_BYTES_MAX, TAGS_MAX, TagError, TagItem, TagPaths, TagQuery, check_tag, split_tags,
};
pub use time::{as_rfc3339, rfc3339, rfc3339_ms, time_ms};
