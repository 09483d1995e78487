//! Failure detection and failover: which nodes are alive, which replica leads each group, and when
//! a group sends Raft heartbeats or starts an election.
//!
//! Each pair of nodes exchanges ten node heartbeats a second, which carry the leader and commit
//! index of the groups that they lead. An idle group can therefore be quiesced: it sends
//! nothing. A dead node is detected within one heartbeat (its connections are refused) or
//! after 0.8 s (it hangs), and its groups elect new leaders at once.
//!
//! - `heartbeats`: sends and handles node heartbeats.
//! - `directory`: the leader of each group, as claimed in heartbeats.
//! - `in_sync`: the in-sync replicas of the groups that this node leads.
//! - `activity`: the state of one local replica, and whether its group is quiesced.
//! - `monitor`: checks all replicas, sends Raft heartbeats and quiesces idle groups.
//! - `failover`: starts elections in groups without a working leader.
//! - `linearize`: the read index protocol, which wakes a quiesced group.

mod activity;
mod directory;
mod failover;
mod heartbeats;
mod in_sync;
mod linearize;
mod monitor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use node_core::cluster_report::Occupant;
use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use node_core::liveness::{Liveness as Opinion, LivenessConfig, PeerLiveness};
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub use activity::GroupActivity;
use directory::Directory;
pub use linearize::Linearizer;

use node_raft::peer::Peers;
use node_raft::{RaftGroup, RaftSummary, ReplicaAddr, Role};
use node_runtime::env::Clock;
use node_runtime::limits;
use node_runtime::metrics::Metrics;

/// This node's view of its peers and of the groups' leaders.
pub struct Liveness {
    me: NodeUuid,
    cluster_id: uuid::Uuid,
    /// This node's advertised address.
    address: String,
    incarnation: u64,
    started: Instant,
    clock: Arc<dyn Clock>,
    peers: Arc<Peers>,
    metrics: Arc<Metrics>,
    watched: Mutex<BTreeMap<NodeUuid, WatchedPeer>>,
    /// Nodes that send heartbeats to this one but are not watched, with their advertised addresses.
    unknown_peers: Mutex<BTreeMap<NodeUuid, String>>,
    directory: Mutex<Directory>,
    activities: Mutex<BTreeMap<GroupId, Arc<GroupActivity>>>,
    unsettled: Arc<activity::Unsettled>,
    leads: Mutex<LocalLeaderships>,
    load: Mutex<pb::LoadSignal>,
    disk_low: AtomicBool,
    any_disk_low: AtomicBool,
    /// Nodes that should lead a group only if no other node can.
    drained: Mutex<BTreeSet<NodeUuid>>,
    /// This node's replica of the metadata group. Its id tells peers when the node became a member.
    metadata_replica: Mutex<Option<ReplicaId>>,
    /// Set once a peer reports that this node is no longer a member.
    departure: watch::Sender<Option<Departure>>,
    /// Signalled whenever a peer recovers or restarts.
    recovered: watch::Sender<()>,
    /// Such peers whose groups the monitor has not woken yet.
    returned: Mutex<BTreeSet<NodeUuid>>,
    /// Triggers a failover check before its interval has passed.
    check_now: Notify,
}

/// Why a node is no longer a member of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    Removed,
    /// Another data directory has taken over the node id.
    Replaced,
}

/// The state of one peer that this node sends heartbeats to.
struct WatchedPeer {
    opinion: PeerLiveness,
    was_dead: bool,
    dead_since: Option<Instant>,
    incarnation: Option<u64>,
    /// Nodes that the peer reports as unreachable.
    unreachable: BTreeSet<NodeUuid>,
    disk_low: bool,
    load: Option<pb::LoadSignal>,
    replicas_max: Option<u64>,
    /// The shortest of its recent heartbeats.
    round_trip: Option<Duration>,
    /// The peer's clock minus this node's clock.
    clock_skew_ms: Option<i64>,
    quiesced_version_seen: u64,
    heartbeat_now: Arc<Notify>,
    /// The wrong node that responded to the last heartbeat at the peer's address.
    occupant: Option<Occupant>,
    /// A heartbeat has reached a wrong node since the peer last responded.
    was_misrouted: bool,
}

