//! A node's certificates and handshakes. It presents one certificate to other nodes, and the same
//! or a different one to clients, on the same ports.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::server::Acceptor;
use rustls::{CertificateError, Error};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio_rustls::LazyConfigAcceptor;

use crate::certificate::Certificate;
use crate::keyring::{Keyring, READ_BYTES, Stream, WRITTEN_BYTES};
use crate::keys::{TlsError, TlsFiles};
use crate::role::{HTTP_2, PEER, Role, check_subject};
use crate::{alerts, causes};

/// The first byte of a TLS handshake. No gRPC, HTTP or Kafka request begins with it.
const HANDSHAKE: u8 = 0x16;

/// A node's TLS settings.
#[derive(Debug, Clone)]
pub struct NodeTls {
    /// The authorities of nodes and users, and the certificate that clients see.
    pub files: TlsFiles,
    /// Another certificate and key for connections between nodes.
    pub peer: Option<(PathBuf, PathBuf)>,
    /// The hosts that the node advertises. Other nodes connect to the first.
    pub hosts: Vec<String>,
    /// The part of a subject that marks a node's certificate.
    pub node_subject: String,
}

/// A node's certificates. Each is reloaded independently.
#[derive(Debug)]
pub struct NodeKeyring {
    peer: Keyring,
    /// The certificate for clients; `None` if they see that of `peer`.
    server: Option<Keyring>,
    node_subject: String,
}

/// The application protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// gRPC, whose clients require HTTP/2 to be negotiated by ALPN.
    Grpc,
    /// The Kafka protocol, or HTTP/1.
    Other,
}

/// An accepted connection.
pub struct Accepted {
    /// The plaintext stream.
    pub stream: Box<dyn Stream>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The client's certificate, if it presented one. It is signed by a trusted authority.
    pub certificate: Option<Certificate>,
}

impl NodeKeyring {
    /// Loads a node's TLS files.
    ///
    /// # Errors
    /// The first file that can't be used, or that other nodes or all clients would reject.
    pub fn open(tls: NodeTls) -> Result<NodeKeyring, TlsError> {
        let NodeTls { mut files, peer, mut hosts, node_subject } = tls;
        let mut server = None;
        if peer.is_some() {
            server = Some(Keyring::open_as(Role::Server { hosts: hosts.clone() }, files.clone())?);
            files.own = peer;
            hosts.truncate(1);
        }
        let peer = Keyring::open_as(Role::Node { hosts, subject: node_subject.clone() }, files)?;
        Ok(NodeKeyring { peer, server, node_subject })
    }

    /// Accepts a connection, with TLS if its first byte starts a handshake.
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
            let stream = Box::new(stream);
            return Ok(Accepted { stream, is_encrypted: false, certificate: None });
        }
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let is_peer =
            begun.client_hello().alpn().is_some_and(|mut all| all.any(|name| name == PEER));
        let keyring = if is_peer { &self.peer } else { self.for_clients() };
        let mut server = keyring.keys().server.clone().ok_or(io::ErrorKind::Unsupported)?;
        server.alpn_protocols.extend((protocol == Protocol::Grpc).then(|| HTTP_2.to_vec()));
        let mut stream = begun.into_stream(Arc::new(server)).await.map_err(denied)?;
        let (_, tls) = stream.get_mut();
        tls.set_buffer_limit(Some(WRITTEN_BYTES));
        let certificate = tls.peer_certificates().and_then(|all| Certificate::parse(all.first()?));
        Ok(Accepted { stream: Box::new(stream), is_encrypted: true, certificate })
    }

    /// Performs a TLS handshake with the node at `host`.
    ///
    /// # Errors
    /// If the peer has no TLS, or no trusted node certificate for that host.
    pub async fn connect(
        &self,
        stream: impl Stream + 'static,
        host: &str,
    ) -> io::Result<Box<dyn Stream>> {
        let (stream, certificate) = self.peer.connect(stream, host).await?;
        check_subject(&certificate, &self.node_subject).map_err(io::Error::other)?;
        Ok(stream)
    }

    /// Whether a trusted certificate is a node's.
    #[must_use]
    pub fn is_of_node(&self, certificate: &Certificate) -> bool {
        certificate.subject.contains(&self.node_subject)
    }

    /// Returns the errors of files that could not be reloaded.
    #[must_use]
    pub fn faults(&self) -> Vec<TlsError> {
        self.keyrings().filter_map(Keyring::fault).collect()
    }

    /// The certificates that must stay valid, each with its file: the node's own, their chains, and
    /// the authorities that signed those. A bundle's other authorities are left out.
    #[must_use]
    pub fn in_use(&self) -> Vec<(PathBuf, Certificate)> {
        self.keyrings().flat_map(|keyring| keyring.keys().in_use()).collect()
    }

    /// Whether the certificate that clients see is valid for a host.
    #[must_use]
    pub fn has_host(&self, host: &str) -> bool {
        self.for_clients().keys().has_host(host)
    }

    fn for_clients(&self) -> &Keyring {
        self.server.as_ref().unwrap_or(&self.peer)
    }

    fn keyrings(&self) -> impl Iterator<Item = &Keyring> {
        self.server.iter().chain([&self.peer])
    }
}

/// Maps a rejected client certificate to `PermissionDenied`; other errors are unchanged.
fn denied(error: io::Error) -> io::Error {
    let why = match alerts::of_tls(&error) {
        // From `keys::NamingVerifier`.
        Some(Error::InvalidCertificate(CertificateError::Other(why)))
            if why.0.is::<io::Error>() =>
        {
            why.to_string()
        }
        Some(cause @ Error::InvalidCertificate(_)) => {
            format!("a client's certificate is not trusted: {}", causes::of(cause))
        }
        _ => return error,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}
