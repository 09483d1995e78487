//! A connection's authentication and throttling. A client logs in by its certificate or by SASL,
//! which precedes its other requests. It may log in again as the same user, for example before its
//! token expires (KIP-368). A client over its quota waits before its next request is read.

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::FutureExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use node_core::access::Mechanism;
use quipu_secure::Credentials;
use tokio::time::{Instant, sleep};

use super::api::{self, PendingResponse, Read, Request, RequestError, ready};
use super::connection::Peer;
use super::errors;
use node_runtime::config::{LoginMethod, Security};
use node_runtime::env::ConnectionInfo;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::access::Meter;
use node_service::access::login::Scram;
use node_service::error::ApiError;

/// The response to a rejected token (RFC 7628, section 3.2.2).
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// The login and quota state of one connection.
pub(super) struct Session {
    ctx: Arc<RequestContext>,
    connection: ConnectionInfo,
    state: State,
    /// The mechanism of the first handshake. Reauthentication must use the same.
    mechanism: Option<SaslMechanism>,
    /// After version 0 of the handshake, SASL messages are sent without a Kafka request header.
    is_unframed_sasl: bool,
    /// The quota that the last request used.
    meter: Meter,
}

enum State {
    New,
    Chosen(SaslMechanism),
    ScramInProgress(Box<Scram>),
    /// The token was rejected. The client gets this error after it acknowledges [`INVALID_TOKEN`].
    Challenged(Box<ApiError>),
    Authenticated,
    Failed,
}

#[derive(Clone, Copy, PartialEq)]
enum SaslMechanism {
    Scram(Mechanism),
    Plain,
    Bearer,
}

impl Session {
    pub(super) fn new(ctx: Arc<RequestContext>, connection: ConnectionInfo) -> Self {
        Self {
            ctx,
            connection,
            state: State::New,
            mechanism: None,
            is_unframed_sasl: false,
            meter: Meter::Requests,
        }
    }

    /// Whether the client still has to log in. Its requests must then be small, and take no
    /// permits.
    pub(super) fn is_unauthenticated(&self) -> bool {
        self.ctx.security_mode() >= Security::Require && !self.connection.logged_in.is_cancelled()
    }

    /// Waits out the client's quota debt, BEFORE the next request is read.
    pub(super) async fn await_quota(&mut self) {
        // A certificate lifts the limits before login at once, since the first request may be
        // large.
        if matches!(self.state, State::New) && self.connection.certified.is_some() {
            self.connection.logged_in.cancel();
        }
        if !matches!(self.state, State::Authenticated) {
            return;
        }
        let debt = || self.ctx.debt(self.meter).max(self.ctx.debt(Meter::Requests));
        let turn = Instant::now() + debt();
        // Sleep in steps, because the quota may be raised meanwhile.
        while Instant::now() < turn && !debt().is_zero() {
            sleep(limits::QUOTA_HOLD_MAX.min(turn - Instant::now())).await;
        }
    }

    /// Handles a SASL message, or checks the login and dispatches a request.
    pub(super) async fn handle(
        &mut self,
        peer: &Arc<Peer>,
        message: Bytes,
    ) -> Result<PendingResponse, RequestError> {
        if self.is_unframed_sasl && !matches!(self.state, State::Authenticated) {
            let response = self.sasl_step(&message).boxed().await?;
            let mut frame = BytesMut::new();
            frame.put_u32(u32::try_from(response.len()).unwrap_or(u32::MAX));
            frame.put_slice(response.as_bytes());
            return Ok(ready(Some(frame)));
        }
        let request = match api::read(peer.host.clone(), message)? {
            Read::Answered(response) => return Ok(ready(response)),
            Read::Request(request) if request.api.key == ApiKey::ApiVersions => {
                return Ok(ready(api::versions(&self.ctx, &request)));
            }
            Read::Request(request) => request,
        };
        if matches!(self.state, State::New) {
            self.ctx = self.ctx.for_connection(&self.connection, &request.client, true);
        }
        match (request.api.key, &self.state) {
            (ApiKey::SaslHandshake, _) => return Ok(ready(self.handshake(&request)?)),
            (ApiKey::SaslAuthenticate, _) => {
                return Ok(ready(self.authenticate(&request).boxed().await?));
            }
            (_, State::New) => {
                self.ctx = self.ctx.log_in_by_certificate().boxed().await?;
                self.state = State::Authenticated;
            }
            (_, State::Authenticated) => self.ctx.check_login()?,
            _ => return Err(illegal_state().into()),
        }
        let before = self.meter;
        self.meter = match request.api.key {
            ApiKey::Produce => Meter::BytesIn,
            ApiKey::Fetch => Meter::BytesOut,
            _ => Meter::Requests,
        };
        // Wait on the new meter too, or each new connection would get one large request for free.
        if self.meter != before {
            self.await_quota().await;
        }
        self.ctx.charge(Meter::Requests, 1);
        api::handle(self.ctx.clone(), peer, request).await
    }

