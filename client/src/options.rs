//! Connection options: TLS, credentials and client id, and how they are applied to a connection.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::sync::Arc;

use quipu_secure::{Credentials, Keyring, Secret, TlsFiles};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::breaker::CircuitBreaker;
use crate::config::{ClientConfig, Connector};
use crate::error::{CallError, ConnectError};
use crate::token_source::TokenSource;

/// Options for [`Client::connect_with`](crate::Client::connect_with). The default has no TLS and no
/// login.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct ConnectOptions {
    authority: Option<PathBuf>,
    own: Option<(PathBuf, PathBuf)>,
    credentials: Option<Credentials>,
    token_source: Option<TokenSource>,
    client_id: Option<String>,
    pub(crate) rack: Option<String>,
    pub(crate) breaker: CircuitBreaker,
    pub(crate) order_clock: Option<Arc<dyn quipu_proto::token::Clock>>,
}

// The `dyn` in its fields would take these traits away. A panic leaves a clock or a token valid.
impl UnwindSafe for ConnectOptions {}
impl RefUnwindSafe for ConnectOptions {}

/// The gRPC metadata that is added to each call: credentials and client id.
#[derive(Debug, Clone)]
pub(crate) struct CallMetadata {
    pairs: Arc<[(&'static str, AsciiMetadataValue)]>,
    token_source: Option<TokenSource>,
    /// The token of that source, and its header. Set by [`CallMetadata::current`].
    token: Option<Arc<(Secret, AsciiMetadataValue)>>,
}

impl ConnectOptions {
    /// Enables TLS, trusting the certificate authorities in this PEM file. Files are reloaded when
    /// they change.
    pub fn tls(self, authority: impl Into<PathBuf>) -> Self {
        Self { authority: Some(authority.into()), ..self }
    }

    /// Authenticates with a client certificate and its private key, both in PEM files.
    pub fn certificate(self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { own: Some((certificate.into(), key.into())), ..self }
    }

    /// Authenticates with a user name and password.
    pub fn password(self, user: impl Into<String>, password: impl Into<Secret>) -> Self {
        let credentials = Some(Credentials::Password(user.into(), password.into()));
        Self { credentials, token_source: None, ..self }
    }

    /// Authenticates with a token.
    pub fn token(self, token: impl Into<Secret>) -> Self {
        Self { credentials: Some(Credentials::Token(token.into())), token_source: None, ..self }
    }

    /// Authenticates with tokens that the client renews, such as those of an OpenID Connect issuer.
    /// Producers and consumers go on with the new token.
    pub fn token_source(self, source: TokenSource) -> Self {
        Self { credentials: None, token_source: Some(source), ..self }
    }

    /// Sets the client id, which identifies the program for quotas and in the audit log.
    pub fn client_id(self, id: impl Into<String>) -> Self {
        Self { client_id: Some(id.into()), ..self }
    }

    /// Names the rack or zone in which the program runs, as the nodes' `rack` does. Fetches and
    /// reads of a key then go to a replica there, and to the leader if that one fails. An empty
    /// name is no rack.
    pub fn rack(self, rack: impl Into<String>) -> Self {
        Self { rack: Some(rack.into()).filter(|rack| !rack.is_empty()), ..self }
    }

    /// Configures when calls stop waiting for an unresponsive node.
    pub fn circuit_breaker(self, breaker: CircuitBreaker) -> Self {
        Self { breaker, ..self }
    }

    /// Shares the causality token with the node in whose process the client runs. No stable API.
    #[doc(hidden)]
    pub fn order_clock(self, clock: Arc<dyn quipu_proto::token::Clock>) -> Self {
        Self { order_clock: Some(clock), ..self }
    }

    /// Whether connections are known to be unencrypted. A custom connector may encrypt.
    pub(crate) fn is_plain(&self, config: &ClientConfig) -> bool {
        self.authority.is_none() && config.connector.is_none()
    }

    /// Rejects a certificate, and credentials on a plain connection, where no TLS is set up.
    pub(crate) fn check_encrypted(&self, is_plain: bool) -> Result<(), ConnectError> {
        let has_secret = self.credentials.is_some() || self.token_source.is_some();
        if self.own.is_some() || has_secret && is_plain {
            return Err(ConnectError::InvalidConfig("a login needs TLS".to_owned()));
        }
        Ok(())
    }

    pub(crate) fn connector(&self, config: &ClientConfig) -> Result<Connector, ConnectError> {
        let plain = config.connector.clone().unwrap_or_else(Connector::tcp);
        let Some(authority) = self.authority.clone() else {
            return self.check_encrypted(self.is_plain(config)).map(|()| plain);
        };
        let keyring = Keyring::open(TlsFiles { authority, own: self.own.clone() });
        let keyring =
            Arc::new(keyring.map_err(|error| ConnectError::InvalidConfig(error.to_string()))?);
        Ok(Connector::new(move |uri| {
            let opening = plain.connect(uri.clone());
            let keyring = keyring.clone();
            async move {
                let socket = opening.await?.into_inner();
                let host = uri.host().unwrap_or_default();
                Ok(keyring.connect(socket, host).await?.0)
            }
        }))
    }

    pub(crate) fn call_metadata(&self) -> Result<CallMetadata, ConnectError> {
        let login = self.credentials.as_ref().map(Credentials::to_header);
        let login = login.as_ref().map(|header| ("authorization", header.expose()));
        let id = self.client_id.as_deref().map(|id| (quipu_proto::CLIENT_ID, id));
        let pairs =
            login.into_iter().chain(id).map(|(name, text)| Ok((name, value_of(name, text)?)));
        let pairs = pairs.collect::<Result<_, _>>().map_err(ConnectError::InvalidConfig)?;
        Ok(CallMetadata { pairs, token_source: self.token_source.clone(), token: None })
    }
}

impl CallMetadata {
    /// The metadata for a call that begins now.
    pub(crate) async fn current(&self) -> Result<CallMetadata, CallError> {
        let Some(source) = &self.token_source else { return Ok(self.clone()) };
        let token = Box::pin(source.token()).await?;
        let header = Credentials::Token(token.clone()).to_header();
        let header =
            value_of("authorization", header.expose()).map_err(CallError::invalid_input)?;
        Ok(CallMetadata { token: Some(Arc::new((token, header))), ..self.clone() })
    }

    /// Whether both are of the same client and login, though perhaps of different tokens.
    pub(crate) fn is_same_login(&self, other: &CallMetadata) -> bool {
        self.pairs == other.pairs
            && match (&self.token_source, &other.token_source) {
                (Some(own), Some(other)) => own.is_same(other),
                (own, other) => own.is_none() && other.is_none(),
            }
    }

    pub(crate) fn has_same_token(&self, other: &CallMetadata) -> bool {
        self.token == other.token
    }

    /// Notes that a node has refused this login. Returns whether a retry would have a new token.
    pub(crate) fn on_refused(&self) -> bool {
        let used = self.token_source.as_ref().zip(self.token.as_ref());
        used.is_some_and(|(source, token)| source.on_refused(&token.0))
    }
}

impl Interceptor for CallMetadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in &*self.pairs {
            request.metadata_mut().insert(*name, value.clone());
        }
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", token.1.clone());
        }
        Ok(request)
    }
}

fn value_of(name: &str, text: &str) -> Result<AsciiMetadataValue, String> {
    let mut value: AsciiMetadataValue =
        text.parse().map_err(|_| format!("{name}: has a control character"))?;
    value.set_sensitive(name != quipu_proto::CLIENT_ID);
    Ok(value)
}
