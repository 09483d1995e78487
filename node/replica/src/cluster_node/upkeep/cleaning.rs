//! Runs the cleaner for the partitions that this node leads: one task for each kind of pass, so
//! that a long compaction delays no proof, and one map of keys is in memory.

use std::sync::Arc;

use node_core::metadata::MetadataState;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster_node::ClusterNode;
use crate::partition::{CleanError, CleanPolicy, Partition, PassKind};
use node_runtime::limits;

impl ClusterNode {
    pub(super) async fn run_cleaner(self: Arc<Self>, kind: PassKind) {
        // The stored metadata may have a retention that was raised since.
        while self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await.is_err() {
            sleep(limits::CLEANER_INTERVAL).await;
        }
        loop {
            for replica in self.registry.all() {
                tokio::task::consume_budget().await;
                if let Some(partition) = replica.partition().filter(|it| it.leads())
                    && let Some(policy) = self.clean_policy(&self.metadata(), partition)
                    && let Err(error) = Box::pin(self.clean(partition, kind, policy)).await
                {
                    tracing::debug!(group = %partition.group(), %error, "the cleaner has stopped");
                }
            }
            match kind {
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
        // In both tasks, because a partition may be in a pass whenever the other one looks.
        if self.liveness.clock_is_trusted() {
            partition.expire_blocks(policy.config.retention_in_force()).await?;
        }
        if !partition.needs_pass(kind, &policy).await? {
            return Ok(());
        }
        // An earlier leader may have known newer settings, and built its blocks by them.
        let metadata = self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await?;
        let Some(policy) = self.clean_policy(&metadata, partition) else { return Ok(()) };
        partition.clean(kind, &policy).await
    }

    /// `None` if the partition has nothing to do with the cleaner.
    fn clean_policy(&self, metadata: &MetadataState, partition: &Partition) -> Option<CleanPolicy> {
        let topic = metadata.topics().get(&partition.topic)?;
        let (config, sealed) = (&topic.config, partition.view().sealed);
        let is_cleaned = config.compacts() || config.has_proofs() || sealed.is_some();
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
        })
    }
}
