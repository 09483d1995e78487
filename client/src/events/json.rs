//! An event as JSON, as the HTTP API returns it and a dead letter stores it.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::value::{RawValue, to_raw_value};

use crate::ConsumedRecord;

/// The headers that only say how an event is stored.
const INTERNAL: [&str; 4] = ["ce_specversion", "quipu_ce_json", "quipu_ce_null", "quipu_ce_data"];

/// The data and the headers of a record in CloudEvents' binary mode.
#[derive(Debug, Default)]
pub struct JsonParts {
    /// JSON as it is, and other text as a string.
    pub data: Option<Box<RawValue>>,
    /// Instead of `data`, for bytes.
    pub data_base64: Option<String>,
    /// Of repeated ones, the last. The attributes are still among them.
    pub headers: BTreeMap<String, Option<String>>,
    /// The headers whose values are not UTF-8.
    pub headers_base64: BTreeMap<String, String>,
    /// The earlier values of the repeated ones.
    pub headers_repeated: BTreeMap<String, Vec<Option<String>>>,
}

impl JsonParts {
    /// `content_type` is that of the record's value.
    #[must_use]
    pub fn of(record: &ConsumedRecord, content_type: Option<&[u8]>) -> JsonParts {
        let value = record.value.as_deref();
        let data = value.and_then(|value| data_of(value, record, content_type.unwrap_or_default()));
        let data_base64 = value.filter(|_| data.is_none()).map(|value| BASE64.encode(value));
        let mut parts = JsonParts { data, data_base64, ..JsonParts::default() };
        for header in &record.headers {
            let name = header.name_lossy().into_owned();
            match Self::text_or_base64(header.value.as_deref()) {
                (_, Some(encoded)) => drop(parts.headers_base64.insert(name, encoded)),
                (text, None) => {
                    if let Some(earlier) = parts.headers.insert(name.clone(), text) {
                        parts.headers_repeated.entry(name).or_default().push(earlier);
                    }
                }
            }
        }
        for name in INTERNAL {
            parts.take(name);
        }
        parts
    }

    /// Removes an attribute from the headers.
    pub fn take(&mut self, name: &str) -> Option<String> {
        self.headers.remove(name).flatten()
    }

    /// Returns bytes as text, or else in base64.
    #[must_use]
    pub fn text_or_base64(bytes: Option<&[u8]>) -> (Option<String>, Option<String>) {
        let text = bytes.and_then(|bytes| str::from_utf8(bytes).ok());
        (
            text.map(str::to_owned),
            bytes.filter(|_| text.is_none()).map(|bytes| BASE64.encode(bytes)),
        )
    }
}

/// Returns `None` for bytes.
fn data_of(value: &[u8], record: &ConsumedRecord, content_type: &[u8]) -> Option<Box<RawValue>> {
    let is = |form: &str, prefix: &str| {
        record.header("quipu_ce_data") == Some(form.as_bytes())
            || content_type.starts_with(prefix.as_bytes())
    };
    let text = str::from_utf8(value).ok().filter(|_| !is("base64", "application/octet-stream"))?;
    let json = serde_json::from_str(text).ok().filter(|_| !is("text", "text/plain"));
    json.or_else(|| to_raw_value(text).ok())
}
