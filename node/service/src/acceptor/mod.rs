//! Accepts connections before any protocol sees them: TLS, client certificates and limits.
//!
//! A port accepts both TLS and plaintext until security is `closed`, so no address changes when
//! security is turned on. `guarded` enforces the limits, and `users` maps certificates to user
//! names. Logins and permissions are in [`crate::access`].

mod guarded;
mod users;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::future::{BoxFuture, join_all, ready};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
pub use quipu_secure::Protocol;
use quipu_secure::{Accepted, Certificate, NodeKeyring};
use regex::Regex;
use tokio::time::{Instant, timeout};

use self::guarded::{ConnectionCounts, Guarded};
use node_core::cause::Cause;
use node_runtime::config::{LoginMethod, Logins, NodeConfig, Security, SecurityConfig};
use node_runtime::env::{Certified, ConnectionInfo, Listener, Network, Socket};
use node_runtime::limits;

/// A callback that gets each rejected connection and the reason.
pub type RejectionCallback = Arc<dyn Fn(&ConnectionInfo, &str) + Send + Sync>;

/// What one listener accepts.
#[derive(Clone, Copy)]
pub struct Port {
    pub protocol: Protocol,
    pub logins: Logins,
    /// Other nodes connect to it, so it takes their certificates whatever `logins` has.
    pub is_for_nodes: bool,
}

/// Accepts connections on all ports of a node, and opens connections to other nodes for
/// [`PeerNetwork`].
pub struct Acceptor {
    network: Arc<dyn Network>,
    config: SecurityConfig,
    pub(crate) keyring: Option<NodeKeyring>,
    user_rule: Regex,
    connection_counts: ConnectionCounts,
    /// The error of the last TLS handshake with each peer address, if it failed.
    tls_errors: Mutex<BTreeMap<String, String>>,
    probed_at: Mutex<Option<Instant>>,
}

impl Acceptor {
    /// Fails if other nodes would not accept this node's certificate.
    pub fn open(config: &NodeConfig, network: Arc<dyn Network>) -> Result<Arc<Self>, Cause> {
        let security = &config.security;
        security.check().map_err(Cause::new)?;
        let acceptor = Self {
            network,
            keyring: config.tls().map(NodeKeyring::open).transpose().map_err(Cause::new)?,
            user_rule: security.user_rule().map_err(Cause::new)?,
            connection_counts: ConnectionCounts::new(security.connections_per_address_max),
            tls_errors: Mutex::default(),
            probed_at: Mutex::default(),
            config: security.clone(),
        };
        Ok(Arc::new(acceptor))
    }

    /// Returns why the last TLS handshake with the node at `address` failed, if it did.
    pub(crate) fn tls_error_with(&self, address: &str) -> Option<String> {
        self.tls_errors().get(address).cloned()
    }

    /// Refreshes [`Self::tls_error_with`] by a new handshake with each of these nodes. An open
    /// connection outlives a change of certificates, so it does not prove that a new one would
    /// work.
    pub async fn probe(self: &Arc<Self>, addresses: Vec<String>) {
        if self.keyring.is_some() && self.begin_probe() {
            let all = join_all(
                addresses.into_iter().map(|address| self.clone().connect_to(address).boxed()),
            );
            drop(timeout(limits::ACCESS_CALL_WITHIN / 2, all).await);
        }
    }

    /// Limits probes to one a second, because each change of users or rules triggers one too.
    fn begin_probe(&self) -> bool {
        let mut probed_at = self.probed_at.lock();
        let is_due = probed_at.is_none_or(|at| at.elapsed() >= limits::ACCESS_CALL_WITHIN);
        if is_due {
            *probed_at = Some(Instant::now());
        }
        is_due
    }

