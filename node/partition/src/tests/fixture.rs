//! One replica with its background tasks, and the model that follows its appends.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::{BoxFuture, ready};
use node_core::ids::NodeUuid;
use node_core::partition::Append;
use node_raft::peer::Peers;
use node_raft::{
    EntrySource, GroupContext, OpenLog, RaftTiming, ReplicaNode, SharedLimits, open_group, open_log,
};
use node_runtime::config::NodeConfig;
use node_runtime::env::{Listener, Network, Socket};
use node_runtime::run_queue::RunQueue;
use node_storage::entry::StoredEntry;
use node_storage::log_writer::{LogWriter, SyncDelay};
use node_storage::memory::MemoryEngine;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::model::Model;
use super::*;
use crate::Isolation;
use crate::archive::{Archive, ArchiveParts};
use node_liveness::{Liveness, LivenessParts};

pub(super) const GROUP: GroupId = GroupId(1_000);
const REPLICA: ReplicaId = ReplicaId(1);

pub(super) struct Fixture {
    pub(super) partition: Arc<Partition>,
    pub(super) model: Model,
    pub(super) engine: Arc<MemoryEngine>,
    /// Whether appends are marked as validated, as they are from a certain feature level on.
    pub(super) validates: bool,
    host: Arc<Host>,
    pub(super) writer: LogWriter,
    tasks: JoinSet<()>,
}

/// A wall clock that only the test moves, no network, and no other replica to repair from.
struct Host {
    now_ms: AtomicU64,
}

impl Clock for Host {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }
}

impl Network for Host {
    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Listener>> {
        Box::pin(ready(Err(io::ErrorKind::Unsupported.into())))
    }

    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Socket>> {
        Box::pin(ready(Err(io::ErrorKind::Unsupported.into())))
    }
}

impl EntrySource for Host {
    fn fetch(&self, _: GroupId, _: u64, _: Option<u64>) -> BoxFuture<'static, Option<StoredEntry>> {
        Box::pin(ready(None))
    }
}

impl Fixture {
    /// An empty partition that this replica leads.
    pub(super) async fn start(config: TopicConfig) -> Self {
        let host = Arc::new(Host { now_ms: AtomicU64::new(1_000_000) });
        let fixture = Self::open(config, Arc::new(MemoryEngine::new()), host).await;
        let voters = [(REPLICA, ReplicaNode::default())].into();
        fixture.partition.raft.initialize(voters).await.unwrap();
        fixture.partition.linearizable_view(deadline()).await.unwrap();
        fixture
    }

    async fn open(config: TopicConfig, engine: Arc<MemoryEngine>, host: Arc<Host>) -> Self {
        let (cluster_id, metrics) = (Uuid::nil(), Arc::new(Metrics::new()));
        let peers = Arc::new(Peers::new(host.clone(), RunQueue::new(Duration::ZERO)));
        let writer = LogWriter::on_task(engine.clone(), SyncDelay::fixed(engine.sync_delay()));
        let groups = GroupContext {
            shared: SharedLimits::new(peers.run_queue().clone()),
            cluster_id,
            engine: engine.clone(),
            writer: writer.clone(),
            peers: peers.clone(),
            repair: host.clone(),
            metrics: metrics.clone(),
            timing: RaftTiming::from(&NodeConfig::default()),
            entries_kept: limits::TABLE_ENTRIES_KEPT,
        };
        let how = OpenLog { keeps_committed: false, repairs: false };
        let log = open_log(&groups, GROUP, how).await.unwrap();
        let (machine, shared) =
            PartitionMachine::open(GROUP, engine.clone(), config.checkpoint_list).unwrap();
        let raft = open_group(&groups, GROUP, REPLICA, log, Box::new(machine)).await;
        let raft = Arc::new(raft.unwrap());
        let liveness = Liveness::new(LivenessParts {
            me: NodeUuid(Uuid::nil()),
            cluster_id,
            address: String::new(),
            clock: host.clone(),
            peers: peers.clone(),
            metrics: metrics.clone(),
        });
        let activity = liveness.watch_group(raft.clone());
        let context = Arc::new(PartitionContext {
            archive: Archive::new(ArchiveParts {
                cluster: node_core::ids::ClusterId(cluster_id),
                metadata: watch::channel(Arc::default()).1,
                network: host.clone(),
                clock: host.clone(),
                metrics: metrics.clone(),
            }),
            admission: groups.shared.admission.clone(),
            clock: host.clone(),
            linearizer: Linearizer { cluster_id, peers, liveness, metrics: metrics.clone() },
            metrics,
            append_bytes: Arc::new(Semaphore::new(64 << 20)),
            findings: Arc::default(),
            seal_now: Arc::default(),
            entry_cache: EntryCache::new(16 << 10),
            head_cache: Arc::new(HeadCache::new(1 << 10)),
        });
        let topic = TopicName::new("t").unwrap();
        let parts = PartitionParts { topic, config, context, raft, shared, activity };
        let partition = Arc::new(Partition::new(parts));
        let (rules, has_tags) = (EventRules::default(), partition.config().has_tags());
        partition.set_event_rules(if has_tags { rules.with_tags(true) } else { rules });
        let mut tasks = JoinSet::new();
        let (following, indexing) = (partition.clone(), partition.clone());
        tasks.spawn(async move { following.follow_log_start().await });
        tasks.spawn(async move { indexing.events().index_events().await });
        Self { partition, model: Model::default(), engine, validates: false, host, writer, tasks }
    }

