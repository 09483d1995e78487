//! Finds one value in JSON text, without building the others.

use std::borrow::Cow;
use std::fmt;

use serde_core::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// The text is not valid JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotJsonError;

/// The text of a value that was searched for, or `None` if valid JSON does not have it.
pub(crate) type Lookup<'a> = Result<Option<&'a str>, NotJsonError>;

/// Reads an object, and keeps the last field of this name.
struct Field<'n>(&'n str);

/// Deserializes a field name, and returns whether it equals this one.
struct IsName<'n>(&'n str);

/// Reads an array, and keeps the element at this index.
struct Element(usize);

/// The text of a record's value, without a byte-order mark.
pub(crate) fn text_of(value: &[u8]) -> Result<&str, NotJsonError> {
    let text = str::from_utf8(value).map_err(|_| NotJsonError)?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

pub(crate) fn check(text: &str) -> Result<(), NotJsonError> {
    serde_json::from_str::<IgnoredAny>(text).map(drop).map_err(|_| NotJsonError)
}

pub(crate) fn field<'a>(object: &'a str, name: &str) -> Lookup<'a> {
    search(object, Field(name))
}

pub(crate) fn element(array: &str, index: usize) -> Lookup<'_> {
    search(array, Element(index))
}

/// Returns a string's content, or a number or boolean as it is written. `None` for other values.
pub(crate) fn scalar(json: &str) -> Option<Cow<'_, str>> {
    match json.as_bytes().first()? {
        b'{' | b'[' | b'n' => None,
        b'"' => match serde_json::from_str(json) {
            Ok(unescaped) => Some(Cow::Borrowed(unescaped)),
            Err(_) => serde_json::from_str(json).ok().map(Cow::Owned),
        },
        _ => Some(Cow::Borrowed(json)),
    }
}

fn search<'a>(
    text: &'a str,
    visitor: impl Visitor<'a, Value = Option<&'a RawValue>>,
) -> Lookup<'a> {
    let mut parser = serde_json::Deserializer::from_str(text);
    match parser.deserialize_any(visitor).and_then(|found| parser.end().map(|()| found)) {
        Ok(found) => Ok(found.map(RawValue::get)),
        // The visitor also fails on valid JSON of another type.
        Err(_) => check(text).map(|()| None),
    }
}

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

impl<'a> Visitor<'a> for Element {
    type Value = Option<&'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut elements: S) -> Result<Self::Value, S::Error> {
        let mut found = None;
        for index in 0.. {
            match elements.next_element()? {
                Some(element) if index == self.0 => found = Some(element),
                Some(_) => {}
                None => break,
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
