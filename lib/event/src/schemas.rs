//! The prefix with which a schema registry's serializers begin a value: a zero byte, and the id of
//! the schema in four bytes.
//!
//! Avro and Protobuf can be read only with that schema, which the nodes fetch.

use crate::event::EventError;
use crate::json;

/// The largest Avro or Protobuf value that is decoded. Decoded values take many times the memory.
pub const ENCODED_BYTES_MAX: usize = 4 << 20;

/// A value with a schema registry's prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Encoded<'a> {
    /// The id of the schema in the registry.
    pub schema_id: u32,
    /// The bytes after the prefix.
    pub payload: &'a [u8],
}

/// Converts values to JSON by their schemas.
pub trait Schemas: Sync {
    /// Returns the value as JSON text. It must not block.
    ///
    /// # Errors
    /// [`EventError::SchemaNotLoaded`] if the caller must fetch the schema first, or
    /// [`EventError::Undecodable`].
    fn decode(&self, value: Encoded<'_>) -> Result<Vec<u8>, EventError>;
}

/// Has no schema.
pub(crate) struct NoSchemas;

impl<'a> Encoded<'a> {
    /// Splits the prefix from a value. `None` if it has none.
    #[must_use]
    pub fn of(value: &'a [u8]) -> Option<Encoded<'a>> {
        let [0, a, b, c, d, payload @ ..] = value else { return None };
        Some(Encoded { schema_id: u32::from_be_bytes([*a, *b, *c, *d]), payload })
    }

    /// Whether the payload is a JSON object, which can be read without its schema.
    #[must_use]
    pub fn is_json(&self) -> bool {
        self.payload.starts_with(b"{") && json::text_of(self.payload).and_then(json::check).is_ok()
    }
}

impl Schemas for NoSchemas {
    fn decode(&self, value: Encoded<'_>) -> Result<Vec<u8>, EventError> {
        Err(EventError::SchemaNotLoaded(value.schema_id))
    }
}
