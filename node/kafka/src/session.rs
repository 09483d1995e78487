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

use super::api::{self, Answering, NotARequest, Read, Request, ready};
use super::connection::Peer;
use super::errors;
use node_runtime::config::Security;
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
    line: ConnectionInfo,
    state: State,
    /// The mechanism of the first handshake. Reauthentication must use the same.
    way: Option<Way>,
    /// After version 0 of the handshake, SASL messages are sent without a Kafka request header.
    is_bare: bool,
    /// The quota that the last request used.
    meter: Meter,
}

enum State {
    New,
    Chosen(Way),
    Proving(Box<Scram>),
    /// The token was rejected. The client gets this error after it acknowledges [`INVALID_TOKEN`].
    Challenged(Box<ApiError>),
    In,
    Failed,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Scram(Mechanism),
    Plain,
    Bearer,
}

impl Session {
    pub(super) fn new(ctx: Arc<RequestContext>, line: ConnectionInfo) -> Self {
        Self { ctx, line, state: State::New, way: None, is_bare: false, meter: Meter::Requests }
    }

    /// Whether the client still has to log in. Its requests must then be small, and take no
    /// permits.
    pub(super) fn is_stranger(&self) -> bool {
        self.ctx.step() >= Security::Require && !self.line.logged_in.is_cancelled()
    }

