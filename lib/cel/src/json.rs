//! JSON for expressions: extracts one field without parsing the rest into values, and converts
//! between JSON and CEL.
//!
//! Whole numbers are integers and all others doubles, so that large ids compare exactly.

use std::collections::HashMap;
use std::fmt;

use cel::Value;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value as Json;
use serde_json::value::RawValue;

/// The nesting limit of `serde_json`.
pub(crate) const DEPTH_MAX: usize = 127;

/// The text of a record's value, without a byte-order mark.
pub(crate) fn text_of(value: &[u8]) -> Option<&str> {
    let text = str::from_utf8(value).ok()?;
    Some(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Returns the text of a field of `object`; `None` if it is missing or `object` is invalid.
pub(crate) fn field<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut parser = serde_json::Deserializer::from_str(object);
    let found = parser.deserialize_map(Field(name)).ok()?;
    parser.end().ok()?;
    found.map(RawValue::get)
}

/// Parses JSON. `None` if it is invalid, or deeper than [`DEPTH_MAX`], which the guard records.
pub(crate) fn parse(text: &str) -> Option<Json> {
    let error = match serde_json::from_str(text) {
        Ok(json) => return Some(json),
        Err(error) => error,
    };
    // `IgnoredAny` does not recurse, so it shows whether depth is the only problem.
    if error.to_string().starts_with("recursion limit")
        && serde_json::from_str::<IgnoredAny>(text).is_ok()
    {
        crate::guard::note_too_deep();
    }
    None
}

pub(crate) fn to_value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(whole), _) => Value::Int(whole),
            (None, Some(large)) => Value::UInt(large),
            (None, None) => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => items.iter().map(to_value).collect::<Vec<_>>().into(),
        Json::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| (name.as_str(), to_value(value)));
            fields.collect::<HashMap<_, _>>().into()
        }
    }
}

/// Converts to JSON; `None` if there is no equivalent. Times become RFC 3339, durations seconds.
pub(crate) fn of_value(value: &Value) -> Option<Json> {
    Some(match value {
        Value::Null => Json::Null,
        Value::Bool(truth) => (*truth).into(),
        Value::Int(number) => (*number).into(),
        Value::UInt(number) => (*number).into(),
        Value::Float(number) => serde_json::Number::from_f64(*number)?.into(),
        Value::String(text) => text.as_str().into(),
        Value::Timestamp(time) => time.to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true).into(),
        Value::Duration(duration) => duration.as_seconds_f64().into(),
        Value::List(items) => items.iter().map(of_value).collect::<Option<_>>()?,
        Value::Map(map) => {
            let fields =
                map.map.iter().map(|(name, value)| Some((name.to_string(), of_value(value)?)));
            let mut fields: serde_json::Map<_, _> = fields.collect::<Option<_>>()?;
            fields.sort_keys();
            fields.into()
        }
        Value::Bytes(_) | Value::Function(..) | Value::Opaque(_) | Value::Struct(_) => return None,
    })
}

/// Reads an object, and keeps the last field of this name.
struct Field<'n>(&'n str);

/// Deserializes a field name, and returns whether it equals this one.
struct IsName<'n>(&'n str);

impl<'a> Visitor<'a> for Field<'_> {
    type Value = Option<&'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut fields: M) -> Result<Self::Value, M::Error> {
        let mut found = None;
        while let Some(is_wanted) = fields.next_key_seed(IsName(self.0))? {
            if is_wanted {
                found = Some(fields.next_value()?);
            } else {
                fields.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

impl<'a> DeserializeSeed<'a> for IsName<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'a>>(self, name: D) -> Result<bool, D::Error> {
        name.deserialize_str(self)
    }
}

impl Visitor<'_> for IsName<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<bool, E> {
        Ok(name == self.0)
    }
}
