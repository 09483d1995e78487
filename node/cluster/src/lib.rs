//! [`ReplicaHost`]: a node's replicas, its view of the cluster's metadata, and the jobs that keep
//! the replicas as the metadata places them.
//!
//! - `local_replica`: the manifest record of each replica on this disk.
//! - `registry`: all local replicas, open and closed; `replica`: one open replica.
//! - `opening`: opens replicas, and replaces damaged ones.
//! - `repairer`: fetches damaged entries from other nodes.
//! - `metadata`: reads and changes the cluster metadata from any node.
//! - [`tables`]: the state machines of the metadata and the coordinators.
//! - `positions`: partition end offsets and consumer lag, from any node.
//! - `order`: closes an order time in many partitions, and waits for their records.
//! - `node_state`: drains this node, and moves replicas off nodes that are being removed.
//! - `leaders`: returns leaderships to their preferred nodes; `balancer`: moves replicas.
//! - `catch_up`: whether this node's replicas have caught up since its start.
//! - `deletion`: deletes replicas, and decides when a topic's deletion is complete.
//! - `cluster_report`: collects every node's report.
//! - `reconcile`: makes local replicas and Raft memberships match the metadata.
//! - `maintenance`: retention, the disk reserve, and log writer metrics.

mod balancer;
mod catch_up;
mod cluster_report;
mod deletion;
mod latency;
mod leaders;
mod local_replica;
mod maintenance;
mod metadata;
mod new_groups;
mod node_state;
mod opening;
mod order;
mod positions;
mod reconcile;
mod registry;
mod repairer;
mod replica;
pub mod tables;
mod topic_settings;

use std::sync::{Arc, OnceLock, Weak};

use node_core::cause::Cause;
use node_core::features::FeatureLevel;
use node_core::ids::{ClusterId, GroupId, NodeLabel, NodeUuid, TopicName};
use node_core::metadata::MetadataState;
use node_core::metadata::balancer::BalancePlan;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use catch_up::CatchUp;
pub use local_replica::{LocalReplica, ReplicaKind};
pub use metadata::node_spec;
pub use opening::{Opening, Seeder};
pub use order::{Closed, Order};
pub use positions::{
    MeasuredPosition, PositionQuery, Positions, decode_position_queries, encode_positions,
};
pub use reconcile::Reconciliation;
pub use registry::Registry;
pub use replica::{OpenError, Replica};

use self::replica::Opener;
use crate::tables::TableRules;
use node_liveness::Linearizer;
use node_liveness::{Liveness, LivenessParts};
use node_partition::archive::{Archive, ArchiveParts};
use node_partition::findings::Findings;
use node_partition::{EntryCache, HeadCache, Partition, PartitionContext};
use node_raft::peer::Peers;
use node_raft::{GroupContext, RaftGroupError, RaftTiming, ReplicaAddr, SharedLimits};
use node_runtime::admission::Admission;
use node_runtime::config::NodeConfig;
use node_runtime::env::{Clock, in_place};
use node_runtime::jobs::Jobs;
use node_runtime::limits;
use node_runtime::metrics::{GaugeMetric, Metrics};
use node_runtime::version::Release;
use node_schemas::SchemaRegistries;
use node_storage::log_writer::LogWriter;
use node_storage::{Engine, manifest};

/// The resources that a node has even before it belongs to a cluster.
#[derive(Clone)]
pub struct NodeContext {
    pub config: Arc<NodeConfig>,
    pub me: NodeUuid,
    pub label: NodeLabel,
    pub clock: Arc<dyn Clock>,
    pub engine: Arc<dyn Engine>,
    pub writer: LogWriter,
    pub peers: Arc<Peers>,
    pub metrics: Arc<Metrics>,
    /// Cancelled to stop every task of the node.
    pub stop: CancellationToken,
}

