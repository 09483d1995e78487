//! The HTTP client of the cloud stores. It has no time limit of its own, but reports the bytes that
//! move to the request's [`Deadline`], which the client of the crate `object_store` cannot do.
//!
//! It also reduces each refusal to its reason, because only here are the request's secrets known.

use std::error::Error;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Certificate, NoProxy, Proxy};

use crate::deadline::Deadline;
use crate::reason::Secrets;

/// An upload reports its progress in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;
/// A refusal is read no further.
const REFUSAL_BYTES_MAX: usize = 64 << 10;
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(crate) struct Connector {
    /// Trusted in addition to the system's.
    pub(crate) authorities: Vec<Certificate>,
}

#[derive(Debug)]
struct Client(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.build(options).map(Client).map(HttpClient::new);
        client.map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })
    }
}

impl Connector {
    /// Follows those of the crate's options that say where to connect and whom to trust.
    fn build(&self, options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
        let value = |key| options.get_config_value(&key);
        let is_on = |key| {
            let value = value(key).unwrap_or_default().to_ascii_lowercase();
            ["1", "true", "on", "yes", "y"].contains(&value.as_str())
        };
        let seconds = value(ClientConfigKey::ConnectTimeout)
            .and_then(|text| text.strip_suffix('s')?.parse().ok());
        let mut builder = reqwest::Client::builder()
            .user_agent(concat!("quipu/", env!("CARGO_PKG_VERSION")))
            .http1_only()
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate()
            .connect_timeout(seconds.map_or(CONNECT_WITHIN, Duration::from_secs))
            .https_only(!is_on(ClientConfigKey::AllowHttp))
            .danger_accept_invalid_certs(is_on(ClientConfigKey::AllowInvalidCertificates));
        let mut authorities = self.authorities.clone();
        if let Some(url) = value(ClientConfigKey::ProxyUrl) {
            let excluded = value(ClientConfigKey::ProxyExcludes).unwrap_or_default();
            builder = builder.proxy(Proxy::all(url)?.no_proxy(NoProxy::from_string(&excluded)));
            if let Some(pem) = value(ClientConfigKey::ProxyCaCertificate) {
                authorities.push(Certificate::from_pem(pem.as_bytes())?);
            }
        }
        if is_on(ClientConfigKey::NoSystemCertificates) {
            builder.tls_certs_only(authorities).build()
        } else {
            builder.tls_certs_merge(authorities).build()
        }
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (deadline, secrets) = (Deadline::current(), Secrets::of(&request));
        let request = request.map(|body| upload(body, deadline.clone()));
        let request = reqwest::Request::try_from(request).map_err(classify)?;
        let mut response = self.0.execute(request).await.map_err(classify)?;
        if response.status().is_success() {
            return Ok(http::Response::from(response).map(|body| download(body, deadline)));
        }
        let mut body = Vec::new();
        // The status is worth more than the error of a body that breaks off.
        while body.len() < REFUSAL_BYTES_MAX
            && let Ok(Some(piece)) = response.chunk().await
        {
            body.extend_from_slice(&piece);
        }
        let reason = secrets.reason(&String::from_utf8_lossy(&body));
        Ok(http::Response::from(response).map(|_| Bytes::from(reason).into()))
    }
}

fn upload(body: HttpRequestBody, deadline: Deadline) -> reqwest::Body {
    // A stream has no length. The crate sets that header itself for objects, and only for them.
    if let Some(bytes) = body.as_bytes() {
        deadline.note_sent(bytes.len());
        return bytes.clone().into();
    }
    let pieces = body.into_data_stream().map_ok(|part| {
        let starts = (0..part.len()).step_by(PIECE_BYTES);
        stream::iter(starts.map(move |at| part.slice(at..part.len().min(at + PIECE_BYTES))))
            .map(Ok::<_, HttpError>)
    });
    let pieces = pieces.try_flatten().inspect_ok(move |piece| deadline.note_sent(piece.len()));
    reqwest::Body::wrap_stream(pieces)
}

fn download(body: reqwest::Body, deadline: Deadline) -> HttpResponseBody {
    HttpResponseBody::new(body.map_err(classify).map_frame(move |frame| {
        deadline.note_received(frame.data_ref().map_or(0, Bytes::len));
        frame
    }))
}

/// The crate repeats any request after `Connect` and `Request`, and an idempotent one after
/// `Interrupted`.
fn classify(error: reqwest::Error) -> HttpError {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    // As when the server has closed an idle connection.
    let was_closed = causes.filter_map(|cause| cause.downcast_ref::<hyper::Error>()).any(|cause| {
        cause.is_closed() || cause.is_incomplete_message() || cause.is_body_write_aborted()
    });
    let kind = if error.is_builder() {
        HttpErrorKind::InvalidRequest
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else if was_closed {
        HttpErrorKind::Request
    } else {
        HttpErrorKind::Interrupted
    };
    // The URL may have a signature.
    HttpError::new(kind, error.without_url())
}
