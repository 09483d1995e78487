//! The connection pool: one lazily opened connection for each node, shared by all calls.
//!
//! A failed or closed connection is discarded, so the next call opens a new one and learns
//! immediately whether the node is reachable. A call that fails before it has a connection was
//! certainly not sent. Each new connection starts by identifying the node (`Shared::connection`),
//! because the address may have been reassigned.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use quipu_proto::token;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel as Transport, Endpoint};

use crate::append_stream::AppendStream;
use crate::breaker::{CircuitBreaker, Circuits};
use crate::command_stream::{CommandStream, LocalNode};
use crate::config::{ClientConfig, Connector, uri_of};
use crate::error::{CallError, ConnectError, ErrorCode};
use crate::options::{CallMetadata, ConnectOptions};
use crate::order::{SeenToken, WithToken};
use crate::read_stream::ReadStream;
use crate::shared_stream::lock;
use crate::socket::{OneShotConnector, SocketState};

/// The largest HTTP/2 frame that a node may send. Each frame is a system call on both sides, and
/// the protocol's default is only 16 KiB.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// The logins that keep streams open on one connection. Each stream counts against a node's limit.
const LOGINS_WITH_STREAMS_MAX: usize = 16;

/// A gRPC channel that adds the credentials and the causality token to each call.
pub(crate) type Channel = InterceptedService<WithToken, CallMetadata>;

/// The connections of one client. Clones share the pool.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    connect_timeout: Duration,
    keep_alive: Duration,
    connector: Connector,
    /// The connections are not encrypted.
    pub(crate) is_plain: bool,
    call_metadata: CallMetadata,
    /// Has the greatest causality token that any response has brought.
    pub(crate) clock: Arc<dyn token::Clock>,
    /// False for a client with a login of its own, whose reads may be of any of a server's users.
    has_read_stream: bool,
    local: Option<Arc<dyn LocalNode>>,
    breaker: CircuitBreaker,
    circuits: Arc<Mutex<Circuits>>,
    open: Arc<Mutex<Open>>,
    /// Notified when a connection closes.
    pub(crate) connection_closed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Open {
    by_address: BTreeMap<String, Slot>,
    /// Maps an unreachable advertised address to a configured one that leads to the same node, such
    /// as a container's published port. See `crate::aliases`.
    aliases: BTreeMap<String, String>,
    /// Numbers the slots, so that a late failure does not discard a newer connection.
    slots: u64,
}

/// A stream has the login of the call that opened it. Most recently used first.
type StreamsByLogin = Vec<(CallMetadata, Arc<Streams>)>;

#[derive(Debug, Clone)]
struct Slot {
    begun_at: Instant,
    number: u64,
    /// Shared, so that concurrent calls wait for the same connection attempt and its result.
    connecting: Shared<BoxFuture<'static, Result<Transport, CallError>>>,
    ended: Arc<SocketState>,
    streams: Arc<Mutex<StreamsByLogin>>,
    node: Arc<OnceCell<u64>>,
}

impl Slot {
    /// The streams of one login. Those of the least recently used one end with their last call,
    /// and so do those of a token that was renewed.
    fn streams_of(&self, login: &CallMetadata) -> Arc<Streams> {
        let mut all = lock(&self.streams);
        match all.iter().position(|(known, _)| known.is_same_login(login)) {
            Some(index) => all[..=index].rotate_right(1),
            None => {
                all.truncate(LOGINS_WITH_STREAMS_MAX - 1);
                all.insert(0, (login.clone(), Arc::default()));
            }
        }
        if !all[0].0.has_same_token(login) {
            all[0] = (login.clone(), Arc::default());
        }
        Arc::clone(&all[0].1)
    }

    /// Whether nobody has awaited this connection attempt for a long time. An attempt progresses
    /// only while polled, but its timeout and the node's login timeout keep running, so reusing it
    /// would fail the next call.
    fn is_abandoned(&self, connect_timeout: Duration) -> bool {
        self.connecting.peek().is_none()
            && self.connecting.strong_count() == Some(1)
            && self.begun_at.elapsed() > connect_timeout / 2
    }
}

/// The streams that the one-shot calls of a connection share.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    pub(crate) reads: ReadStream,
    pub(crate) appends: AppendStream,
    pub(crate) commands: CommandStream,
}

/// A connection to a node.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    pub(crate) streams: Arc<Streams>,
    /// Large reads on one stream delay each other, so a server's users don't share one.
    pub(crate) has_read_stream: bool,
    /// Set if the client runs in that node's process.
    pub(crate) local: Option<Arc<dyn LocalNode>>,
    /// The node's id, set once the node is known to belong to this cluster.
    pub(crate) node: Arc<OnceCell<u64>>,
    /// The connection goes to an alias instead of the requested address.
    pub(crate) is_alias: bool,
    login: CallMetadata,
    socket: Arc<SocketState>,
    number: u64,
}

