//! Schedules scrubs: of all replicas in the background, and of one topic's when somebody asks.

use std::sync::Arc;

use node_core::cluster_report::group_name;
use node_core::ids::GroupId;
use quipu_proto::v1;
use tokio::time::sleep;

use super::replica_scrub::{ReplicaScrub, ScrubError};
use super::store;
use crate::Lifecycle;
use node_cluster::ReplicaKind;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(super) struct BackgroundScrubs {
    pub(super) lifecycle: Arc<Lifecycle>,
}

/// Scrubs the topics that `quipu verify` has queued.
pub(super) struct Verifications {
    pub(super) lifecycle: Arc<Lifecycle>,
}

impl Job for BackgroundScrubs {
    fn name(&self) -> &'static str {
        "scrub"
    }

    async fn prepare(&mut self) {
        sleep(limits::CLEANER_INTERVAL).await;
    }

    async fn tick(&mut self) -> Tick {
        let lifecycle = &self.lifecycle;
        lifecycle.host.metrics().repair.damaged_replicas.set(lifecycle.damage().len());
        let is_wanted = std::mem::take(&mut lifecycle.state.lock().wants_scrub);
        let stored = lifecycle.state.lock().stored;
        let elapsed_ms = stored.elapsed_ms(stored.scrubbed_ms, lifecycle.host.clock().now_ms());
        if is_wanted || elapsed_ms >= lifecycle.host.metadata().settings().scrub_interval_ms() {
            Box::pin(scrub(lifecycle, None, GroupId(stored.scrub_group))).await;
            store(lifecycle, |stored| {
                stored.scrubbed_ms = Some(lifecycle.host.clock().now_ms());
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
        let state = self.lifecycle.state.lock();
        state.scrubs.iter().find_map(|(topic, scrub)| topic.clone().filter(|_| !scrub.done))
    }
}

impl Job for Verifications {
    fn name(&self) -> &'static str {
        "verify"
    }

    async fn tick(&mut self) -> Tick {
        while let Some(topic) = self.next_topic() {
            Box::pin(scrub(&self.lifecycle, Some(topic), GroupId(0))).await;
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::UNTIL_WOKEN
    }

    async fn wakeup(&mut self) {
        self.lifecycle.verify_now.notified().await;
    }
}

/// Scrubs the replicas of a topic, or without one all replicas from the group `first` on.
async fn scrub(lifecycle: &Arc<Lifecycle>, topic: Option<String>, first: GroupId) {
    let mut replicas = lifecycle.host.registry().local_replicas();
    replicas.retain(|replica| match (&replica.kind, &topic) {
        (ReplicaKind::Partition { topic: own, .. }, Some(topic)) => own.as_str() == topic,
        _ => topic.is_none() && replica.group >= first,
    });
    let partitions =
        replicas.iter().filter_map(|replica| lifecycle.host.registry().partition(replica.group));
    let bytes_total = partitions.map(|partition| partition.view().local_bytes()).sum();
    lifecycle
        .update_scrub(&topic, |scrub| *scrub = v1::Scrub { bytes_total, ..v1::Scrub::default() });
    for replica in replicas {
        if topic.is_none() {
            store(lifecycle, |stored| stored.scrub_group = replica.group.0);
        }
        let before = lifecycle.host.findings.repaired_in(replica.group);
        let failure = scrub_group(lifecycle, replica.group, &topic).await;
        let repaired = lifecycle.host.findings.repaired_in(replica.group) - before;
        lifecycle.update_scrub(&topic, |scrub| {
            scrub.repaired += repaired;
            if scrub.failures.len() < limits::REPORTED_PARTITIONS_MAX {
                scrub.failures.extend(failure);
            }
        });
    }
    lifecycle.update_scrub(&topic, |scrub| scrub.done = true);
    let (repaired, _) = lifecycle.host.findings.repaired();
    let mut state = lifecycle.state.lock();
    state.wants_sweep |= state.repaired < repaired;
    state.repaired = repaired;
}

/// Returns why the replica is not known to be intact.
async fn scrub_group(
    lifecycle: &Arc<Lifecycle>,
    group: GroupId,
    topic: &Option<String>,
) -> Option<String> {
    let name = group_name(&lifecycle.host.metadata(), group);
    let Some(replica) = lifecycle.host.registry().replica(group) else {
        return lifecycle
            .host
            .registry()
            .why_closed(group)
            .map(|why| format!("{name} is closed: {why}"));
    };
    let result = ReplicaScrub { lifecycle, replica: &replica, topic }.run().await;
    if replica.raft().log().is_closed() {
        return Some(format!("{name} was closed before it was checked"));
    }
    lifecycle.state.lock().damage.remove(&group);
    let error = result.err()?;
    tracing::warn!(%group, %error, "a scrub has found damage that it can't repair in place");
    lifecycle.host.findings.add(group, error.to_string(), false);
    let text = format!("{name}: {error}");
    lifecycle.state.lock().damage.insert(group, (replica.raft().replica(), text.clone()));
    if let ScrubError::State(error) = error {
        lifecycle.host.opening().replace_damaged(&replica, error.into()).await;
    }
    Some(text)
}
