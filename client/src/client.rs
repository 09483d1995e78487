//! The [`Client`] handle, and the state that its producers, consumers and other APIs share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::admin::Admin;
use crate::atomic::IdleProducers;
use crate::calls::CallPolicy;
use crate::command_stream::LocalNode;
use crate::config::{Backoff, ClientConfig, Clock};
use crate::connections::Connections;
use crate::consumer::{Consumer, ConsumerConfig};
use crate::copies::SeenErasures;
use crate::discovery::PARTITIONS_KNOWN_FOR;
use crate::error::{CallError, ConnectError};
use crate::events::LeftOutListener;
use crate::group::{GroupConfig, GroupConsumer};
use crate::groups::Groups;
use crate::near::NearReplicas;
use crate::options::ConnectOptions;
use crate::producer::{Producer, ProducerConfig};
use crate::refresher::refresh_periodically;
use crate::routing::Routing;

/// A connection to a cluster: appends, reads, and creates producers and consumers.
///
/// Cloning is cheap; clones share connections and cached cluster metadata.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    /// Aborts the background refresh when the last clone is dropped.
    _refresher: Arc<Refresher>,
}

#[derive(Debug)]
struct Refresher(AbortHandle);

impl Drop for Refresher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: ClientConfig,
    pub(crate) clock: Clock,
    pub(crate) near: Option<Arc<NearReplicas>>,
    pub(crate) connections: Connections,
    /// Bytes that a producer may buffer under its quota, as last reported by a node; 0: no quota.
    window_bytes: AtomicU64,
    pub(crate) left_out: LeftOutListener,
    routing: Arc<Mutex<Routing>>,
    rng: Mutex<fastrand::Rng>,
    pub(crate) idle_producers: Arc<IdleProducers>,
    pub(crate) seen_erasures: Arc<SeenErasures>,
    /// Held during a topic metadata refresh, so that all calls that lost the same leader share one
    /// request.
    pub(crate) refreshing: Arc<tokio::sync::Mutex<()>>,
}

impl Client {
    /// Connects to the first of `config.nodes` that responds, and discovers the other nodes. The
    /// client keeps their addresses up to date, so it continues to work when they move.
    ///
    /// Also works with nodes that have not formed a cluster yet, so that
    /// [`Admin::init_cluster`](crate::Admin::init_cluster) can be called.
    ///
    /// # Errors
    /// [`ConnectError::Unreachable`] if no node responds; [`ConnectError::InvalidConfig`] before
    /// any connection is opened.
    pub async fn connect(config: ClientConfig) -> Result<Client, ConnectError> {
        Client::connect_with(config, ConnectOptions::default()).await
    }

