//! What a node is and does once it belongs to a cluster.
//!
//! - `local_replica`: what the disk remembers of each group it has a replica of.
//! - `registry`: the replicas, open and closed; `replica`: one that is open.
//! - `opening`: opens them, and replaces those that are lost.
//! - `repairer`: damaged entries, had again from other nodes.
//! - `metadata`: asking and changing the cluster's metadata from any node.
//! - `coordinators`: consumer groups, on the coordinator groups.
//! - `positions`: where partitions end, on whichever node.
//! - `node_state`: draining this node, and moving replicas away from those that are removed.
//! - `deletion`: deleting replicas, and when a deleted topic is out of reach.
//! - `cluster_report`: asking every node what it has.
//! - `reconcile`: makes what is hosted, and the groups' members, what the metadata says.
//! - `upkeep`: retention, the disk's watermark, figures.

mod cluster_report;
mod coordinators;
mod deletion;
mod local_replica;
mod metadata;
mod node_state;
mod opening;
mod positions;
mod reconcile;
mod registry;
mod repairer;
mod replica;
mod upkeep;

use std::sync::{Arc, Mutex, PoisonError};

use node_core::features::FeatureLevel;
use node_core::ids::{ClusterId, GroupId, NodeLabel, NodeUuid, TopicName};
use node_core::metadata::MetadataState;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use coordinators::{
    Assignment, CoordinatorError, GroupSessions, KafkaHeartbeatRequest, LeaderClassicGroup,
    LeaderConsumerGroup,
};
pub use local_replica::{LocalReplica, ReplicaKind};
pub use metadata::node_spec;
pub use positions::{Measured, PositionAsked, answer_of, asked_of};
pub use registry::Registry;
pub use replica::{OpenError, Replica};

use self::replica::Opener;
use crate::linearize::Linearizer;
use crate::liveness::{Liveness, LivenessParts};
use crate::partition::{Partition, PartitionContext};
use crate::tables::TableRules;
use node_raft::peer::Peers;
use node_raft::{GroupContext, RaftGroupError, RaftTiming, ReplicaAddr};
use node_runtime::config::NodeConfig;
use node_runtime::env::{Clock, in_place};
use node_runtime::limits;
use node_runtime::metrics::Metrics;
use node_runtime::version::Release;
use node_storage::log_writer::LogWriter;
use node_storage::{Engine, manifest};

/// What a node has before it belongs to a cluster.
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
    /// Ends every task of the node.
    pub stop: CancellationToken,
}

/// A node that belongs to a cluster.
pub struct Member {
    node_ctx: NodeContext,
    cluster_id: ClusterId,
    liveness: Arc<Liveness>,
    linearizer: Linearizer,
    registry: Registry,
    metadata: watch::Receiver<Arc<MetadataState>>,
    /// A finalized level that this build does not speak, and so can't apply.
    unspoken: watch::Receiver<Option<FeatureLevel>>,
    /// Producer ids taken from the metadata and not given out yet.
    producer_ids: AsyncMutex<std::ops::Range<u64>>,
    reconcile_now: Notify,
    lanes: opening::Lanes,
    recreated: Mutex<coordinators::Recreated>,
    /// What the disk had when the node started: each ends when it was tried.
    first_tries: Mutex<Vec<oneshot::Receiver<()>>>,
    sessions: GroupSessions,
    recent_syncs: Mutex<cluster_report::RecentSyncs>,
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

impl Member {
    /// Begins to open every replica this disk has, and to take part. The others can reach this
    /// node from now on: what they need to open theirs it may have.
    pub async fn open(
        node_ctx: NodeContext,
        cluster_id: ClusterId,
    ) -> Result<Arc<Self>, OpenError> {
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
        let tables = TableRules {
            supported: node_ctx.config.release.levels,
            snapshot_after: node_ctx.config.table_logs.snapshot_after,
            ..TableRules::default()
        };
        let unspoken = tables.unspoken.subscribe();
        let registry = Self::registry(&node_ctx, cluster_id, linearizer.clone(), (publish, tables));
        let member = Arc::new(Self {
            node_ctx,
            cluster_id,
            liveness,
            linearizer,
            registry,
            metadata,
            unspoken,
            producer_ids: AsyncMutex::new(0..0),
            reconcile_now: Notify::new(),
            lanes: opening::Lanes::default(),
            recreated: Mutex::default(),
            first_tries: Mutex::default(),
            sessions: GroupSessions::new(),
            recent_syncs: Mutex::default(),
        });
        member.open_local_replica().await?;
        member.spawn_tasks();
        Ok(member)
    }

