//! Who a Kafka client is: by SASL, which comes before all other requests, or by its certificate.
//! A client may log in again as the same user, as before its token ends (KIP-368).
//! And when its next request may be read, if it has a quota.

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

/// The answer to a token that is not accepted (RFC 7628, section 3.2.2).
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// One connection's login.
pub(super) struct Session {
    ctx: Arc<RequestContext>,
    line: ConnectionInfo,
    state: State,
    /// Of its first handshake. A later one must choose the same.
    way: Option<Way>,
    /// After version 0 of the handshake, the messages of SASL come without a request around them.
    is_bare: bool,
    /// What its last request used.
    meter: Meter,
}

enum State {
    New,
    Chosen(Way),
    Proving(Box<Scram>),
    /// Its token was refused. It hears why after it has confirmed [`INVALID_TOKEN`].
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

    /// It has to log in first, so its requests are small and take no room of others.
    pub(super) fn is_stranger(&self) -> bool {
        self.ctx.step() >= Security::Require && !self.line.logged_in.is_cancelled()
    }

    /// Waits as long as its quota says, BEFORE the next request is read.
    pub(super) async fn await_turn(&mut self) {
        // The first request of a client with a certificate may be a large one.
        if matches!(self.state, State::New) && self.line.certified.is_some() {
            self.line.logged_in.cancel();
        }
        if !matches!(self.state, State::In) {
            return;
        }
        let debt = || self.ctx.debt(self.meter).max(self.ctx.debt(Meter::Requests));
        let turn = Instant::now() + debt();
        // In parts, because the quota may be raised meanwhile.
        while Instant::now() < turn && !debt().is_zero() {
            sleep(limits::QUOTA_HOLD_MAX.min(turn - Instant::now())).await;
        }
    }

    /// Takes a request in.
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
        // Else each new connection would have one large request for free.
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
            // Clients give up after any error here, but try again if the connection ends.
            Err(api_error) if api_error.retriable() => return Err(api_error.into()),
            Err(api_error) => response
                .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                .with_error_message(Some(errors::text(&api_error))),
        }))
    }

    /// Within this time the client must log in again. 0: it need not.
    fn lifetime_ms(&self) -> i64 {
        let left_ms = self.ctx.token_left_ms().filter(|_| matches!(self.state, State::In));
        left_ms.map_or(0, |ms| i64::try_from(ms).unwrap_or(i64::MAX).max(1))
    }

    /// Answers one message of SASL. After a failure nothing more is served.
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

/// How long a client should wait before its next request, as its answers say it.
pub(super) fn throttle_ms(ctx: &RequestContext, meter: Meter) -> i32 {
    i32::try_from(ctx.debt(meter).max(ctx.debt(Meter::Requests)).as_millis()).unwrap_or(i32::MAX)
}

fn out_of_turn() -> ApiError {
    ApiError::invalid("a request that does not fit the state of its login")
}
