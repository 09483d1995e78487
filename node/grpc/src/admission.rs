//! Admission control: a client's call needs a permit before its message is read. A stream holds
//! that permit until it is established, and a stream permit from then on. Large messages are
//! decoded off the runtime's worker threads.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;
use tracing::Instrument as _;

use crate::status::IntoGrpc as _;
use node_runtime::limits;
use node_service::ConcurrencyLimit;
use node_service::large::off_runtime;

/// The limit on concurrent calls, shared by all services.
#[derive(Debug, Clone)]
pub(super) struct Admission(pub(super) ConcurrencyLimit);

/// A service whose calls need a permit.
#[derive(Debug, Clone)]
pub(super) struct Admitted<S> {
    inner: S,
    limit: ConcurrencyLimit,
}

impl Admission {
    /// Wraps `service`, so that calls over the limit get OVERLOADED.
    pub(super) fn over<S>(&self, service: S) -> Admitted<S> {
        Admitted { inner: service, limit: self.0.clone() }
    }
}

impl<S: NamedService> NamedService for Admitted<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Admitted<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let permit = match self.limit.take() {
            Ok(permit) => permit,
            Err(error) => {
                return Box::pin(async { Ok(error.into_status().into_http()) });
            }
        };
        let span = tracing::debug_span!("call", method = request.uri().path());
        // An append is never treated as large: its bytes are records, which are not decoded here.
        let appends = ["/quipu.v1.Log/Append", "/quipu.v1.Commands/Append"];
        let call = if appends.iter().any(|prefix| request.uri().path().starts_with(prefix)) {
            self.inner.call(request).boxed()
        } else {
            let arrived = Arc::new(AtomicUsize::new(0));
            let call = self.inner.call(request.map(|body| counted(body, arrived.clone())));
            let is_large = move || arrived.load(Ordering::Relaxed) > limits::LARGE_REQUEST_BYTES;
            off_runtime(call.boxed(), is_large).boxed()
        };
        let call = async move {
            let _permit = permit;
            call.await.map(super::delivery::watched)
        };
        Box::pin(call.instrument(span))
    }
}

/// Counts a body's bytes. Yields when the body becomes large, BEFORE its message can be decoded, so
/// that the next poll runs off the worker threads.
fn counted(body: Body, arrived: Arc<AtomicUsize>) -> Body {
    let frames = axum::body::Body::new(body).into_data_stream().then(move |frame| {
        let bytes = frame.as_ref().map_or(0, bytes::Bytes::len);
        let before = arrived.fetch_add(bytes, Ordering::Relaxed);
        let becomes_large = (before..before + bytes).contains(&limits::LARGE_REQUEST_BYTES);
        async move {
            if becomes_large {
                tokio::task::yield_now().await;
            }
            frame
        }
    });
    Body::new(axum::body::Body::from_stream(frames))
}

#[cfg(test)]
mod tests {
    use quipu_proto::v1::ErrorCode;

    use super::*;

    /// A service that never responds.
    #[derive(Clone)]
    struct Stuck;

    impl Service<Request<Body>> for Stuck {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = std::future::Pending<Result<Response<Body>, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            std::future::pending()
        }
    }

    #[tokio::test]
    async fn a_call_over_the_limit_is_rejected_until_another_ends() {
        let mut service = Admission(ConcurrencyLimit::new(1, "full")).over(Stuck);
        let first = service.call(Request::new(Body::empty()));
        let second = service.call(Request::new(Body::empty())).await.unwrap();
        let status = tonic::Status::from_header_map(second.headers()).unwrap();
        let error = quipu_proto::error_of_status(&status).unwrap();
        assert_eq!(error.code(), ErrorCode::Overloaded);

        drop(first);
        let third = service.call(Request::new(Body::empty()));
        assert!(futures::poll!(third).is_pending());
    }
}