/// The groups that this node leads, as sent in heartbeat responses. Kept by `monitor`.
struct LocalLeaderships {
    made: Instant,
    active: Vec<pb::GroupLead>,
    quiesced_version: u64,
    quiesced: BTreeMap<GroupId, pb::GroupLead>,
}

/// The arguments of [`Liveness::new`].
pub struct LivenessParts {
    pub me: NodeUuid,
    pub cluster_id: uuid::Uuid,
    pub address: String,
    pub clock: Arc<dyn Clock>,
    pub peers: Arc<Peers>,
    pub metrics: Arc<Metrics>,
}

impl Liveness {
    pub fn new(parts: LivenessParts) -> Arc<Self> {
        let LivenessParts { me, cluster_id, address, clock, peers, metrics } = parts;
        let started = Instant::now();
        // Start at a random version: peers remember the previous process's version, and must not
        // mistake its list of quiesced groups for this one's.
        let quiesced_version = (node_runtime::env::random_u64() >> 1) | 1;
        let leads = LocalLeaderships {
            made: started,
            active: Vec::new(),
            quiesced_version,
            quiesced: BTreeMap::new(),
        };
        Arc::new(Self {
            me,
            cluster_id,
            address,
            incarnation: node_runtime::env::random_u64() | 1,
            started,
            clock,
            peers,
            metrics,
            watched: Mutex::default(),
            unknown_peers: Mutex::default(),
            directory: Mutex::default(),
            activities: Mutex::default(),
            unsettled: Arc::default(),
            leads: Mutex::new(leads),
            load: Mutex::default(),
            disk_low: AtomicBool::new(false),
            any_disk_low: AtomicBool::new(false),
            drained: Mutex::default(),
            metadata_replica: Mutex::default(),
            departure: watch::Sender::new(None),
            recovered: watch::Sender::new(()),
            returned: Mutex::default(),
            check_now: Notify::new(),
        })
    }

    /// Starts managing the heartbeats and failover of a local replica.
    pub fn watch_group(&self, raft: Arc<RaftGroup>) -> Arc<GroupActivity> {
        let group = raft.group();
        let activity = Arc::new(GroupActivity::new(raft, self.unsettled.clone()));
        self.activities.lock().insert(group, activity.clone());
        activity.touch();
        activity
    }

    pub fn forget_group(&self, group: GroupId) {
        self.activities.lock().remove(&group);
        self.unsettled.lock().push(group);
        self.directory.lock().forget_group(group);
    }

    /// Nodes of this cluster that send heartbeats to this one but are not watched. A node that
    /// cannot read its own metadata finds its peers this way.
    pub fn unknown_peers(&self) -> BTreeMap<NodeUuid, String> {
        self.unknown_peers.lock().clone()
    }

    /// A group's leader according to node heartbeats.
    pub fn leader_of(&self, group: GroupId) -> Option<ReplicaAddr> {
        self.directory.lock().claim(group).map(|claim| claim.leader_addr)
    }

    /// A group's leader and its term, according to node heartbeats.
    pub fn lead_of(&self, group: GroupId) -> Option<(ReplicaAddr, u64)> {
        self.directory.lock().claim(group).map(|claim| (claim.leader_addr, claim.term))
    }

    /// A group's commit index, as last reported by its leader.
    pub fn commit_of(&self, group: GroupId) -> Option<u64> {
        self.directory.lock().claim(group).map(|claim| claim.commit)
    }

    /// Whether the leader last reported a replica as in sync, and its node is not known to be dead.
    pub fn is_in_sync(&self, group: GroupId, replica: ReplicaId, node: NodeUuid) -> bool {
        !self.was_found_dead(node) && {
            let directory = self.directory.lock();
            let in_sync = directory.in_sync(group);
            in_sync.is_empty() || in_sync.contains(&replica.0)
        }
    }

