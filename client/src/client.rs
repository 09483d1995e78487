//! The client: what all its parts share, and the doors to them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::admin::Admin;
use crate::calls::Patience;
use crate::config::{Backoff, ClientConfig, Clock};
use crate::connections::Connections;
use crate::consumer::{Consumer, ConsumerConfig};
use crate::discovery::PARTITIONS_KNOWN_FOR;
use crate::error::{CallError, ConnectError};
use crate::group::{GroupConfig, GroupConsumer};
use crate::groups::Groups;
use crate::lookout::look_out;
use crate::options::ConnectOptions;
use crate::producer::{Producer, ProducerConfig};
use crate::routing::Routing;

/// A connection to a cluster: appends, reads, and makes producers and consumers.
///
/// Cheap to clone; clones share connections and what is known of the cluster.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    /// Ends with the last clone.
    _lookout: Arc<Lookout>,
}

#[derive(Debug)]
struct Lookout(AbortHandle);

impl Drop for Lookout {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: ClientConfig,
    pub(crate) clock: Clock,
    pub(crate) connections: Connections,
    /// Bytes that a producer may hold under its quota, as a node said last; 0: it has none.
    window_bytes: AtomicU64,
    routing: Mutex<Routing>,
    rng: Mutex<fastrand::Rng>,
    /// Held while a node is asked about topics, so that a thousand calls that lost one leader ask
    /// once and not a thousand times.
    pub(crate) refreshing: tokio::sync::Mutex<()>,
}

impl Client {
    /// Connects to the first of `config.nodes` that answers, and learns of the other nodes. While
    /// the client lives it learns where they are, and goes on when they move.
    ///
    /// Works with nodes that have not formed a cluster yet, so that
    /// [`Admin::init_cluster`](crate::Admin::init_cluster) can be called.
    ///
    /// # Errors
    /// [`ConnectError::Unreachable`] if none answers, [`ConnectError::InvalidConfig`] before
    /// anything is opened.
    pub async fn connect(config: ClientConfig) -> Result<Client, ConnectError> {
        Client::connect_with(config, ConnectOptions::default()).await
    }

    /// As [`Client::connect`], with TLS and a login.
    ///
    /// # Errors
    /// The same. A login that is refused is `UNAUTHENTICATED` in the reasons of `Unreachable`.
    pub async fn connect_with(
        config: ClientConfig,
        options: ConnectOptions,
    ) -> Result<Client, ConnectError> {
        config.validate()?;
        let mut rng = config.seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed);
        let turn = rng.usize(..config.nodes.len());
        let shared = Shared {
            clock: config.clock.clone().unwrap_or_else(Clock::system),
            connections: Connections::new(&config, &options)?,
            window_bytes: AtomicU64::new(0),
            routing: Mutex::new(Routing::new(config.nodes.clone(), turn)),
            rng: Mutex::new(rng),
            refreshing: tokio::sync::Mutex::new(()),
            config,
        };
        let nodes = shared.routing().nodes_in_turn(Instant::now());
        shared
            .learn_cluster_from(nodes)
            .await
            .map_err(|tried| ConnectError::Unreachable { tried })?;
        let shared = Arc::new(shared);
        let trouble = Arc::clone(&shared.connections.trouble);
        let lookout = tokio::spawn(look_out(Arc::downgrade(&shared), trouble)).abort_handle();
        Ok(Client { shared, _lookout: Arc::new(Lookout(lookout)) })
    }

    /// A producer: many records, batched, in order, each written once.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`].
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer, ConnectError> {
        Producer::start(self.clone(), config)
    }

    /// A consumer, to which partitions can be assigned.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`].
    pub fn consumer(&self, config: ConsumerConfig) -> Result<Consumer, ConnectError> {
        Consumer::start(self.clone(), config)
    }

    /// A consumer that shares topics with the other members of a group. It joins by itself.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`].
    pub fn group_consumer(&self, config: GroupConfig) -> Result<GroupConsumer, ConnectError> {
        GroupConsumer::start(self.clone(), config, None)
    }

    /// Group offsets.
    #[must_use]
    pub fn groups(&self) -> Groups {
        Groups::new(self.clone())
    }

    /// Topics, partitions, nodes.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }

    /// How many partitions the topic has, or had within the last half minute.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or what prevents asking.
    pub async fn partition_count(&self, topic: &str) -> Result<u32, CallError> {
        let (shared, now) = (&self.shared, Instant::now());
        let learned_at = shared.routing().learned_at(topic);
        if learned_at.is_some_and(|at| at + PARTITIONS_KNOWN_FOR <= now) {
            // Where nobody can tell, what is known is the best there is.
            let _ = shared.refresh_topic(topic, now, shared.deadline()).await;
        }
        Ok(shared.shape(topic, shared.deadline()).await?.partition_count)
    }

    /// The configuration as given.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.shared.config
    }
}

impl Shared {
    pub(crate) fn learn_window(&self, bytes: Option<u64>) {
        self.window_bytes.store(bytes.unwrap_or(0), Ordering::Relaxed);
    }

    /// How much of a producer's buffer a record takes. Under a quota it takes more than its size,
    /// so that `send` waits, and no record expires in a full buffer.
    pub(crate) fn room_for(&self, bytes: usize, buffer_bytes: usize) -> usize {
        let window = usize::try_from(self.window_bytes.load(Ordering::Relaxed)).unwrap_or(0);
        let times = buffer_bytes.checked_div(window).unwrap_or(1);
        bytes.saturating_mul(times).min(buffer_bytes).max(bytes)
    }

    pub(crate) fn routing(&self) -> std::sync::MutexGuard<'_, Routing> {
        self.routing.lock().expect("no panic while the lock is held")
    }

    /// A generator of its own for a part of the client.
    pub(crate) fn fork_rng(&self) -> fastrand::Rng {
        self.rng.lock().expect("no panic while the lock is held").fork()
    }

    pub(crate) fn backoff(&self) -> Backoff {
        self.config.backoff
    }

    /// When a call that begins now gives up.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.config.retry_timeout
    }

    /// The limits of an ordinary call that begins now.
    pub(crate) fn patience(&self, repeatable: bool) -> Patience {
        Patience {
            repeatable,
            request_timeout: self.config.request_timeout,
            deadline: self.deadline(),
            may_wait: Duration::ZERO,
            once: false,
        }
    }

    /// What a node is told of our patience: it answers a little earlier than we give up, so that
    /// we hear from it what happened.
    pub(crate) fn request_timeout_ms(&self) -> u32 {
        millis_u32(self.config.request_timeout.mul_f64(0.9)).max(1)
    }

    pub(crate) fn rng(&self) -> std::sync::MutexGuard<'_, fastrand::Rng> {
        self.rng.lock().expect("no panic while the lock is held")
    }
}

/// Whole milliseconds; what is beyond the field's range counts as its greatest value.
pub(crate) fn millis_u32(wait: Duration) -> u32 {
    u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)
}
