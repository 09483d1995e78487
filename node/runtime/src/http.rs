//! Serves metrics and health checks over HTTP/1.1, for monitoring and process supervisors.
//!
//! `/metrics` returns OpenMetrics text. `/healthz` always returns 200. `/readyz` returns 200 when
//! the node is ready, and otherwise 503 with the reason. All three are read-only, so they need no
//! authentication on a network that only monitoring reaches.
//!
//! The port is separate from gRPC, so that a node overloaded by clients still responds.

use std::borrow::Cow;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quipu_secure::{NodeKeyring, Protocol, Stream, TlsError};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::{NodeConfig, Security};
use crate::limits;
use crate::metrics::Exposition;

/// Whether the node is ready to serve requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    /// The node belongs to a cluster, has its metadata, and its replicas have caught up.
    Ready,
    /// The node serves, but some of its replicas are behind. The text names them.
    CatchingUp(String),
    /// The text tells an operator what the node is waiting for.
    NotReady(Cow<'static, str>),
}

/// The data behind the HTTP endpoints.
#[derive(Debug, Clone)]
pub struct Sources {
    /// For `/metrics`.
    pub exposition: Arc<Exposition>,
    /// For `/readyz`. The node sends each change.
    pub readiness: watch::Receiver<Readiness>,
}

/// The TLS configuration of the HTTP port.
#[derive(Debug)]
pub struct Tls {
    keyring: NodeKeyring,
    is_required: bool,
}

impl Tls {
    /// Returns `None` if the node has no TLS.
    pub fn of(config: &NodeConfig) -> Result<Option<Tls>, TlsError> {
        let keyring = config.tls().map(NodeKeyring::open).transpose()?;
        let is_required = config.security.mode == Security::Closed;
        Ok(keyring.map(|keyring| Tls { keyring, is_required }))
    }
}

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The pause after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Serves until `stop` completes. Requests in flight are then aborted.
pub async fn serve(listener: TcpListener, sources: Sources, stop: impl Future<Output = ()>) {
    serve_with(listener, sources, None, stop).await;
}

/// Like [`serve`], with optional TLS.
pub async fn serve_with(
    listener: TcpListener,
    sources: Sources,
    tls: Option<Tls>,
    stop: impl Future<Output = ()>,
) {
    let routes = routes(sources);
    let tls = tls.map(Arc::new);
    let mut connections = JoinSet::new();
    tokio::pin!(stop);
    loop {
        tokio::select! {
            () = &mut stop => return,
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            accepted = listener.accept() => match accepted {
                // Close connections beyond the limit at once.
                Ok(_) if connections.len() >= limits::HTTP_CONNECTIONS_MAX => {}
                Ok((stream, _)) => {
                    connections.spawn(serve_connection(stream, routes.clone(), tls.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
                }
            }
        }
    }
}

fn routes(sources: Sources) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .fallback(async || (StatusCode::NOT_FOUND, "here are /metrics, /healthz and /readyz\n"))
        .with_state(sources)
}

async fn serve_connection(stream: TcpStream, mut routes: Router, tls: Option<Arc<Tls>>) {
    let mut stream: Box<dyn Stream> = Box::new(stream);
    if let Some(tls) = tls {
        let accepted = tls.keyring.accept(stream, Protocol::Other);
        let Ok(Ok(accepted)) = tokio::time::timeout(limits::HTTP_HEAD_WITHIN, accepted).await
        else {
            return;
        };
        if tls.is_required && !accepted.is_encrypted {
            routes = Router::new().fallback(async || (StatusCode::BAD_REQUEST, "use https\n"));
        }
        stream = accepted.stream;
    }
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HTTP_HEAD_WITHIN)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes));
    if let Err(error) = connection.await {
        // These are client errors: broken connections and invalid HTTP.
        tracing::debug!(%error, "HTTP connection ended");
    }
}

