//! Fetches a schema and those that it references, by Confluent's REST API. Karapace, Redpanda and
//! Apicurio have the same API.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION};
use http::{Request, Response, StatusCode};
use quipu_secure::Secret;
use quipu_secure::web::{self, WebError};
use serde::Deserialize;

use crate::schema::Source;
use node_runtime::config::RegistryAccess;
use node_runtime::env::Network;
use node_runtime::limits;

/// The client of one registry.
pub(crate) struct Api {
    pub(crate) url: String,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) access: RegistryAccess,
}

/// The registry did not answer, so it is unknown whether it has a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the schema registry at {url} is unavailable: {reason}")]
pub struct RegistryError {
    pub(crate) url: String,
    pub(crate) reason: String,
}

/// Why a schema was not fetched.
pub(crate) enum FetchError {
    /// The registry answers that it has nothing at this path.
    Missing(String),
    /// The reason why the schema is of no use.
    Unusable(String),
    Unavailable(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaResponse {
    schema: String,
    /// Absent for Avro.
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    /// The name of an Avro type, or the path of a Protobuf import.
    name: String,
    subject: String,
    version: i64,
}

#[derive(Deserialize)]
struct ErrorResponse {
    error_code: u32,
}

impl Api {
    pub(crate) async fn fetch(&self, id: u32) -> Result<Source, FetchError> {
        let SchemaResponse { schema, schema_type, references } =
            self.get(&format!("/schemas/ids/{id}")).await?;
        let mut source = Source { kind: schema_type, text: schema, references: Vec::new() };
        let mut open = references.unwrap_or_default();
        let mut seen = BTreeSet::new();
        while let Some(Reference { name, subject, version }) = open.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            let path = format!("/subjects/{}/versions/{version}?deleted=true", escaped(&subject));
            let response = self.get(&path).await?;
            open.extend(response.references.unwrap_or_default());
            source.references.push((name, response.schema));
            if seen.len() > limits::SCHEMA_REFERENCES_MAX
                || source.bytes() > limits::SCHEMA_BYTES_MAX
            {
                return Err(too_large());
            }
        }
        Ok(source)
    }

    async fn get(&self, path: &str) -> Result<SchemaResponse, FetchError> {
        let response = self.request(path).await.map_err(|error| match error {
            WebError::TooLarge(_) => too_large(),
            WebError::Failed(reason) => FetchError::Unavailable(reason),
        })?;
        let (status, body) = (response.status(), response.into_body());
        // A server that is no registry answers 404 too, but without the registry's error code.
        let error = serde_json::from_slice(&body).map(|ErrorResponse { error_code }| error_code);
        match status {
            StatusCode::OK => serde_json::from_slice(&body).map_err(|error| {
                FetchError::Unavailable(format!("its answer is no schema: {error}"))
            }),
            StatusCode::NOT_FOUND if matches!(error, Ok(40400..40500)) => {
                Err(FetchError::Missing(path.to_owned()))
            }
            // The registry has read the request, and would refuse it again.
            StatusCode::UNPROCESSABLE_ENTITY if matches!(error, Ok(42200..42300)) => {
                Err(FetchError::Unusable(format!("the registry answers {status} for {path}")))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(FetchError::Unavailable(
                format!("it answers {status}; check the node's schema-registry-login"),
            )),
            _ => Err(FetchError::Unavailable(format!("it answers {status} for {path}"))),
        }
    }

    async fn request(&self, path: &str) -> Result<Response<Bytes>, WebError> {
        let mut request = Request::get(format!("{}{path}", self.url.trim_end_matches('/')))
            .header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json");
        // The file is read for each request, so that a new password needs no restart.
        if let Some(file) = &self.access.login {
            let login = Secret::read(file).map_err(|error| WebError::Failed(error.to_string()))?;
            request =
                request.header(AUTHORIZATION, format!("Basic {}", BASE64.encode(login.expose())));
        }
        let request =
            request.body(Bytes::new()).map_err(|error| WebError::Failed(error.to_string()))?;
        let connect = |address| self.network.connect(address);
        web::send(request, connect, self.access.authority.as_deref(), limits::SCHEMA_BYTES_MAX)
            .await
    }
}

fn too_large() -> FetchError {
    let (mib, count) = (limits::SCHEMA_BYTES_MAX >> 20, limits::SCHEMA_REFERENCES_MAX);
    FetchError::Unusable(format!("it has more than {mib} MiB or {count} references"))
}

/// Percent-encodes a subject, which may be the path of a file.
fn escaped(subject: &str) -> String {
    subject.bytes().fold(String::new(), |mut text, byte| {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            text.push(char::from(byte));
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
        text
    })
}
