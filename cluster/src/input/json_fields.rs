//! Parses a JSON object into its fields, preserving their order and their raw values.

use std::fmt;

use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::json_error;

/// The fields of a JSON object, with unique names.
pub(crate) struct JsonFields<'a>(pub(crate) Vec<(String, &'a RawValue)>);

impl<'a> JsonFields<'a> {
    /// Parses an object.
    ///
    /// # Errors
    /// A message for the user if `text` is not an object or repeats a name.
    pub(crate) fn read(text: &'a [u8]) -> Result<JsonFields<'a>, String> {
        serde_json::from_slice(text)
            .map_err(|error| format!("not a JSON object: {}", json_error::text_in(&error, text)))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().find(|(found, _)| found == name).map(|(_, value)| *value)
    }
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
                while let Some((name, value)) = map.next_entry::<String, &'de RawValue>()? {
                    if fields.iter().any(|(other, _)| *other == name) {
                        return Err(A::Error::custom(format!("`{name}` is there twice")));
                    }
                    fields.push((name, value));
                }
                Ok(JsonFields(fields))
            }
        }

        deserializer.deserialize_map(FieldsVisitor)
    }
}
