//! One open replica, assembled from its log, state machine, Raft instance and background tasks.

use std::io;
use std::sync::Arc;

use node_core::cause::Cause;
use node_core::features::FeatureLevel;
use node_core::groups::GroupTable;
use node_core::ids::{Generation, GroupId};
use node_core::metadata::MetadataState;
use node_runtime::limits;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::local_replica::{LocalReplica, ReplicaKind};
use crate::tables::{Shared, TableMachine, TableRules};
use node_liveness::{GroupActivity, Liveness};
use node_partition::{Partition, PartitionContext, PartitionMachine, PartitionParts};
use node_raft::{
    GroupContext, GroupLog, OpenLog, RaftGroup, RaftGroupError, UnrepairedError, open_group,
    open_log,
};
use node_runtime::env::{WorkClass, run_blocking};
use node_storage::StorageError;

/// Why a replica could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
    #[error("the stored state can't be read: {0}")]
    State(#[from] io::Error),
    #[error("the record of group {group} can't be read: {reason}")]
    Record {
        group: GroupId,
        #[source]
        reason: Cause,
    },
    /// The stored data is damaged, and no peer could provide a good copy.
    #[error(transparent)]
    Damaged(#[from] UnrepairedError),
    #[error("another replica of the group is known here, or none is wanted")]
    NotWanted,
    #[error("it can't be restored from the backup: {0}")]
    Restore(String),
}

impl OpenError {
    /// Whether the error means that the replica's stored state cannot be trusted.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged(_) | Self::Storage(StorageError::Damaged { .. }) => true,
            Self::State(error) => {
                let inner =
                    error.get_ref().and_then(|source| source.downcast_ref::<StorageError>());
                error.kind() == io::ErrorKind::InvalidData
                    || matches!(inner, Some(StorageError::Damaged { .. }))
            }
            Self::Storage(_)
            | Self::Raft(_)
            | Self::Record { .. }
            | Self::NotWanted
            | Self::Restore(_) => false,
        }
    }
}

/// One open replica.
pub struct Replica {
    local_replica: LocalReplica,
    raft: Arc<RaftGroup>,
    activity: Arc<GroupActivity>,
    role: ReplicaRole,
    /// Cancelled on close, which stops the replica's tasks.
    closed: CancellationToken,
    /// The number of attempts that it took to open the replica.
    attempts: u32,
}

enum ReplicaRole {
    Partition(Arc<Partition>),
    Groups(Arc<Shared<GroupTable>>, watch::Receiver<Generation>),
    Metadata,
}

impl Replica {
    pub fn local_replica(&self) -> &LocalReplica {
        &self.local_replica
    }

    pub fn raft(&self) -> &Arc<RaftGroup> {
        &self.raft
    }

    /// This replica's index among the founders of its group; `None` if it was added later.
    pub(super) fn founder_index(&self) -> Option<usize> {
        self.local_replica().founders.iter().position(|(id, _)| *id == self.raft().replica())
    }

    /// Sets the group's initial membership if this replica is a founder and not initialized yet.
    /// Returns whether it did.
    pub async fn initialize(&self) -> bool {
        if self.founder_index().is_none() || self.raft().is_initialized().await {
            return false;
        }
        let members = self.local_replica().founders.iter().cloned().collect();
        let result = self.raft().initialize(members).await;
        match &result {
            Ok(()) => self.activity().touch(),
            Err(failure) => {
                tracing::warn!(group = %self.local_replica().group, %failure, "not founded")
            }
        }
        result.is_ok()
    }

    pub fn activity(&self) -> &Arc<GroupActivity> {
        &self.activity
    }

    pub(super) fn attempts(&self) -> u32 {
        self.attempts
    }

    pub fn partition(&self) -> Option<&Arc<Partition>> {
        match &self.role {
            ReplicaRole::Partition(partition) => Some(partition),
            ReplicaRole::Groups(..) | ReplicaRole::Metadata => None,
        }
    }

    pub fn groups(&self) -> Option<&Arc<Shared<GroupTable>>> {
        match &self.role {
            ReplicaRole::Groups(table, _) => Some(table),
            ReplicaRole::Partition(_) | ReplicaRole::Metadata => None,
        }
    }

    /// Subscribes to the latest generation of any consumer group on this coordinator.
    pub fn group_changes(&self) -> Option<watch::Receiver<Generation>> {
        match &self.role {
            ReplicaRole::Groups(_, changes) => Some(changes.clone()),
            ReplicaRole::Partition(_) | ReplicaRole::Metadata => None,
        }
    }

