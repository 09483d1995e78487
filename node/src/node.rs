//! One node from start to stop: disk, identity, port, then the cluster it belongs to.

use std::io;
use std::sync::{Arc, Weak};

use node_core::ids::{NodeLabel, NodeUuid};
use node_core::metadata::MetadataState;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use node_grpc as edge;
use node_kafka as kafka;
use node_raft::peer::Peers;
use node_replica::bootstrap::ClusterBootstrap;
use node_replica::liveness::Departure;
use node_replica::member::NodeContext;
use node_runtime::config::{ListenerConfig, NodeConfig};
use node_runtime::env::{Disk, Env, Listener};
use node_runtime::http::Readiness;
use node_runtime::limits;
use node_runtime::metrics::Metrics;
use node_service::RequestContext;
use node_service::acceptor::{Acceptor, PeerNetwork, Protocol, Refused};
use node_service::access::upkeep;
use node_storage::identity::{ExpectedIdentity, IdentityError, NodeIdentity};
use node_storage::log_writer::{LogWriter, SyncDelay};
use node_storage::rocks::{RocksEngine, RocksOptions};
use node_storage::segments::{Directory, SegmentEngine, SegmentOptions};
use node_storage::{Engine, StorageError};

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store could not be opened.
    #[error("the data directory can't be used: {0}")]
    Storage(#[from] StorageError),
    /// The data directory is another node's or another cluster's.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The port could not be had.
    #[error("can't listen on {address}: {source}; is another process using the port?")]
    Listen {
        /// As configured.
        address: String,
        /// What the system said.
        source: io::Error,
    },
    /// The groups on this disk could not be taken up again.
    #[error("can't take up the cluster's work: {0}")]
    Resume(String),
    /// Its certificates can't be used.
    #[error("can't use TLS: {0}")]
    Tls(String),
}

/// A running node.
pub struct Node {
    ctx: Arc<RequestContext>,
    bootstrap: Arc<ClusterBootstrap>,
    writer: LogWriter,
    /// Gone when the last task of the node is.
    store: Weak<()>,
    /// Why the node can't go on, beside its disk.
    fatal: watch::Sender<Option<String>>,
    stop: CancellationToken,
    readiness: watch::Sender<Readiness>,
}