async fn metrics(State(sources): State<Sources>) -> Response {
    let exposition = sources.exposition;
    match tokio::task::spawn_blocking(move || exposition.text()).await {
        Ok(text) => ([(header::CONTENT_TYPE, OPENMETRICS)], text).into_response(),
        // The runtime is shutting down.
        Err(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

async fn readyz(State(sources): State<Sources>) -> (StatusCode, String) {
    let not_ready = |why: &str| (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n"));
    match &*sources.readiness.borrow() {
        Readiness::Ready => (StatusCode::OK, "ready\n".to_owned()),
        Readiness::CatchingUp(reason) => not_ready(reason),
        Readiness::NotReady(reason) => not_ready(reason),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::metrics::Metrics;

    struct Served {
        address: SocketAddr,
        readiness: watch::Sender<Readiness>,
        _tasks: JoinSet<()>,
        _data_dir: tempfile::TempDir,
    }

    async fn served() -> Served {
        let data_dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let exposition = Exposition::new(Metrics::new(), data_dir.path().to_owned());
        let waiting = Readiness::NotReady("waits for a cluster".into());
        let (readiness, watched) = watch::channel(waiting);
        let sources = Sources { exposition: Arc::new(exposition), readiness: watched };
        let mut tasks = JoinSet::new();
        tasks.spawn(serve(listener, sources, std::future::pending()));
        Served { address, readiness, _tasks: tasks, _data_dir: data_dir }
    }

    async fn response_to(address: SocketAddr, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn get_of(address: SocketAddr, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        response_to(address, request.as_bytes()).await
    }

    #[tokio::test]
    async fn metrics_are_openmetrics_text() {
        let served = served().await;
        let response = get_of(served.address, "/metrics").await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.contains("content-type: application/openmetrics-text; version=1.0.0"));
        assert!(response.contains("\nquipu_append_batches_total 0\n"));
        assert!(response.contains("\n# EOF\n"));
    }

    #[tokio::test]
    async fn a_node_that_waits_is_alive_but_not_ready_and_says_for_what() {
        let served = served().await;
        assert!(get_of(served.address, "/healthz").await.starts_with("HTTP/1.1 200 OK\r\n"));
        let response = get_of(served.address, "/readyz").await;
        assert!(response.starts_with("HTTP/1.1 503 Service Unavailable\r\n"), "{response}");
        assert!(response.ends_with("not ready: waits for a cluster\n"), "{response}");

        served.readiness.send(Readiness::Ready).unwrap();
        assert!(get_of(served.address, "/readyz").await.starts_with("HTTP/1.1 200 OK\r\n"));
    }

    #[tokio::test]
    async fn an_unknown_path_is_told_the_known_ones() {
        let served = served().await;
        let response = get_of(served.address, "/").await;
        assert!(response.starts_with("HTTP/1.1 404 Not Found\r\n"), "{response}");
        assert!(response.contains("/metrics"));
    }

    #[tokio::test]
    async fn a_malformed_request_is_refused_and_the_next_one_served() {
        let served = served().await;
        let response = response_to(served.address, b"\x00\xff\x16\x03\x01 nonsense\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
        assert!(get_of(served.address, "/healthz").await.starts_with("HTTP/1.1 200 OK\r\n"));
    }

    #[tokio::test]
    async fn connections_beyond_the_limit_are_closed() {
        let served = served().await;
        let mut held = Vec::new();
        for _ in 0..limits::HTTP_CONNECTIONS_MAX {
            let mut stream = TcpStream::connect(served.address).await.unwrap();
            stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            let mut first = [0; 8];
            stream.read_exact(&mut first).await.unwrap();
            assert_eq!(&first, b"HTTP/1.1");
            held.push(stream);
        }
        let mut further = TcpStream::connect(served.address).await.unwrap();
        let mut nothing = Vec::new();
        // Closed without a response: the system may report end of file or a reset.
        let read = further.read_to_end(&mut nothing).await.unwrap_or_default();
        assert_eq!(read, 0);
    }
}