    fn handshake(&mut self, request: &Request) -> Result<Option<BytesMut>, RequestError> {
        let body: SaslHandshakeRequest = request.decode()?;
        let mut mechanisms = Vec::new();
        let has = |method| self.connection.logins.has(method);
        if self.ctx.security_mode() > Security::Off && has(LoginMethod::Password) {
            mechanisms.extend(
                Mechanism::ALL.map(|mechanism| (mechanism.name(), SaslMechanism::Scram(mechanism))),
            );
        }
        // An issuer's token can be sent as a password.
        if self.connection.is_encrypted && (has(LoginMethod::Password) || has(LoginMethod::Oidc)) {
            mechanisms.push(("PLAIN", SaslMechanism::Plain));
        }
        if self.connection.is_encrypted && (has(LoginMethod::Token) || has(LoginMethod::Oidc)) {
            mechanisms.push(("OAUTHBEARER", SaslMechanism::Bearer));
        }
        let chosen = mechanisms
            .iter()
            .find(|(name, _)| **name == *body.mechanism)
            .map(|(_, mechanism)| *mechanism);
        let is_again = matches!(self.state, State::Authenticated)
            && request.version > 0
            && chosen == self.mechanism;
        let code = match (&self.state, chosen) {
            (state, Some(mechanism)) if is_again || matches!(state, State::New) => {
                self.state = State::Chosen(mechanism);
                self.mechanism = chosen;
                self.is_unframed_sasl = request.version == 0;
                0
            }
            (State::New, None) => {
                let logins = self.connection.logins;
                if !logins.is_default() {
                    let why = format!("a SASL mechanism that a listener for {logins} lacks");
                    self.ctx.record_rejected_connection(&self.connection, &why);
                }
                ResponseError::UnsupportedSaslMechanism.code()
            }
            _ => ResponseError::IllegalSaslState.code(),
        };
        let names = mechanisms.into_iter().map(|(name, _)| name.into()).collect();
        Ok(request.respond(
            &SaslHandshakeResponse::default().with_error_code(code).with_mechanisms(names),
        ))
    }

    async fn authenticate(&mut self, request: &Request) -> Result<Option<BytesMut>, RequestError> {
        let body: SaslAuthenticateRequest = request.decode()?;
        let response = SaslAuthenticateResponse::default().with_error_message(None);
        Ok(request.respond(&match self.sasl_step(&body.auth_bytes).await {
            Ok(result) => response
                .with_auth_bytes(result.into())
                .with_session_lifetime_ms(if request.version > 0 { self.lifetime_ms() } else { 0 }),
            // Close the connection: clients give up after any error code here, but retry after a
            // disconnect.
            Err(error) if error.retriable() => return Err(error.into()),
            Err(error) => response
                .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                .with_error_message(Some(errors::text(&error))),
        }))
    }

    /// The time within which the client must log in again; 0 for no limit.
    fn lifetime_ms(&self) -> i64 {
        let left_ms =
            self.ctx.token_left_ms().filter(|_| matches!(self.state, State::Authenticated));
        left_ms.map_or(0, |ms| i64::try_from(ms).unwrap_or(i64::MAX).max(1))
    }

    /// Handles one SASL message. After a failure, no further requests are served.
    async fn sasl_step(&mut self, message: &[u8]) -> Result<String, ApiError> {
        let (ctx, response) = match std::mem::replace(&mut self.state, State::Failed) {
            State::Chosen(SaslMechanism::Plain) => {
                (self.ctx.log_in(Credentials::of_plain(message)).await?, String::new())
            }
            State::Chosen(SaslMechanism::Bearer) => {
                let token = Credentials::of_bearer(message);
                let is_token = token.is_some();
                let ctx = match self.ctx.log_in(token).await {
                    Err(error) if is_token && !error.retriable() => {
                        self.state = State::Challenged(Box::new(error));
                        return Ok(INVALID_TOKEN.to_owned());
                    }
                    entered => entered?,
                };
                ctx.check_user(Credentials::bearer_acts_as(message).as_deref())?;
                (ctx, String::new())
            }
            State::Challenged(error) => return Err(*error),
            State::Chosen(SaslMechanism::Scram(mechanism)) => {
                let (scram, challenge) = self.ctx.begin_scram(mechanism, message)?;
                self.state = State::ScramInProgress(Box::new(scram));
                return Ok(challenge);
            }
            State::ScramInProgress(scram) => self.ctx.finish_scram(*scram, message).await?,
            State::New | State::Authenticated | State::Failed => return Err(illegal_state()),
        };
        ctx.check_user(self.ctx.user())?;
        self.ctx = ctx;
        self.state = State::Authenticated;
        Ok(response)
    }
}

/// Returns the `throttle_time_ms` of a response: how long the client should wait.
pub(super) fn throttle_ms(ctx: &RequestContext, meter: Meter) -> i32 {
    i32::try_from(ctx.debt(meter).max(ctx.debt(Meter::Requests)).as_millis()).unwrap_or(i32::MAX)
}

fn illegal_state() -> ApiError {
    ApiError::invalid("a request that does not fit the state of its login")
}
