//! Opens a local replica: assembles the log, state machine, network and openraft core of a group.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::future::BoxFuture;
use node_core::ids::{GroupId, ReplicaId};
use node_core::zoo::{self, Bug};
use openraft::SnapshotPolicy;
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::commit_notices::CommitNotices;
use super::group::{GroupParts, RaftGroup, RaftGroupError, stopped};
use super::log_store::{EntrySource, GroupLog, LogParts};
use super::machine::Machine;
use super::network::Network;
use super::readers::Readers;
use super::state_machine::StateMachine;
use super::transfer::Transfers;
use crate::peer::Peers;
use node_runtime::admission::{Admission, Work};
use node_runtime::config::NodeConfig;
use node_runtime::limits;
use node_runtime::metrics::Metrics;
use node_runtime::run_queue::RunQueue;
use node_storage::Engine;
use node_storage::log_writer::LogWriter;

/// The Raft timeouts of all groups.
#[derive(Debug, Clone, Copy)]
pub struct RaftTiming {
    /// The minimum election timeout; the maximum is twice that.
    pub election: Duration,
    /// The heartbeat interval of an active group.
    pub heartbeat: Duration,
}

impl From<&NodeConfig> for RaftTiming {
    fn from(config: &NodeConfig) -> Self {
        Self { election: config.election_timeout, heartbeat: config.heartbeat }
    }
}

/// The resources and settings that all groups of a node share.
#[derive(Clone)]
pub struct GroupContext {
    pub cluster_id: Uuid,
    pub engine: Arc<dyn Engine>,
    pub writer: LogWriter,
    pub peers: Arc<Peers>,
    pub repair: Arc<dyn EntrySource>,
    pub metrics: Arc<Metrics>,
    pub timing: RaftTiming,
    /// The number of entries that a table group's log keeps before its snapshot.
    pub entries_kept: u64,
    pub shared: Arc<SharedLimits>,
}

/// The limits that apply to all groups of a node together.
pub struct SharedLimits {
    pub run_queue: Arc<RunQueue>,
    pub admission: Arc<Admission>,
    pub(super) elections: Semaphore,
    pub(super) quorum_checks: Semaphore,
    /// The Raft instances that this node has started.
    pub(super) instances: AtomicU64,
}

impl SharedLimits {
    pub fn new(run_queue: Arc<RunQueue>) -> Arc<Self> {
        Arc::new(Self {
            run_queue,
            admission: Admission::new(),
            elections: Semaphore::new(limits::ELECTIONS_AT_ONCE),
            quorum_checks: Semaphore::new(limits::QUORUM_CHECKS_AT_ONCE),
            instances: AtomicU64::new(0),
        })
    }
}

/// Options for [`open_log`].
#[derive(Debug, Clone, Copy)]
pub struct OpenLog {
    /// Store the commit index, for groups that rebuild their state from the log at startup.
    pub keeps_committed: bool,
    /// Repair damaged entries from the start. Otherwise they are errors until the replica is open.
    pub repairs: bool,
}

/// Opens the log of a group, which must happen before its state machine is opened.
pub async fn open_log(
    context: &GroupContext,
    group: GroupId,
    how: OpenLog,
) -> io::Result<Arc<GroupLog>> {
    let parts = LogParts {
        group,
        engine: context.engine.clone(),
        writer: context.writer.clone(),
        repair: context.repair.clone(),
        keeps_committed: how.keeps_committed,
        metrics: context.metrics.clone(),
    };
    GroupLog::open_repairing(parts, how.repairs).await
}

/// Opens a replica of a group on its log.
pub fn open_group(
    context: &GroupContext,
    group: GroupId,
    replica: ReplicaId,
    log: Arc<GroupLog>,
    state: Box<dyn StateMachine>,
) -> BoxFuture<'_, Result<RaftGroup, RaftGroupError>> {
    Box::pin(async move {
        // If the log is the data, its snapshot is at the log start, and the purge must reach it
        // exactly.
        let is_partition = !state.keeps_snapshots();
        let entries_kept = if is_partition { 0 } else { context.entries_kept };
        let config = config(context.timing, entries_kept)?;
        let metrics = context.metrics.clone();
        let installed = Box::new(move |bytes: usize| {
            metrics.raft.snapshots_installed.inc();
            let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
            metrics.raft.snapshots_installed_bytes.inc_by(bytes);
        });
        let transfers = Arc::new(Transfers::new(state.pages()));
        let (machine, applied_end) = Machine::new(state, log.clone(), installed);
        // Every node acts on the metadata, so its commits must reach followers without delay.
        let notices = match group {
            GroupId::METADATA => CommitNotices::at_once(),
            _ => CommitNotices::new(context.metrics.groups_active.clone()),
        };
        let tasks = context.shared.run_queue.group();
        tasks.set_urgent(!is_partition);
        let network = Network {
            tasks,
            recovery: is_partition.then(|| context.shared.admission.flow(Work::Recovery, "")),
            notices: notices.clone(),
            readers: Arc::new(Readers::new(is_partition)),
            transfers,
            cluster_id: context.cluster_id,
            group,
            replica,
            peers: context.peers.clone(),
            log: log.clone(),
            metrics: context.metrics.clone(),
        };
        // This stays within openraft's lease, which is twice the minimum election timeout.
        let quorum_fresh = limits::QUORUM_FRESH_MAX.min(context.timing.election);
        let opened = log.clone();
        let parts = GroupParts {
            group,
            replica,
            config,
            log,
            machine,
            network,
            notices,
            applied_end,
            quorum_fresh,
            shared: context.shared.clone(),
        };
        let raft = RaftGroup::open(parts).await?;
        opened.allow_repair();
        Ok(raft)
    })
}

fn config(timing: RaftTiming, entries_kept: u64) -> Result<Arc<openraft::Config>, RaftGroupError> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let election = ms(timing.election);
    let config = openraft::Config {
        cluster_name: "quipu".to_owned(),
        // Without ticks this is only the timeout of a heartbeat. It must be below the next value.
        heartbeat_interval: if zoo::is(Bug::TimerInEachGroup) {
            ms(timing.heartbeat)
        } else {
            election - 1
        },
        election_timeout_min: election,
        election_timeout_max: election * 2,
        max_payload_entries: limits::REPLICATE_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: entries_kept,
        purge_batch_size: 1,
        install_snapshot_timeout: ms(limits::SNAPSHOT_TIMEOUT),
        // The failover monitor triggers heartbeats and elections.
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A restarted leader must be re-elected: its applied state may lag what it acknowledged.
        enable_leader_restore: Some(false),
        // Resend entries to a follower whose disk was rolled back or lost acknowledged writes.
        // Otherwise the leader panics, or stops replicating to it.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configured_timeouts_reach_openraft() {
        let node = NodeConfig { election_timeout: Duration::from_secs(5), ..NodeConfig::default() };
        let config = config(RaftTiming::from(&node), 0).expect("valid");
        assert_eq!((config.election_timeout_min, config.election_timeout_max), (5_000, 10_000));
    }
}
