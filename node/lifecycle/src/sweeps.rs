//! The last steps of an [erasure](node_core::metadata::Erasure) on this node: it reports when its
//! replicas have removed the records, sweeps them out of its files and SQL's columnar copy, and
//! reports that too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use node_core::ids::TopicId;
use node_core::metadata::{Erasure, ErasureReport, MetadataCommand, MetadataState};
use tokio::time::{Instant, sleep};

use super::sql_copy::{Collector, PartlyTrimmed};
use super::{scan_interval, store};
use crate::Lifecycle;
use node_cluster::{LocalReplica, OpenError, ReplicaKind};
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;
use node_storage::segments::Sweep;
use node_storage::{StorageError, manifest};

pub(super) const NAME: &str = "sweep";

pub(super) struct Sweeps {
    lifecycle: Arc<Lifecycle>,
    /// The additional pause after a failure.
    backoff: Duration,
    sql_copy: Collector,
}

/// The erasures that a sweep has covered, and the last entry of the metadata before it.
type Swept = (Vec<u64>, Option<u64>);

impl Job for Sweeps {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn prepare(&mut self) {
        sleep(scan_interval(&self.lifecycle)).await;
    }

    async fn tick(&mut self) -> Tick {
        let began = Instant::now();
        self.backoff = Duration::ZERO;
        let swept = self.sweep_everywhere().await;
        swept.inspect_err(|_| self.backoff = began.elapsed() * limits::CLEANER_RETRY_FACTOR)
    }

    fn pause(&self) -> Pause {
        Pause::up_to(scan_interval(&self.lifecycle) + self.backoff)
    }
}

impl Sweeps {
    pub(super) fn new(lifecycle: &Arc<Lifecycle>) -> Self {
        let sql_copy = Collector::new(lifecycle);
        Self { lifecycle: lifecycle.clone(), backoff: Duration::ZERO, sql_copy }
    }

    async fn sweep_everywhere(&mut self) -> Tick {
        let collected = self.sql_copy.collect_if_due().await;
        let swept = self.sweep_if_due(collected.is_ok()).await;
        let swept =
            swept.inspect_err(|it| self.lifecycle.state.lock().wants_scrub |= it.is_damage());
        let Some((ids, index)) = swept? else { return Ok(collected?) };
        // Last, so that a file that was being written when the erasure began goes too.
        self.sql_copy.collect(PartlyTrimmed::Delete).await?;
        self.report_erasures(ids, index).await;
        Ok(())
    }

    /// Without `can_report`, a sweep would end no erasure, so none is made for them.
    async fn sweep_if_due(&self, can_report: bool) -> Result<Option<Swept>, OpenError> {
        let metadata = self.lifecycle.host.metadata();
        let me = self.lifecycle.host.me();
        let now_ms = self.lifecycle.host.clock().now_ms();
        let removed = self.removed_erasures(&metadata).await?;
        let (reported, new): (Vec<_>, Vec<_>) =
            removed.into_iter().partition(|(_, erasure)| erasure.removed.contains(&me));
        self.report_erasures(new.iter().map(|(id, _)| *id).collect(), None).await;
        let members = || metadata.members().map(|(node, _)| node);
        let mut unswept = Vec::new();
        let mut complete = Vec::new();
        let mut is_due = false;
        for (id, erasure) in reported {
            if !erasure.swept.contains(&me) {
                // A later report of a removal would void this sweep.
                let is_ready = members().all(|node| {
                    erasure.removed.contains(&node)
                        || !self.lifecycle.host.liveness().is_alive(node)
                });
                is_due |= is_ready
                    && can_report
                    && erasure.request.has_used(limits::ERASURE_SWEEP_DIVISOR, now_ms);
                unswept.push(id);
            } else if members().all(|node| erasure.swept.contains(&node)) {
                // The only node that was missing has left the cluster.
                complete.push(id);
            }
        }
        let index = metadata.applied().map(|applied| applied.index);
        self.report_erasures(complete, index).await;
        {
            let state = &mut *self.lifecycle.state.lock();
            let interval_ms = metadata.settings().erase_within_ms() / limits::ERASURE_SWEEP_DIVISOR;
            is_due |= state.stored.elapsed_ms(state.stored.swept_ms, now_ms) >= interval_ms;
            is_due |= std::mem::take(&mut state.wants_sweep);
        }
        if is_due {
            // A scrub asks only once.
            self.sweep().await.inspect_err(|_| self.lifecycle.state.lock().wants_sweep = true)?;
            store(&self.lifecycle, |stored| stored.swept_ms = Some(now_ms));
        }
        Ok(is_due.then_some((unswept, index)))
    }

