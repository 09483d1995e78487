//! The registry of local replicas, open and closed: looks them up, closes and deletes them.
//!
//! `replica` assembles a replica. `opening` decides when to open one, and handles failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use node_core::cause::Cause;
use node_core::ids::{GroupId, ReplicaId};
use parking_lot::{Mutex, MutexGuard};
use quipu_proto::peer::v1 as pb;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::local_replica::LocalReplica;
use super::replica::{OpenError, Opener, Replica};
use node_partition::Partition;
use node_raft::{ServeError, serve_stored_entry};
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_storage::log_writer::WriteRequest;
use node_storage::{StorageError, WriteBatch, keys, leftovers, manifest};

/// A replica that is not open.
struct Closed {
    local_replica: LocalReplica,
    /// Cancels the task that opens the replica.
    cancel: CancellationToken,
    /// Cancelled when that task has ended.
    ended: CancellationToken,
    attempts: u32,
    why: Option<String>,
}

/// The arguments of the task that opens a closed replica.
pub(super) struct OpenTask {
    pub(super) local_replica: LocalReplica,
    pub(super) cancel: CancellationToken,
    /// To be cancelled when the task ends.
    pub(super) ended: CancellationToken,
    /// Wait for this first: until then, an earlier task may still write the group's rows.
    pub(super) after: Option<CancellationToken>,
}

/// All replicas of this node.
pub struct Registry {
    opener: Opener,
    replicas: Mutex<Replicas>,
}

#[derive(Default)]
struct Replicas {
    open: BTreeMap<GroupId, Arc<Replica>>,
    closed: BTreeMap<GroupId, Closed>,
    /// The node is stopping, so no replica may be opened.
    ended: bool,
}

impl Registry {
    pub(super) fn new(opener: Opener) -> Self {
        Self { opener, replicas: Mutex::default() }
    }

