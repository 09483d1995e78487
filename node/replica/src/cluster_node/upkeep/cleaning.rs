//! Runs the cleaner for the partitions that this node leads: one task for each kind of pass, so
//! that a long compaction delays no proof, and one map of keys is in memory.

use std::sync::Arc;

use node_core::metadata::MetadataState;
use node_core::partition::retention::Retention;
use tokio::time::{Instant, sleep, timeout};

use super::placement::Placement;
use crate::cluster_node::ClusterNode;
use node_partition::{CleanError, CleanPolicy, Partition, PassKind};
use node_runtime::limits;

impl ClusterNode {
    pub(super) async fn run_cleaner(self: Arc<Self>, kind: PassKind) {
        // The stored metadata may have a retention that was raised since.
        while self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await.is_err() {
            sleep(limits::CLEANER_INTERVAL).await;
        }
        loop {
            let uploaded_bytes = self.metrics().object_store.segment_bytes.get();
            for replica in self.registry.all() {
                tokio::task::consume_budget().await;
                if let Some(partition) = replica.partition().filter(|it| it.leads())
                    && let Some(policy) = self.clean_policy(&self.metadata(), partition)
                {
                    let result = Box::pin(self.clean(partition, kind, policy)).await;
                    if kind == PassKind::Seal && (result.is_err() || !partition.is_pausing()) {
                        partition.note_turn(&result);
                    }
                    if let Err(error) = result {
                        let group = partition.group();
                        tracing::debug!(%group, %error, "the cleaner has stopped");
                    }
                }
            }
            match kind {
                // There may be more, and nothing else takes it off the disk.
                PassKind::Seal
                    if self.metrics().object_store.segment_bytes.get()
                        >= uploaded_bytes + limits::REMOTE_SEGMENT_BYTES_MIN => {}
                PassKind::Seal => {
                    _ = timeout(self.upkeep_pause(), self.upkeep.seal_now.notified()).await
                }
                PassKind::Full => sleep(self.upkeep_pause()).await,
            }
        }
    }

    async fn clean(
        &self,
        partition: &Arc<Partition>,
        kind: PassKind,
        policy: CleanPolicy,
    ) -> Result<(), CleanError> {
        partition.repair_for_snapshot().await;
        // What fails here must not keep the others from repairing it, or from their work.
        let mut tended = Ok(());
        if kind == PassKind::Seal {
            tended = partition.mend_segments(&policy).await;
        }
        // In both tasks, because a partition may be in a pass whenever the other one looks.
        if self.liveness.clock_is_trusted() {
            tended = tended.and(partition.expire_blocks(&policy).await);
        }
        // The first restored partitions' copies would delay those that don't serve yet.
        if kind == PassKind::Seal && policy.uploads && !self.is_seeding() {
            tended = tended.and(partition.adopt_blocks().await);
        }
        let is_due = match policy.recalls {
            true => kind == PassKind::Full && !partition.is_pausing(),
            false => partition.needs_pass(kind, &policy).await?,
        };
        if !is_due {
            return tended;
        }
        // An earlier leader may have known newer settings, and built its blocks by them.
        let metadata = self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await?;
        match self.clean_policy(&metadata, partition) {
            Some(fresh) if fresh.recalls != policy.recalls => {}
            Some(fresh) if fresh.recalls => partition.recall_blocks().await?,
            Some(fresh) => partition.clean(kind, &fresh).await?,
            None => {}
        }
        tended
    }

    /// Whether passes are about to upload much of the log, which a base would upload again.
    pub(in crate::cluster_node) async fn is_sealing_backlog(&self, partition: &Partition) -> bool {
        let policy = self.clean_policy(&self.metadata(), partition).filter(|it| it.uploads);
        let Some(policy) = policy else { return false };
        let bytes = policy.config.checkpoint_list.bytes.max(limits::REMOTE_SEGMENT_BYTES);
        partition.view().unsealed_bytes() / limits::CHECKPOINTS_UPLOADED_AT_ONCE > bytes
            && partition.needs_pass(PassKind::Seal, &policy).await.unwrap_or(false)
    }

    /// `None` if the partition has nothing to do with the cleaner.
    pub(in crate::cluster_node) fn clean_policy(
        &self,
        metadata: &MetadataState,
        partition: &Partition,
    ) -> Option<CleanPolicy> {
        let (topic, view) = (metadata.any_topic(&partition.topic)?, partition.view());
        let (config, sealed) = (&topic.config, view.sealed.clone());
        let Placement { uploads, recalls, stays_local } = Placement::of(metadata, config, &view);
        let is_cleaned = stays_local || uploads || sealed.is_some();
        if !is_cleaned || !topic.partitions.contains(&partition.group()) {
            return None;
        }
        let now_ms = self.clock().now_ms();
        let hidden =
            sealed.map_or(0..0, |it| it.last_pass.erased_id_last + 1..it.erased.id_last + 1);
        let due = metadata.erasures().range(hidden).rfind(|(_, it)| {
            it.request.topic_id == topic.id
                && it.request.has_used(limits::ERASURE_PASS_DIVISOR, now_ms)
        });
        // A clock that is far ahead would remove young records and tombstones.
        let compaction =
            config.compaction(metadata.settings()).filter(|_| self.liveness.clock_is_trusted());
        Some(CleanPolicy {
            config: config.clone(),
            compaction,
            erasure_id_due: due.map_or(0, |(id, _)| *id),
            uploads,
            recalls,
            local_retention: match uploads {
                true => config.local_retention(metadata.settings()),
                false => Retention::default(),
            },
            backup_interval_ms: metadata.settings().backup_interval_ms(),
        })
    }
}
