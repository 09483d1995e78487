//! The parts of an event that an expression can read. Each is read lazily.

use std::borrow::Cow;
use std::collections::HashMap;

use cel::Value;
use chrono::DateTime;
use quipu_batch::RecordView;
use quipu_event::{Attribute, Event, EventError};
use serde_json::Value as Json;

use crate::guard::{spend, steps_for};
use crate::json;

/// What an expression can read beside the event.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Names {
    #[default]
    Event,
    /// Also `state`.
    State,
    /// Also the fields of [`crate::Appending`], but no `offset`: the record has none yet.
    Append,
}

/// A name with the fields that follow it, such as `data.order.total`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Input {
    /// `null` if the event lacks it.
    Attribute(Attribute),
    Header(String),
    Headers,
    /// A list, which is empty if the event has none.
    Tags,
    Key,
    /// The time of the event.
    Time,
    /// The timestamp of the record.
    Timestamp,
    Partition,
    Offset,
    Data(Vec<String>),
    /// In a fold: the state so far. In a condition on appends: a field of [`crate::Appending`].
    State(Vec<String>),
    /// `has(…)`: whether the inner input is present.
    Has(Box<Input>),
}

/// The value of an input.
pub(crate) enum Found<'a> {
    /// Bytes, which become a string if they are valid UTF-8.
    Bytes(Cow<'a, [u8]>),
    Text(&'a str),
    Value(Value),
}

impl Names {
    /// Lists the names for a message.
    pub(crate) fn listed(self) -> String {
        let last = match self {
            Names::Event => "offset, timestamp",
            Names::State => "offset, timestamp, state",
            Names::Append => "timestamp, user, schema, tombstone",
        };
        format!("id, source, type, subject, tags, time, key, headers, data, partition, {last}")
    }
}

impl Input {
    pub(crate) fn named(name: &str, names: Names) -> Option<Input> {
        Some(match name {
            "id" => Input::Attribute(Attribute::Id),
            "source" => Input::Attribute(Attribute::Source),
            "type" => Input::Attribute(Attribute::Type),
            "subject" => Input::Attribute(Attribute::Subject),
            "time" => Input::Time,
            "timestamp" => Input::Timestamp,
            "tags" => Input::Tags,
            "key" => Input::Key,
            "headers" => Input::Headers,
            "data" => Input::Data(Vec::new()),
            "partition" => Input::Partition,
            "offset" if names != Names::Append => Input::Offset,
            "state" if names == Names::State => Input::State(Vec::new()),
            "user" | "schema" | "tombstone" if names == Names::Append => {
                Input::State(vec![name.to_owned()])
            }
            _ => return None,
        })
    }

    /// Returns the input for one of this input's fields; `None` if it has no fields.
    pub(crate) fn field(self, name: &str) -> Option<Input> {
        let longer = |path: Vec<String>| [path, vec![name.to_owned()]].concat();
        match self {
            Input::Headers => Some(Input::Header(name.to_owned())),
            Input::Data(path) => Some(Input::Data(longer(path))),
            Input::State(path) => Some(Input::State(longer(path))),
            _ => None,
        }
    }

    /// Returns the name of the input's type, if that type can never be compared with `constant`.
    pub(crate) fn misfit(&self, constant: &Value) -> Option<&'static str> {
        let is_number = matches!(constant, Value::Int(_) | Value::UInt(_) | Value::Float(_));
        let is_text = matches!(constant, Value::String(_));
        match self {
            Input::Attribute(_) | Input::Header(_) | Input::Key if is_number => Some("text"),
            Input::Tags if is_number || is_text => Some("a list"),
            Input::Partition | Input::Offset if is_text => Some("a number"),
            Input::Time | Input::Timestamp if is_number || is_text => Some("a timestamp"),
            _ => None,
        }
    }

    pub(crate) fn reads_data(&self) -> bool {
        match self {
            Input::Has(input) => input.reads_data(),
            other => matches!(other, Input::Data(_)),
        }
    }

    /// Reads the input. `None` if the event lacks it, or the step budget is exhausted.
    #[inline]
    pub(crate) fn read<'a>(&self, event: &'a Event<'_>, state: &Json) -> Option<Found<'a>> {
        let record = &event.record;
        let value = match self {
            Input::Attribute(attribute) => {
                let found = event.attribute(*attribute);
                let searched = event.searched_bytes(*attribute);
                spend(steps_for(record.headers.size_bytes() + searched.unwrap_or(0)))?;
                // An attribute in data that can't be read is unknown, and so not equal to `null`.
                let is_unknown =
                    found.is_none() && searched.is_some() && has_unreadable_data(event);
                return (!is_unknown).then(|| found.into());
            }
            Input::Header(name) => {
                spend(steps_for(record.headers.size_bytes()))?;
                return event.header(name).map(Found::Bytes);
            }
            Input::Key => return Some(record.key.map(Cow::from).into()),
            Input::Headers => all_headers(record)?,
            Input::Tags => {
                spend(steps_for(record.size_bytes()))?;
                let tags = event.tags();
                spend(tags.len())?;
                Vec::from_iter(tags.iter().map(|tag| Value::from(&**tag))).into()
            }
            Input::Time => {
                let searched = event.searched_bytes(Attribute::Time).unwrap_or(0);
                spend(steps_for(record.headers.size_bytes() + searched))?;
                timestamp(event.valid_time_ms()?)?
            }
            Input::Timestamp => timestamp(record.timestamp_ms)?,
            Input::Partition => Value::Int(event.partition.into()),
            Input::Offset => Value::Int(record.offset.try_into().ok()?),
            Input::Data(path) => return Found::of_json(text_at(event, path)?),
            Input::State(path) => {
                json::to_value(path.iter().try_fold(state, |state, name| state.get(name))?)
            }
            Input::Has(input) => Value::Bool(match &**input {
                Input::Data(path) if !path.is_empty() => text_at(event, path).is_some(),
                other => other.read(event, state).is_some(),
            }),
        };
        Some(Found::Value(value))
    }
}