    pub fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.lock().open.get(&group).cloned()
    }

    pub fn partition(&self, group: GroupId) -> Option<Arc<Partition>> {
        self.replica(group)?.partition().cloned()
    }

    /// All open replicas, in the order of their groups.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.lock().open.values().cloned().collect()
    }

    /// The open replicas of the coordinators.
    pub fn coordinators(&self) -> Vec<Arc<Replica>> {
        let groups = GroupId::COORDINATOR_FIRST..GroupId::PARTITION_FIRST;
        self.lock().open.range(groups).map(|(_, replica)| replica.clone()).collect()
    }

    /// How long a job that visits all replicas should pause, with `each` for one of them.
    pub fn scan_pause(&self, each: Duration) -> Duration {
        let replicas = self.lock();
        limits::for_groups(each, replicas.open.len() + replicas.closed.len())
    }

    /// The id of this node's replica of a group, open or closed.
    pub fn replica_id(&self, group: GroupId) -> Option<ReplicaId> {
        let replicas = self.lock();
        let closed = || replicas.closed.get(&group).map(|closed| closed.local_replica.replica);
        replicas.open.get(&group).map(|replica| replica.local_replica().replica).or_else(closed)
    }

    /// This node's replica of a group, open or closed.
    pub fn local_replica(&self, group: GroupId) -> Option<LocalReplica> {
        let replicas = self.lock();
        let closed = || replicas.closed.get(&group).map(|closed| &closed.local_replica);
        replicas.open.get(&group).map(|replica| replica.local_replica()).or_else(closed).cloned()
    }

    /// All local replicas, open or closed, in the order of their groups.
    pub fn local_replicas(&self) -> Vec<LocalReplica> {
        let mut all = Vec::new();
        self.each_local_replica(|local_replica| all.push(local_replica.clone()));
        all
    }

    /// Like [`Self::local_replicas`] without cloning, for frequent callers. Holds the lock, so
    /// `visit` must not use the registry.
    pub fn each_local_replica(&self, visit: impl FnMut(&LocalReplica)) {
        let replicas = self.lock();
        let open = replicas.open.values().map(|replica| replica.local_replica());
        let closed = replicas.closed.values().map(|closed| &closed.local_replica);
        let mut all: Vec<&LocalReplica> = open.chain(closed).collect();
        all.sort_by_key(|local_replica| local_replica.group);
        all.into_iter().for_each(visit);
    }

    /// Why the local replica of a group is closed; `None` if it is open or does not exist.
    pub fn why_closed(&self, group: GroupId) -> Option<String> {
        let replicas = self.lock();
        let Closed { attempts, why, .. } = replicas.closed.get(&group)?;
        Some(match why {
            None => "it is being opened".to_owned(),
            Some(why) => format!("attempt {attempts} to open it failed: {why}"),
        })
    }

    /// Whether the local replica of a group is closed, and an attempt to open it has failed.
    pub fn has_failed(&self, group: GroupId) -> bool {
        self.lock().closed.get(&group).is_some_and(|closed| closed.why.is_some())
    }

    /// Reads an entry for a peer that is repairing its copy, even from a closed replica. `None` if
    /// this node has no replica of the group.
    pub fn serve_entry(
        &self,
        group: GroupId,
        request: &pb::ReadEntryRequest,
    ) -> Option<Result<pb::ReadEntryResponse, ServeError>> {
        if let Some(replica) = self.replica(group) {
            return Some(replica.raft().serve_entry(request));
        }
        self.lock().closed.get(&group)?;
        Some(serve_stored_entry(&*self.opener.groups.engine, group, request))
    }

    /// Registers a replica as closed, to be opened by a new task. Closes the group's open replica
    /// and cancels an earlier task. Returns `None` if the node is stopping.
    pub(super) async fn to_open(&self, local_replica: LocalReplica) -> Option<OpenTask> {
        let group = local_replica.group;
        self.close(group).await;
        let cancel = CancellationToken::new();
        let ended = CancellationToken::new();
        let closed = Closed {
            local_replica: local_replica.clone(),
            cancel: cancel.clone(),
            ended: ended.clone(),
            attempts: 0,
            why: None,
        };
        let mut replicas = self.lock();
        if replicas.ended {
            return None;
        }
        let before = replicas.closed.insert(group, closed);
        self.count_closed(&replicas);
        let after = before.map(|before| {
            before.cancel.cancel();
            before.ended
        });
        Some(OpenTask { local_replica, cancel, ended, after })
    }

    /// Records a failed attempt to open a replica.
    pub(super) fn note_failure(
        &self,
        local_replica: &LocalReplica,
        attempts: u32,
        failure: &OpenError,
    ) {
        let mut replicas = self.lock();
        let closed = replicas.closed.get_mut(&local_replica.group);
        if let Some(closed) =
            closed.filter(|closed| closed.local_replica.replica == local_replica.replica)
        {
            closed.attempts = attempts;
            closed.why = Some(failure.to_string());
        }
    }

    /// Replaces the closed replica `old` by `new`. Returns `false` if `old` is no longer
    /// registered.
    pub(super) fn replace_closed(&self, old: &LocalReplica, new: &LocalReplica) -> bool {
        let mut replicas = self.lock();
        let closed = replicas.closed.get_mut(&old.group);
        let Some(closed) = closed.filter(|closed| closed.local_replica.replica == old.replica)
        else {
            return false;
        };
        closed.local_replica = new.clone();
        (closed.attempts, closed.why) = (0, None);
        true
    }

    /// Unregisters a closed replica that no task will open.
    pub(super) fn drop_closed(&self, local_replica: &LocalReplica) {
        let mut replicas = self.lock();
        let closed = replicas.closed.get(&local_replica.group);
        if closed.is_some_and(|closed| closed.local_replica.replica == local_replica.replica) {
            replicas.closed.remove(&local_replica.group);
            self.count_closed(&replicas);
        }
    }

    /// Ensures that the manifest has this replica. An unknown replica starts empty. A known one is
    /// never recreated, because its group relies on its vote and its entries.
    pub(super) async fn prepare(
        &self,
        local_replica: LocalReplica,
    ) -> Result<LocalReplica, OpenError> {
        let engine = self.opener.groups.engine.clone();
        let group = local_replica.group;
        let read_manifest = move || {
            let recorded = manifest::get(&*engine, group)?;
            let mut batch = WriteBatch::new();
            // Delete the rows of an earlier replica, so that the new one does not inherit them.
            match recorded {
                // Some of its rows may still be queued in the log writer.
                Some(_) => keys::delete_group(&mut batch, group),
                None => leftovers::delete(&*engine, &mut batch, group)?,
            }
            Ok::<_, OpenError>((recorded, batch))
        };
        let (recorded, mut batch) = run_blocking(WorkClass::Consensus, read_manifest).await?;
        if let Some(known) = &recorded {
            let known = LocalReplica::of_manifest(known)
                .map_err(|error| OpenError::Record { group, reason: Cause::new(error) })?;
            if known.replica == local_replica.replica {
                return Ok(known);
            }
            // Ids only grow, so the request is based on stale metadata.
            if known.replica > local_replica.replica {
                return Err(OpenError::NotWanted);
            }
        }
        manifest::put(&mut batch, &local_replica.to_manifest());
        self.write(batch).await?;
        Ok(local_replica)
    }

    /// Opens a stored replica. With `repairs`, damaged entries are fetched from peers.
    pub(super) async fn open(
        &self,
        local_replica: LocalReplica,
        attempts: u32,
        repairs: bool,
    ) -> Result<(), OpenError> {
        let (replica, log_guard) = self.opener.open(local_replica, attempts, repairs).await?;
        let replica = Arc::new(replica);
        if self.insert(&replica) {
            log_guard.keep();
            return Ok(());
        }
        self.opener.liveness.forget_group(replica.local_replica().group);
        replica.close().await;
        Err(OpenError::NotWanted)
    }

    /// Registers an opened replica. Returns `false` if its opening was cancelled meanwhile.
    fn insert(&self, replica: &Arc<Replica>) -> bool {
        let mut replicas = self.lock();
        let group = replica.local_replica().group;
        let wanted = replicas.closed.get(&group).is_some_and(|closed| {
            closed.local_replica.replica == replica.local_replica().replica
                && !closed.cancel.is_cancelled()
        });
        if wanted {
            replicas.closed.remove(&group);
            replicas.open.insert(group, replica.clone());
            self.count_closed(&replicas);
        }
        wanted
    }

    /// Closes every replica, keeping its data.
    pub(super) async fn close_all(&self) {
        let (open, closed) = {
            let mut replicas = self.lock();
            replicas.ended = true;
            (std::mem::take(&mut replicas.open), std::mem::take(&mut replicas.closed))
        };
        for closed in closed.values() {
            closed.cancel.cancel();
        }
        for replica in open.values() {
            replica.close().await;
        }
    }

    /// Closes a replica and deletes its data.
    pub(super) async fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        let closed = {
            let mut replicas = self.lock();
            let closed = replicas.closed.remove(&group);
            self.count_closed(&replicas);
            closed
        };
        if let Some(closed) = closed {
            closed.cancel.cancel();
            closed.ended.cancelled().await;
        }
        self.close(group).await;
        let mut batch = WriteBatch::new();
        keys::delete_group(&mut batch, group);
        self.write(batch).await
    }

    /// Closes an open replica. After this returns, only its already queued writes are written.
    async fn close(&self, group: GroupId) {
        let open = self.lock().open.remove(&group);
        if let Some(replica) = open {
            self.opener.liveness.forget_group(group);
            replica.close().await;
        }
    }

    fn count_closed(&self, replicas: &Replicas) {
        self.opener.groups.metrics.opening.closed.set(replicas.closed.len());
    }

    fn lock(&self) -> MutexGuard<'_, Replicas> {
        self.replicas.lock()
    }

    /// Writes through the log writer's queue, behind the replica's pending writes. A direct write
    /// could overtake them, and they would then restore rows that it has deleted.
    pub async fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.opener.groups.writer.submit(WriteRequest { batch, sync: true, done });
        let gone = StorageError::Stopped { reason: Cause::new("its writer is gone") };
        receiver.await.unwrap_or(Err(gone))
    }
}
