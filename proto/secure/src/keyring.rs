//! Certificates from files, and handshakes with them.
//!
//! The files are read again, at most once a second, whenever they are needed. Files that can't be
//! used, as while they are being replaced, leave the last good ones in use.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::time::Instant;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certificate::Certificate;
use crate::keys::{Keys, Texts, TlsError, TlsFiles, verified};

const READ_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// rustls would read 4 KiB with each call of the system, and write 64 KiB.
const READ_BYTES: usize = 64 << 10;
const WRITTEN_BYTES: usize = 256 << 10;

/// The first byte of TLS. No request of gRPC, HTTP or Kafka begins with it.
const HANDSHAKE: u8 = 0x16;

/// Bytes both ways.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The certificates of one node or client.
pub struct Keyring {
    files: TlsFiles,
    current: Mutex<Current>,
}

struct Current {
    keys: Arc<Keys>,
    texts: Texts,
    read_at: Instant,
    fault: Option<TlsError>,
}

/// What is spoken on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Its clients want to hear in the handshake that it is HTTP/2.
    Grpc,
    /// Kafka's, or HTTP/1.
    Other,
}

/// A connection that a client has begun.
pub struct Accepted {
    /// Its plain bytes.
    pub stream: Box<dyn Stream>,
    /// It is TLS.
    pub is_encrypted: bool,
    /// What the client has proved, by a trusted authority.
    pub certificate: Option<Certificate>,
}

impl Keyring {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// The first of them that can't be used.
    pub fn open(files: TlsFiles) -> Result<Keyring, TlsError> {
        let texts = files.read()?;
        let keys = Arc::new(Keys::new(&files, &texts)?);
        let current = Mutex::new(Current { keys, texts, read_at: Instant::now(), fault: None });
        Ok(Keyring { files, current })
    }

    /// Its own certificate, if others who trust the same would take it from a client, and from a
    /// server at `host`.
    ///
    /// # Errors
    /// Why they would not, or why the files that are there now are not in use.
    pub fn check_own(&self, host: &str) -> Result<Certificate, String> {
        let keys = self.keys();
        if let Some(fault) = &self.current.lock().unwrap_or_else(PoisonError::into_inner).fault {
            return Err(fault.to_string());
        }
        let (first, above) = keys.chain.split_first().ok_or("there is no certificate")?;
        let own = verified(&*keys.trust, first, above)?;
        let name = name_of(host).map_err(|error| error.to_string())?;
        let parsed = rustls::server::ParsedCertificate::try_from(first);
        let fits = parsed.and_then(|it| rustls::client::verify_server_name(&it, &name));
        fits.map(|()| own).map_err(|error| error.to_string())
    }

    /// Of its own certificates and those of its authorities, the one that ends first.
    #[must_use]
    pub fn first_to_end(&self) -> Option<Certificate> {
        let keys = self.keys();
        let own = keys.chain.iter().filter_map(|der| Certificate::parse(der));
        own.chain(keys.authorities.iter().cloned()).min_by_key(|it| it.ends_ms)
    }

    /// Takes a connection with or without TLS, as its first byte says.
    ///
    /// # Errors
    /// `PermissionDenied` names a certificate that is not trusted.
    pub async fn accept(
        &self,
        stream: impl Stream + 'static,
        protocol: Protocol,
    ) -> io::Result<Accepted> {
        let mut stream = BufReader::with_capacity(READ_BYTES, stream);
        if *stream.fill_buf().await?.first().ok_or(io::ErrorKind::UnexpectedEof)? != HANDSHAKE {
            return Ok(Accepted {
                stream: Box::new(stream),
                is_encrypted: false,
                certificate: None,
            });
        }
        let keys = self.keys();
        let mut server = keys.server.clone().ok_or(io::ErrorKind::Unsupported)?;
        server.alpn_protocols.extend((protocol == Protocol::Grpc).then(|| b"h2".to_vec()));
        let mut stream =
            TlsAcceptor::from(Arc::new(server)).accept(stream).await.map_err(denied)?;
        let (_, tls) = stream.get_mut();
        tls.set_buffer_limit(Some(WRITTEN_BYTES));
        let certificate = tls.peer_certificates().and_then(|all| Certificate::parse(all.first()?));
        Ok(Accepted { stream: Box::new(stream), is_encrypted: true, certificate })
    }

    /// Begins TLS for gRPC with the server at `host`, and answers whose that is.
    ///
    /// # Errors
    /// If it has no TLS, or no trusted certificate for that host.
    pub async fn connect(
        &self,
        stream: impl Stream + 'static,
        host: &str,
    ) -> io::Result<(Box<dyn Stream>, Certificate)> {
        let (stream, client) =
            (BufReader::with_capacity(READ_BYTES, stream), self.keys().client.clone());
        let mut stream =
            TlsConnector::from(client).connect(name_of(host)?, stream).await.map_err(|error| {
                match error.get_ref().and_then(|it| it.downcast_ref()) {
                    Some(rustls::Error::InvalidMessage(_)) => io::Error::other("it has no TLS"),
                    _ => error,
                }
            })?;
        let (_, tls) = stream.get_mut();
        tls.set_buffer_limit(Some(WRITTEN_BYTES));
        let certificate = tls.peer_certificates().and_then(|all| Certificate::parse(all.first()?));
        Ok((Box::new(stream), certificate.ok_or(io::ErrorKind::InvalidData)?))
    }

    fn keys(&self) -> Arc<Keys> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.read_at.elapsed() >= READ_AGAIN_AFTER {
            current.read_at = Instant::now();
            let fault = current.renew(&self.files).err();
            if let Some(fault) = fault.as_ref().filter(|_| fault != current.fault) {
                tracing::warn!(%fault, "the certificates from before stay in use");
            }
            current.fault = fault;
        }
        current.keys.clone()
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.files).finish()
    }
}

impl Current {
    fn renew(&mut self, files: &TlsFiles) -> Result<(), TlsError> {
        let texts = files.read()?;
        if texts != self.texts {
            (self.keys, self.texts) = (Arc::new(Keys::new(files, &texts)?), texts);
            tracing::info!("new certificates are in use");
        }
        Ok(())
    }
}

/// Tells the refusal of a client's certificate from other failures of a handshake.
fn denied(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(why))) => {
            io::Error::new(io::ErrorKind::PermissionDenied, why.to_string())
        }
        _ => error,
    }
}

fn name_of(host: &str) -> io::Result<ServerName<'static>> {
    host.trim_matches(['[', ']']).to_owned().try_into().map_err(io::Error::other)
}