    /// The open erasures of which no replica in this node's store has a record. That includes
    /// replicas that are closed, or are being deleted.
    async fn removed_erasures<'a>(
        &self,
        metadata: &'a MetadataState,
    ) -> Result<Vec<(u64, &'a Erasure)>, StorageError> {
        let topics = BTreeSet::from_iter(
            metadata.open_erasures().map(|(_, erasure)| erasure.request.topic_id),
        );
        if topics.is_empty() {
            return Ok(Vec::new());
        }
        let engine = self.lifecycle.host.engine().clone();
        // For each topic and last removed erasure, the lowest partition that is there.
        let mut lowest = BTreeMap::<(TopicId, u64), u32>::new();
        for record in run_blocking(WorkClass::Upkeep, move || manifest::list(&*engine)).await? {
            let replica = LocalReplica::of_manifest(&record).map_err(node_storage::row::damaged)?;
            if let ReplicaKind::Partition { topic_id, number, .. } = replica.kind
                && topics.contains(&topic_id)
            {
                let id = self
                    .lifecycle
                    .host
                    .registry()
                    .partition(replica.group)
                    .map_or(0, |open| open.removed_erasure_id());
                lowest
                    .entry((topic_id, id))
                    .and_modify(|lowest| *lowest = number.min(*lowest))
                    .or_insert(number);
            }
        }
        let is_removed = |(id, Erasure { request, .. }): &(u64, &Erasure)| {
            let mut behind = lowest.range((request.topic_id, 0)..(request.topic_id, *id));
            behind.all(|(_, number)| *number >= request.partitions)
        };
        Ok(metadata.open_erasures().filter(is_removed).collect())
    }

    async fn sweep(&self) -> Result<(), OpenError> {
        for replica in self.lifecycle.host.registry().all() {
            if let Some(partition) = replica.partition() {
                partition.flush_deletions().await?;
            }
        }
        let flow = self.lifecycle.host.admission().flow(Work::Scrub, "");
        let mut sweep = Sweep::default();
        while !sweep.is_done() {
            let permit = flow.admit(limits::SCANNED_BYTES_AT_ONCE).await;
            let began = Instant::now();
            let engine = self.lifecycle.host.engine().clone();
            sweep =
                run_blocking(WorkClass::Upkeep, move || engine.sweep(&mut sweep).map(|()| sweep))
                    .await?;
            drop(permit);
            // Appends get the disk for at least as long.
            sleep(began.elapsed().min(limits::CLEANER_INTERVAL)).await;
        }
        tracing::info!("deleted records are gone from all files");
        Ok(())
    }

    /// A report that is lost is made again.
    async fn report_erasures(&self, ids: Vec<u64>, swept_after: Option<u64>) {
        if !ids.is_empty() {
            let report = ErasureReport {
                node: self.lifecycle.host.me(),
                time_ms: self.lifecycle.host.clock().now_ms(),
                swept_after,
                ids,
            };
            let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
            drop(
                self.lifecycle
                    .host
                    .propose(MetadataCommand::ReportErasures(report), deadline)
                    .await,
            );
        }
    }
}
