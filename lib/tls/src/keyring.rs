//! Loads certificates from files, and performs client handshakes. For a node, see `node_keyring`.
//!
//! The files are reloaded on use, at most once a second. If they are unusable, as while they are
//! being replaced, the last good ones stay in use.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use crate::alerts::{Explained, explain};
use crate::certificate::Certificate;
use crate::keys::{Keys, Texts, TlsError, TlsFiles, name_of};
use crate::role::Role;

const READ_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Buffer sizes. By default rustls reads 4 KiB and writes 64 KiB with each system call.
pub(crate) const READ_BYTES: usize = 64 << 10;
pub(crate) const WRITTEN_BYTES: usize = 256 << 10;

/// A bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The trusted authorities, and at most one certificate with its key.
pub struct Keyring {
    files: TlsFiles,
    role: Role,
    current: Mutex<Current>,
}

struct Current {
    keys: Arc<Keys>,
    texts: Texts,
    read_at: Instant,
    fault: Option<TlsError>,
}

impl Keyring {
    /// Loads a client's TLS files.
    ///
    /// # Errors
    /// The first file that can't be used.
    pub fn open(files: TlsFiles) -> Result<Keyring, TlsError> {
        Self::open_as(Role::Client, files)
    }

    /// Like [`Keyring::open`], for a client of HTTP/1.1 instead of gRPC.
    ///
    /// # Errors
    /// The first file that can't be used.
    pub fn open_for_http_1(files: TlsFiles) -> Result<Keyring, TlsError> {
        Self::open_as(Role::WebClient, files)
    }

    /// Like [`Keyring::open`], for a client of PostgreSQL's protocol.
    ///
    /// # Errors
    /// The first file that can't be used.
    pub fn open_for_postgresql(files: TlsFiles) -> Result<Keyring, TlsError> {
        Self::open_as(Role::SqlClient, files)
    }

    /// Performs a TLS handshake with the server at `host`. Returns the stream and the server's
    /// certificate.
    ///
    /// # Errors
    /// If the server has no TLS, or no trusted certificate for that host.
    pub async fn connect(
        &self,
        stream: impl Stream + 'static,
        host: &str,
    ) -> io::Result<(Box<dyn Stream>, Certificate)> {
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let keys = self.keys();
        let connecting = TlsConnector::from(keys.client.clone()).connect(name_of(host)?, stream);
        let mut stream = connecting.await.map_err(|error| explain(&keys, error))?;
        let (_, tls) = stream.get_mut();
        tls.set_buffer_limit(Some(WRITTEN_BYTES));
        let certificate = tls.peer_certificates().and_then(|all| Certificate::parse(all.first()?));
        Ok((Box::new(Explained { stream, keys }), certificate.ok_or(io::ErrorKind::InvalidData)?))
    }

    pub(crate) fn open_as(role: Role, files: TlsFiles) -> Result<Keyring, TlsError> {
        let texts = files.read()?;
        let keys = Arc::new(Keys::new(&files, &texts, role.protocols())?);
        role.check(&keys, None)?;
        let current = Mutex::new(Current { keys, texts, read_at: Instant::now(), fault: None });
        Ok(Keyring { files, role, current })
    }

    pub(crate) fn keys(&self) -> Arc<Keys> {
        self.current().keys.clone()
    }

    /// Returns why the current files could not be loaded, if older ones are still in use.
    pub(crate) fn fault(&self) -> Option<TlsError> {
        self.current().fault.clone()
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.read_at.elapsed() >= READ_AGAIN_AFTER {
            current.read_at = Instant::now();
            let fault = self.renew(&mut current).err();
            if let Some(fault) = fault.as_ref().filter(|_| fault != current.fault) {
                tracing::warn!(%fault, "the certificates from before stay in use");
            }
            current.fault = fault;
        }
        current
    }

    /// Reloads changed files. Rejected ones are checked every time: a certificate may become valid.
    fn renew(&self, current: &mut Current) -> Result<(), TlsError> {
        let texts = self.files.read()?;
        if texts != current.texts {
            let keys = Keys::new(&self.files, &texts, self.role.protocols())?;
            self.role.check(&keys, Some(&current.keys))?;
            (current.keys, current.texts) = (Arc::new(keys), texts);
            tracing::info!("new certificates are in use");
        }
        Ok(())
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.files).finish()
    }
}
