//! Periodic tasks: retention, the disk reserve, and the log writer's metrics.

use std::sync::Arc;

use tokio::time::Instant;

use super::ClusterNode;
use node_raft::probe;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_storage::LogWriterStats;

impl ClusterNode {
    /// The Raft state of each open replica, for the simulator.
    pub fn probe(&self) -> Vec<probe::LiveReplica> {
        self.registry.all().iter().map(|replica| probe::live_replica(replica.raft())).collect()
    }

    pub(super) async fn run_maintenance(self: Arc<Self>) {
        let mut writer = self.node_ctx.writer.stats();
        loop {
            self.watch_disk().await;
            writer = self.count_writes(&writer);
            self.recent_syncs.lock().note(writer);
            self.update_latency_metrics();
            tokio::time::sleep(limits::MAINTENANCE_INTERVAL).await;
        }
    }

    /// Runs retention in its own task: a leader without a majority blocks on its proposal, which
    /// must not delay the disk check.
    pub(super) async fn run_retention(self: Arc<Self>) {
        // Wait for fresh metadata: the manifest has each topic's settings as of the replica's
        // creation.
        while self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await.is_err() {
            tokio::time::sleep(limits::RETENTION_INTERVAL).await;
        }
        loop {
            for replica in self.registry.all() {
                tokio::task::consume_budget().await;
                if let Some(partition) = replica.partition() {
                    self.refresh_config(partition);
                    partition.trim_index_cache();
                    partition.resume_purge().await;
                    partition.retain().await;
                }
            }
            tokio::time::sleep(limits::RETENTION_INTERVAL).await;
        }
    }

    /// Adds to the metrics what the log writer did since `last`.
    fn count_writes(&self, last: &LogWriterStats) -> LogWriterStats {
        let now = self.node_ctx.writer.stats();
        let metrics = &self.node_ctx.metrics.log_writer;
        metrics.syncs.inc_by(now.syncs.saturating_sub(last.syncs));
        metrics.bytes.inc_by(now.bytes.saturating_sub(last.bytes));
        for (bucket, (count, last)) in now.sync_latency.iter().zip(last.sync_latency).enumerate() {
            for _ in last..*count {
                metrics.sync_duration.observe(now.bucket_latency(bucket));
            }
        }
        now
    }

    /// Free bytes below which this node rejects appends.
    pub(super) fn disk_reserve_bytes(&self) -> u64 {
        let is_low = self.liveness.disk_low([self.me()].into_iter());
        reserve_bytes(self.node_ctx.config.disk_reserve_bytes, is_low)
    }

    /// Rejects appends while free space is below the reserve, which is kept for essential writes.
    async fn watch_disk(&self) {
        let engine = self.node_ctx.engine.clone();
        match run_blocking(WorkClass::Consensus, move || engine.space_left()).await {
            Ok(Some(bytes)) => {
                self.liveness.set_disk_low(bytes < self.disk_reserve_bytes());
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "the disk's free space can't be told"),
        }
    }
}

/// Adds hysteresis while appends are rejected. Write-ahead logs come and go, so without it the node
/// would alternate between accepting and rejecting.
fn reserve_bytes(setting: u64, is_low: bool) -> u64 {
    let more = if is_low { setting / limits::DISK_RESERVE_STEP } else { 0 };
    setting.saturating_add(more)
}

#[cfg(test)]
mod tests {
    use super::reserve_bytes;

    #[test]
    fn appends_go_on_when_a_sixth_more_than_the_reserve_is_free() {
        assert_eq!([false, true].map(|is_low| reserve_bytes(600, is_low)), [600, 700]);
        assert_eq!(reserve_bytes(u64::MAX, true), u64::MAX);
    }
}