    /// An upper bound on the staleness of a replica that has applied everything below
    /// `applied_end`; `None` if unknown.
    pub fn lag(&self, group: GroupId, applied_end: u64) -> Option<Duration> {
        self.directory.lock().lag(group, applied_end, Instant::now())
    }

    /// Whether `node` is this node, or a watched peer that does not count as dead.
    pub fn is_alive(&self, node: NodeUuid) -> bool {
        node == self.me || self.opinion_of(node) != Opinion::Dead
    }

    /// Whether a local replica leads, and a majority is likely to take its next entry: one has
    /// acknowledged it recently, or has all its entries and answers node heartbeats. This is only a
    /// forecast, which spares a round of Raft heartbeats; no read or commit may rely on it.
    pub fn may_propose(&self, raft: &RaftGroup, summary: &RaftSummary) -> bool {
        let is_idle_and_connected = || {
            let is_replaced =
                self.lead_of(raft.group()).is_some_and(|(_, term)| term > summary.term);
            summary.committed_index == summary.last_index
                && !is_replaced
                && raft.has_majority(|node| self.opinion_of(node) == Opinion::Alive)
        };
        summary.role == Role::Leader
            && !raft.is_handing_over()
            && (raft.has_fresh_quorum(summary) || is_idle_and_connected())
    }

    /// Whether heartbeats to `node` have failed for long enough. A node that is not watched yet is
    /// neither alive nor found dead.
    pub fn was_found_dead(&self, node: NodeUuid) -> bool {
        self.watched.lock().get(&node).is_some_and(|peer| peer.was_dead)
    }

    /// Nodes that this one has found dead.
    pub fn found_dead(&self) -> BTreeSet<NodeUuid> {
        let watched = self.watched.lock();
        watched.iter().filter(|(_, peer)| peer.was_dead).map(|(node, _)| *node).collect()
    }

    /// Peers that do not respond to this node, so that clients can avoid them. `None` while this
    /// node reaches no majority: it may itself be partitioned, or just have resumed from a pause.
    pub fn silent(&self) -> Option<BTreeSet<NodeUuid>> {
        let now = self.now_ms();
        let watched = self.watched.lock();
        let dead = watched.iter().filter(|(_, peer)| peer.opinion.state(now) == Opinion::Dead);
        let silent: BTreeSet<NodeUuid> = dead.map(|(node, _)| *node).collect();
        (silent.len() * 2 < watched.len() + 1).then_some(silent)
    }

    /// Sets the drained nodes, which come last in the order of election candidates.
    pub fn set_drained(&self, drained: BTreeSet<NodeUuid>) {
        *self.drained.lock() = drained;
    }

