//! Runs the cleaner for the partitions that this node leads: one job for each kind of pass, so
//! that a long compaction delays no proof, and one map of keys is in memory.

use std::sync::Arc;
use std::time::Duration;

use node_core::cluster_report::group_name;
use tokio::time::Instant;

use super::scan_interval;
use crate::Lifecycle;
use node_partition::{CleanError, CleanPolicy, Partition, PassKind};
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(super) struct Cleaning {
    lifecycle: Arc<Lifecycle>,
    kind: PassKind,
    /// The last tick has uploaded so much that there may be more.
    has_backlog: bool,
}

impl Job for Cleaning {
    fn name(&self) -> &'static str {
        match self.kind {
            PassKind::Seal => "seal",
            PassKind::Full => "compact",
        }
    }

    /// The stored metadata may have a retention that was raised since.
    async fn prepare(&mut self) {
        self.lifecycle.host.await_fresh_metadata(limits::CLEANER_INTERVAL).await;
    }

    async fn tick(&mut self) -> Tick {
        let lifecycle = &self.lifecycle;
        let uploaded_bytes = || lifecycle.host.metrics().object_store.segment_bytes.get();
        let uploaded_before = uploaded_bytes();
        let mut first_fault = None;
        for replica in lifecycle.host.registry().all() {
            tokio::task::consume_budget().await;
            let led = replica.partition().filter(|partition| partition.leads());
            let Some(partition) = led else { continue };
            let Some(policy) = lifecycle.host.clean_policy(&lifecycle.host.metadata(), partition)
            else {
                continue;
            };
            let result = Box::pin(self.clean(partition, policy)).await;
            if self.kind == PassKind::Seal && (result.is_err() || !partition.cleaner().is_pausing())
            {
                partition.cleaner().note_turn(&result);
            }
            let Err(error) = result else { continue };
            let group = partition.group();
            tracing::debug!(%group, %error, "the cleaner has stopped");
            if error.is_fault() && partition.leads() && first_fault.is_none() {
                first_fault =
                    Some(format!("{}: {error}", group_name(&lifecycle.host.metadata(), group)));
            }
        }
        self.has_backlog = self.kind == PassKind::Seal
            && uploaded_bytes() >= uploaded_before + limits::REMOTE_SEGMENT_BYTES_MIN;
        first_fault.map_or(Ok(()), |fault| Err(fault.into()))
    }

    fn pause(&self) -> Pause {
        // Nothing else takes a backlog off the disk.
        Pause::up_to(if self.has_backlog { Duration::ZERO } else { scan_interval(&self.lifecycle) })
    }

    async fn wakeup(&mut self) {
        match self.kind {
            PassKind::Seal => self.lifecycle.host.seal_now.notified().await,
            PassKind::Full => std::future::pending().await,
        }
    }
}

impl Cleaning {
    pub(super) fn new(lifecycle: &Arc<Lifecycle>, kind: PassKind) -> Self {
        Self { lifecycle: lifecycle.clone(), kind, has_backlog: false }
    }

    async fn clean(
        &self,
        partition: &Arc<Partition>,
        policy: CleanPolicy,
    ) -> Result<(), CleanError> {
        let lifecycle = &self.lifecycle;
        partition.repair_for_snapshot().await;
        // A step that fails must not keep the later ones from repairing it, or from their work.
        let mut tended = Ok(());
        if self.kind == PassKind::Seal {
            tended = partition.cleaner().mend_segments(&policy).await;
        }
        // In both jobs, because a partition may be in a pass whenever the other one looks.
        if lifecycle.host.liveness().clock_is_trusted() {
            tended = tended.and(partition.cleaner().expire_blocks(&policy).await);
        }
        // The first restored partitions' copies would delay those that don't serve yet.
        if self.kind == PassKind::Seal && policy.uploads && !lifecycle.host.is_seeding() {
            tended = tended.and(partition.cleaner().adopt_blocks().await);
        }
        if !partition.cleaner().needs_pass(self.kind, &policy).await? {
            return tended;
        }
        // An earlier leader may have known newer settings, and built its blocks by them.
        let metadata =
            lifecycle.host.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await?;
        match lifecycle.host.clean_policy(&metadata, partition) {
            Some(fresh) if fresh.recalls != policy.recalls => {}
            Some(fresh) if fresh.recalls => partition.cleaner().recall_blocks().await?,
            Some(fresh) => partition.cleaner().clean(self.kind, &fresh).await?,
            None => {}
        }
        tended
    }
}
