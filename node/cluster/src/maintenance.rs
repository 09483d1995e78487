//! Periodic jobs: retention, the disk reserve, and the log writer's metrics.

use std::sync::Arc;

use super::ReplicaHost;
use node_raft::probe;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;
use node_storage::LogWriterStats;

/// Rejects appends while free space is below the reserve, which is kept for essential writes. Also
/// samples the log writer and the latencies for the metrics.
pub(super) struct DiskWatch {
    host: Arc<ReplicaHost>,
    /// As of the last tick.
    writer: LogWriterStats,
}

/// Applies each partition's retention. It is a job of its own, because a leader without a majority
/// blocks on its proposal, which must not delay the disk check.
pub(super) struct LogRetention {
    pub(super) host: Arc<ReplicaHost>,
}

impl ReplicaHost {
    /// The Raft state of each open replica, for the simulator.
    pub fn probe(&self) -> Vec<probe::LiveReplica> {
        self.registry.all().iter().map(|replica| probe::live_replica(replica.raft())).collect()
    }

    /// Free bytes below which this node rejects appends.
    pub(super) fn disk_reserve_bytes(&self) -> u64 {
        let is_low = self.liveness.disk_low([self.me()].into_iter());
        reserve_bytes(self.node_ctx.config.disk_reserve_bytes, is_low)
    }
}

impl DiskWatch {
    pub(super) fn new(host: &Arc<ReplicaHost>) -> Self {
        Self { host: host.clone(), writer: host.writer().stats() }
    }

    /// Adds to the metrics what the log writer did since the last call.
    fn count_writes(&mut self) {
        let now = self.host.writer().stats();
        let last = std::mem::replace(&mut self.writer, now);
        let metrics = &self.host.metrics().log_writer;
        metrics.syncs.inc_by(now.syncs.saturating_sub(last.syncs));
        metrics.bytes.inc_by(now.bytes.saturating_sub(last.bytes));
        for (bucket, (count, last)) in now.sync_latency.iter().zip(last.sync_latency).enumerate() {
            for _ in last..*count {
                metrics.sync_duration.observe(now.bucket_latency(bucket));
            }
        }
        self.host.recent_syncs.lock().note(now);
    }
}

impl Job for DiskWatch {
    fn name(&self) -> &'static str {
        "disk"
    }

    async fn tick(&mut self) -> Tick {
        let engine = self.host.node_ctx.engine.clone();
        let space_left = run_blocking(WorkClass::Consensus, move || engine.space_left()).await;
        self.count_writes();
        self.host.update_latency_metrics();
        if let Some(bytes) = space_left? {
            self.host.liveness.set_disk_low(bytes < self.host.disk_reserve_bytes());
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::MAINTENANCE_INTERVAL)
    }
}

impl Job for LogRetention {
    fn name(&self) -> &'static str {
        "retention"
    }

    /// The manifest has each topic's settings as of the replica's creation.
    async fn prepare(&mut self) {
        self.host.await_fresh_metadata(limits::RETENTION_INTERVAL).await;
    }

    async fn tick(&mut self) -> Tick {
        for replica in self.host.registry.all() {
            tokio::task::consume_budget().await;
            if let Some(partition) = replica.partition() {
                self.host.refresh_config(partition);
                partition.trim_index_cache();
                partition.resume_purge().await;
                partition.retain().await;
            }
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::RETENTION_INTERVAL)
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
