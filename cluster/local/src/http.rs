//! HTTP client for a node's readiness and metrics endpoints.
//!
//! Each request uses its own connection. The response size and the total time are bounded.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use http_body_util::{BodyExt as _, Empty};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST};
use hyper_util::rt::TokioIo;
use quipu_secure::{Keyring, Stream, TlsFiles};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::authority::Authority;

/// Covers the connect, the TLS handshake and the whole response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A longer response body is truncated.
const BODY_BYTES_MAX: usize = 4 << 20;

/// One scrape of a node's metrics, keyed by series name and labels as the node prints them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Parses the Prometheus text format. Labels stay part of the name.
    fn parse(text: &str) -> Self {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let pairs = lines.filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        Self(pairs.collect())
    }

    /// Returns a series such as `quipu_groups_led` or `quipu_fetch_bytes_total{level="bounded"}`.
    ///
    /// # Errors
    /// If the series is missing. A default value would let a check on a wrong name pass.
    pub fn get(&self, series: &str) -> anyhow::Result<f64> {
        self.0.get(series).copied().with_context(|| format!("no node counts {series}"))
    }
}

/// Scrapes the metrics of the node whose HTTP port is at `address`.
///
/// # Errors
/// If the request fails or the status is not 200.
pub async fn metrics(address: &str) -> anyhow::Result<Metrics> {
    metrics_with(address, None).await
}

/// Like [`metrics`], but over TLS if `authority`, the issuer of the node's certificate, is given.
///
/// # Errors
/// As for [`metrics`].
pub async fn metrics_with(address: &str, authority: Option<&Authority>) -> anyhow::Result<Metrics> {
    match get_with(address, "/metrics", authority).await? {
        (200, body) => Ok(Metrics::parse(&body)),
        (status, body) => bail!("{address}/metrics answers {status}: {body}"),
    }
}

/// Sends a GET request without TLS, and returns the status code and the body.
///
/// # Errors
/// If the request fails or times out, or the response is not HTTP.
pub async fn get(address: &str, path: &str) -> anyhow::Result<(u16, String)> {
    get_with(address, path, None).await
}

async fn get_with(
    address: &str,
    path: &str,
    authority: Option<&Authority>,
) -> anyhow::Result<(u16, String)> {
    let response = timeout(REQUEST_TIMEOUT, async {
        let mut stream: Box<dyn Stream> = Box::new(TcpStream::connect(address).await?);
        if let Some((authority, (host, _))) = authority.zip(address.rsplit_once(':')) {
            let keyring = Keyring::open(TlsFiles { authority: authority.file(), own: None })?;
            stream = keyring.connect(stream, host).await?.0;
        }
        send_get(stream, address, path).await
    });
    response.await.with_context(|| format!("{address}{path} hangs"))?
}

/// Sends one GET request on an open connection. `address` is only used in error messages.
async fn send_get(stream: impl Stream, address: &str, path: &str) -> anyhow::Result<(u16, String)> {
    let request = Request::get(path).header(HOST, "quipu").header(CONNECTION, "close");
    let request = request.body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let mut response = match sender.send_request(request).await {
            Err(error) if error.is_parse() || error.is_incomplete_message() => {
                bail!("{address}{path} doesn't answer in HTTP")
            }
            response => response?,
        };
        let mut body = Vec::new();
        while body.len() < BODY_BYTES_MAX
            && let Some(frame) = response.frame().await
        {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        body.truncate(BODY_BYTES_MAX);
        Ok((response.status().as_u16(), String::from_utf8(body)?))
    };
    // `connection` does the I/O, and ends once `exchange` has dropped the sender and the response.
    // hyper also reports its errors through the response, so its own result adds nothing.
    let (response, _) = tokio::join!(exchange, connection);
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    #[test]
    fn series_are_found_by_name_and_labels() {
        let text = "# HELP a b\na_total 3\nb_bytes_total{level=\"bounded\"} 4.5\n# EOF\n";
        let metrics = Metrics::parse(text);
        assert_eq!(metrics.get("a_total").unwrap(), 3.0);
        assert_eq!(metrics.get("b_bytes_total{level=\"bounded\"}").unwrap(), 4.5);
        assert!(metrics.get("b_bytes_total").is_err());
    }

    /// Sends a request to an in-memory server that writes `response` and disconnects.
    async fn get_from_mock(response: String) -> anyhow::Result<(u16, String)> {
        let (client, server) = tokio::io::duplex(1 << 16);
        let client: Box<dyn Stream> = Box::new(client);
        let request = tokio::spawn(send_get(client, "node", "/ready"));
        let mut lines = BufReader::new(server).lines();
        assert_eq!(lines.next_line().await?.as_deref(), Some("GET /ready HTTP/1.1"));
        while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        // The client may disconnect before it has read everything.
        let _ = lines.into_inner().write_all(response.as_bytes()).await;
        request.await?
    }

    #[tokio::test]
    async fn a_response_has_a_status_and_a_body() {
        let response = "HTTP/1.1 503 Service Unavailable\r\nx: y\r\n\r\nnot ready: starting\n";
        let received = get_from_mock(response.to_owned()).await.unwrap();
        assert_eq!(received, (503, "not ready: starting\n".to_owned()));
        for not_http in ["SSH-2.0-x\r\n", ""] {
            let error = get_from_mock(not_http.to_owned()).await.unwrap_err();
            assert_eq!(error.to_string(), "node/ready doesn't answer in HTTP");
        }
    }

    #[tokio::test]
    async fn a_body_over_the_limit_is_truncated() {
        let response = format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(2 * BODY_BYTES_MAX));
        assert_eq!(get_from_mock(response).await.unwrap().1.len(), BODY_BYTES_MAX);
    }
}
