//! Fetches schemas from a schema registry, and converts Avro and Protobuf values to JSON by them
//! (docs/event-formats.md).
//!
//! Decoding never waits: it uses the cached schemas, and otherwise names the one that its caller
//! must load. So a registry that is down holds up only the calls that need a new schema.
//!
//! - `registry` is the cache; `api` makes the requests of Confluent's REST API.
//! - `schema` compiles what they return; `avro` and `protobuf` decode.
//! - `protobuf_imports` has the files that need no reference; `protobuf_json` writes the JSON.

mod api;
mod avro;
mod protobuf;
mod protobuf_imports;
mod protobuf_json;
mod registry;
mod schema;
#[cfg(test)]
mod tests;

pub use api::RegistryError;
pub use registry::{SchemaRegistries, SchemaRegistry};
