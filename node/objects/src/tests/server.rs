//! An HTTP server on loopback that answers as a test says, and the settings that lead only to it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::settings::{Environment, open_in};
use crate::{Store, StoreResult};

pub(super) struct Server {
    /// For all three clouds, with dummy keys. The instance's metadata are here too.
    pub(super) environment: Environment,
    /// Each with its head and its body.
    pub(super) requests: Arc<Mutex<Vec<String>>>,
}

/// `headers` are lines that each end with CRLF.
pub(super) fn answer(status: u16, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\
         last-modified: Fri, 01 Jan 2021 00:00:00 GMT\r\n{headers}\r\n{body}",
        body.len()
    )
}

pub(super) fn refusal(status: u16, code: &str, message: &str) -> String {
    answer(status, "", &format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
}

impl Server {
    pub(super) async fn start(respond: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        Self::start_with(None, respond).await
    }

    pub(super) async fn start_with(
        tls: Option<TlsAcceptor>,
        respond: impl Fn(&str) -> String + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&requests);
        let respond = move |request: String| {
            let answer = respond(&request);
            seen.lock().push(request);
            answer
        };
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                drop(match &tls {
                    Some(tls) => async { serve(tls.accept(socket).await?, &respond).await }.await,
                    None => serve(socket, &respond).await,
                });
            }
        });
        let google = format!(
            r#"{{"gcs_base_url":"{url}","disable_oauth":true,"client_email":"","private_key":"",
                "private_key_id":""}}"#
        );
        let variables = [
            ("AWS_ENDPOINT_URL", url.as_str()),
            ("AWS_METADATA_ENDPOINT", &url),
            ("AWS_ENDPOINT_URL_STS", &url),
            ("AWS_ACCESS_KEY_ID", "dummy-id"),
            ("AWS_SECRET_ACCESS_KEY", "dummy-secret"),
            ("AWS_SESSION_TOKEN", "dummy/token"),
            ("AZURE_STORAGE_ENDPOINT", &url),
            ("AZURE_ALLOW_HTTP", "true"),
            ("AZURE_STORAGE_ACCOUNT_NAME", "dummy"),
            ("AZURE_STORAGE_ACCOUNT_KEY", "ZHVtbXk="),
            ("GOOGLE_SERVICE_ACCOUNT_KEY", &google),
        ];
        Self { environment: variables.map(|(name, it)| (name.into(), it.into())).into(), requests }
    }

    pub(super) fn set(&mut self, name: &str, value: impl ToString) {
        self.environment.insert(name.to_owned(), value.to_string());
    }

    pub(super) fn open(&self, scheme: &str) -> StoreResult<Store> {
        open_in(&format!("{scheme}://bucket/folder"), &self.environment).map(Store::new)
    }

    pub(super) fn last_request(&self) -> String {
        self.requests.lock().last().unwrap().clone()
    }
}

async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    respond: &(impl Fn(String) -> String + Sync),
) -> std::io::Result<()> {
    let (mut socket, mut request) = (BufReader::new(socket), String::new());
    while socket.read_line(&mut request).await? > 2 {}
    let length = request.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    (&mut socket).take(length.unwrap_or(0)).read_to_string(&mut request).await?;
    socket.write_all(respond(request).as_bytes()).await?;
    socket.shutdown().await
}
