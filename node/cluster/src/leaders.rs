//! Returns this node's leaderships to the preferred replicas, unless the cluster has `balance=off`.
//!
//! Each node decides for the groups that it leads, by its own view of their replicas. A preferred
//! replica must have been able to lead for `balance.delay.ms`, so a node that restarts again and
//! again gets nothing. `balancer` keeps the preferred replicas evenly spread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use node_core::ids::{GroupId, ReplicaId};
use node_core::metadata::MetadataState;
use tokio::time::Instant;

use super::ReplicaHost;
use super::node_state::choose;
use super::replica::Replica;
use node_raft::Role;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(super) struct LeaderReturn {
    host: Arc<ReplicaHost>,
    /// Since when each preferred replica could have taken over.
    able_since: BTreeMap<ReplicaId, Instant>,
}

impl LeaderReturn {
    pub(super) fn new(host: &Arc<ReplicaHost>) -> Self {
        Self { host: host.clone(), able_since: BTreeMap::new() }
    }

    /// The preferred replica of a group that this node leads in its place, if it can take over.
    fn successor(&self, metadata: &MetadataState, replica: &Replica) -> Option<ReplicaId> {
        let (host, id) = (&self.host, replica.local_replica().group);
        let group = metadata.groups().get(&id).filter(|group| group.retiring.is_empty())?;
        let preferred = group.preferred_leader().filter(|it| it.node != host.me())?;
        if id == GroupId::METADATA || replica.raft().role() != Role::Leader {
            return None;
        }
        let (own, theirs) =
            (metadata.nodes().get(&host.me())?, metadata.nodes().get(&preferred.node)?);
        let is_able = theirs.node_state.takes_leaderships()
            // Kafka's clients can't reach a leader that has no listener for them.
            && theirs.kafka_address.is_some() >= own.kafka_address.is_some()
            && host.liveness.is_alive(preferred.node)
            && host.liveness.is_in_sync(id, preferred.id, preferred.node);
        let chosen = choose(&replica.raft().status(), 0, |node| is_able && node == preferred.node);
        chosen.filter(|chosen| *chosen == preferred.id)
    }
}

impl Job for LeaderReturn {
    fn name(&self) -> &'static str {
        "leaders"
    }

    async fn tick(&mut self) -> Tick {
        let metadata = self.host.metadata();
        let earlier = std::mem::take(&mut self.able_since);
        if !metadata.settings().balances_leaders() || metadata.restores().running.is_some() {
            return Ok(());
        }
        let delay = Duration::from_millis(metadata.settings().balance_delay_ms());
        let misses_target = self.host.metrics().latency_targets_missed.get() > 0;
        let due_max = if misses_target { 1 } else { limits::LEADERS_RETURNED_MAX };
        let mut due = Vec::new();
        for replica in self.host.registry.all() {
            tokio::task::consume_budget().await;
            let Some(to) = self.successor(&metadata, &replica) else { continue };
            let since = earlier.get(&to).copied().unwrap_or_else(Instant::now);
            // A transfer holds appends back, so one that fails waits for the whole delay again.
            if since.elapsed() >= delay && due.len() < due_max {
                due.push((replica, to));
            } else {
                self.able_since.insert(to, since);
            }
        }
        if !due.is_empty() {
            tracing::info!(groups = due.len(), "returns leaderships to their preferred nodes");
        }
        futures::stream::iter(due)
            .for_each_concurrent(limits::HAND_OVERS_AT_ONCE, async |(replica, to)| {
                self.host.hand_over_group(&replica, to).await;
            })
            .await;
        Ok(())
    }

    fn pause(&self) -> Pause {
        let scan = self.host.registry.scan_pause(limits::SCAN_PAUSE_PER_GROUP);
        Pause::up_to(scan.max(limits::BALANCE_INTERVAL))
    }
}
