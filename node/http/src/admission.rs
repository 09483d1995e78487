//! Admits a call: its login, a permit, and memory for its body and its response.
//!
//! A route gets its [`node_gateway::Session`] only from here, so none is served without a login.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use quipu_client::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tower::ServiceExt as _;

use crate::problem::{Problem, Reply};
use node_gateway::Gateway;
use node_runtime::limits;
use node_service::access::{HeaderLogin, Meter};
use node_service::error::{ApiError, Outcome};
use node_service::large::off_runtime;
use node_service::{ApiResult, RequestContext};

pub(crate) struct Admission {
    gateway: Arc<Gateway>,
    routes: Router,
    requests: Memory,
    responses: Memory,
}

/// A budget of bytes. A route that streams gets that of the responses as an extension.
#[derive(Clone)]
pub(crate) struct Memory(Arc<Semaphore>);

/// Bytes that count against a [`Memory`] until they are dropped.
struct Counted {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl Admission {
    pub(crate) fn new(gateway: Arc<Gateway>, routes: Router) -> Admission {
        let memory = || Memory(Arc::new(Semaphore::new(limits::API_MEMORY_BYTES)));
        // `with_state` builds each route once, instead of for each request.
        Admission {
            gateway,
            routes: routes.with_state(()),
            requests: memory(),
            responses: memory(),
        }
    }

    pub(crate) async fn call(
        &self,
        node: &RequestContext,
        login: &HeaderLogin,
        request: Request,
    ) -> Reply<Response> {
        let (mut head, body) = request.into_parts();
        let ctx = login.ctx(node, &head.headers).await?;
        // Only waits out earlier debt: the calls that the gateway makes are what is charged.
        ctx.throttle(Meter::Requests, 0).await?;
        let _permit = ctx.calls.take()?;
        let session = self.gateway.session(ctx).await?;
        let late = |_| {
            Problem::invalid("the body came too slowly").with_status(StatusCode::REQUEST_TIMEOUT)
        };
        let (body, _memory) =
            timeout(limits::API_TRANSFER_WITHIN, self.receive(body)).await.map_err(late)??;
        if head.headers.get(header::CONTENT_ENCODING).is_some_and(|coding| coding != "identity") {
            return Err(Problem::unsupported_media("a compressed body is not supported"));
        }
        let is_large = body.len() > limits::LARGE_REQUEST_BYTES;
        let outcome = if head.method == Method::GET { Outcome::Definite } else { Outcome::Unknown };
        head.extensions.insert(session);
        head.extensions.insert(body);
        head.extensions.insert(self.responses.clone());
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

    /// Takes memory as the bytes arrive, so that a `Content-Length` alone reserves nothing.
    async fn receive(&self, body: Body) -> Reply<(Bytes, OwnedSemaphorePermit)> {
        let most = limits::API_BODY_BYTES_MAX;
        let (mut bytes, mut permit) = (Vec::new(), self.requests.take(0)?);
        let mut chunks = body.into_data_stream();
        let error = loop {
            let Some(chunk) = chunks.next().await else { return Ok((bytes.into(), permit)) };
            bytes.extend_from_slice(
                &chunk.map_err(|error| Problem::invalid(format!("body: {error}")))?,
            );
            if bytes.len() > most {
                let message = format!("a body has at most {} MiB; send fewer events", most >> 20);
                break ApiError::new(ErrorCode::BatchTooLarge, message);
            }
            let counted = permit.num_permits() + limits::API_SMALL_BODY_BYTES;
            match self.requests.take(bytes.len().saturating_sub(counted)) {
                Ok(more) => permit.merge(more),
                Err(error) => break error,
            }
        };
        drop((bytes, permit));
        // Most clients read no response before they have sent all, and would see only a reset.
        let discard = async { while let Some(Ok(_)) = chunks.next().await {} };
        timeout(limits::CALL_WITHIN, discard).await.unwrap_or_default();
        Err(error.into())
    }
}

impl Memory {
    /// Counts `bytes` until they are dropped, which hyper does once it has written them.
    pub(crate) fn count(&self, bytes: Bytes) -> ApiResult<Bytes> {
        let counted = bytes.len().saturating_sub(limits::API_SMALL_BODY_BYTES);
        Ok(Bytes::from_owner(Counted { _permit: self.take(counted)?, bytes }))
    }

    fn take(&self, bytes: usize) -> ApiResult<OwnedSemaphorePermit> {
        let bytes = bytes.min(limits::API_MEMORY_BYTES).try_into().expect("the limit fits");
        let full = |_| ApiError::overloaded("too many large bodies are in transit on this node");
        self.0.clone().try_acquire_many_owned(bytes).map_err(full)
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