/// Hosts the replicas of a node that belongs to a cluster.
pub struct ReplicaHost {
    node_ctx: NodeContext,
    cluster_id: ClusterId,
    liveness: Arc<Liveness>,
    pub linearizer: Linearizer,
    registry: Registry,
    jobs: Jobs,
    shared: Arc<SharedLimits>,
    partitions_being_added: GaugeMetric,
    schema_registries: SchemaRegistries,
    metadata: watch::Receiver<Arc<MetadataState>>,
    /// Set to a finalized feature level that this build does not support.
    unsupported_level: watch::Receiver<Option<FeatureLevel>>,
    /// Producer ids reserved in the metadata and not yet handed out.
    producer_ids: AsyncMutex<std::ops::Range<u64>>,
    reconcile_now: Notify,
    open_permits: opening::OpenPermits,
    /// One receiver for each replica found at startup; it resolves when the replica is open or has
    /// failed to open.
    first_attempts: Mutex<Vec<oneshot::Receiver<()>>>,
    recent_syncs: Mutex<cluster_report::RecentSyncs>,
    new_groups: Mutex<new_groups::NewGroups>,
    /// The balancer's last plan, while this node leads the metadata.
    balance_plan: Mutex<BalancePlan>,
    /// The damage that scrubs and reads have found.
    pub findings: Arc<Findings>,
    /// Signalled when a proof waits for records to be sealed.
    pub seal_now: Arc<Notify>,
    pub archive: Arc<Archive>,
    /// Weak, because the seeder has this host.
    seeder: OnceLock<Weak<dyn Seeder>>,
}

/// Why a partition can't be reached on this node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("there is no such topic")]
    UnknownTopic,
    #[error("the topic has {count} partitions")]
    UnknownPartition { count: u32 },
    #[error("this node has no replica of group {group}")]
    NotHere { group: GroupId },
    #[error("this node's replica of group {group} is not open: {why}")]
    NotOpen { group: GroupId, why: String },
}

impl ReplicaHost {
    /// The host opens no replica before [`start`](Self::start).
    pub fn new(node_ctx: NodeContext, cluster_id: ClusterId) -> Arc<Self> {
        let liveness = Liveness::new(LivenessParts {
            me: node_ctx.me,
            cluster_id: cluster_id.0,
            address: node_ctx.config.advertise.to_string(),
            clock: node_ctx.clock.clone(),
            peers: node_ctx.peers.clone(),
            metrics: node_ctx.metrics.clone(),
        });
        let linearizer = Linearizer {
            cluster_id: cluster_id.0,
            peers: node_ctx.peers.clone(),
            liveness: liveness.clone(),
            metrics: node_ctx.metrics.clone(),
        };
        let (publish, metadata) = watch::channel(Arc::new(MetadataState::default()));
        let archive = Archive::new(ArchiveParts {
            cluster: cluster_id,
            metadata: metadata.clone(),
            network: node_ctx.peers.network(),
            clock: node_ctx.clock.clone(),
            metrics: node_ctx.metrics.clone(),
        });
        let tables = TableRules {
            archive: Some(archive.clone()),
            supported: node_ctx.config.release.levels,
            snapshot_after: node_ctx.config.table_logs.snapshot_after,
            entries_kept: node_ctx.config.table_logs.kept,
            ..TableRules::default()
        };
        let unsupported_level = tables.unsupported_level.subscribe();
        let shared = SharedLimits::new(node_ctx.peers.run_queue().clone());
        let findings = Arc::<Findings>::default();
        let seal_now = Arc::<Notify>::default();
        let registry = Self::build_registry(
            &node_ctx,
            archive.clone(),
            linearizer.clone(),
            publish,
            tables,
            &shared,
            (&findings, &seal_now),
        );
        let access = node_ctx.config.schema_registry.clone();
        Arc::new(Self {
            schema_registries: SchemaRegistries::new(node_ctx.peers.network(), access),
            jobs: Jobs::new(node_ctx.stop.clone(), node_ctx.metrics.job_failures.clone()),
            node_ctx,
            cluster_id,
            liveness,
            linearizer,
            registry,
            shared,
            partitions_being_added: GaugeMetric::default(),
            metadata,
            unsupported_level,
            producer_ids: AsyncMutex::new(0..0),
            reconcile_now: Notify::new(),
            open_permits: opening::OpenPermits::default(),
            first_attempts: Mutex::default(),
            recent_syncs: Mutex::default(),
            new_groups: Mutex::default(),
            balance_plan: Mutex::default(),
            findings,
            seal_now,
            archive,
            seeder: OnceLock::new(),
        })
    }

    /// Starts opening the stored replicas, and starts the jobs. It does not wait for the replicas,
    /// because peers may need this node's entries to repair their own.
    pub async fn start(self: &Arc<Self>, seeder: Weak<dyn Seeder>) -> Result<(), OpenError> {
        self.seeder.get_or_init(|| seeder);
        self.open_stored_replicas().await?;
        let timing = RaftTiming::from(&*self.node_ctx.config);
        self.jobs.spawn(self.liveness.clone().run_failover_monitor(timing));
        self.jobs.start(reconcile::Reconciler::new(self));
        self.jobs.start(maintenance::DiskWatch::new(self));
        self.jobs.start(latency::AdmissionControl::new(self));
        self.jobs.start(maintenance::LogRetention { host: self.clone() });
        self.jobs.start(node_state::Drain::new(self));
        self.jobs.start(leaders::LeaderReturn::new(self));
        self.jobs.start(balancer::Balance::new(self));
        Ok(())
    }

