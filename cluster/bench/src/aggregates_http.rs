//! One client of `bench aggregates --http`: makes the calls of Python's and TypeScript's
//! repositories on a connection of its own.

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HOST, IF_MATCH};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::net::TcpStream;

pub(super) struct HttpClient {
    sender: SendRequest<Full<Bytes>>,
    address: String,
}

#[derive(Deserialize)]
struct KeyPage {
    events: Vec<IgnoredAny>,
    version: u64,
    load_token: Option<String>,
}

impl HttpClient {
    pub(super) async fn connect(address: String) -> anyhow::Result<HttpClient> {
        let socket = TcpStream::connect(&address).await;
        let socket = socket.with_context(|| format!("can't reach {address}"))?;
        socket.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(socket)).await?;
        // The task ends with the sender, which also gets its errors.
        tokio::spawn(connection);
        Ok(HttpClient { sender, address })
    }

    /// Loads a key and appends `value` to it. Returns the number of events that were loaded.
    pub(super) async fn load_and_append(
        &mut self,
        topic: &str,
        key: &str,
        value: &'static [u8],
    ) -> anyhow::Result<usize> {
        let path = format!("/v1/topics/{topic}/keys/{key}/events");
        let load = Request::get(&path).header("prefer", "load-token");
        let page: KeyPage = serde_json::from_slice(&self.call(load, &[]).await?)?;
        let query = page.load_token.map(|token| format!("?load_token={token}"));
        let append = Request::post(path + &query.unwrap_or_default())
            .header(CONTENT_TYPE, "text/plain")
            .header(IF_MATCH, format!("\"{}\"", page.version));
        self.call(append, value).await?;
        Ok(page.events.len())
    }

    async fn call(
        &mut self,
        request: hyper::http::request::Builder,
        body: &'static [u8],
    ) -> anyhow::Result<Bytes> {
        let request = request.header(HOST, &self.address).body(Full::from(body))?;
        self.sender.ready().await?;
        let response = self.sender.send_request(request).await?;
        let status = response.status();
        let body = response.collect().await?.to_bytes();
        ensure!(status.is_success(), "{status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }
}