impl<'a> From<Option<Cow<'a, [u8]>>> for Found<'a> {
    fn from(bytes: Option<Cow<'a, [u8]>>) -> Self {
        bytes.map_or_else(|| Found::Value(Value::Null), Found::Bytes)
    }
}

impl<'a> Found<'a> {
    /// Reads a value of the data. Most strings and integers need no parser.
    #[inline]
    pub(crate) fn of_json(text: &'a str) -> Option<Self> {
        let content = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        if let Some(plain) = content.filter(|content| !content.contains('\\')) {
            return Some(Found::Text(plain));
        }
        // Lists and objects take many times their text size in memory, so charge for them first.
        spend(if text.starts_with('"') { 0 } else { text.len() })?;
        Some(Found::Value(match text.parse() {
            Ok(integer) if text != "-0" => Value::Int(integer),
            _ => json::to_value(&json::parse(text)?),
        }))
    }

    pub(crate) fn into_value(self) -> Value {
        match self {
            Found::Bytes(bytes) => {
                str::from_utf8(&bytes).map_or_else(|_| bytes.to_vec().into(), Value::from)
            }
            Found::Text(text) => text.into(),
            Found::Value(value) => value,
        }
    }
}

fn has_unreadable_data(event: &Event<'_>) -> bool {
    !matches!(event.error(), None | Some(EventError::InvalidTime(_) | EventError::NoTime(_)))
}

fn all_headers(record: &RecordView<'_>) -> Option<Value> {
    spend(record.headers.size_bytes())?;
    let named = record.headers.clone().map(|(name, value)| {
        (String::from_utf8_lossy(name).into_owned(), Found::from(value.map(Cow::from)).into_value())
    });
    let mut headers: HashMap<_, _> = named.collect();
    headers.retain(|_, value| *value != Value::Null);
    Some(headers.into())
}

fn text_at<'a>(event: &'a Event<'_>, path: &[String]) -> Option<&'a str> {
    spend_on_search(event, path)?;
    event.json_at(path)
}

#[inline]
pub(crate) fn spend_on_search(event: &Event<'_>, path: &[String]) -> Option<()> {
    spend(steps_for(event.data()?.len()) * path.len().max(1))
}

fn timestamp(ms: i64) -> Option<Value> {
    Some(Value::Timestamp(DateTime::from_timestamp_millis(ms)?.into()))
}