    fn build_registry(
        node_ctx: &NodeContext,
        archive: Arc<Archive>,
        linearizer: Linearizer,
        publish_metadata: watch::Sender<Arc<MetadataState>>,
        tables: TableRules,
        shared: &Arc<SharedLimits>,
        (findings, seal_now): (&Arc<Findings>, &Arc<Notify>),
    ) -> Registry {
        let cluster_id = archive.parts.cluster;
        let permits = usize::try_from(node_ctx.config.append_in_flight_bytes_max);
        let permits = permits.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let partitions = Arc::new(PartitionContext {
            clock: node_ctx.clock.clone(),
            linearizer: linearizer.clone(),
            metrics: node_ctx.metrics.clone(),
            admission: shared.admission.clone(),
            findings: findings.clone(),
            seal_now: seal_now.clone(),
            archive,
            append_bytes: Arc::new(Semaphore::new(permits)),
            entry_cache: EntryCache::new(node_ctx.config.key_read_cache_bytes),
            head_cache: Arc::new(HeadCache::new(node_ctx.config.head_cache_bytes())),
        });
        let groups = GroupContext {
            cluster_id: cluster_id.0,
            engine: node_ctx.engine.clone(),
            writer: node_ctx.writer.clone(),
            peers: node_ctx.peers.clone(),
            repair: repairer::repairer(cluster_id, node_ctx.peers.clone(), findings.clone()),
            metrics: node_ctx.metrics.clone(),
            timing: RaftTiming::from(&*node_ctx.config),
            // The tables purge their logs themselves, once the backup has the entries.
            entries_kept: u64::MAX,
            shared: shared.clone(),
        };
        let liveness = linearizer.liveness;
        Registry::new(Opener { groups, partitions, liveness, publish_metadata, tables })
    }

    async fn open_stored_replicas(self: &Arc<Self>) -> Result<(), OpenError> {
        let records = in_place(|| manifest::list(&*self.node_ctx.engine))?;
        if let Some(fit) = self.replicas_max(self.me()).filter(|fit| *fit < records.len() as u64) {
            let replicas = records.len();
            tracing::warn!(replicas, fit, "this node has more replicas than fit into memory-bytes");
        }
        for record in records {
            let local_replica = LocalReplica::of_manifest(&record).map_err(|error| {
                OpenError::Record { group: record.group, reason: Cause::new(error) }
            })?;
            // Opening may repair a damaged log from the founders.
            self.opening().connect_to_founders(&local_replica);
            let tried = self.opening().begin_opening(local_replica).await;
            self.first_attempts.lock().push(tried);
        }
        Ok(())
    }

    /// Waits until each stored replica is open or has failed to open, for at most
    /// [`limits::OPEN_AT_START_MAX`].
    pub async fn opened(&self) {
        let tries = std::mem::take(&mut *self.first_attempts.lock());
        let all = futures::future::join_all(tries);
        drop(tokio::time::timeout(limits::OPEN_AT_START_MAX, all).await);
    }

