//! Converts between JSON and the values of CEL.
//!
//! Whole numbers are integers and all others doubles, so that large ids compare exactly.

use std::collections::HashMap;

use cel::Value;
use serde_json::Value as Json;

/// The nesting limit of `serde_json`.
pub(crate) const DEPTH_MAX: usize = 127;

/// Parses JSON whose syntax was checked. `None` if it is deeper than [`DEPTH_MAX`], which the guard
/// records, or has a number or an escape that no value can hold.
pub(crate) fn parse(text: &str) -> Option<Json> {
    let parsed = serde_json::from_str(text);
    if parsed.as_ref().is_err_and(|error| error.to_string().starts_with("recursion limit")) {
        crate::guard::note_too_deep();
    }
    parsed.ok()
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