    /// Stops the replica, keeps only the first `keep_batches` unsynced writes, and opens it again.
    /// The replica then has no leader until [`Self::elect`].
    pub(super) async fn reopen(&mut self, keep_batches: usize) {
        self.tasks.shutdown().await;
        self.partition.raft.shutdown().await;
        self.writer.clone().close().await;
        self.engine.power_cut(keep_batches);
        let opened = Self::open(self.partition.config(), self.engine.clone(), self.host.clone());
        let model = std::mem::take(&mut self.model);
        *self = Self { model, validates: self.validates, ..opened.await };
    }

    pub(super) async fn elect(&self) {
        self.partition.raft.elect().await;
        self.partition.linearizable_view(deadline()).await.unwrap();
    }

    pub(super) async fn restart(&mut self) {
        self.reopen(usize::MAX).await;
        self.elect().await;
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.host.now_ms()
    }

    pub(super) fn set_clock(&self, now_ms: u64) {
        self.host.now_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Appends the batches as one entry.
    pub(super) async fn append(&mut self, batches: &[Batch]) {
        let (config, now_ms) = (self.partition.config(), self.now_ms());
        let proposed = batches.iter().map(|batch| batch.proposed(&config, self.validates));
        let command =
            Append { time: EntryTime::from_ms(now_ms), order: None, batches: proposed.collect() };
        let (_, entry) = self.partition.raft.execute(command.encode(), deadline()).await.unwrap();
        batches.iter().for_each(|batch| self.model.append(batch, &config, entry, &command));
        assert_eq!(self.partition.view().high_watermark, self.model.end());
    }

    pub(super) async fn trim(&mut self, before: u64) {
        self.model.log_start = self.model.log_start.max(before);
        let log_start = self.partition.trim(Some(before), deadline()).await.unwrap();
        assert_eq!(log_start, self.model.log_start);
    }

    pub(super) async fn random_step(&mut self, rng: &mut Rng) {
        self.set_clock(self.now_ms() + rng.u64(..100));
        self.validates |= rng.u8(..20) == 0;
        match rng.u8(..24) {
            0 => self.trim(rng.u64(..=self.model.end())).await,
            1 | 2 => {
                // The topic has no limits, so retention frees only what was trimmed.
                let PartitionView { checkpoints, log_start, .. } = self.partition.view();
                let ends = checkpoints.iter().map(|checkpoint| checkpoint.next_offset);
                let passed = ends.take(limits::KEYED_CHECKPOINTS_PASSED_MAX);
                let freed_end = passed.filter(|end| *end <= log_start).max();
                self.partition.retain().await;
                assert_eq!(self.partition.view().stored_from, freed_end.unwrap_or(0));
            }
            3 => {
                self.reopen(rng.usize(..4)).await;
                self.elect().await;
            }
            _ => self.append(&Batch::random(rng, self.now_ms(), self.validates)).await,
        }
    }
}

pub(super) fn deadline() -> Instant {
    Instant::now() + limits::CALL_WITHIN
}

/// A linearizable fetch that does not wait for records.
pub(super) fn query(offset: u64, bytes_max: usize) -> FetchQuery {
    let (wait_until, level) = (Instant::now(), Level::Linearizable);
    FetchQuery {
        isolation: Isolation::Native,
        offset,
        bytes_max,
        bytes_min: 0,
        wait_until,
        level,
        deadline: deadline(),
    }
}
