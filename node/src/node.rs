//! Starts and stops one node: opens the store, checks its identity, binds the listeners, and then
//! resumes or joins the cluster.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use node_core::cause::Cause;
use node_core::ids::{NodeLabel, NodeUuid};
use node_core::metadata::MetadataState;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use node_gateway::Gateway;
use node_liveness::Departure;
use node_raft::peer::Peers;
use node_replica::bootstrap::{BootstrapError, ClusterBootstrap};
use node_replica::cluster_node::NodeContext;
use node_runtime::config::{ListenerConfig, Logins, NodeConfig};
use node_runtime::env::{Disk, Env, Listener};
use node_runtime::http::Readiness;
use node_runtime::limits;
use node_runtime::metrics::Metrics;
use node_runtime::order_clock::OrderClock;
use node_runtime::run_queue::RunQueue;
use node_service::RequestContext;
use node_service::acceptor::{Acceptor, PeerNetwork, Port, Protocol, RejectionCallback};
use node_service::access::background;
use node_storage::identity::{ExpectedIdentity, IdentityError, NodeIdentity};
use node_storage::log_writer::{LogWriter, SyncDelay};
use node_storage::rocks::{RocksEngine, RocksOptions};
use node_storage::segments::{Directory, SegmentEngine, SegmentOptions};
use node_storage::{Engine, StorageError};

