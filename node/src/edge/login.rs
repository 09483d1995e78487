//! Who makes a call, found out before its message is read.
//!
//! The services have no door of their own. Each call brings that of its caller, so none can be
//! served without having come through here. A connection's last login is remembered, so a password
//! is not hashed for each call.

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
use tonic::transport::server::Connected;
use tower::{Service, ServiceExt as _};

use crate::config::Security;
use crate::env::{Line, Socket};
use crate::service::Door;
use crate::service::access::Meter;
use crate::service::refusal::Refusal;

/// How clients find nodes and leaders, for which they wait only briefly, and what undoes a quota
/// that is too low.
const WITHOUT_QUOTA: [&str; 3] = [
    "/quipu.v1.Admin/DescribeCluster",
    "/quipu.v1.Admin/DescribeTopic",
    "/quipu.v1.Access/ChangeAccess",
];

/// `authorization` and the client's id.
type Said = [Option<HeaderValue>; 2];

/// One connection.
pub struct Visitor {
    line: Line,
    last: Mutex<Option<(Said, Arc<Door>)>>,
}

/// A service for callers that have logged in, or for nodes.
#[derive(Clone)]
pub(super) struct Checked<S> {
    inner: S,
    door: Arc<Door>,
    is_for_nodes: bool,
}

impl Connected for Socket {
    type ConnectInfo = Arc<Visitor>;

    fn connect_info(&self) -> Arc<Visitor> {
        Arc::new(Visitor { line: self.line.clone(), last: Mutex::default() })
    }
}

pub(super) fn for_clients<S>(door: &Arc<Door>, inner: S) -> Checked<S> {
    Checked { inner, door: door.clone(), is_for_nodes: false }
}

pub(super) fn for_nodes<S>(door: &Arc<Door>, inner: S) -> Checked<S> {
    Checked { inner, door: door.clone(), is_for_nodes: true }
}

/// The door of the caller of a service [for clients](for_clients).
pub(super) fn door_of<T>(request: &tonic::Request<T>) -> Arc<Door> {
    request.extensions().get::<Arc<Door>>().expect("the call was checked").clone()
}

impl Visitor {
    async fn door(&self, node: &Door, headers: &HeaderMap) -> Result<Arc<Door>, Refusal> {
        let said = ["authorization", quipu_proto::CLIENT_ID].map(|name| headers.get(name).cloned());
        let mut last = self.last.lock().await;
        if let Some((_, door)) = last.as_ref().filter(|(before, _)| *before == said) {
            match door.check_login() {
                Err(refusal) if !refusal.retriable() => {}
                checked => return checked.map(|()| door.clone()),
            }
        }
        let [login, client] =
            said.each_ref().map(|value| value.as_ref().map(HeaderValue::as_bytes));
        let stranger = node.for_line(&self.line, client.unwrap_or_default(), false);
        // Without security, the header may be meant for a proxy.
        let door = match login.filter(|_| node.step() > Security::Off) {
            Some(login) => stranger.log_in(Credentials::of_header(login)).boxed().await?,
            None => stranger.log_in_by_certificate().boxed().await?,
        };
        Ok(last.insert((said, door)).1.clone())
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
        let (Checked { inner, door, is_for_nodes }, (mut head, body)) =
            (self.clone(), request.into_parts());
        Box::pin(async move {
            match check(&door, is_for_nodes, &mut head).await {
                Ok(()) => {
                    let response = inner.oneshot(Request::from_parts(head, body)).await?;
                    Ok(redirected(&door, &response).unwrap_or(response))
                }
                Err(refusal) => Ok(refusal.into_status().into_http()),
            }
        })
    }
}

/// A call's refusal again, with the leader's address for the caller's listener. `None`: it stays.
fn redirected(door: &Door, response: &Response<Body>) -> Option<Response<Body>> {
    if door.listener == 0 {
        return None;
    }
    let status = tonic::Status::from_header_map(response.headers())?;
    let mut error = quipu_proto::error_of_status(&status)?;
    error.leader_address = door.advertised(error.leader_address);
    Some(quipu_proto::status_of_error(&error).into_http())
}

async fn check(
    node: &Door,
    is_for_nodes: bool,
    head: &mut http::request::Parts,
) -> Result<(), Refusal> {
    let visitor: &Arc<Visitor> = head.extensions.get().expect("each connection has one");
    if is_for_nodes {
        return node.check_node(&visitor.line, head.uri.path().ends_with("/StoreAudit"));
    }
    let door = visitor.door(node, &head.headers).await?;
    if !WITHOUT_QUOTA.contains(&head.uri.path()) {
        door.pace(Meter::Requests, 1).await?;
    }
    head.headers.remove("authorization");
    head.extensions.insert(door);
    Ok(())
}
