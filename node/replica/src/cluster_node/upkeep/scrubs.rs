//! Schedules scrubs: of all replicas in the background, and of one topic's when somebody asks.

use std::sync::Arc;

use node_core::cluster_report::group_name;
use node_core::ids::GroupId;
use quipu_proto::v1;
use tokio::time::sleep;

use super::replica_scrub::{ReplicaScrub, ScrubError};
use crate::cluster_node::{ClusterNode, ReplicaKind};
use node_runtime::limits;

impl ClusterNode {
    pub(super) async fn run_scrubs(self: Arc<Self>) {
        loop {
            sleep(limits::CLEANER_INTERVAL).await;
            self.metrics().repair.damaged_replicas.set(self.damage().len());
            let is_wanted = std::mem::take(&mut self.upkeep.state.lock().wants_scrub);
            let stored = self.upkeep.state.lock().stored;
            let elapsed_ms = stored.elapsed_ms(stored.scrubbed_ms, self.clock().now_ms());
            if is_wanted || elapsed_ms >= self.metadata().settings().scrub_interval_ms() {
                Box::pin(self.scrub(None, GroupId(stored.scrub_group))).await;
                let now_ms = self.clock().now_ms();
                self.store_upkeep(|it| (it.scrubbed_ms, it.scrub_group) = (Some(now_ms), 0));
            }
        }
    }

    pub(super) async fn run_verifications(self: Arc<Self>) {
        loop {
            let waiting = self
                .upkeep
                .state
                .lock()
                .scrubs
                .iter()
                .find_map(|(topic, it)| topic.clone().filter(|_| !it.done));
            match waiting {
                Some(topic) => Box::pin(self.scrub(Some(topic), GroupId(0))).await,
                None => self.upkeep.verify_now.notified().await,
            }
        }
    }

    /// Queues a scrub of this node's replicas of a topic, unless one runs or too many wait.
    pub(super) fn verify(&self, topic: String) {
        let scrubs = &mut self.upkeep.state.lock().scrubs;
        let (topic, is_full) = (Some(topic), scrubs.len() >= limits::VERIFICATIONS_MAX);
        scrubs.retain(|other, it| !(it.done && (is_full || *other == topic)));
        if scrubs.len() < limits::VERIFICATIONS_MAX {
            scrubs.entry(topic).or_default();
            self.upkeep.verify_now.notify_one();
        }
    }

    pub(super) fn update_scrub(&self, topic: &Option<String>, change: impl FnOnce(&mut v1::Scrub)) {
        change(self.upkeep.state.lock().scrubs.entry(topic.clone()).or_default());
    }

    async fn scrub(self: &Arc<Self>, topic: Option<String>, first: GroupId) {
        let mut replicas = self.registry.local_replicas();
        replicas.retain(|replica| match (&replica.kind, &topic) {
            (ReplicaKind::Partition { topic: own, .. }, Some(topic)) => own.as_str() == topic,
            _ => topic.is_none() && replica.group >= first,
        });
        let partitions = replicas.iter().filter_map(|it| self.registry.partition(it.group));
        let bytes_total = partitions.map(|partition| partition.view().local_bytes()).sum();
        self.update_scrub(&topic, |it| *it = v1::Scrub { bytes_total, ..v1::Scrub::default() });
        for replica in replicas {
            if topic.is_none() {
                self.store_upkeep(|stored| stored.scrub_group = replica.group.0);
            }
            let before = self.findings().repaired_in(replica.group);
            let failure = self.scrub_group(replica.group, &topic).await;
            let repaired = self.findings().repaired_in(replica.group) - before;
            self.update_scrub(&topic, |it| {
                it.repaired += repaired;
                it.failures.extend(
                    failure.filter(|_| it.failures.len() < limits::REPORTED_PARTITIONS_MAX),
                );
            });
        }
        self.update_scrub(&topic, |it| it.done = true);
        let (state, (repaired, _)) = (&mut *self.upkeep.state.lock(), self.findings().repaired());
        state.wants_sweep |= std::mem::replace(&mut state.repaired, repaired) < repaired;
    }

    /// Returns why the replica is not known to be intact.
    async fn scrub_group(
        self: &Arc<Self>,
        group: GroupId,
        topic: &Option<String>,
    ) -> Option<String> {
        let name = group_name(&self.metadata(), group);
        let Some(replica) = self.registry.replica(group) else {
            return self.registry.why_closed(group).map(|why| format!("{name} is closed: {why}"));
        };
        let result = ReplicaScrub { node: self, replica: &replica, topic }.run().await;
        if replica.raft().log().is_closed() {
            return Some(format!("{name} was closed before it was checked"));
        }
        self.upkeep.state.lock().damage.remove(&group);
        let error = result.err()?;
        tracing::warn!(%group, %error, "a scrub has found damage that it can't repair in place");
        self.findings().add(group, error.to_string(), false);
        let text = format!("{name}: {error}");
        self.upkeep.state.lock().damage.insert(group, (replica.raft().replica(), text.clone()));
        if let ScrubError::State(error) = error {
            self.replace_damaged(&replica, error.into()).await;
        }
        Some(text)
    }

    /// What scrubs could not repair, in the replicas that are still here.
    pub fn damage(&self) -> Vec<String> {
        let damage = &mut self.upkeep.state.lock().damage;
        damage.retain(|group, (id, _)| self.registry.replica_id(*group) == Some(*id));
        damage.values().map(|(_, text)| text.clone()).collect()
    }
}
