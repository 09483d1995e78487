//! Schedules scrubs: of all replicas in the background, and of one topic's when somebody asks.

use std::sync::Arc;

use node_core::cluster_report::group_name;
use node_core::ids::GroupId;
use quipu_proto::v1;
use tokio::time::sleep;

use super::replica_scrub::{ReplicaScrub, ScrubError};
use super::store;
use crate::cluster_node::{ClusterNode, ReplicaKind};
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(super) struct BackgroundScrubs {
    pub(super) node: Arc<ClusterNode>,
}

/// Scrubs the topics that `quipu verify` has queued.
pub(super) struct Verifications {
    pub(super) node: Arc<ClusterNode>,
}

impl Job for BackgroundScrubs {
    fn name(&self) -> &'static str {
        "scrub"
    }

    async fn prepare(&mut self) {
        sleep(limits::CLEANER_INTERVAL).await;
    }

    async fn tick(&mut self) -> Tick {
        let node = &self.node;
        node.metrics().repair.damaged_replicas.set(node.integrity().damage().len());
        let is_wanted = std::mem::take(&mut node.upkeep.state.lock().wants_scrub);
        let stored = node.upkeep.state.lock().stored;
        let elapsed_ms = stored.elapsed_ms(stored.scrubbed_ms, node.clock().now_ms());
        if is_wanted || elapsed_ms >= node.metadata().settings().scrub_interval_ms() {
            Box::pin(scrub(node, None, GroupId(stored.scrub_group))).await;
            store(node, |stored| {
                stored.scrubbed_ms = Some(node.clock().now_ms());
                stored.scrub_group = 0;
            });
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::CLEANER_INTERVAL)
    }
}

impl Verifications {
    fn next_topic(&self) -> Option<String> {
        let state = self.node.upkeep.state.lock();
        state.scrubs.iter().find_map(|(topic, scrub)| topic.clone().filter(|_| !scrub.done))
    }
}

impl Job for Verifications {
    fn name(&self) -> &'static str {
        "verify"
    }

    async fn tick(&mut self) -> Tick {
        while let Some(topic) = self.next_topic() {
            Box::pin(scrub(&self.node, Some(topic), GroupId(0))).await;
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::UNTIL_WOKEN
    }

    async fn wakeup(&mut self) {
        self.node.upkeep.verify_now.notified().await;
    }
}

/// Scrubs the replicas of a topic, or without one all replicas from the group `first` on.
async fn scrub(node: &Arc<ClusterNode>, topic: Option<String>, first: GroupId) {
    let upkeep = &node.upkeep;
    let mut replicas = node.registry.local_replicas();
    replicas.retain(|replica| match (&replica.kind, &topic) {
        (ReplicaKind::Partition { topic: own, .. }, Some(topic)) => own.as_str() == topic,
        _ => topic.is_none() && replica.group >= first,
    });
    let partitions = replicas.iter().filter_map(|replica| node.registry.partition(replica.group));
    let bytes_total = partitions.map(|partition| partition.view().local_bytes()).sum();
    upkeep.update_scrub(&topic, |scrub| *scrub = v1::Scrub { bytes_total, ..v1::Scrub::default() });
    for replica in replicas {
        if topic.is_none() {
            store(node, |stored| stored.scrub_group = replica.group.0);
        }
        let before = upkeep.findings.repaired_in(replica.group);
        let failure = scrub_group(node, replica.group, &topic).await;
        let repaired = upkeep.findings.repaired_in(replica.group) - before;
        upkeep.update_scrub(&topic, |scrub| {
            scrub.repaired += repaired;
            if scrub.failures.len() < limits::REPORTED_PARTITIONS_MAX {
                scrub.failures.extend(failure);
            }
        });
    }
    upkeep.update_scrub(&topic, |scrub| scrub.done = true);
    let (repaired, _) = upkeep.findings.repaired();
    let mut state = upkeep.state.lock();
    state.wants_sweep |= state.repaired < repaired;
    state.repaired = repaired;
}

/// Returns why the replica is not known to be intact.
async fn scrub_group(
    node: &Arc<ClusterNode>,
    group: GroupId,
    topic: &Option<String>,
) -> Option<String> {
    let name = group_name(&node.metadata(), group);
    let Some(replica) = node.registry.replica(group) else {
        return node.registry.why_closed(group).map(|why| format!("{name} is closed: {why}"));
    };
    let result = ReplicaScrub { node, replica: &replica, topic }.run().await;
    if replica.raft().log().is_closed() {
        return Some(format!("{name} was closed before it was checked"));
    }
    node.upkeep.state.lock().damage.remove(&group);
    let error = result.err()?;
    tracing::warn!(%group, %error, "a scrub has found damage that it can't repair in place");
    node.upkeep.findings.add(group, error.to_string(), false);
    let text = format!("{name}: {error}");
    node.upkeep.state.lock().damage.insert(group, (replica.raft().replica(), text.clone()));
    if let ScrubError::State(error) = error {
        node.replace_damaged(&replica, error.into()).await;
    }
    Some(text)
}
