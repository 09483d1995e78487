//! Fetches a schema and those that it references, by Confluent's REST API. Karapace, Redpanda and
//! Apicurio have the same API.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HOST};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_util::rt::TokioIo;
use quipu_secure::{Keyring, Stream, TlsFiles};
use serde::Deserialize;

use crate::schema::Source;
use node_runtime::config::RegistryAccess;
use node_runtime::env::Network;
use node_runtime::limits;

/// Where Debian, Alpine and Red Hat keep the authorities that the system trusts.
const SYSTEM_AUTHORITIES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

const LOGIN_BYTES_MAX: u64 = 4 << 10;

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
        let (status, body) = self.request(path).await.map_err(|error| {
            if error.is::<http_body_util::LengthLimitError>() {
                too_large()
            } else {
                FetchError::Unavailable(error.to_string())
            }
        })?;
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

    /// Makes one request on a connection of its own; a node fetches each schema only once.
    async fn request(
        &self,
        path: &str,
    ) -> Result<(StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
        let uri: Uri = format!("{}{path}", self.url.trim_end_matches('/')).parse()?;
        let (authority, target) = uri.authority().zip(uri.path_and_query()).ok_or("no host")?;
        let is_tls = uri.scheme_str() == Some("https");
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let socket = self.network.connect(format!("{}:{port}", authority.host())).await?;
        let stream: Box<dyn Stream> = if is_tls {
            self.keyring()?.connect(socket, authority.host()).await?.0
        } else {
            Box::new(socket)
        };
        let mut request = Request::get(target.as_str())
            .header(HOST, authority.as_str())
            .header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json");
        if let Some(file) = &self.access.login {
            request = request.header(AUTHORIZATION, basic_login(file)?);
        }
        let request = request.body(Empty::<Bytes>::new())?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let exchange = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, limits::SCHEMA_BYTES_MAX).collect().await?;
            Ok((head.status, body.to_bytes()))
        };
        // The connection ends when the exchange drops its sender, and the exchange gets its errors.
        futures::join!(exchange, connection).0
    }

    fn keyring(&self) -> Result<Keyring, quipu_secure::TlsError> {
        let of_system = || {
            let found = SYSTEM_AUTHORITIES.into_iter().find(|file| Path::new(file).exists());
            found.unwrap_or(SYSTEM_AUTHORITIES[0]).into()
        };
        let authority = self.access.authority.clone().unwrap_or_else(of_system);
        Keyring::open_for_http_1(TlsFiles { authority, own: None })
    }
}

fn too_large() -> FetchError {
    let (mib, count) = (limits::SCHEMA_BYTES_MAX >> 20, limits::SCHEMA_REFERENCES_MAX);
    FetchError::Unusable(format!("it has more than {mib} MiB or {count} references"))
}

/// Reads the file at each request, so that a new password needs no restart.
fn basic_login(file: &Path) -> Result<String, String> {
    let mut text = String::new();
    std::fs::File::open(file)
        .and_then(|opened| opened.take(LOGIN_BYTES_MAX).read_to_string(&mut text))
        .map_err(|error| format!("can't read {}: {error}", file.display()))?;
    let login = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    Ok(format!("Basic {}", BASE64.encode(login)))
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
