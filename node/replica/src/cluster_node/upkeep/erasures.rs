//! This node's part of the [erasures](node_core::metadata::Erasure): as a leader it hides their
//! keys, then it reports when its replicas have removed them, and sweeps its files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use node_core::ids::TopicId;
use node_core::metadata::{Erasure, ErasureReport, MetadataCommand, MetadataState};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster_node::{ClusterNode, LocalReplica, OpenError, ReplicaKind};
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_storage::segments::Sweep;
use node_storage::{StorageError, manifest};

impl ClusterNode {
    pub(super) async fn run_hiding(self: Arc<Self>) {
        let mut changes = self.watch_metadata();
        loop {
            let metadata = changes.borrow_and_update().clone();
            let mut by_topic: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for (id, Erasure { request, .. }) in metadata.open_erasures() {
                by_topic.entry((&request.topic, request.topic_id)).or_default().push((id, request));
            }
            let mut proposals = Vec::new();
            for ((name, topic_id), erasures) in by_topic {
                let Some(topic) = metadata.any_topic(name).filter(|it| it.id == topic_id) else {
                    continue;
                };
                for (number, group) in (0..).zip(&topic.partitions) {
                    let Some(partition) = self.registry.partition(*group).filter(|it| it.leads())
                    else {
                        continue;
                    };
                    let hidden_id = partition.view().erasure_id();
                    let new = erasures[erasures.partition_point(|it| it.0 <= hidden_id)..].iter();
                    let keys = Vec::from_iter(
                        new.filter(|it| number < it.1.partitions).map(|it| (it.0, it.1.key)),
                    );
                    if !keys.is_empty() {
                        let salt = topic.salt();
                        proposals.push(async move { partition.hide(salt, keys).await });
                    }
                }
            }
            // The next round repeats what has failed, or has not ended.
            drop(timeout(limits::CLEANER_INTERVAL, join_all(proposals)).await);
            self.metrics().erasures_overdue.set(self.overdue_erasures().len());
            drop(timeout(limits::CLEANER_INTERVAL, changes.changed()).await);
        }
    }

    pub(super) async fn run_sweeps(self: Arc<Self>) {
        loop {
            sleep(self.upkeep_pause()).await;
            let began = Instant::now();
            let failure = Box::pin(self.sweep_if_due()).await.err();
            self.upkeep.state.lock().sweep_failure = failure.as_ref().map(ToString::to_string);
            if let Some(error) = failure {
                tracing::warn!(%error, "a sweep has failed, and will be repeated");
                self.upkeep.state.lock().wants_scrub |= error.is_damage();
                sleep(began.elapsed() * limits::CLEANER_RETRY_FACTOR).await;
            }
        }
    }

    /// The ids of the open erasures whose time is over.
    pub fn overdue_erasures(&self) -> Vec<u64> {
        let (metadata, now_ms) = (self.metadata(), self.clock().now_ms());
        metadata
            .open_erasures()
            .filter(|(_, it)| due_ms(&metadata, it) < now_ms)
            .map(|it| it.0)
            .collect()
    }

    async fn sweep_if_due(&self) -> Result<(), OpenError> {
        let (metadata, me, now_ms) = (self.metadata(), self.me(), self.clock().now_ms());
        let removed = self.removed_erasures(&metadata).await?;
        let (reported, new): (Vec<_>, Vec<_>) =
            removed.into_iter().partition(|it| it.1.removed.contains(&me));
        self.report_erasures(new.iter().map(|it| it.0).collect(), None).await;
        let members = || metadata.members().map(|(node, _)| node);
        let (mut unswept, mut complete, mut is_due) = (Vec::new(), Vec::new(), false);
        for (id, erasure) in reported {
            if !erasure.swept.contains(&me) {
                // A later report of a removal would void this sweep.
                let is_ready = members()
                    .all(|it| erasure.removed.contains(&it) || !self.liveness.is_alive(it));
                is_due |=
                    is_ready && erasure.request.has_used(limits::ERASURE_SWEEP_DIVISOR, now_ms);
                unswept.push(id);
            } else if members().all(|node| erasure.swept.contains(&node)) {
                // The only node that was missing has left the cluster.
                complete.push(id);
            }
        }
        let index = metadata.applied().map(|applied| applied.index);
        self.report_erasures(complete, index).await;
        {
            let state = &mut *self.upkeep.state.lock();
            let interval_ms = metadata.settings().erase_within_ms() / limits::ERASURE_SWEEP_DIVISOR;
            is_due |= state.stored.elapsed_ms(state.stored.swept_ms, now_ms) >= interval_ms;
            is_due |= std::mem::take(&mut state.wants_sweep);
        }
        if is_due {
            self.sweep().await?;
            self.store_upkeep(|stored| stored.swept_ms = Some(now_ms));
            self.report_erasures(unswept, index).await;
        }
        Ok(())
    }

    /// The open erasures of which no replica in this node's store has a record. That includes
    /// replicas that are closed, or are being deleted.
    async fn removed_erasures<'a>(
        &self,
        metadata: &'a MetadataState,
    ) -> Result<Vec<(u64, &'a Erasure)>, StorageError> {
        let topics = BTreeSet::from_iter(metadata.open_erasures().map(|it| it.1.request.topic_id));
        if topics.is_empty() {
            return Ok(Vec::new());
        }
        let engine = self.node_ctx.engine.clone();
        // For each topic and last removed erasure, the lowest partition that is there.
        let mut lowest = BTreeMap::<(TopicId, u64), u32>::new();
        for record in run_blocking(WorkClass::Upkeep, move || manifest::list(&*engine)).await? {
            let replica = LocalReplica::of_manifest(&record).map_err(node_storage::row::damaged)?;
            if let ReplicaKind::Partition { topic_id, number, .. } = replica.kind
                && topics.contains(&topic_id)
            {
                let id =
                    self.registry.partition(replica.group).map_or(0, |it| it.removed_erasure_id());
                lowest
                    .entry((topic_id, id))
                    .and_modify(|it| *it = number.min(*it))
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
        for replica in self.registry.all() {
            if let Some(partition) = replica.partition() {
                partition.flush_deletions().await?;
            }
        }
        let (flow, mut sweep) = (self.shared.admission.flow(Work::Scrub, ""), Sweep::default());
        while !sweep.is_done() {
            let (permit, began) = (flow.admit(limits::SCANNED_BYTES_AT_ONCE).await, Instant::now());
            let engine = self.node_ctx.engine.clone();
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
            let report =
                ErasureReport { node: self.me(), time_ms: self.clock().now_ms(), swept_after, ids };
            let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
            drop(self.propose(MetadataCommand::ReportErasures(report), deadline).await);
        }
    }
}

/// An erasure that hurries has the same deadline as the others.
pub(super) fn due_ms(metadata: &MetadataState, Erasure { request, .. }: &Erasure) -> u64 {
    let within_ms = Some(request.within_ms).filter(|ms| *ms > 0);
    request.requested_ms.saturating_add(within_ms.unwrap_or(metadata.settings().erase_within_ms()))
}
