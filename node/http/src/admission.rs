//! Admits a call: its login, a permit, and memory for its body and its response.
//!
//! A route gets its [`node_gateway::Session`] only from here, so none is served without a login.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, BodyDataStream, HttpBody as _, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use quipu_proto::token;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tower::ServiceExt as _;

use crate::append_size::{AppendSize, RECORDS_MEMORY_BYTES};
use crate::head::CallKind;
use crate::problem::{Problem, Reply};
use node_gateway::{Gateway, Session};
use node_runtime::limits;
use node_service::access::{HeaderLogin, Meter, Operation};
use node_service::error::{ApiError, Outcome};
use node_service::large::off_runtime;
use node_service::{ApiResult, RequestContext};

pub(crate) struct Admission {
    gateway: Arc<Gateway>,
    routes: Router,
    requests: Memory,
    responses: Memory,
    records: RecordMemory,
}

/// A budget of bytes. A route that streams gets that of the responses as an extension.
#[derive(Clone)]
pub(crate) struct Memory {
    free: Arc<Semaphore>,
    total_bytes: usize,
}

/// The budget for the records that appends make of their bodies. Routes get it as an extension.
#[derive(Clone)]
pub(crate) struct RecordMemory(Memory);

/// Bytes that count against a [`Memory`] until they are dropped.
struct Counted {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl Admission {
    pub(crate) fn new(gateway: Arc<Gateway>, routes: Router) -> Admission {
        // `with_state` builds each route once, instead of for each request.
        Admission {
            gateway,
            routes: routes.with_state(()),
            requests: Memory::new(limits::API_MEMORY_BYTES),
            responses: Memory::new(limits::API_MEMORY_BYTES),
            records: RecordMemory(Memory::new(RECORDS_MEMORY_BYTES)),
        }
    }

    pub(crate) async fn call(
        &self,
        node: &RequestContext,
        login: &HeaderLogin,
        request: Request,
    ) -> Reply<Response> {
        let (mut head, body) = request.into_parts();
        let admitted = async {
            let ctx = login.ctx(node, &head.headers).await?;
            // Only waits out earlier debt: the calls that the gateway makes are what is charged.
            ctx.throttle(Meter::Requests, 0).await?;
            let permit = ctx.calls.take()?;
            token::take(&head.headers, &**ctx.order_clock()).map_err(ApiError::invalid)?;
            Reply::Ok((self.gateway.session(ctx).await?, permit))
        };
        let (session, _permit) = match admitted.await {
            Ok(admitted) => admitted,
            Err(problem) if head.headers.contains_key(header::EXPECT) => return Err(problem),
            Err(problem) => {
                discard(body.into_data_stream()).await;
                return Err(problem);
            }
        };
        let late = |_| {
            Problem::invalid("the body came too slowly").with_status(StatusCode::REQUEST_TIMEOUT)
        };
        let received = timeout(limits::API_TRANSFER_WITHIN, self.receive(&session, &head, body));
        let (body, _memory) = received.await.map_err(late)??;
        let is_large = body.len() > limits::LARGE_REQUEST_BYTES;
        let outcome = if head.method == Method::GET { Outcome::Definite } else { Outcome::Unknown };
        head.extensions.insert(session);
        head.extensions.insert(body);
        head.extensions.insert(self.responses.clone());
        head.extensions.insert(self.records.clone());
        let call = self.routes.clone().oneshot(Request::from_parts(head, Body::empty()));
        let Ok(response) = off_runtime(call.boxed(), || is_large).await;
        if response.size_hint().lower() <= limits::API_SMALL_BODY_BYTES as u64 {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("a body with a size is in memory");
        let body = self.responses.count(body).map_err(|error| ApiError { outcome, ..error })?;
        Ok(Response::from_parts(head, body.into()))
    }

    /// Reads the body, unless the head is enough to refuse the call.
    async fn receive(
        &self,
        session: &Session,
        head: &Parts,
        body: Body,
    ) -> Reply<(Bytes, OwnedSemaphorePermit)> {
        let kind = CallKind::of(&head.method, head.uri.path());
        let length = body.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        let checked = async {
            kind.check_headers(head)?;
            kind.check_body_bytes(length.unwrap_or(0))?;
            // A small body takes none of the budget, so the route's own check is early enough.
            if let CallKind::Append(topic) = &kind
                && length.is_none_or(|bytes| bytes > limits::API_SMALL_BODY_BYTES)
            {
                session.topic(Operation::Write, topic).boxed().await?;
            }
            Reply::Ok(())
        };
        let mut chunks = body.into_data_stream();
        let problem = match checked.await {
            // This client sends its body only once the node begins to read it.
            Err(problem) if head.headers.contains_key(header::EXPECT) => return Err(problem),
            Err(problem) => problem,
            Ok(()) => match self.collect(&kind, &mut chunks).await {
                Ok(received) => return Ok(received),
                Err(problem) => problem,
            },
        };
        discard(chunks).await;
        Err(problem)
    }

    /// Takes memory as the bytes arrive, so that a `Content-Length` alone reserves nothing.
    async fn collect(
        &self,
        kind: &CallKind<'_>,
        chunks: &mut BodyDataStream,
    ) -> Reply<(Bytes, OwnedSemaphorePermit)> {
        let (mut bytes, mut permit) = (Vec::new(), self.requests.take(0)?);
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| Problem::invalid(format!("body: {error}")))?;
            let length = bytes.len() + chunk.len();
            kind.check_body_bytes(length)?;
            let counted = permit.num_permits() + limits::API_SMALL_BODY_BYTES;
            permit.merge(self.requests.take(length.saturating_sub(counted))?);
            bytes.extend_from_slice(&chunk);
        }
        Ok((bytes.into(), permit))
    }
}

/// Reads the body of a refused call. Else the connection would be closed, and the client would see
/// a reset in place of this response or the next.
async fn discard(mut chunks: BodyDataStream) {
    let all = async { while let Some(Ok(_)) = chunks.next().await {} };
    timeout(limits::CALL_WITHIN, all).await.unwrap_or_default();
}

impl Memory {
    fn new(total_bytes: usize) -> Memory {
        Memory { free: Arc::new(Semaphore::new(total_bytes)), total_bytes }
    }

    /// Counts `bytes` until they are dropped, which hyper does once it has written them.
    pub(crate) fn count(&self, bytes: Bytes) -> ApiResult<Bytes> {
        let counted = bytes.len().saturating_sub(limits::API_SMALL_BODY_BYTES);
        Ok(Bytes::from_owner(Counted { _permit: self.take(counted)?, bytes }))
    }

    fn take(&self, bytes: usize) -> ApiResult<OwnedSemaphorePermit> {
        let bytes = bytes.min(self.total_bytes).try_into().expect("the limit fits");
        let full = |_| ApiError::overloaded("too many large bodies are in transit on this node");
        self.free.clone().try_acquire_many_owned(bytes).map_err(full)
    }
}

impl RecordMemory {
    pub(crate) fn reserve(&self, size: &AppendSize) -> ApiResult<OwnedSemaphorePermit> {
        self.0.take(size.memory_bytes().saturating_sub(limits::API_SMALL_BODY_BYTES))
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
