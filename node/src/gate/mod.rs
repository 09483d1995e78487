//! What happens to a connection before any protocol sees it: TLS, certificates, and limits.
//!
//! A port takes TLS and plain connections alike until it is closed, so no address changes when
//! security is turned on. `guarded` has the limits. Logins and permissions are `service/access`.

mod guarded;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _};
pub(crate) use quipu_secure::Protocol;
use quipu_secure::{Accepted, Certificate, Keyring};
use regex::Regex;
use tokio::time::timeout;

use self::guarded::{Guarded, Seats};
use crate::config::{NodeConfig, Security, SecurityConfig};
use crate::env::{Certified, Line, Listener, Network, Socket};
use crate::limits;

/// Is told from where a connection came that was turned away, and why.
pub(crate) type Refused = Arc<dyn Fn(&Line, &str) + Send + Sync>;

/// One for all ports of a node. As a network, it connects to the other nodes.
pub(crate) struct Gate {
    network: Arc<dyn Network>,
    config: SecurityConfig,
    /// As others call this node.
    host: String,
    pub(crate) keyring: Option<Keyring>,
    user_rule: Regex,
    seats: Seats,
    /// By the address of another node: why the last handshake with it failed.
    troubles: Mutex<BTreeMap<String, String>>,
}

impl Gate {
    /// Fails where other nodes would not take this one's certificate.
    pub(crate) fn open(
        config: &NodeConfig,
        network: Arc<dyn Network>,
    ) -> Result<Arc<Self>, String> {
        let security = &config.security;
        security.check().map_err(|error| error.to_string())?;
        let gate = Self {
            network,
            host: host_of(&config.advertise.to_string()).to_owned(),
            keyring: security
                .files()
                .map(Keyring::open)
                .transpose()
                .map_err(|it| it.to_string())?,
            user_rule: security.user_rule().map_err(|error| error.to_string())?,
            seats: Seats::new(security.connections_per_address_max),
            troubles: Mutex::default(),
            config: security.clone(),
        };
        gate.check_own().map(|()| Arc::new(gate))
    }

    /// What is wrong with the files as they are now.
    pub(crate) fn check_own(&self) -> Result<(), String> {
        let Some(keyring) = &self.keyring else { return Ok(()) };
        self.check_node(&keyring.check_own(&self.host)?)
    }

    /// Why there is no TLS to the node at an address.
    pub(crate) fn trouble_with(&self, address: &str) -> Option<String> {
        self.troubles().get(address).cloned()
    }

    /// The connections of a port that may go on.
    pub(crate) fn guard(
        self: &Arc<Self>,
        listener: Listener,
        protocol: Protocol,
        refused: Refused,
    ) -> Listener {
        let gate = self.clone();
        let admit = move |socket: io::Result<Socket>| {
            let (gate, refused) = (gate.clone(), refused.clone());
            async move {
                let socket = socket?;
                let line = socket.line.clone();
                gate.admit(socket, protocol).await.inspect_err(|error| {
                    if error.kind() == io::ErrorKind::PermissionDenied {
                        refused(&line, &error.to_string());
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

    async fn admit(&self, socket: Socket, protocol: Protocol) -> io::Result<Socket> {
        let denied = |why| io::Error::new(io::ErrorKind::PermissionDenied, why);
        let mut line = Line { is_encrypted: self.config.is_simulated, ..socket.line.clone() };
        let seat = self.seats.take(line.address).ok_or_else(|| denied("too many connections"))?;
        let Some(keyring) = &self.keyring else {
            return Ok(Socket::new(Guarded::new(socket, seat, None)).on(line));
        };
        let Accepted { stream, is_encrypted, certificate } =
            timeout(limits::LOGIN_WITHIN, keyring.accept(socket, protocol)).await??;
        if !is_encrypted && self.config.step == Security::Closed {
            return Err(denied("a connection without TLS"));
        }
        line.is_encrypted = is_encrypted;
        line.certified = certificate.and_then(|certificate| self.owner_of(&certificate));
        let is_stranger = self.config.step >= Security::Require && !line.is_of_node();
        let until = is_stranger.then(|| line.logged_in.clone());
        Ok(Socket::new(Guarded::new(stream, seat, until)).on(line))
    }

    fn owner_of(&self, certificate: &Certificate) -> Option<Certified> {
        if self.check_node(certificate).is_ok() {
            return Some(Certified::Node(certificate.to_string()));
        }
        let names = certificate.subject.iter().filter_map(|it| self.user_rule.captures(it)?.get(1));
        let [name] = Vec::from_iter(names)[..] else { return None };
        Some(Certified::User { name: name.as_str().to_owned(), ends_ms: certificate.ends_ms })
    }

    fn check_node(&self, certificate: &Certificate) -> Result<(), String> {
        let part = &self.config.node_subject;
        match certificate.subject.contains(part) {
            true => Ok(()),
            false => {
                Err(format!("the certificate of {certificate} lacks {part} (tls-node-subject)"))
            }
        }
    }

    async fn connect_to(self: Arc<Self>, address: String) -> io::Result<Socket> {
        let socket = self.network.connect(address.clone()).await?;
        let Some(keyring) = &self.keyring else { return Ok(socket) };
        let secured = keyring.connect(socket, host_of(&address)).await.map_err(|it| it.to_string());
        let why = match secured.and_then(|(stream, of)| self.check_node(&of).map(|()| stream)) {
            Ok(stream) => {
                self.troubles().remove(&address);
                return Ok(Socket::new(stream));
            }
            Err(why) => why,
        };
        if self.troubles().insert(address.clone(), why.clone()).is_none() {
            tracing::warn!(address, why, "there is no TLS to another node");
        }
        match self.config.step {
            // That node may be a step behind.
            Security::Offer => self.network.connect(address).await,
            _ => Err(io::Error::other(why)),
        }
    }

    fn troubles(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.troubles.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Network for Arc<Gate> {
    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Listener>> {
        // A port needs `guard`, and what that needs.
        ready(Err(io::ErrorKind::Unsupported.into())).boxed()
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>> {
        self.clone().connect_to(address).boxed()
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
