//! Serves HTTP/1.1 on a listener until the node stops.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::timeout;
use tokio_io_timeout::TimeoutWriter;
use tower::ServiceExt as _;

use crate::admission::Admission;
use crate::browser::{self, SitePolicy};
use crate::problem::{self, Problem};
use crate::{console, openapi, routes, sign_in, webhook};
use node_gateway::Gateway;
use node_runtime::env::{self, Listener, Socket};
use node_runtime::limits;
use node_service::access::HeaderLogin;
use node_service::{ConcurrencyLimit, RequestContext};

struct Server {
    ctx: Arc<RequestContext>,
    sites: SitePolicy,
    /// The calls, which are all below `/v1/`.
    admission: Admission,
    public: Router,
}

/// Requests in progress get [`limits::CALLS_END_WITHIN`] after the node stops.
pub fn serve(listener: Listener, ctx: Arc<RequestContext>, gateway: Arc<Gateway>) {
    tracing::info!(address = listener.address, "the HTTP API is served");
    let (calls, document) = routes::all().split_for_parts();
    let stopped = ctx.node_ctx.stop.clone().cancelled_owned();
    let server = Arc::new(Server {
        sites: SitePolicy::of(&ctx.node_ctx.config),
        admission: Admission::new(gateway, with_fallbacks(calls)),
        public: with_fallbacks(
            console::routes().merge(sign_in::routes(&ctx)).merge(openapi::routes(document)),
        ),
        ctx,
    });
    let connections = ConcurrencyLimit::new(limits::API_CONNECTIONS_MAX, "too many connections");
    env::spawn(async move {
        let mut incoming = pin!(listener.incoming.take_until(stopped));
        while let Some(socket) = incoming.next().await {
            let (Ok(socket), Ok(permit)) = (socket, connections.take()) else { continue };
            let served = server.clone().serve_connection(socket);
            env::spawn(async move {
                served.await;
                drop(permit);
            });
        }
    });
}

impl Server {
    async fn serve_connection(self: Arc<Self>, socket: Socket) {
        let login = HeaderLogin::new(socket.info.clone());
        let (server, login) = (&*self, &login);
        let service = service_fn(|request: Request<Incoming>| {
            Box::pin(async move {
                Ok::<_, Infallible>(server.respond(login, request.map(Body::new)).await)
            })
        });
        let mut socket = TimeoutWriter::new(socket);
        socket.set_timeout(Some(limits::API_TRANSFER_WITHIN));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(limits::HTTP_HEAD_WITHIN)
            .max_buf_size(limits::API_HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(Box::pin(socket)), service);
        let mut connection = pin!(connection);
        match self.ctx.node_ctx.stop.run_until_cancelled(&mut connection).await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "an HTTP connection ended"),
            None => {
                connection.as_mut().graceful_shutdown();
                drop(timeout(limits::CALLS_END_WITHIN, connection).await);
            }
        }
    }

    async fn respond(&self, login: &HeaderLogin, request: Request) -> Response {
        let is_call = request.uri().path().starts_with("/v1/");
        let is_of_script = browser::is_of_script(request.headers());
        let is_event_source = request.method() == Method::GET
            && request.uri().path().ends_with("/follow")
            && request.headers().get(header::ACCEPT).is_some_and(|it| it == "text/event-stream");
        let checked = self.sites.check(request.headers(), is_call);
        let origin = checked.as_ref().ok().cloned().flatten();
        let mut response = match checked {
            Err(error) => Problem::from(error).into_response(),
            Ok(Some(_)) if request.method() == Method::OPTIONS => {
                browser::preflight(request.headers())
            }
            Ok(_) if is_call => match webhook::handshake(&request) {
                Some(response) => response,
                None => self.admission.call(&self.ctx, login, request).await.into_response(),
            },
            Ok(_) => self.public.clone().oneshot(request).await.into_response(),
        };
        if is_call {
            quipu_proto::token::put(response.headers_mut(), &**self.ctx.order_clock());
        } else {
            browser::allow_connections(&mut response, sign_in::token_endpoints(&self.ctx));
        }
        if is_event_source {
            response = problem::for_event_source(response);
        }
        browser::add_headers(&mut response, origin, is_of_script);
        response
    }
}

fn with_fallbacks(router: Router) -> Router {
    router
        .fallback(async || Problem::not_found("there is no such route; /openapi.json lists them"))
        .method_not_allowed_fallback(async |method: Method| {
            Problem::invalid(format!("this route has no method {method}"))
                .with_status(StatusCode::METHOD_NOT_ALLOWED)
        })
}