    fn registry(
        node_ctx: &NodeContext,
        cluster_id: ClusterId,
        linearizer: Linearizer,
        (publish_metadata, tables): (watch::Sender<Arc<MetadataState>>, TableRules),
    ) -> Registry {
        let permits = usize::try_from(node_ctx.config.append_in_flight_bytes_max);
        let permits = permits.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let partitions = Arc::new(PartitionContext {
            clock: node_ctx.clock.clone(),
            linearizer: linearizer.clone(),
            metrics: node_ctx.metrics.clone(),
            append_bytes: Arc::new(Semaphore::new(permits)),
        });
        let groups = GroupContext {
            cluster_id: cluster_id.0,
            engine: node_ctx.engine.clone(),
            writer: node_ctx.writer.clone(),
            peers: node_ctx.peers.clone(),
            repair: repairer::repairer(cluster_id, node_ctx.peers.clone()),
            metrics: node_ctx.metrics.clone(),
            timing: RaftTiming::from(&*node_ctx.config),
            entries_kept: node_ctx.config.table_logs.kept,
        };
        let liveness = linearizer.liveness;
        Registry::new(Opener { groups, partitions, liveness, publish_metadata, tables })
    }

    async fn open_local_replica(self: &Arc<Self>) -> Result<(), OpenError> {
        let records = in_place(|| manifest::list(&*self.node_ctx.engine))?;
        for record in records {
            let local_replica = LocalReplica::of_manifest(&record).map_err(|error| {
                OpenError::Record { group: record.group, reason: error.to_string() }
            })?;
            // A damaged log is repaired from the others while it is opened.
            self.know_founders(&local_replica);
            let tried = self.begin_opening(local_replica).await;
            self.first_tries.lock().unwrap_or_else(PoisonError::into_inner).push(tried);
        }
        Ok(())
    }

    /// Waits until each replica that the disk had is open, or did not open; not for long.
    pub async fn opened(&self) {
        let tries =
            std::mem::take(&mut *self.first_tries.lock().unwrap_or_else(PoisonError::into_inner));
        let all = futures::future::join_all(tries);
        drop(tokio::time::timeout(limits::OPEN_AT_START_MAX, all).await);
    }

    fn spawn_tasks(self: &Arc<Self>) {
        self.spawn(self.liveness.clone().tend());
        self.spawn(self.clone().reconcile_always());
        self.spawn(self.clone().keep_up());
        self.spawn(self.clone().retain_always());
        self.spawn(self.clone().stand_aside_always());
        self.spawn(self.clone().tend_groups());
        self.spawn(self.clone().propose_for_join_rounds());
    }

    /// Runs a task until the node stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.node_ctx.stop.clone();
        node_runtime::env::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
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

    /// Every change of the metadata on this node.
    pub(crate) fn watch_metadata(&self) -> watch::Receiver<Arc<MetadataState>> {
        self.metadata.clone()
    }

    /// A finalized level that this build does not speak, and so can't apply.
    pub(crate) fn watch_unspoken(&self) -> watch::Receiver<Option<FeatureLevel>> {
        self.unspoken.clone()
    }

    /// What this node says it is.
    pub fn release(&self) -> &Release {
        &self.node_ctx.config.release
    }

    pub fn registry_ref(&self) -> &Registry {
        &self.registry
    }

    pub fn liveness(&self) -> &Arc<Liveness> {
        &self.liveness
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
        let known = self.metadata.borrow().nodes().get(&node).map(|it| it.address.to_string());
        known.or_else(|| self.node_ctx.peers.get(node).map(|link| link.address().to_owned()))
    }

    /// What people call a member.
    pub fn label_of(&self, node: NodeUuid) -> Option<NodeLabel> {
        if node == self.node_ctx.me {
            return Some(self.node_ctx.label);
        }
        self.metadata.borrow().nodes().get(&node).map(|record| record.label)
    }

    /// Who leads a group as far as this node knows, and in which term. Its own replica may not have
    /// heard yet what other nodes say.
    pub fn leader_of(&self, group: GroupId) -> Option<(ReplicaAddr, u64)> {
        let status = self.registry.replica(group).map(|replica| replica.raft().status());
        let own = status.filter(|status| status.vote_committed);
        let own = own.and_then(|status| Some((status.leader?, status.term)));
        own.into_iter().chain(self.liveness.lead_of(group)).max_by_key(|(_, term)| *term)
    }

    /// The same for clients: one that is sent to a dead leader finds no other for a while.
    pub fn live_leader_of(&self, group: GroupId) -> Option<(ReplicaAddr, u64)> {
        let leader = self.leader_of(group);
        leader.filter(|(place, _)| !self.liveness.was_found_dead(place.node))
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
        // Followers of a parked group have no timers; a transfer that fails would need them.
        replica.activity().touch();
        replica.raft().ensure_writable(deadline).await?;
        let status = replica.raft().status();
        let target = status.members.iter().find(|(_, node)| **node == to);
        let Some((target, _)) = target else { return Err(RaftGroupError::NoQuorum) };
        replica.raft().hand_over(*target, limits::HAND_OVER_HOLD).await?;
        while Instant::now() < deadline {
            if self.leader_of(group).is_some_and(|(place, _)| place.replica == *target) {
                return Ok(());
            }
            tokio::time::sleep(limits::QUORUM_POLL).await;
        }
        Err(RaftGroupError::OutcomeUnknown)
    }

    /// Ends all groups. Their data stays.
    pub async fn close(&self) {
        self.liveness.forget_all();
        self.registry.close_all().await;
    }
}