    /// Like [`Client::connect`], with TLS and authentication.
    ///
    /// # Errors
    /// As [`Client::connect`]. A rejected login appears as `UNAUTHENTICATED` among the reasons of
    /// `Unreachable`.
    pub async fn connect_with(
        config: ClientConfig,
        options: ConnectOptions,
    ) -> Result<Client, ConnectError> {
        config.validate()?;
        let mut rng = config.seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed);
        let turn = rng.usize(..config.nodes.len());
        let shared = Shared {
            clock: config.clock.clone().unwrap_or_else(Clock::system),
            near: options.rack.clone().map(|rack| Arc::new(NearReplicas::new(rack))),
            connections: Connections::new(&config, &options)?,
            window_bytes: AtomicU64::new(0),
            left_out: LeftOutListener::default(),
            routing: Arc::new(Mutex::new(Routing::new(config.nodes.clone(), turn))),
            rng: Mutex::new(rng),
            refreshing: Arc::default(),
            idle_producers: Arc::default(),
            seen_erasures: Arc::default(),
            config,
        };
        let nodes = shared.routing().nodes_round_robin(Instant::now());
        shared
            .learn_cluster_from(nodes)
            .await
            .map_err(|tried| ConnectError::Unreachable { tried })?;
        let shared = Arc::new(shared);
        let connection_closed = Arc::clone(&shared.connections.connection_closed);
        let refresher =
            tokio::spawn(refresh_periodically(Arc::downgrade(&shared), connection_closed))
                .abort_handle();
        Ok(Client { shared, _refresher: Arc::new(Refresher(refresher)) })
    }

    /// Returns a client with the password or token and the client id of `login`, for a server that
    /// acts for many users. It shares this client's connections and cached metadata, so it is cheap
    /// to create. Keep this client: it refreshes the list of nodes for both.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`] without TLS, or if `login` has a certificate.
    pub fn with_login(&self, login: &ConnectOptions) -> Result<Client, ConnectError> {
        self.with_login_in(None, login)
    }

    /// Like [`Client::with_login`], for a client in the process of a node. No stable API.
    #[doc(hidden)]
    pub fn with_login_in(
        &self,
        node: Option<Arc<dyn LocalNode>>,
        login: &ConnectOptions,
    ) -> Result<Client, ConnectError> {
        let own = &self.shared;
        let shared = Shared {
            config: own.config.clone(),
            clock: own.clock.clone(),
            near: own.near.clone(),
            connections: own.connections.with_login(login, node)?,
            window_bytes: AtomicU64::new(0),
            left_out: LeftOutListener::default(),
            routing: Arc::clone(&own.routing),
            rng: Mutex::new(own.fork_rng()),
            refreshing: Arc::clone(&own.refreshing),
            idle_producers: Arc::clone(&own.idle_producers),
            seen_erasures: Arc::clone(&own.seen_erasures),
        };
        Ok(Client { shared: Arc::new(shared), ..self.clone() })
    }

    /// Creates a producer, which batches records, keeps their order and writes each once.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`].
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer, ConnectError> {
        Producer::start(self.clone(), config)
    }

    /// Creates a consumer with manually assigned partitions.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`].
    pub fn consumer(&self, config: ConsumerConfig) -> Result<Consumer, ConnectError> {
        Consumer::start(self.clone(), config)
    }

    /// Creates a consumer that shares topics with the other members of a group. It joins the group
    /// in the background.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`].
    pub fn group_consumer(&self, config: GroupConfig) -> Result<GroupConsumer, ConnectError> {
        GroupConsumer::start(self.clone(), config, None)
    }

    /// Returns the API for consumer groups and their offsets.
    #[must_use]
    pub fn groups(&self) -> Groups {
        Groups::new(self.clone())
    }

    /// Returns the API for managing topics, partitions and nodes.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }

    /// Returns the topic's partition count, which is cached for 30 s.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or a failure to reach the cluster.
    pub async fn partition_count(&self, topic: &str) -> Result<u32, CallError> {
        let shared = &self.shared;
        let now = Instant::now();
        let learned_at = shared.routing().learned_at(topic);
        if learned_at.is_some_and(|at| at + PARTITIONS_KNOWN_FOR <= now) {
            // If the refresh fails, use the cached count.
            let _ = shared.refresh_topic(topic, now, shared.deadline()).await;
        }
        Ok(shared.topic_metadata(topic, shared.deadline()).await?.partition_count)
    }

    /// Returns the configuration that the client was created with.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.shared.config
    }
}

impl Shared {
    pub(crate) fn learn_window(&self, bytes: Option<u64>) {
        self.window_bytes.store(bytes.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns how many bytes of the producer's buffer a record is charged. Under a quota that is
    /// more than its size, so that `send` blocks instead of records expiring in a full buffer.
    pub(crate) fn charged_bytes(&self, bytes: usize, buffer_bytes: usize) -> usize {
        let window = usize::try_from(self.window_bytes.load(Ordering::Relaxed)).unwrap_or(0);
        let times = buffer_bytes.checked_div(window).unwrap_or(1);
        bytes.saturating_mul(times).min(buffer_bytes).max(bytes)
    }

    pub(crate) fn routing(&self) -> std::sync::MutexGuard<'_, Routing> {
        self.routing.lock().expect("no panic while the lock is held")
    }

    /// Returns an independent random generator for a component of the client.
    pub(crate) fn fork_rng(&self) -> fastrand::Rng {
        self.rng.lock().expect("no panic while the lock is held").fork()
    }

    pub(crate) fn backoff(&self) -> Backoff {
        self.config.backoff
    }

    /// The deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.config.retry_timeout
    }

    /// The default policy for a call that starts now.
    pub(crate) fn call_policy(&self, idempotent: bool) -> CallPolicy {
        CallPolicy {
            idempotent,
            request_timeout: self.config.request_timeout,
            deadline: self.deadline(),
            may_wait: Duration::ZERO,
            once: false,
        }
    }

    /// The timeout sent to the node. It is slightly shorter than the client's own, so that the
    /// node's error arrives before the client gives up.
    pub(crate) fn request_timeout_ms(&self) -> u32 {
        millis_u32(self.config.request_timeout.mul_f64(0.9)).max(1)
    }

    pub(crate) fn rng(&self) -> std::sync::MutexGuard<'_, fastrand::Rng> {
        self.rng.lock().expect("no panic while the lock is held")
    }
}

/// Converts to whole milliseconds, saturating at `u32::MAX`.
pub(crate) fn millis_u32(wait: Duration) -> u32 {
    u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)
}