    /// Whether a peer has reported that this node was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        *self.departure.borrow() == Some(Departure::Removed)
    }

    /// Resolves when a peer reports that this node is no longer a member.
    pub async fn departure(&self) -> Departure {
        let changed =
            self.departure.subscribe().wait_for(Option::is_some).await.map(|departure| *departure);
        match changed {
            Ok(Some(departure)) => departure,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    pub fn set_metadata_replica(&self, replica: Option<ReplicaId>) {
        *self.metadata_replica.lock() = replica;
    }

    /// The members at whose address a different node responds.
    pub fn occupants(&self) -> BTreeMap<NodeUuid, Occupant> {
        let watched = self.watched.lock();
        watched.iter().filter_map(|(node, peer)| Some((*node, peer.occupant?))).collect()
    }

    /// Changes whenever a dead peer recovers or a peer restarts.
    pub fn node_recoveries(&self) -> watch::Receiver<()> {
        self.recovered.subscribe()
    }

    /// Each peer's clock minus this node's clock, in milliseconds.
    pub fn clock_skews(&self) -> BTreeMap<NodeUuid, i64> {
        let watched = self.watched.lock();
        watched.iter().filter_map(|(node, peer)| Some((*node, peer.clock_skew_ms?))).collect()
    }

    /// Sets what this node's heartbeats say about its load.
    pub fn set_load(&self, load: pb::LoadSignal) {
        *self.load.lock() = load;
    }

    /// What the live peers last said about their load. Each report of late appends counts once.
    pub fn peer_loads(&self) -> Vec<pb::LoadSignal> {
        let mut watched = self.watched.lock();
        let loads = watched.values_mut().filter(|peer| !peer.was_dead).flat_map(|it| &mut it.load);
        loads
            .map(|it| pb::LoadSignal { late: std::mem::take(&mut it.late), ..it.clone() })
            .collect()
    }

    /// The round trip to the farthest peer, without queueing.
    pub fn round_trip(&self) -> Duration {
        self.watched.lock().values().filter_map(|peer| peer.round_trip).max().unwrap_or_default()
    }

    pub fn replicas_max(&self, peer: NodeUuid) -> Option<u64> {
        self.watched.lock().get(&peer)?.replicas_max
    }

    /// The number of live peers.
    pub(crate) fn alive_peers(&self) -> usize {
        let now = self.now_ms();
        let watched = self.watched.lock();
        watched.values().filter(|peer| peer.opinion.state(now) != Opinion::Dead).count()
    }

    fn opinion_of(&self, node: NodeUuid) -> Opinion {
        let now = self.now_ms();
        let watched = self.watched.lock();
        watched.get(&node).map_or(Opinion::Dead, |peer| peer.opinion.state(now))
    }

    /// Whether any node's disk is nearly full. A lock-free check before [`Self::disk_low`].
    pub fn any_disk_low(&self) -> bool {
        self.any_disk_low.load(Ordering::Relaxed)
    }

    /// Whether one of `nodes` has a nearly full disk.
    pub fn disk_low(&self, nodes: impl Iterator<Item = NodeUuid>) -> bool {
        let own = self.disk_low.load(Ordering::Relaxed);
        let watched = self.watched.lock();
        let low = |node: NodeUuid| {
            if node == self.me { own } else { watched.get(&node).is_some_and(|peer| peer.disk_low) }
        };
        nodes.into_iter().any(low)
    }

    /// Records whether this node's own disk is nearly full.
    pub fn set_disk_low(&self, low: bool) {
        if self.disk_low.swap(low, Ordering::Relaxed) != low {
            tracing::warn!(low, "this node's disk is nearly full, or is so no longer");
        }
        self.note_disks();
    }

    fn note_disks(&self) {
        let low = self.disk_low.load(Ordering::Relaxed)
            || self.watched.lock().values().any(|peer| peer.disk_low);
        self.any_disk_low.store(low, Ordering::Relaxed);
    }

    /// Whether this node's clock is close to those of a majority, so that retention may rely on it.
    pub fn clock_is_trusted(&self) -> bool {
        let watched = self.watched.lock();
        let near = |peer: &&WatchedPeer| {
            peer.clock_skew_ms.is_some_and(|ms| ms.unsigned_abs() <= limits::CLOCK_SKEW_MAX_MS)
        };
        let near = watched.values().filter(near).count();
        (near + 1) * 2 > watched.len() + 1
    }

    /// Wakes the groups with a replica on `node`, which has just recovered and may need to catch
    /// up. Also signals closed local replicas, which may need entries from it.
    fn wake_groups_of(&self, node: NodeUuid) {
        self.recovered.send_replace(());
        self.returned.lock().insert(node);
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl WatchedPeer {
    fn new(now_ms: u64) -> Self {
        Self {
            opinion: PeerLiveness::new(now_ms, LivenessConfig::default()),
            was_dead: false,
            dead_since: None,
            incarnation: None,
            unreachable: BTreeSet::new(),
            disk_low: false,
            load: None,
            replicas_max: None,
            round_trip: None,
            clock_skew_ms: None,
            quiesced_version_seen: 0,
            heartbeat_now: Arc::new(Notify::new()),
            occupant: None,
            was_misrouted: false,
        }
    }
}
