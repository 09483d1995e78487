//! Keeps two clusters from continuing one history. A cluster that takes over names itself in the
//! old backup's folder. The old one looks there at each start and in each round, and then refuses
//! appends. A hand-over raises the same fence early, for a successor that is not known yet.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use node_backup::Backup;
use node_core::features::FeatureLevel;
use node_core::ids::ClusterId;
use node_core::metadata::{BackupChange, BackupRecord};
use parking_lot::Mutex;
use quipu_proto::peer::v1::Successor;
use quipu_proto::peer::v1::backup_request::Step;
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use super::{StepResult, failed, refused};
use crate::Backups;
use node_partition::archive::MARKER;
use node_runtime::limits;

const AWAITED: ClusterId = BackupRecord::AWAITED_SUCCESSOR;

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
        recorded.max(seen.map(|(_, successor)| successor))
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
        if self.successor() <= Some(AWAITED) {
            self.find_successor(backup).await?;
        }
        let Some(successor) = self.successor() else { return Ok(()) };
        if recorded < Some(successor) {
            tracing::warn!(%successor, "another cluster takes over; this one refuses appends");
            self.record(backup.folder, BackupChange::Fence { successor }).await?;
        }
        match successor {
            AWAITED => Ok(()),
            _ => Err(refused(format!("cluster {successor} has taken over from this backup"))),
        }
    }

    /// Returns once no node will acknowledge another append. The rounds go on.
    pub async fn hand_over(self: &Arc<Self>) -> StepResult<()> {
        let metadata = self.linearizable_metadata().await?;
        if metadata.level() < FeatureLevel::BALANCER {
            return Err(refused(
                "a hand-over needs feature level 11; run `quipu upgrade finalize`",
            ));
        }
        let nodes = Vec::from_iter(metadata.members().map(|(node, _)| node));
        let is_down =
            |node: &&_| **node != self.host.me() && !self.host.liveness().is_alive(**node);
        if let Some(label) = nodes.iter().find(is_down).and_then(|node| self.host.label_of(*node)) {
            let why = format!("node {label} is silent, and could still take appends");
            return Err(refused(format!("{why}; start it, or remove it")));
        }
        // In the store too, because a node that has crashed may start with older metadata.
        let backup = self.host.archive.proven().await?;
        backup.name_successor(&Successor::default()).await?;
        self.check_fence(&backup).await?;
        let drain = |node| self.ask(node, Step::Drain(true), limits::CALL_WITHIN);
        try_join_all(nodes.into_iter().map(drain)).await.map(drop)
    }

    /// An append counts as in flight BEFORE it checks the fence, so none is missed here.
    pub(super) async fn drain(&self) -> StepResult<()> {
        if self.linearizable_metadata().await?.backup().successor.is_none() {
            return Err(failed("a new backup has ended the hand-over"));
        }
        while self.host.metrics().append.in_flight_bytes.get() > 0 {
            sleep(limits::BACKUP_PAUSE_MIN).await;
        }
        Ok(())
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
        let ids = backup.successor_ids().await?;
        if let Some(successor) = ids.into_iter().filter(|id| *id != self.host.cluster_id()).max() {
            *self.fence.seen.lock() = Some((backup.folder, successor));
        }
        Ok(())
    }
}