impl Node {
    /// Starts a node: it answers its port when this returns, and takes part in its cluster as
    /// soon as it belongs to one.
    ///
    /// # Errors
    /// See [`StartError`]; nothing keeps running after one.
    pub async fn start(
        config: NodeConfig,
        env: Env,
        metrics: Metrics,
        readiness: watch::Sender<Readiness>,
    ) -> Result<Self, StartError> {
        let acceptor = Acceptor::open(&config, env.network.clone()).map_err(StartError::Tls)?;
        let Opened { engine, writer, store } = open_disk(&config, &env)?;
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
        let stop = CancellationToken::new();
        let node_ctx = NodeContext {
            me: identity.node,
            label: identity.label,
            clock: env.clock.clone(),
            engine,
            writer: writer.clone(),
            peers: Arc::new(Peers::new(Arc::new(PeerNetwork(acceptor.clone())))),
            metrics: Arc::new(metrics),
            stop: stop.clone(),
            config: Arc::new(config),
        };
        tracing::info!(node = %node_ctx.me, label = %node_ctx.label, "the store is open");
        let bootstrap = ClusterBootstrap::new(node_ctx.clone(), identity, readiness.clone());
        let ctx = Arc::new(RequestContext::new(node_ctx, bootstrap.clone(), acceptor));
        serve(&ctx, grpc, kafka);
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
            return Err(StartError::Resume(failure.to_string()));
        }
        let announcing = bootstrap.clone();
        spawn_until(stop.clone(), async move { announcing.announce_readiness().await });
        node.end_when_removed();
        let levels = node_replica::levels::follow(bootstrap.clone(), node.fatal.clone());
        spawn_until(stop.clone(), levels);
        spawn_until(stop, join(bootstrap, node.fatal.clone()));
        Ok(node)
    }

    /// How it comes to belong to a cluster, for tests of this crate.
    #[cfg(test)]
    pub(crate) fn bootstrap(&self) -> &Arc<ClusterBootstrap> {
        &self.bootstrap
    }

    /// Bytes that wait for the disk, for tests of this crate.
    #[cfg(test)]
    pub(crate) fn writer_queue_bytes(&self) -> usize {
        self.writer.stats().queue_bytes
    }

    /// What each replica that is open here says of itself. For simulations, which hold it against
    /// what the disks hold.
    pub fn probe(&self) -> Vec<node_replica::probe::LiveReplica> {
        self.bootstrap.member().map(|member| member.probe()).unwrap_or_default()
    }

    /// The cluster's metadata as applied here; `None` while the node belongs to no cluster. For
    /// simulations, which hold the nodes' against each other.
    pub fn metadata(&self) -> Option<Arc<MetadataState>> {
        self.bootstrap.member().map(|member| member.metadata())
    }

    /// A node that was removed or replaced must not go on: the others have forgotten it.
    fn end_when_removed(&self) {
        let (mut member, fatal) = (self.bootstrap.watch(), self.fatal.clone());
        spawn_until(self.stop.clone(), async move {
            let Ok(member) = member.wait_for(Option::is_some).await.map(|it| it.clone()) else {
                return;
            };
            let Some(member) = member else { return };
            if member.liveness().departure().await == Departure::Replaced {
                let what = format!(
                    "this data directory was replaced: another one has joined as node {} while \
                     it was away. Start the node with that directory, or with an empty one and \
                     --join; keep this one until `quipu cluster health` says healthy",
                    member.label()
                );
                fatal.send_replace(Some(what));
                return;
            }
            // A member of an earlier release says so while the others still count on its vote.
            tokio::time::sleep(limits::REMOVED_VOTES_ON).await;
            let what = "this node was removed from the cluster; its data directory can be \
                        deleted, and with an empty one it can join again";
            fatal.send_replace(Some(what.to_owned()));
        });
    }

    /// It was removed from its cluster, as another node said: why it ends, if it does.
    pub fn was_removed(&self) -> bool {
        self.bootstrap.member().is_some_and(|member| member.liveness().is_removed())
    }

    /// Resolves when the node can't go on: a write or sync of its disk failed, or the nodes it was
    /// told to join are another cluster's. The process should end; nothing is retried on a disk
    /// that said no.
    pub async fn failed(&self) -> String {
        let mut fatal = self.fatal.subscribe();
        tokio::select! {
            biased;
            failure = self.writer.failed() => failure.to_string(),
            Ok(reason) = fatal.wait_for(Option::is_some) => reason.clone().unwrap_or_default(),
        }
    }

    /// Hands its leaderships over, then stops. Takes at most about half of
    /// [`limits::STOP_WITHIN`] for the first part.
    pub async fn stop(&self) {
        self.readiness.send_replace(Readiness::NotReady("it is stopping".into()));
        if let Some(member) = self.bootstrap.member() {
            upkeep::finish(&self.ctx).await;
            member.hand_over(Instant::now() + limits::STOP_WITHIN / 2).await;
        }
        self.end().await;
    }

    /// Ends every task and every replica, and writes what was queued. Safe to repeat.
    async fn end(&self) {
        self.stop.cancel();
        if let Some(member) = self.bootstrap.member() {
            member.close().await;
        }
        self.writer.clone().close().await;
    }

    /// Ends what still runs, lets go of everything and waits, at most a moment, until the store is
    /// closed. Answers whether it is: a process whose store is open must not run the destructors of
    /// its statics, since RocksDB's threads need them.
    pub async fn close(self) -> bool {
        // On a disk that hangs it may never end.
        drop(tokio::time::timeout(limits::STOP_WITHIN / 2, self.end()).await);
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

fn serve(ctx: &Arc<RequestContext>, grpc: Vec<Listener>, kafka: Vec<Listener>) {
    let (stop, recorder) = (ctx.node_ctx.stop.clone(), ctx.clone());
    let refused: Refused = Arc::new(move |line, why| recorder.turned_away(line, why));
    if !kafka.is_empty() {
        let guard = |listener| ctx.acceptor.guard(listener, Protocol::Other, refused.clone());
        kafka::serve(kafka.into_iter().map(guard).collect(), ctx.clone());
    }
    for (index, listener) in grpc.into_iter().enumerate() {
        let listener = ctx.acceptor.guard(listener, Protocol::Grpc, refused.clone());
        edge::serve(listener, ctx.on_listener(index), &ctx.bootstrap, stop.clone());
    }
    spawn_until(stop, Box::pin(upkeep::run(ctx.clone())));
}

async fn listen(env: &Env, all: Vec<ListenerConfig>) -> Result<Vec<Listener>, StartError> {
    let mut listeners = Vec::new();
    for address in all.into_iter().map(|it| it.listen.to_string()) {
        let listener = env.network.listen(address.clone()).await;
        listeners.push(listener.map_err(|source| StartError::Listen { address, source })?);
    }
    Ok(listeners)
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
    if let Err(failure) = bootstrap.join().await {
        tracing::error!(%failure, "this node could not join");
        fatal.send_replace(Some(failure.to_string()));
    }
}

/// An open disk.
struct Opened {
    engine: Arc<dyn Engine>,
    writer: LogWriter,
    /// Has an owner until the store is closed.
    store: Weak<()>,
}

fn open_disk(config: &NodeConfig, env: &Env) -> Result<Opened, StorageError> {
    match &env.disk {
        Disk::Directory(path) => {
            let rows = RocksEngine::open(path, RocksOptions::from(&config.storage))?;
            // Twice the reserve: space shall come back before appends are refused.
            let free_bytes_wanted = config.disk_reserve_bytes.saturating_mul(2);
            rows.keep_free(free_bytes_wanted);
            let store = rows.until_closed();
            let options = SegmentOptions::new(node_runtime::env::random_u64());
            let options = SegmentOptions { free_bytes_wanted, ..options };
            let files = Arc::new(Directory::of_store(path));
            let engine = Arc::new(SegmentEngine::open(Arc::new(rows), files, options)?);
            let writer = LogWriter::on_thread(engine.clone())?;
            Ok(Opened { engine, writer, store })
        }
        Disk::Simulated { engine, sync } => {
            let (disk, sync) = (engine.clone(), *sync);
            let engine: Arc<dyn Engine> = engine.clone();
            let delay = SyncDelay::drawn(move || sync + disk.sync_delay());
            let writer = LogWriter::on_task(engine.clone(), delay);
            Ok(Opened { engine, writer, store: Weak::new() })
        }
        Disk::SimulatedStore { engine, sync } => {
            let sync = sync.clone();
            let writer = LogWriter::on_task(engine.clone(), SyncDelay::drawn(move || sync()));
            Ok(Opened { engine: engine.clone(), writer, store: Weak::new() })
        }
        Disk::Given(engine) => {
            let writer = LogWriter::on_thread(engine.clone())?;
            Ok(Opened { engine: engine.clone(), writer, store: Weak::new() })
        }
    }
}
