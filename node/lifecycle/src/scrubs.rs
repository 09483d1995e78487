//! Schedules scrubs: of all replicas in the background, of damaged ones until they are repaired,
//! and of one topic's when somebody asks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use node_core::cluster_report::group_name;
use node_core::ids::GroupId;
use quipu_proto::v1;
use tokio::time::{Instant, sleep};

use super::replica_scrub::{ReplicaScrub, ScrubError};
use super::store;
use crate::Lifecycle;
use node_cluster::ReplicaKind;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(super) struct BackgroundScrubs {
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) retry: Retry,
}

/// When the damaged replicas are scrubbed again: the other replicas may only have been down.
#[derive(Default)]
pub(super) struct Retry {
    /// Since when each damaged replica waits, and for how long.
    waiting: BTreeMap<GroupId, (Instant, Duration)>,
}

/// The replicas that a scrub reads.
enum Scope {
    Topic(String),
    /// All from this group on.
    From(GroupId),
    Groups(BTreeSet<GroupId>),
}

impl Retry {
    /// A replica's wait doubles with each retry, because a retry reads all of it.
    fn due(&mut self, mut damaged: BTreeSet<GroupId>, now: Instant) -> BTreeSet<GroupId> {
        self.waiting.retain(|group, _| damaged.contains(group));
        damaged.retain(|group| {
            let (since, wait) = self.waiting.entry(*group).or_insert((now, limits::SCRUB_RETRY));
            let is_due = now - *since >= *wait;
            if is_due {
                (*since, *wait) = (now, *wait * 2);
            }
            is_due
        });
        damaged
    }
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
        let damaged = lifecycle.damage().len();
        lifecycle.host.metrics().repair.damaged_replicas.set(damaged);
        let is_wanted = std::mem::take(&mut lifecycle.state.lock().wants_scrub);
        let stored = lifecycle.state.lock().stored;
        let elapsed_ms = stored.elapsed_ms(stored.scrubbed_ms, lifecycle.host.clock().now_ms());
        if is_wanted || elapsed_ms >= lifecycle.host.metadata().settings().scrub_interval_ms() {
            Box::pin(scrub(lifecycle, Scope::From(GroupId(stored.scrub_group)))).await;
            store(lifecycle, |stored| {
                stored.scrubbed_ms = Some(lifecycle.host.clock().now_ms());
                stored.scrub_group = 0;
            });
        } else {
            let damaged = lifecycle.state.lock().damage.keys().copied().collect();
            let due = self.retry.due(damaged, Instant::now());
            if !due.is_empty() {
                Box::pin(scrub(lifecycle, Scope::Groups(due))).await;
            }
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
            Box::pin(scrub(&self.lifecycle, Scope::Topic(topic))).await;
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

async fn scrub(lifecycle: &Arc<Lifecycle>, scope: Scope) {
    let mut replicas = lifecycle.host.registry().local_replicas();
    replicas.retain(|replica| match &scope {
        Scope::Topic(name) => {
            matches!(&replica.kind, ReplicaKind::Partition { topic, .. } if topic.as_str() == name)
        }
        Scope::From(first) => replica.group >= *first,
        Scope::Groups(groups) => groups.contains(&replica.group),
    });
    let topic = if let Scope::Topic(name) = &scope { Some(name.clone()) } else { None };
    let partitions =
        replicas.iter().filter_map(|replica| lifecycle.host.registry().partition(replica.group));
    let bytes_total = partitions.map(|partition| partition.view().local_bytes()).sum();
    lifecycle
        .update_scrub(&topic, |scrub| *scrub = v1::Scrub { bytes_total, ..v1::Scrub::default() });
    for replica in replicas {
        if let Scope::From(_) = scope {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_of_each_replica_doubles_until_it_is_repaired() {
        let (mut retry, start) = (Retry::default(), Instant::now());
        let mut retries = [Vec::new(), Vec::new()];
        for step in 0..20 {
            let damaged = [(step != 15).then_some(GroupId(0)), (step >= 9).then_some(GroupId(1))];
            let now = start + limits::SCRUB_RETRY * step;
            for group in retry.due(damaged.into_iter().flatten().collect(), now) {
                retries[group.0 as usize].push(step);
            }
        }
        assert_eq!(retries, [vec![1, 3, 7, 17, 19], vec![10, 12, 16]]);
    }
}