const REMOVED: &str = "this node was removed from the cluster; its data directory can be deleted, \
    and with an empty one it can join again";

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store could not be opened.
    #[error("the data directory can't be used: {0}")]
    Storage(#[from] StorageError),
    /// The data directory belongs to another node or cluster.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A listener could not be bound.
    #[error("can't listen on {address}: {source}; is another process using the port?")]
    Listen {
        /// The configured listen address.
        address: String,
        source: io::Error,
    },
    /// The Raft groups stored on this disk could not be resumed.
    #[error("can't take up the cluster's work: {0}")]
    Resume(#[source] Box<BootstrapError>),
    /// The TLS certificates can't be used.
    #[error("can't use TLS: {0}")]
    Tls(#[source] Cause),
}

/// A running node.
pub struct Node {
    ctx: Arc<RequestContext>,
    bootstrap: Arc<ClusterBootstrap>,
    writer: LogWriter,
    /// Has no strong references once the store is closed, which happens when the last task ends.
    store: Weak<()>,
    /// Set to the reason when the node must exit. Disk failures are reported by `writer` instead.
    fatal: watch::Sender<Option<String>>,
    stop: CancellationToken,
    readiness: watch::Sender<Readiness>,
}

impl Node {
    /// Starts a node. Its listeners accept connections when this returns, and it takes part in a
    /// cluster as soon as it belongs to one.
    ///
    /// # Errors
    /// See [`StartError`]. No task keeps running after an error.
    pub async fn start(
        config: NodeConfig,
        env: Env,
        metrics: Metrics,
        readiness: watch::Sender<Readiness>,
    ) -> Result<Self, StartError> {
        let acceptor = Acceptor::open(&config, env.network.clone()).map_err(StartError::Tls)?;
        let OpenStore { engine, writer, store } = open_disk(&config, &env)?;
        let identity = NodeIdentity::open(
            &*engine,
            ExpectedIdentity {
                label: NodeLabel(config.node_id),
                cluster: None,
                uuid_if_new: NodeUuid(node_runtime::env::random_uuid()),
                levels: config.release.levels,
            },
        )?;
        let grpc = listen(&env, config.grpc_listeners()).await?;
        let kafka = listen(&env, config.kafka_listeners()).await?;
        let api = match config.api_listen {
            Some(address) => Some(listen_on(&env, address).await?),
            None => None,
        };
        let stop = CancellationToken::new();
        let run_queue = RunQueue::new(env.clock.simulated_poll());
        share_thread(&writer, run_queue.clone(), stop.clone());
        let peers = Peers::new(Arc::new(PeerNetwork(acceptor.clone())), run_queue)
            .with_clock(OrderClock::open(&*engine, writer.clone(), env.clock.now_ms()));
        let node_ctx = NodeContext {
            me: identity.node,
            label: identity.label,
            clock: env.clock.clone(),
            engine,
            writer: writer.clone(),
            peers: Arc::new(peers),
            metrics: Arc::new(metrics),
            stop: stop.clone(),
            config: Arc::new(config),
        };
        tracing::info!(node = %node_ctx.me, label = %node_ctx.label, "the store is open");
        let bootstrap = ClusterBootstrap::new(node_ctx.clone(), identity, readiness.clone());
        let ctx =
            Arc::new(RequestContext::new(node_ctx, bootstrap.clone(), acceptor, &env.network));
        serve(&ctx, &env, grpc, kafka, api);
        let fatal = watch::Sender::new(None);
        let node = Self {
            ctx,
            bootstrap: bootstrap.clone(),
            writer,
            store,
            fatal,
            stop: stop.clone(),
            readiness,
        };
        node.readiness.send_replace(Readiness::NotReady(bootstrap.waits_for(None).into()));
        if let Err(failure) = bootstrap.resume().await {
            node.close().await;
            return Err(StartError::Resume(Box::new(failure)));
        }
        let announcer = bootstrap.clone();
        spawn_until(stop.clone(), async move { announcer.announce_readiness().await });
        node.fail_when_removed();
        let levels = node_replica::levels::follow(bootstrap.clone(), node.fatal.clone());
        spawn_until(stop.clone(), levels);
        spawn_until(stop, join(bootstrap, node.fatal.clone()));
        Ok(node)
    }

    /// The node's cluster bootstrap, through which the integration tests reach its replicas.
    #[doc(hidden)]
    pub fn bootstrap(&self) -> &Arc<ClusterBootstrap> {
        &self.bootstrap
    }

    /// Bytes in the log writer's queue, for the integration tests.
    #[doc(hidden)]
    pub fn writer_queue_bytes(&self) -> usize {
        self.writer.stats().queue_bytes
    }

    /// The state of each open replica. The simulator compares it with the contents of the disks.
    pub fn probe(&self) -> Vec<node_replica::probe::LiveReplica> {
        self.bootstrap.cluster_node().map(|node| node.probe()).unwrap_or_default()
    }

    /// The cluster metadata as applied on this node, or `None` while it belongs to no cluster. The
    /// simulator compares it between nodes.
    pub fn metadata(&self) -> Option<Arc<MetadataState>> {
        self.bootstrap.cluster_node().map(|node| node.metadata())
    }

    /// Spawns a task that fails the node once it is removed from the cluster or replaced by another
    /// data directory, because the other nodes no longer know it.
    fn fail_when_removed(&self) {
        let mut cluster_node = self.bootstrap.watch();
        let fatal = self.fatal.clone();
        spawn_until(self.stop.clone(), async move {
            let Ok(cluster_node) =
                cluster_node.wait_for(Option::is_some).await.map(|current| current.clone())
            else {
                return;
            };
            let Some(cluster_node) = cluster_node else { return };
            if cluster_node.liveness().departure().await == Departure::Replaced {
                let reason = format!(
                    "this data directory was replaced: another one has joined as node {} while \
                     it was away. Start the node with that directory, or with an empty one and \
                     --join; keep this one until `quipu cluster health` says healthy",
                    cluster_node.label()
                );
                fatal.send_replace(Some(reason));
                return;
            }
            // A node of an earlier release reports the removal while the Raft groups still need
            // this node's vote, so keep voting for a while.
            tokio::time::sleep(limits::REMOVED_EXIT_DELAY).await;
            fatal.send_replace(Some(REMOVED.to_owned()));
        });
    }

    /// Whether another node has reported that this node was removed from the cluster. Tells a
    /// removal from other reasons for which [`Node::failed`] resolves.
    pub fn was_removed(&self) -> bool {
        self.bootstrap.cluster_node().is_some_and(|node| node.liveness().is_removed())
            || self.fatal.borrow().as_deref() == Some(REMOVED)
    }

    /// Resolves with the reason when the node can't continue: for example a disk write or sync
    /// failed, the node was removed, or the nodes in `--join` belong to another cluster. The
    /// process should then exit; a failed disk operation is never retried.
    pub async fn failed(&self) -> String {
        let mut fatal = self.fatal.subscribe();
        tokio::select! {
            biased;
            failure = self.writer.failed() => failure.to_string(),
            Ok(reason) = fatal.wait_for(Option::is_some) => reason.clone().unwrap_or_default(),
        }
    }

    /// Transfers this node's leaderships, then stops it. The transfer takes at most about half of
    /// [`limits::STOP_WITHIN`].
    pub async fn stop(&self) {
        self.readiness.send_replace(Readiness::NotReady("it is stopping".into()));
        if let Some(cluster_node) = self.bootstrap.cluster_node() {
            background::finish(&self.ctx).await;
            let deadline = Instant::now() + limits::STOP_WITHIN / 2;
            cluster_node.hand_over(deadline).await;
            if cluster_node.metrics().kafka_connections.get() > 0
                && cluster_node.metadata().members().nth(1).is_some()
            {
                tokio::time::sleep_until(deadline.min(Instant::now() + limits::STOP_LINGER)).await;
                cluster_node.hand_over(deadline).await;
            }
        }
        self.shut_down().await;
    }

    /// Cancels all tasks, closes all replicas and flushes the log writer's queue. Idempotent.
    async fn shut_down(&self) {
        self.stop.cancel();
        if let Some(cluster_node) = self.bootstrap.cluster_node() {
            cluster_node.close().await;
        }
        self.writer.clone().close().await;
    }

    /// Shuts down whatever still runs, drops the node and waits briefly for the store to close.
    ///
    /// Returns whether the store is closed. If it is not, the process must exit without running
    /// static destructors, because RocksDB's background threads still use those statics.
    pub async fn close(self) -> bool {
        // The shutdown may never finish if the disk hangs.
        drop(tokio::time::timeout(limits::STOP_WITHIN / 2, self.shut_down()).await);
        let store = self.store.clone();
        drop(self);
        for _ in 0..limits::STORE_CLOSE_POLLS {
            if store.strong_count() == 0 {
                return true;
            }
            tokio::time::sleep(limits::STORE_CLOSE_POLL).await;
        }
        tracing::debug!("the store is still in use");
        false
    }
}

/// Lets the log writer's thread run the tasks that a sync wakes, until the node stops.
fn share_thread(writer: &LogWriter, run_queue: Arc<RunQueue>, stop: CancellationToken) {
    writer.share_thread(Box::new(move |complete| {
        if stop.is_cancelled() { complete() } else { run_queue.run_woken(complete) }
    }));
}

fn serve(
    ctx: &Arc<RequestContext>,
    env: &Env,
    grpc: Vec<Listener>,
    kafka: Vec<Listener>,
    api: Option<Listener>,
) {
    let stop = ctx.node_ctx.stop.clone();
    let audit_ctx = ctx.clone();
    let refused: RejectionCallback = Arc::new(move |connection, reason| {
        audit_ctx.record_rejected_connection(connection, reason)
    });
    let guard = |protocol, logins: &[Logins], index: usize, listener| {
        let is_for_nodes = index == 0 && matches!(protocol, Protocol::Grpc);
        let port =
            Port { protocol, logins: logins.get(index).copied().unwrap_or_default(), is_for_nodes };
        ctx.acceptor.guard(listener, port, refused.clone())
    };
    let guard_all = |protocol, logins: &[Logins], listeners: Vec<Listener>| {
        Vec::from_iter((0..).zip(listeners).map(|(index, it)| guard(protocol, logins, index, it)))
    };
    let logins = &ctx.node_ctx.config.security.logins;
    if !kafka.is_empty() {
        node_kafka::serve(guard_all(Protocol::Other, &logins.kafka, kafka), ctx.clone());
    }
    let mut grpc = guard_all(Protocol::Grpc, &logins.grpc, grpc);
    let gateway = Gateway::new(ctx, env.network.clone(), &mut grpc[0], node_grpc::serve_command);
    for (index, listener) in grpc.into_iter().enumerate() {
        node_grpc::serve(listener, ctx.on_listener(index), gateway.clone(), stop.clone());
    }
    if let Some(listener) = api {
        node_http::serve(guard(Protocol::Other, &[logins.api], 0, listener), ctx.clone(), gateway);
    }
    spawn_until(stop, Box::pin(background::run(ctx.clone())));
}

async fn listen(env: &Env, configs: Vec<ListenerConfig>) -> Result<Vec<Listener>, StartError> {
    let mut listeners = Vec::new();
    for config in configs {
        listeners.push(listen_on(env, config.listen).await?);
    }
    Ok(listeners)
}

async fn listen_on(env: &Env, address: SocketAddr) -> Result<Listener, StartError> {
    let address = address.to_string();
    let listener = env.network.listen(address.clone()).await;
    listener.map_err(|source| StartError::Listen { address, source })
}

fn spawn_until(stop: CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
    node_runtime::env::spawn(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = task => {}
        }
    });
}

