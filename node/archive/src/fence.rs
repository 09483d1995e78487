//! Keeps two clusters from continuing one history. A cluster that takes over names itself in the
//! old backup's folder. The old one looks there at each start and in each round, and then refuses
//! appends.

use std::sync::Arc;

use bytes::Bytes;
use node_backup::Backup;
use node_core::ids::ClusterId;
use node_core::metadata::BackupChange;
use parking_lot::Mutex;
use quipu_proto::peer::v1::Successor;
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use super::{StepResult, refused};
use crate::Backups;
use node_partition::archive::MARKER;
use node_runtime::limits;

#[derive(Default)]
pub(super) struct Fence {
    /// A folder, and the successor that this node has seen there.
    seen: Mutex<Option<(ClusterId, ClusterId)>>,
    /// Set once the node has checked for a successor since its start, or that check has timed out.
    checked: SetOnce<()>,
}

impl Backups {
    /// The cluster that has taken over from this one. Waits for the node's first fence check.
    pub async fn fenced_by(&self) -> Option<ClusterId> {
        let checked = &self.fence.checked;
        if !checked.initialized() && self.host.archive.is_on() {
            // The time counts from the first append, because a node is slowest while it starts.
            drop(timeout(limits::FENCE_CHECK_WITHIN, checked.wait()).await);
            drop(checked.set(()));
        }
        self.successor()
    }

    pub(super) fn successor(&self) -> Option<ClusterId> {
        let recorded = self.host.metadata().backup().successor;
        let seen = *self.fence.seen.lock();
        let seen = seen.filter(|(folder, _)| *folder == self.host.archive.folder());
        recorded.or(seen.map(|(_, successor)| successor))
    }

    /// Notes the successor that the leader of the rounds has found in `folder`, if any.
    pub(super) fn note_successor(&self, folder: ClusterId, successor: &str) {
        if let Ok(successor) = successor.parse() {
            *self.fence.seen.lock() = Some((folder, ClusterId(successor)));
        }
    }

    pub(super) async fn check_fence_at_start(self: Arc<Self>) {
        // The metadata of a node that has crashed may still name an earlier folder.
        let when_current = async {
            while self.linearizable_metadata().await.is_err() {
                sleep(limits::CLEANER_INTERVAL).await;
            }
            drop(self.look_for_successor().await);
        };
        // The metadata may have no majority, while a partition has one.
        let at_once = async {
            let mut metadata = self.host.watch_metadata();
            drop(metadata.wait_for(|state| state.settings().object_store().is_some()).await);
            drop(self.look_for_successor().await);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = when_current => {}
            () = at_once => {}
        }
        drop(self.fence.checked.set(()));
    }

    /// Fails if another cluster has taken over.
    pub(super) async fn check_fence(&self, backup: &Backup) -> StepResult<()> {
        let recorded = self.host.metadata().backup().successor;
        if self.successor().is_none() {
            self.find_successor(backup).await?;
        }
        let Some(successor) = self.successor() else { return Ok(()) };
        if recorded.is_none() {
            tracing::warn!(%successor, "another cluster has taken over; this one refuses appends");
            self.record(backup.folder, BackupChange::Fence { successor }).await?;
        }
        Err(refused(format!("cluster {successor} has taken over from this backup")))
    }

    /// Names this cluster in the folder of a backup that it continues.
    pub(super) async fn take_over(&self, folder: ClusterId) -> StepResult<()> {
        let metadata = self.host.metadata();
        let own = metadata.settings().object_store();
        let url = own.filter(|own| metadata.store_of(folder) != Some(own)).unwrap_or_default();
        let successor = Successor {
            cluster_id: self.host.cluster_id().into(),
            folder: Bytes::from(metadata.backup_folder()),
            url: url.to_owned(),
        };
        let old = Backup::new(self.host.archive.store_of(folder).await?, folder);
        old.store.get(MARKER).await?;
        Ok(old.name_successor(&successor).await?)
    }

    /// Names this cluster in the folders of its predecessors, and forgets those that are deleted.
    /// Returns whether one may be left.
    pub(super) async fn has_predecessor(&self) -> bool {
        let metadata = self.host.metadata();
        let mut is_left = false;
        for folder in metadata.backup().predecessors() {
            let is_there = async {
                let store = self.host.archive.store_of(folder).await?;
                store.get(MARKER).await?;
                let is_data = |name: String| (!name.contains("/successors/")).then_some(());
                if store.list(&folder.to_string(), is_data).await?.is_empty() {
                    let deleted = BackupChange::SourceDeleted { folder };
                    return self.record(metadata.backup_folder(), deleted).await.map(|()| false);
                }
                self.take_over(folder).await.map(|()| true)
            };
            is_left |= is_there.await.unwrap_or(true);
        }
        is_left
    }

    async fn look_for_successor(&self) -> StepResult<()> {
        self.find_successor(&self.host.archive.backup().await?).await
    }

    async fn find_successor(&self, backup: &Backup) -> StepResult<()> {
        let others =
            backup.successor_ids().await?.into_iter().find(|id| *id != self.host.cluster_id());
        if let Some(successor) = others {
            *self.fence.seen.lock() = Some((backup.folder, successor));
        }
        Ok(())
    }
}
