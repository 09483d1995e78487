//! A schema of any of the three kinds that a registry has, compiled for decoding.

use std::io;

use quipu_event::ENCODED_BYTES_MAX;
use serde::Serialize;

use crate::avro::AvroSchema;
use crate::protobuf::ProtobufSchema;
use node_runtime::limits;

/// Levels of braces in a schema. The parsers use stack frames for each.
const NESTING_MAX: usize = 32;

/// A schema as the registry returned it.
pub(crate) struct Source {
    /// `None` is Avro.
    pub(crate) kind: Option<String>,
    pub(crate) text: String,
    /// The name and text of each schema that it needs, directly or not.
    pub(crate) references: Vec<(String, String)>,
}

pub(crate) enum Schema {
    /// The payload is JSON already, and is not validated.
    Json,
    Avro(Box<AvroSchema>),
    Protobuf(ProtobufSchema),
}

/// JSON text that fails to grow beyond [`limits::DECODED_VALUE_BYTES_MAX`].
struct BoundedJson(Vec<u8>);

impl Source {
    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.references.iter().map(|(_, text)| text.len()).sum::<usize>()
    }
}

impl Schema {
    pub(crate) fn compile(source: &Source) -> Result<Schema, String> {
        let mut texts = source.references.iter().map(|(_, text)| text).chain([&source.text]);
        match source.kind.as_deref() {
            Some("JSON") => Ok(Schema::Json),
            _ if texts.any(|text| nesting(text) > NESTING_MAX) => {
                Err(format!("it is nested more than {NESTING_MAX} levels deep"))
            }
            None | Some("AVRO") => Ok(Schema::Avro(Box::new(AvroSchema::compile(source)?))),
            Some("PROTOBUF") => ProtobufSchema::compile(source).map(Schema::Protobuf),
            Some(other) => Err(format!("the type {other:?} is not supported")),
        }
    }

    /// Converts a payload to JSON text.
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<Vec<u8>, String> {
        match self {
            _ if payload.len() > ENCODED_BYTES_MAX => {
                Err(format!("it has more than {} MiB", ENCODED_BYTES_MAX >> 20))
            }
            Schema::Json => Ok(payload.to_vec()),
            Schema::Avro(schema) => schema.decode(payload),
            Schema::Protobuf(schema) => schema.decode(payload),
        }
    }
}

pub(crate) fn json_of(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut json = BoundedJson(Vec::new());
    serde_json::to_writer(&mut json, value).map_err(|error| error.to_string())?;
    Ok(json.0)
}

fn nesting(text: &str) -> usize {
    let depths = text.bytes().scan(0_usize, |depth, byte| {
        *depth = (*depth + usize::from(byte == b'{')).saturating_sub(usize::from(byte == b'}'));
        Some(*depth)
    });
    depths.max().unwrap_or(0)
}

impl io::Write for BoundedJson {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > limits::DECODED_VALUE_BYTES_MAX {
            let mib = limits::DECODED_VALUE_BYTES_MAX >> 20;
            return Err(io::Error::other(format!("as JSON it has more than {mib} MiB")));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