    pub fn opening(self: &Arc<Self>) -> Opening<'_> {
        Opening { host: self }
    }

    pub fn reconciliation(self: &Arc<Self>) -> Reconciliation<'_> {
        Reconciliation { host: self }
    }

    pub fn positions(&self) -> Positions<'_> {
        Positions { host: self }
    }

    /// Whether a replica is being filled from a backup.
    pub fn is_seeding(&self) -> bool {
        self.seeder.get().and_then(Weak::upgrade).is_some_and(|seeder| seeder.is_seeding())
    }

    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.node_ctx.engine
    }

    pub fn admission(&self) -> &Arc<Admission> {
        &self.shared.admission
    }

    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// The replica of a partition on this node.
    pub fn partition(&self, topic: &TopicName, number: u32) -> Result<Arc<Partition>, RouteError> {
        let group = {
            let metadata = self.metadata.borrow();
            let record = metadata.topics().get(topic).ok_or(RouteError::UnknownTopic)?;
            let count = u32::try_from(record.partitions.len()).unwrap_or(u32::MAX);
            let group = metadata.partition_group(topic, number);
            group.ok_or(RouteError::UnknownPartition { count })?
        };
        self.registry.partition(group).ok_or_else(|| match self.registry.why_closed(group) {
            Some(why) => RouteError::NotOpen { group, why },
            None => RouteError::NotHere { group },
        })
    }

    /// The metadata as applied on this node; may lag.
    pub fn metadata(&self) -> Arc<MetadataState> {
        self.metadata.borrow().clone()
    }

    /// Subscribes to the metadata as applied on this node.
    pub fn watch_metadata(&self) -> watch::Receiver<Arc<MetadataState>> {
        self.metadata.clone()
    }

    /// Subscribes to a finalized feature level that this build does not support.
    pub fn watch_unsupported_level(&self) -> watch::Receiver<Option<FeatureLevel>> {
        self.unsupported_level.clone()
    }

    /// The build and feature levels that this node announces.
    pub fn release(&self) -> &Release {
        &self.node_ctx.config.release
    }

    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    pub fn liveness(&self) -> &Arc<Liveness> {
        &self.liveness
    }

    /// The replicas that a node's memory holds, if it has said so.
    pub fn replicas_max(&self, node: NodeUuid) -> Option<u64> {
        if node == self.me() {
            return node_runtime::memory::replicas_max(&self.node_ctx.config);
        }
        self.liveness.replicas_max(node)
    }

    /// The partitions that requests to this node are about to add.
    pub fn partitions_being_added(&self) -> &GaugeMetric {
        &self.partitions_being_added
    }

    pub fn writer(&self) -> &LogWriter {
        &self.node_ctx.writer
    }

    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.node_ctx.clock
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.node_ctx.metrics
    }

    pub fn me(&self) -> NodeUuid {
        self.node_ctx.me
    }

    pub fn label(&self) -> NodeLabel {
        self.node_ctx.label
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// "host:port" of a member.
    pub fn address_of(&self, node: NodeUuid) -> Option<String> {
        if node == self.node_ctx.me {
            return Some(self.node_ctx.config.advertise.to_string());
        }
        let known =
            self.metadata.borrow().nodes().get(&node).map(|record| record.address.to_string());
        known.or_else(|| self.node_ctx.peers.get(node).map(|link| link.address().to_owned()))
    }

    /// A member's node id, as operators know it.
    pub fn label_of(&self, node: NodeUuid) -> Option<NodeLabel> {
        if node == self.node_ctx.me {
            return Some(self.node_ctx.label);
        }
        self.metadata.borrow().nodes().get(&node).map(|record| record.label)
    }

    /// A group's leader and term: the newer of what the local replica and node heartbeats report.
    pub fn leader_of(&self, group: GroupId) -> Option<(ReplicaAddr, u64)> {
        let own = self.registry.replica(group).and_then(|replica| replica.raft().leader());
        own.into_iter().chain(self.liveness.lead_of(group)).max_by_key(|(_, term)| *term)
    }

    /// Like [`Self::leader_of`], but omits a dead leader: a client sent there would be stuck for a
    /// while.
    pub fn live_leader_of(&self, group: GroupId) -> Option<(ReplicaAddr, u64)> {
        let leader = self.leader_of(group);
        leader.filter(|(addr, _)| !self.liveness.was_found_dead(addr.node))
    }

    /// Moves the leadership of a group that this node leads, and waits until it has moved.
    pub async fn move_leader(
        &self,
        group: GroupId,
        to: NodeUuid,
        deadline: Instant,
    ) -> Result<(), RaftGroupError> {
        let replica = self.registry.replica(group);
        let Some(replica) = replica else { return Err(RaftGroupError::NotLeader { leader: None }) };
        // Wake the group: if the transfer fails, its followers need their election timers.
        replica.activity().touch();
        replica.raft().ensure_writable(deadline).await?;
        let status = replica.raft().status();
        let target = status.members.iter().find(|(_, node)| **node == to);
        let Some((target, _)) = target else { return Err(RaftGroupError::NoQuorum) };
        replica.raft().hand_over(*target, limits::HAND_OVER_HOLD).await?;
        while Instant::now() < deadline {
            if self.leader_of(group).is_some_and(|(addr, _)| addr.replica == *target) {
                return Ok(());
            }
            tokio::time::sleep(limits::QUORUM_POLL).await;
        }
        Err(RaftGroupError::OutcomeUnknown)
    }

    /// Closes all replicas, keeping their data.
    pub async fn close(&self) {
        self.liveness.forget_all();
        self.registry.close_all().await;
    }
}