impl Connection {
    /// Converts the status of a failed call. HTTP/2 may report only that the connection is gone, so
    /// the TLS error that closed the socket replaces that message.
    pub(crate) fn error_of(&self, address: &str, status: &Status) -> CallError {
        let mut error = CallError::of_status(address, status);
        error.retriable |= self.has_outdated_token(&error);
        match self.socket.cause() {
            Some(cause) if error.is_about_the_connection() => {
                CallError { message: format!("{address}: {cause}"), ..error }
            }
            _ => error,
        }
    }

    /// Whether `error` refuses this connection's token, and a new call would have another.
    pub(crate) fn has_outdated_token(&self, error: &CallError) -> bool {
        error.is(ErrorCode::Unauthenticated) && self.login.on_refused()
    }
}

impl Connections {
    pub(crate) fn new(
        config: &ClientConfig,
        options: &ConnectOptions,
    ) -> Result<Connections, ConnectError> {
        Ok(Connections {
            connect_timeout: config.connect_timeout,
            keep_alive: config.keep_alive,
            connector: options.connector(config)?,
            is_plain: options.is_plain(config),
            call_metadata: options.call_metadata()?,
            clock: options.order_clock.clone().unwrap_or_else(|| Arc::new(SeenToken::default())),
            breaker: options.breaker,
            has_read_stream: true,
            local: None,
            circuits: Arc::default(),
            open: Arc::default(),
            connection_closed: Arc::default(),
        })
    }

    pub(crate) fn with_login(
        &self,
        options: &ConnectOptions,
        local: Option<Arc<dyn LocalNode>>,
    ) -> Result<Connections, ConnectError> {
        options.check_encrypted(self.is_plain)?;
        let call_metadata = options.call_metadata()?;
        Ok(Connections { call_metadata, has_read_stream: false, local, ..self.clone() })
    }

    pub(crate) fn circuits(&self) -> MutexGuard<'_, Circuits> {
        self.circuits.lock().expect("no panic while the lock is held")
    }

    /// The connection to `address`, opened if there is none.
    ///
    /// # Errors
    /// If the node is unreachable, or there is no token. Nothing was sent, so a retry is safe.
    pub(crate) async fn get(&self, address: &str) -> Result<Connection, CallError> {
        let alias = self.open().aliases.get(address).cloned();
        let address = alias.as_deref().unwrap_or(address);
        let is_alias = alias.is_some();
        if self.circuits().is_open(self.breaker, address) {
            let why = "it has not answered several times, so the circuit breaker is open";
            return Err(CallError::unreachable(address, why));
        }
        let login = self.call_metadata.current().await?;
        let slot = self.slot(address);
        let streams = slot.streams_of(&login);
        match slot.connecting.await {
            Ok(channel) => Ok(Connection {
                channel: InterceptedService::new(
                    WithToken { channel, clock: self.clock.clone() },
                    login.clone(),
                ),
                login,
                streams,
                has_read_stream: self.has_read_stream,
                local: self.local.clone().filter(|node| node.address() == address),
                node: slot.node,
                is_alias,
                socket: slot.ended,
                number: slot.number,
            }),
            Err(error) => {
                let is_late = slot.begun_at.elapsed() >= self.connect_timeout;
                if self.discard_slot(address, slot.number) && is_late {
                    self.circuits().timed_out(address);
                }
                Err(error)
            }
        }
    }

    /// Discards a connection on which a call failed, so that the next call opens a new one.
    pub(crate) fn discard(&self, address: &str, connection: &Connection) {
        let alias = self.open().aliases.get(address).cloned();
        self.discard_slot(alias.as_deref().unwrap_or(address), connection.number);
    }

    /// Redirects connections for `address` to `alias`. `None` removes the alias.
    pub(crate) fn set_alias(&self, address: &str, alias: Option<String>) {
        let aliases = &mut self.open().aliases;
        aliases.remove(address);
        aliases.extend(alias.map(|alias| (address.to_owned(), alias)));
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().expect("no panic while the lock is held")
    }

    fn slot(&self, address: &str) -> Slot {
        let mut open = self.open();
        if let Some(slot) = open.by_address.get(address)
            && !slot.ended.is_ended()
            && !slot.is_abandoned(self.connect_timeout)
        {
            return slot.clone();
        }
        let ended = Arc::new(SocketState::new(Arc::clone(&self.connection_closed)));
        let once = OneShotConnector::new(self.connector.clone(), Arc::clone(&ended));
        let connecting = connect(address.to_owned(), once, self.connect_timeout, self.keep_alive);
        open.slots += 1;
        let slot = Slot {
            begun_at: Instant::now(),
            number: open.slots,
            connecting: connecting.boxed().shared(),
            ended,
            streams: Arc::default(),
            node: Arc::default(),
        };
        open.by_address.insert(address.to_owned(), slot.clone());
        slot
    }

    /// Returns whether the slot was still present.
    fn discard_slot(&self, address: &str, number: u64) -> bool {
        let mut open = self.open();
        open.by_address.get(address).is_some_and(|slot| slot.number == number)
            && open.by_address.remove(address).is_some()
    }
}

