//! One HTTP/1.1 request on a connection of its own, to a server that is rarely asked: a schema
//! registry or an issuer of tokens. Redirects are not followed, and the caller sets the deadline.

use std::io;
use std::path::Path;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper_util::rt::TokioIo;

use crate::{Keyring, Stream, TlsFiles};

/// Where Debian, Red Hat and others keep the authorities that the system trusts.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum WebError {
    /// The body is longer than the caller allows.
    #[error("its answer has more than {0} bytes")]
    TooLarge(usize),
    /// The reason of any other failure.
    #[error("{0}")]
    Failed(String),
}

/// The PEM file with the authorities that the system trusts.
#[must_use]
pub fn system_authorities() -> Option<&'static Path> {
    SYSTEM_AUTHORITIES.into_iter().map(Path::new).find(|file| file.exists())
}

/// Whether nobody on the network can read or change a request to `url`: it has TLS, or stays on
/// this host.
#[must_use]
pub fn is_protected(url: &str) -> bool {
    let is_loopback = |host: &str| {
        let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
        host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    };
    url.parse::<Uri>().is_ok_and(|uri| match (uri.scheme_str(), uri.host()) {
        (Some("https"), Some(_)) => true,
        (Some("http"), Some(host)) => is_loopback(host),
        _ => false,
    })
}

/// Sends `request` to its absolute URL. `connect` opens a socket to `HOST:PORT`. `authority` is a
/// PEM file with the authorities to trust in place of the system's.
///
/// # Errors
/// If there is no whole response. Its status is the caller's to judge.
pub async fn send<S: Stream + 'static, Connecting: Future<Output = io::Result<S>>>(
    request: Request<Bytes>,
    connect: impl FnOnce(String) -> Connecting,
    authority: Option<&Path>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, WebError> {
    let (mut head, body) = request.into_parts();
    let uri = std::mem::take(&mut head.uri);
    let server = uri.authority().ok_or_else(|| failed("the URL has no host"))?;
    let is_tls = uri.scheme_str() == Some("https");
    let port = server.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let socket = connect(format!("{}:{port}", server.host())).await.map_err(failed)?;
    let stream: Box<dyn Stream> = if is_tls {
        let authority =
            authority.or(system_authorities()).unwrap_or(SYSTEM_AUTHORITIES[0].as_ref());
        let keyring = Keyring::open_for_http_1(TlsFiles { authority: authority.into(), own: None });
        keyring.map_err(failed)?.connect(socket, server.host()).await.map_err(failed)?.0
    } else {
        Box::new(socket)
    };
    head.headers.insert(HOST, server.as_str().parse().map_err(failed)?);
    head.uri = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let request = Request::from_parts(head, Full::new(body));
    exchange(stream, request, body_bytes_max).await
}

async fn exchange(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, WebError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();
        match Limited::new(body, body_bytes_max).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => Err(WebError::TooLarge(body_bytes_max)),
            Err(error) => Err(failed(error)),
        }
    };
    // The connection ends when the exchange drops its sender, and the exchange gets its errors.
    tokio::join!(exchange, connection).0
}

#[allow(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn failed(reason: impl ToString) -> WebError {
    WebError::Failed(reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_protected_only_on_this_host() {
        for url in ["https://a.example/b", "http://localhost:1", "http://127.0.0.1", "http://[::1]"]
        {
            assert!(is_protected(url), "{url}");
        }
        for url in ["http://a.example", "http://localhost@a.example", "http://127.0.0.1.a", "a", ""]
        {
            assert!(!is_protected(url), "{url}");
        }
    }
}