    /// Waits out the client's quota debt, BEFORE the next request is read.
    pub(super) async fn await_turn(&mut self) {
        // A certificate lifts the limits before login at once, since the first request may be
        // large.
        if matches!(self.state, State::New) && self.line.certified.is_some() {
            self.line.logged_in.cancel();
        }
        if !matches!(self.state, State::In) {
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
    pub(super) async fn take(
        &mut self,
        peer: &Arc<Peer>,
        message: Bytes,
    ) -> Result<Answering, NotARequest> {
        if self.is_bare && !matches!(self.state, State::In) {
            let answer = self.step(&message).boxed().await?;
            let mut frame = BytesMut::new();
            frame.put_u32(u32::try_from(answer.len()).unwrap_or(u32::MAX));
            frame.put_slice(answer.as_bytes());
            return Ok(ready(Some(frame)));
        }
        let request = match api::read(peer.host.clone(), message)? {
            Read::Answered(answer) => return Ok(ready(answer)),
            Read::Request(request) => request,
        };
        if matches!(self.state, State::New) {
            self.ctx = self.ctx.for_line(&self.line, &request.client, true);
        }
        match (request.what.key, &self.state) {
            (ApiKey::SaslHandshake, _) => return Ok(ready(self.handshake(&request)?)),
            (ApiKey::SaslAuthenticate, _) => {
                return Ok(ready(self.authenticate(&request).boxed().await?));
            }
            (_, State::New) => {
                self.ctx = self.ctx.log_in_by_certificate().boxed().await?;
                self.state = State::In;
            }
            (_, State::In) => self.ctx.check_login()?,
            _ => return Err(out_of_turn().into()),
        }
        let before = self.meter;
        self.meter = match request.what.key {
            ApiKey::Produce => Meter::BytesIn,
            ApiKey::Fetch => Meter::BytesOut,
            _ => Meter::Requests,
        };
        // Wait on the new meter too, or each new connection would get one large request for free.
        if self.meter != before {
            self.await_turn().await;
        }
        self.ctx.charge(Meter::Requests, 1);
        api::take(self.ctx.clone(), peer, request).await
    }

    fn handshake(&mut self, request: &Request) -> Result<Option<BytesMut>, NotARequest> {
        let asked: SaslHandshakeRequest = request.decode()?;
        let mut ways = Vec::new();
        if self.ctx.step() > Security::Off {
            ways.extend(Mechanism::ALL.map(|it| (it.name(), Way::Scram(it))));
        }
        if self.line.is_encrypted {
            ways.push(("PLAIN", Way::Plain));
            ways.push(("OAUTHBEARER", Way::Bearer));
        }
        let chosen = ways.iter().find(|(name, _)| **name == *asked.mechanism).map(|(_, way)| *way);
        let is_again = matches!(self.state, State::In) && request.version > 0 && chosen == self.way;
        let code = match (&self.state, chosen) {
            (state, Some(way)) if is_again || matches!(state, State::New) => {
                (self.state, self.way) = (State::Chosen(way), chosen);
                self.is_bare = request.version == 0;
                0
            }
            (State::New, None) => ResponseError::UnsupportedSaslMechanism.code(),
            _ => ResponseError::IllegalSaslState.code(),
        };
        let names = ways.into_iter().map(|(name, _)| name.into()).collect();
        Ok(request
            .answer(&SaslHandshakeResponse::default().with_error_code(code).with_mechanisms(names)))
    }

    async fn authenticate(&mut self, request: &Request) -> Result<Option<BytesMut>, NotARequest> {
        let asked: SaslAuthenticateRequest = request.decode()?;
        let response = SaslAuthenticateResponse::default().with_error_message(None);
        Ok(request.answer(&match self.step(&asked.auth_bytes).await {
            Ok(answer) => response
                .with_auth_bytes(answer.into())
                .with_session_lifetime_ms(if request.version > 0 { self.lifetime_ms() } else { 0 }),
            // Close the connection: clients give up after any error code here, but retry after a
            // disconnect.
            Err(api_error) if api_error.retriable() => return Err(api_error.into()),
            Err(api_error) => response
                .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                .with_error_message(Some(errors::text(&api_error))),
        }))
    }

    /// The time within which the client must log in again; 0 for no limit.
    fn lifetime_ms(&self) -> i64 {
        let left_ms = self.ctx.token_left_ms().filter(|_| matches!(self.state, State::In));
        left_ms.map_or(0, |ms| i64::try_from(ms).unwrap_or(i64::MAX).max(1))
    }

    /// Handles one SASL message. After a failure, no further requests are served.
    async fn step(&mut self, message: &[u8]) -> Result<String, ApiError> {
        let (ctx, answer) = match std::mem::replace(&mut self.state, State::Failed) {
            State::Chosen(Way::Plain) => {
                (self.ctx.log_in(Credentials::of_plain(message)).await?, String::new())
            }
            State::Chosen(Way::Bearer) => {
                let token = Credentials::of_bearer(message);
                let is_token = token.is_some();
                let ctx = match self.ctx.log_in(token).await {
                    Err(api_error) if is_token && !api_error.retriable() => {
                        self.state = State::Challenged(Box::new(api_error));
                        return Ok(INVALID_TOKEN.to_owned());
                    }
                    entered => entered?,
                };
                ctx.check_user(Credentials::bearer_acts_as(message).as_deref())?;
                (ctx, String::new())
            }
            State::Challenged(api_error) => return Err(*api_error),
            State::Chosen(Way::Scram(mechanism)) => {
                let (scram, challenge) = self.ctx.begin_scram(mechanism, message)?;
                self.state = State::Proving(Box::new(scram));
                return Ok(challenge);
            }
            State::Proving(scram) => self.ctx.finish_scram(*scram, message).await?,
            State::New | State::In | State::Failed => return Err(out_of_turn()),
        };
        ctx.check_user(self.ctx.user())?;
        (self.ctx, self.state) = (ctx, State::In);
        Ok(answer)
    }
}

/// Returns the `throttle_time_ms` of a response: how long the client should wait.
pub(super) fn throttle_ms(ctx: &RequestContext, meter: Meter) -> i32 {
    i32::try_from(ctx.debt(meter).max(ctx.debt(Meter::Requests)).as_millis()).unwrap_or(i32::MAX)
}

fn out_of_turn() -> ApiError {
    ApiError::invalid("a request that does not fit the state of its login")
}