    pub(super) async fn close(&self) {
        self.closed.cancel();
        self.raft.shutdown().await;
    }
}

/// The shared resources for opening replicas.
pub(super) struct Opener {
    pub(super) groups: GroupContext,
    pub(super) partitions: Arc<PartitionContext>,
    pub(super) liveness: Arc<Liveness>,
    pub(super) publish_metadata: watch::Sender<Arc<MetadataState>>,
    pub(super) tables: TableRules,
}

/// Closes a log on drop unless [`Self::keep`] is called, so that a failed or cancelled opening
/// writes nothing more.
pub(super) struct LogGuard(Option<Arc<GroupLog>>);

impl LogGuard {
    pub(super) fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        if let Some(log) = self.0.take() {
            log.close();
        }
    }
}

impl Opener {
    /// Opens a stored replica. With `repairs`, damaged entries are fetched from peers.
    pub(super) async fn open(
        &self,
        local_replica: LocalReplica,
        attempts: u32,
        repairs: bool,
    ) -> Result<(Replica, LogGuard), OpenError> {
        let keeps_committed = !matches!(local_replica.kind, ReplicaKind::Partition { .. });
        let how = OpenLog { keeps_committed, repairs };
        let log = open_log(&self.groups, local_replica.group, how).await?;
        let log_guard = LogGuard(Some(log.clone()));
        let opened = match &local_replica.kind {
            ReplicaKind::Partition { .. } => self.open_partition(local_replica, log.clone()).await,
            ReplicaKind::Coordinator => self.open_groups(local_replica, log.clone()).await,
            ReplicaKind::Metadata => self.open_metadata(local_replica, log.clone()).await,
        };
        let replica = opened.map_err(|failure| match log.unrepaired() {
            Some(damaged) => OpenError::Damaged(damaged),
            None => failure,
        })?;
        Ok((Replica { attempts, ..replica }, log_guard))
    }

    async fn open_partition(
        &self,
        local_replica: LocalReplica,
        log: Arc<GroupLog>,
    ) -> Result<Replica, OpenError> {
        let group = local_replica.group;
        let ReplicaKind::Partition { topic, number, config, .. } = local_replica.kind.clone()
        else {
            let reason = Cause::new("it is not of a partition");
            return Err(OpenError::Record { group, reason });
        };
        let engine = self.groups.engine.clone();
        let open = move || PartitionMachine::open(group, engine, config.checkpoint_list);
        let (machine, shared) = run_blocking(WorkClass::Consensus, open).await?;
        let raft =
            open_group(&self.groups, group, local_replica.replica, log, Box::new(machine)).await?;
        let raft = Arc::new(raft);
        let activity = self.liveness.watch_group(raft.clone());
        let partition = Arc::new(Partition::new(PartitionParts {
            topic,
            config,
            context: self.partitions.clone(),
            raft: raft.clone(),
            shared,
            activity: activity.clone(),
        }));
        let closed = CancellationToken::new();
        let (own, metadata) = (partition.clone(), self.publish_metadata.subscribe());
        // One task, because a node may have ten thousand of these that do nothing.
        spawn_until(&closed, async move {
            futures::join!(
                own.follow_log_start(),
                own.events().index_events(),
                backfill_keys(own.clone(), metadata.clone()),
                find_misplaced_keys(own.clone(), number, metadata),
            );
        });
        Ok(Replica {
            local_replica,
            raft,
            activity,
            role: ReplicaRole::Partition(partition),
            closed,
            attempts: 0,
        })
    }

    async fn open_groups(
        &self,
        local_replica: LocalReplica,
        log: Arc<GroupLog>,
    ) -> Result<Replica, OpenError> {
        let group = local_replica.group;
        let (publish, changes) = watch::channel(Generation::default());
        let published = move |table: &GroupTable| {
            let last = table.generation_last();
            publish.send_if_modified(|known| std::mem::replace(known, last) != last);
        };
        let rules = self.tables.clone();
        let engine = self.groups.engine.clone();
        let open = move || {
            TableMachine::<GroupTable>::open_with_rules(rules, group, engine, Box::new(published))
        };
        let (machine, shared) = run_blocking(WorkClass::Consensus, open).await?;
        let raft = open_group(&self.groups, group, local_replica.replica, log, Box::new(machine));
        let raft = Arc::new(raft.await?);
        let closed = spawn_snapshotter(&raft, shared.clone(), self.tables.clone());
        let activity = self.liveness.watch_group(raft.clone());
        Ok(Replica {
            local_replica,
            raft,
            activity,
            role: ReplicaRole::Groups(shared, changes),
            closed,
            attempts: 0,
        })
    }