async fn connect(
    address: String,
    mut once: OneShotConnector,
    connect_timeout: Duration,
    keep_alive: Duration,
) -> Result<Transport, CallError> {
    let uri =
        uri_of(&address).map_err(|error| CallError::unreachable(&address, &error.to_string()))?;
    let endpoint = Endpoint::from(uri)
        .connect_timeout(connect_timeout)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_keep_alive_interval(keep_alive)
        .keep_alive_timeout(keep_alive)
        .keep_alive_while_idle(false);
    let open = tower::service_fn(move |uri| once.connect(uri));
    let connecting = endpoint.connect_with_connector(open);
    // The endpoint's own limit does not cover the handshake after the socket is open.
    match tokio::time::timeout(connect_timeout, connecting).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(CallError::unreachable(&address, &innermost(&error))),
        Err(_) => {
            let reason = format!("no connection within {connect_timeout:?}");
            Err(CallError::unreachable(&address, &reason))
        }
    }
}

fn innermost(error: &tonic::transport::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::{sleep, timeout};

    use super::*;

    const ADDRESS: &str = "node:9400";

    /// Returns connections to a node that never responds, and a counter of the opened sockets.
    fn to_a_silent_node() -> (Connections, Arc<AtomicUsize>) {
        let opened = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&opened);
        let connector = Connector::new(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<std::io::Result<tokio::io::DuplexStream>>()
        });
        let connections = Connections::new(&ClientConfig::default(), &ConnectOptions::default());
        (Connections { connector, ..connections.unwrap() }, opened)
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_does_not_fail_for_an_attempt_that_was_abandoned_long_ago() {
        let (connections, opened) = to_a_silent_node();
        let limit = connections.connect_timeout;
        assert!(timeout(limit / 10, connections.get(ADDRESS)).await.is_err());
        sleep(limit * 10).await;

        let begun_at = Instant::now();
        connections.get(ADDRESS).await.unwrap_err();

        assert_eq!((opened.load(Ordering::Relaxed), begun_at.elapsed()), (2, limit));
    }

    #[tokio::test]
    async fn a_lost_connection_is_reported_with_the_tls_error_that_closed_it() {
        let socket = Arc::new(SocketState::new(Arc::default()));
        let channel = Endpoint::from_static("http://node:9400").connect_lazy();
        let channel = WithToken { channel, clock: Arc::new(SeenToken::default()) };
        let call_metadata = ConnectOptions::default().call_metadata().unwrap();
        let connection = Connection {
            channel: InterceptedService::new(channel, call_metadata.clone()),
            login: call_metadata,
            streams: Arc::default(),
            has_read_stream: false,
            local: None,
            node: Arc::default(),
            is_alias: false,
            socket: Arc::clone(&socket),
            number: 1,
        };
        let message = || connection.error_of(ADDRESS, &Status::cancelled("not ready")).message;
        assert!(message().contains("not ready"), "{}", message());

        let alert = std::io::Error::new(std::io::ErrorKind::InvalidData, "certificate refused");
        drop(socket.note::<()>(std::task::Poll::Ready(Err(alert))));

        assert_eq!(message(), "node:9400: certificate refused");
    }

    #[tokio::test(start_paused = true)]
    async fn calls_share_an_attempt_that_is_young_or_waited_for() {
        let (connections, opened) = to_a_silent_node();
        let limit = connections.connect_timeout;
        assert!(timeout(limit / 10, connections.get(ADDRESS)).await.is_err());
        let late = sleep(limit * 8 / 10).then(|()| connections.get(ADDRESS));

        let (first, late) = tokio::join!(connections.get(ADDRESS), late);

        assert!(first.is_err() && late.is_err());
        assert_eq!(opened.load(Ordering::Relaxed), 1);
    }
}