    /// Wraps a listener so that it yields only connections that pass the limits and the handshake.
    pub fn guard(
        self: &Arc<Self>,
        listener: Listener,
        port: Port,
        refused: RejectionCallback,
    ) -> Listener {
        let acceptor = self.clone();
        let admit = move |socket: io::Result<Socket>| {
            let acceptor = acceptor.clone();
            let refused = refused.clone();
            async move {
                let socket = socket?;
                let connection = socket.info.clone();
                acceptor.admit(socket, port).await.inspect_err(|error| {
                    if error.kind() == io::ErrorKind::PermissionDenied {
                        refused(&connection, &error.to_string());
                    }
                })
            }
        };
        let incoming = match self.keyring {
            None => listener.incoming.then(admit).boxed(),
            Some(_) => {
                listener.incoming.map(admit).buffer_unordered(limits::HANDSHAKES_MAX).boxed()
            }
        };
        Listener { incoming, ..listener }
    }

    async fn admit(&self, socket: Socket, port: Port) -> io::Result<Socket> {
        let Port { protocol, logins, is_for_nodes } = port;
        let denied = |why| io::Error::new(io::ErrorKind::PermissionDenied, why);
        let mut connection = ConnectionInfo {
            is_encrypted: self.config.is_simulated,
            logins,
            ..socket.info.clone()
        };
        let permit = self
            .connection_counts
            .take(connection.address)
            .ok_or_else(|| denied("too many connections"))?;
        let Some(keyring) = &self.keyring else {
            return Ok(Socket::new(Guarded::new(socket, permit, None)).with_info(connection));
        };
        let Accepted { stream, is_encrypted, certificate } =
            timeout(limits::LOGIN_WITHIN, keyring.accept(socket, protocol)).await??;
        if !is_encrypted && (self.config.mode == Security::Closed || logins.needs_tls()) {
            return Err(denied("a connection without TLS"));
        }
        connection.is_encrypted = is_encrypted;
        if let Some(certificate) = certificate {
            connection.certified = self.owner_of(keyring, &certificate).filter(|owner| {
                logins.has(LoginMethod::Certificate)
                    || is_for_nodes && matches!(owner, Certified::Node(_))
            });
            connection.unnamed = connection.certified.is_none().then(|| certificate.to_string());
        }
        if logins.has(LoginMethod::Anonymous) {
            connection.logged_in.cancel();
        }
        let is_unauthenticated = self.config.mode >= Security::Require && !connection.is_of_node();
        let until = is_unauthenticated.then(|| connection.logged_in.clone());
        Ok(Socket::new(Guarded::new(stream, permit, until)).with_info(connection))
    }

    fn owner_of(&self, keyring: &NodeKeyring, certificate: &Certificate) -> Option<Certified> {
        if keyring.is_of_node(certificate) {
            return Some(Certified::Node(certificate.to_string()));
        }
        let name = users::user_of(certificate, &self.user_rule)?;
        Some(Certified::User { name, ends_ms: certificate.ends_ms })
    }

    async fn connect_to(self: Arc<Self>, address: String) -> io::Result<Socket> {
        let socket = self.network.connect(address.clone()).await?;
        let Some(keyring) = &self.keyring else { return Ok(socket) };
        let why = match keyring.connect(socket, host_of(&address)).await {
            Ok(stream) => {
                self.tls_errors().remove(&address);
                return Ok(Socket::new(stream));
            }
            Err(why) => why.to_string(),
        };
        if self.tls_errors().insert(address.clone(), why.clone()).is_none() {
            tracing::warn!(address, why, "there is no TLS to another node");
        }
        match self.config.mode {
            // During a rollout of TLS, the peer may not have it yet.
            Security::Offer => self.network.connect(address).await,
            _ => Err(io::Error::other(why)),
        }
    }

    fn tls_errors(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.tls_errors.lock()
    }
}

/// Connects to other nodes, with TLS where the [`Acceptor`] has a certificate.
pub struct PeerNetwork(pub Arc<Acceptor>);

impl Network for PeerNetwork {
    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Listener>> {
        // Only outgoing connections are supported: a listener must go through `Acceptor::guard`.
        ready(Err(io::ErrorKind::Unsupported.into())).boxed()
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>> {
        self.0.clone().connect_to(address).boxed()
    }

    fn object_store(
        &self,
        url: &str,
    ) -> node_objects::StoreResult<Arc<dyn node_objects::ObjectStore>> {
        self.0.network.object_store(url)
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
