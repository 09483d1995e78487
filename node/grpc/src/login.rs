//! Authenticates each call before its message is read.
//!
//! The services have no [`RequestContext`] of their own. This layer attaches the caller's to each
//! request, so no call can be served without passing through it. A connection caches its last
//! login, so a password is not hashed for each call.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response};
use quipu_secure::Credentials;
use tokio::sync::Mutex;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt as _};

use crate::status::IntoGrpc as _;
use node_runtime::config::Security;
use node_runtime::env::ConnectionInfo;
use node_service::RequestContext;
use node_service::access::Meter;
use node_service::error::ApiError;

/// Calls that are exempt from the request quota: discovery of nodes and leaders, for which clients
/// have short timeouts, and the call that can raise a quota that is too low.
const WITHOUT_QUOTA: [&str; 3] = [
    "/quipu.v1.Admin/DescribeCluster",
    "/quipu.v1.Admin/DescribeTopic",
    "/quipu.v1.Access/ChangeAccess",
];

/// The values of the `authorization` and client id headers.
type LoginHeaders = [Option<HeaderValue>; 2];

/// A connection, with its last login.
pub(crate) struct ConnectionState {
    connection: ConnectionInfo,
    last: Mutex<Option<(LoginHeaders, Arc<RequestContext>)>>,
}

/// A service that requires a client's login or a node's certificate.
#[derive(Clone)]
pub(super) struct Checked<S> {
    inner: S,
    ctx: Arc<RequestContext>,
    is_for_nodes: bool,
}

impl ConnectionState {
    pub(super) fn new(connection: ConnectionInfo) -> Self {
        Self { connection, last: Mutex::default() }
    }
}

pub(super) fn for_clients<S>(ctx: &Arc<RequestContext>, inner: S) -> Checked<S> {
    Checked { inner, ctx: ctx.clone(), is_for_nodes: false }
}

pub(super) fn for_nodes<S>(ctx: &Arc<RequestContext>, inner: S) -> Checked<S> {
    Checked { inner, ctx: ctx.clone(), is_for_nodes: true }
}

/// Returns the caller's context, in a service wrapped by [`for_clients`].
pub(super) fn context_of<T>(request: &tonic::Request<T>) -> Arc<RequestContext> {
    request.extensions().get::<Arc<RequestContext>>().expect("the call was checked").clone()
}

impl ConnectionState {
    async fn ctx(
        &self,
        node: &RequestContext,
        headers: &HeaderMap,
    ) -> Result<Arc<RequestContext>, ApiError> {
        let login_headers =
            ["authorization", quipu_proto::CLIENT_ID].map(|name| headers.get(name).cloned());
        let mut last = self.last.lock().await;
        if let Some((_, ctx)) = last.as_ref().filter(|(before, _)| *before == login_headers) {
            match ctx.check_login() {
                Err(error) if !error.retriable() => {}
                checked => return checked.map(|()| ctx.clone()),
            }
        }
        let [login, client] =
            login_headers.each_ref().map(|value| value.as_ref().map(HeaderValue::as_bytes));
        let anonymous = node.for_connection(&self.connection, client.unwrap_or_default(), false);
        // Without security, the header may be meant for a proxy.
        let ctx = match login.filter(|_| node.security_mode() > Security::Off) {
            Some(login) => anonymous.log_in(Credentials::of_header(login)).boxed().await?,
            None => anonymous.log_in_by_certificate().boxed().await?,
        };
        Ok(last.insert((login_headers, ctx)).1.clone())
    }
}

impl<S: NamedService> NamedService for Checked<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Checked<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Checked { inner, ctx, is_for_nodes } = self.clone();
        let (mut head, body) = request.into_parts();
        Box::pin(async move {
            match check(&ctx, is_for_nodes, &mut head).await {
                Ok(()) => {
                    let response = inner.oneshot(Request::from_parts(head, body)).await?;
                    Ok(redirected(&ctx, &response).unwrap_or(response))
                }
                Err(error) => Ok(error.into_status().into_http()),
            }
        })
    }
}

/// Rewrites an error response with the leader's address on the caller's listener. Returns `None` if
/// the response needs no change.
fn redirected(ctx: &RequestContext, response: &Response<Body>) -> Option<Response<Body>> {
    if ctx.listener == 0 {
        return None;
    }
    let status = tonic::Status::from_header_map(response.headers())?;
    let mut error = quipu_proto::error_of_status(&status)?;
    error.leader_address = ctx.advertised(error.leader_address);
    Some(quipu_proto::status_of_error(&error).into_http())
}

async fn check(
    node: &RequestContext,
    is_for_nodes: bool,
    head: &mut http::request::Parts,
) -> Result<(), ApiError> {
    let connection_state: &Arc<ConnectionState> =
        head.extensions.get().expect("each connection has one");
    if is_for_nodes {
        return node
            .check_node(&connection_state.connection, head.uri.path().ends_with("/StoreAudit"));
    }
    let ctx = connection_state.ctx(node, &head.headers).await?;
    if !WITHOUT_QUOTA.contains(&head.uri.path()) {
        ctx.throttle(Meter::Requests, 1).await?;
    }
    head.headers.remove("authorization");
    head.extensions.insert(ctx);
    Ok(())
}