async fn join(bootstrap: Arc<ClusterBootstrap>, fatal: watch::Sender<Option<String>>) {
    let reason = match bootstrap.join().await {
        Ok(()) => return,
        Err(BootstrapError::WasRemoved) => REMOVED.to_owned(),
        Err(failure) => {
            tracing::error!(%failure, "this node could not join");
            failure.to_string()
        }
    };
    fatal.send_replace(Some(reason));
}

/// An open storage engine with its log writer.
struct OpenStore {
    engine: Arc<dyn Engine>,
    writer: LogWriter,
    /// Has strong references until the store is closed.
    store: Weak<()>,
}

fn open_disk(config: &NodeConfig, env: &Env) -> Result<OpenStore, StorageError> {
    match &env.disk {
        Disk::Directory(path) => {
            let rows = RocksEngine::open(path, RocksOptions::from(&config.storage))?;
            // Aim for twice the reserve, so that space is reclaimed before appends are rejected.
            let free_bytes_wanted = config.disk_reserve_bytes.saturating_mul(2);
            rows.keep_free(free_bytes_wanted);
            let store = rows.until_closed();
            let options = SegmentOptions::new(node_runtime::env::random_u64());
            let options = SegmentOptions { free_bytes_wanted, ..options };
            let files = Arc::new(Directory::of_store(path));
            let engine = Arc::new(SegmentEngine::open(Arc::new(rows), files, options)?);
            let writer = LogWriter::on_thread(engine.clone())?;
            Ok(OpenStore { engine, writer, store })
        }
        Disk::Simulated { engine, sync } => {
            let disk = engine.clone();
            let sync = *sync;
            let engine: Arc<dyn Engine> = engine.clone();
            let delay = SyncDelay::drawn(move || sync + disk.sync_delay());
            let writer = LogWriter::on_task(engine.clone(), delay);
            Ok(OpenStore { engine, writer, store: Weak::new() })
        }
        Disk::SimulatedStore { engine, sync } => {
            let sync = sync.clone();
            let writer = LogWriter::on_task(engine.clone(), SyncDelay::drawn(move || sync()));
            Ok(OpenStore { engine: engine.clone(), writer, store: Weak::new() })
        }
        Disk::Given(engine) => {
            let writer = LogWriter::on_thread(engine.clone())?;
            Ok(OpenStore { engine: engine.clone(), writer, store: Weak::new() })
        }
    }
}