    async fn open_metadata(
        &self,
        local_replica: LocalReplica,
        log: Arc<GroupLog>,
    ) -> Result<Replica, OpenError> {
        let group = local_replica.group;
        let publish = self.publish_metadata.clone();
        let published = move |state: &MetadataState| {
            publish.send_replace(Arc::new(state.clone()));
        };
        let rules = self.tables.clone();
        let engine = self.groups.engine.clone();
        let open = move || {
            TableMachine::<MetadataState>::open_with_rules(
                rules,
                group,
                engine,
                Box::new(published),
            )
        };
        let (machine, shared) = run_blocking(WorkClass::Consensus, open).await?;
        let raft = open_group(&self.groups, group, local_replica.replica, log, Box::new(machine));
        let raft = Arc::new(raft.await?);
        let closed = spawn_snapshotter(&raft, shared, self.tables.clone());
        let activity = self.liveness.watch_group(raft.clone());
        Ok(Replica {
            local_replica,
            raft,
            activity,
            role: ReplicaRole::Metadata,
            closed,
            attempts: 0,
        })
    }
}

fn spawn_until(closed: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
    // Boxed, or the task would have room for the future twice.
    let (closed, task) = (closed.clone(), Box::pin(task));
    node_runtime::env::spawn(async move {
        tokio::select! {
            biased;
            () = closed.cancelled() => {}
            () = task => {}
        }
    });
}

/// Spawns a task that snapshots a table whenever its log has grown long, and then purges the log as
/// far as the backup has it. The token stops it.
fn spawn_snapshotter<T: Send + 'static>(
    raft: &Arc<RaftGroup>,
    shared: Arc<Shared<T>>,
    rules: TableRules,
) -> CancellationToken {
    let closed = CancellationToken::new();
    let (raft, mut wanted_start, mut pause) = (raft.clone(), 0, limits::BACKUP_PAUSE_MIN);
    let mut snapshot_end = shared.snapshot_end.subscribe();
    spawn_until(&closed, async move {
        loop {
            let is_behind = raft.log().settled().start < wanted_start;
            tokio::select! {
                biased;
                () = shared.wants_snapshot.notified() => raft.snapshot().await,
                _ = snapshot_end.changed() => {
                    wanted_start = snapshot_end.borrow().saturating_sub(rules.entries_kept);
                    pause = limits::BACKUP_PAUSE_MIN / 8;
                }
                () = sleep(pause), if is_behind => pause = limits::CLEANER_INTERVAL.min(pause * 2),
            }
            let backed_up = rules.archive.as_ref().map(|it| it.purgeable_end(raft.group()));
            let overdue = wanted_start.saturating_sub(limits::BACKUP_TABLE_ENTRIES_MAX);
            raft.purge_below(wanted_start.min(backed_up.unwrap_or(u64::MAX).max(overdue))).await;
        }
    });
    closed
}

async fn backfill_keys(
    partition: Arc<Partition>,
    mut metadata: watch::Receiver<Arc<MetadataState>>,
) {
    partition.keys().wait_for_keys_setting().await;
    if metadata.wait_for(|state| state.level() >= FeatureLevel::KEYS_ON_DISK).await.is_ok() {
        Box::pin(partition.keys().backfill_keys()).await;
    }
}

/// A topic that indexes its keys never gains partitions, so the count is read only once.
async fn find_misplaced_keys(
    partition: Arc<Partition>,
    number: u32,
    mut metadata: watch::Receiver<Arc<MetadataState>>,
) {
    let count_in = |metadata: &MetadataState| {
        let groups = &metadata.topics().get(&partition.topic)?.partitions;
        u32::try_from(groups.len()).ok().filter(|_| groups.contains(&partition.group()))
    };
    partition.keys().wait_for_keys_setting().await;
    let known =
        metadata.wait_for(|state| count_in(state).is_some()).await.map(|state| count_in(&state));
    if let Ok(Some(count)) = known {
        Box::pin(partition.find_misplaced_keys(number, count)).await;
    }
}
