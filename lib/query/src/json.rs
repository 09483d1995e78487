//! Splits and compacts JSON without changing its values or the order of its fields.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::json_error;

/// The fields of a JSON object, with unique names.
pub struct JsonFields<'a>(pub Vec<(String, &'a RawValue)>);

impl<'a> JsonFields<'a> {
    /// Parses an object.
    ///
    /// # Errors
    /// A message for the user if `text` is not an object or repeats a name.
    pub fn read(text: &'a [u8]) -> Result<JsonFields<'a>, String> {
        serde_json::from_slice(text)
            .map_err(|error| format!("not a JSON object: {}", json_error::text_in(&error, text)))
    }

    pub fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().find(|(found, _)| found == name).map(|(_, value)| *value)
    }
}

/// Removes the whitespace outside of strings from valid JSON.
pub fn on_one_line(text: &[u8]) -> Vec<u8> {
    let is_kept = |&(byte, in_string): &(u8, bool)| in_string || !b" \t\r\n".contains(&byte);
    scan(text).filter(is_kept).map(|(byte, _)| byte).collect()
}

/// The levels of lists and objects in valid JSON.
pub fn depth(text: &[u8]) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    for token in scan(text) {
        match token {
            (b'[' | b'{', false) => (depth, deepest) = (depth + 1, deepest.max(depth + 1)),
            (b']' | b'}', false) => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// Each byte, and whether it is within a string.
fn scan(text: &[u8]) -> impl Iterator<Item = (u8, bool)> {
    let (mut in_string, mut is_escaped) = (false, false);
    text.iter().map(move |&byte| {
        in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        (byte, in_string)
    })
}

impl<'de> serde::Deserialize<'de> for JsonFields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct FieldsVisitor;

        impl<'de> Visitor<'de> for FieldsVisitor {
            type Value = JsonFields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields: Vec<(String, &'de RawValue)> = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                let mut names = BTreeSet::new();
                if let Some((name, _)) = fields.iter().find(|(name, _)| !names.insert(name)) {
                    return Err(A::Error::custom(format!("`{name}` is there twice")));
                }
                Ok(JsonFields(fields))
            }
        }

        deserializer.deserialize_map(FieldsVisitor)
    }
}
