//! Requests to an OAuth issuer (RFC 6749): the client credentials grant, and what `quipu login`
//! builds its grants on.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Request, StatusCode, request};
use quipu_secure::{Credentials, Secret, web};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A service's login at an issuer, for [`TokenSource::client_credentials`].
///
/// [`TokenSource::client_credentials`]: crate::TokenSource::client_credentials
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientCredentials {
    token_url: String,
    client_id: String,
    client_secret: Secret,
    scope: Option<String>,
    authority: Option<PathBuf>,
}

/// Why an issuer has given no token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OauthError {
    /// The same request would be refused again.
    #[error("{code}: {description}")]
    Refused {
        /// OAuth's `error`, such as `invalid_client`.
        code: String,
        /// What the issuer says about it.
        description: String,
    },
    /// There was no answer, or one that may pass.
    #[error("{0}")]
    Unavailable(String),
}

impl ClientCredentials {
    /// `token_url` is the issuer's token endpoint. It needs `https`, unless it is on loopback.
    pub fn new(
        token_url: impl Into<String>,
        client_id: impl Into<String>,
        client_secret: impl Into<Secret>,
    ) -> Self {
        let (token_url, client_id) = (token_url.into(), client_id.into());
        Self {
            token_url,
            client_id,
            client_secret: client_secret.into(),
            scope: None,
            authority: None,
        }
    }

    /// Asks for these scopes, separated by spaces.
    pub fn scope(self, scope: impl Into<String>) -> Self {
        Self { scope: Some(scope.into()), ..self }
    }

    /// Trusts the authorities in this PEM file for the issuer, in place of the system's.
    pub fn tls(self, authority: impl Into<PathBuf>) -> Self {
        Self { authority: Some(authority.into()), ..self }
    }

    pub(crate) async fn fetch(self) -> Result<Secret, OauthError> {
        let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect();
        let (id, secret): (String, String) =
            (encoded(&self.client_id), encoded(self.client_secret.expose()));
        let login = Credentials::Password(id, secret.into()).to_header();
        let mut form = vec![("grant_type", "client_credentials")];
        form.extend(self.scope.as_deref().map(|scope| ("scope", scope)));
        let request = Request::post(&self.token_url).header(AUTHORIZATION, login.expose());
        text(&send(request, &form, self.authority.as_deref()).await?, "access_token")
            .map(Into::into)
    }
}

/// Fetches a JSON document.
///
/// # Errors
/// If the issuer refuses, or does not answer.
pub async fn get(url: &str, authority: Option<&Path>) -> Result<Value, OauthError> {
    send(Request::get(url), &[], authority).await
}

/// Posts a form, and returns the issuer's JSON.
///
/// # Errors
/// If the issuer refuses, or does not answer.
pub async fn post(
    url: &str,
    form: &[(&str, &str)],
    authority: Option<&Path>,
) -> Result<Value, OauthError> {
    send(Request::post(url), form, authority).await
}

/// A field of an answer.
///
/// # Errors
/// If it is missing or no text.
pub fn text<'a>(answer: &'a Value, field: &str) -> Result<&'a str, OauthError> {
    answer[field].as_str().ok_or_else(|| refused("bad_answer", format!("it has no {field}")))
}

async fn send(
    request: request::Builder,
    form: &[(&str, &str)],
    authority: Option<&Path>,
) -> Result<Value, OauthError> {
    let url = request.uri_ref().map(ToString::to_string).unwrap_or_default();
    if !web::is_protected(&url) {
        return Err(refused("bad_url", "an issuer's URL begins with https://".to_owned()));
    }
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
    let request = request
        .header(ACCEPT, "application/json")
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .header(USER_AGENT, "quipu")
        .body(Bytes::from(body))
        .map_err(|error| refused("bad_url", error.to_string()))?;
    let unavailable = |reason: String| OauthError::Unavailable(format!("{url}: {reason}"));
    let sent = web::send(request, TcpStream::connect, authority, ANSWER_BYTES_MAX);
    let response = timeout(ANSWER_WITHIN, Box::pin(sent)).await;
    let response = response.map_err(|_| unavailable("no answer in time".to_owned()))?;
    let response = response.map_err(|error| unavailable(error.to_string()))?;
    let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    match response.status() {
        status if status.is_success() && answer.is_object() => Ok(answer),
        status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
            Err(unavailable(format!("it answers {status}")))
        }
        status => {
            let said = answer["error_description"].as_str().map(str::to_owned);
            let description = said.unwrap_or_else(|| format!("{url} answers {status}"));
            Err(refused(answer["error"].as_str().unwrap_or("bad_answer"), description))
        }
    }
}

fn refused(code: &str, description: String) -> OauthError {
    OauthError::Refused { code: code.to_owned(), description }
}
