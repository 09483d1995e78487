//! Runs the balancer on the metadata's leader: proposes what `node_core::metadata::balancer` plans,
//! and tells health about it. `reconcile` then moves the replicas, under admission control.
//!
//! Every node notes when the others were down, so a new leader need not begin to count again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use node_core::cluster_report::group_name;
use node_core::features::FeatureLevel;
use node_core::ids::NodeUuid;
use node_core::metadata::balancer::{BalancePlan, Balancer, NodeHistory, Task};
use node_core::metadata::{MetadataCommand, MetadataState};
use quipu_proto::peer::v1::Concern;
use tokio::time::Instant;

use super::ReplicaHost;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(super) struct Balance {
    host: Arc<ReplicaHost>,
    outages: Outages,
    /// What the last plan was made of, and when. `None` if it has left work to do.
    idle: Option<(Arc<MetadataState>, Instant)>,
    /// Since when there has been work that is not urgent.
    wanted_since: Option<Instant>,
}

/// The start and the latest moment of each node's last outage.
#[derive(Debug, Default)]
struct Outages {
    times: BTreeMap<NodeUuid, (Instant, Instant)>,
    down: BTreeSet<NodeUuid>,
}

impl ReplicaHost {
    /// What the balancer does, and why it waits. Empty unless this node leads the metadata.
    pub fn balancer_concerns(&self) -> Vec<Concern> {
        let BalancePlan { next, waits, moving, .. } = self.balance_plan.lock().clone();
        let concern = |trouble: &str, what, advice: &str| Concern {
            trouble: trouble.to_owned(),
            is_warning: false,
            what,
            advice: advice.to_owned(),
        };
        let works = next.map(|(task, _)| format!("the balancer is to {task}"));
        let moves = (moving > 0).then(|| format!("{moving} Raft groups are moving a replica"));
        let works = Vec::from_iter(works.into_iter().chain(moves)).join("; ");
        let advice = "`quipu partition moves` lists the moves; balance=leaders begins no more";
        let works = (!works.is_empty()).then(|| concern("balancing", works, advice));
        let waits = waits.map(|(task, wait)| {
            let (why, advice) = wait.describe();
            concern("balancer_waits", format!("the balancer does not {task}: {why}"), advice)
        });
        works.into_iter().chain(waits).collect()
    }
}

impl Balance {
    pub(super) fn new(host: &Arc<ReplicaHost>) -> Self {
        Self { host: host.clone(), outages: Outages::default(), idle: None, wanted_since: None }
    }

    /// `None` if this node is not to balance.
    async fn plan(&self) -> Option<(Arc<MetadataState>, BalancePlan)> {
        let host = &self.host;
        let is_on = |metadata: &Arc<MetadataState>| {
            metadata.level() >= FeatureLevel::BALANCER && metadata.settings().balances_replicas()
        };
        if !is_on(&host.metadata()) || !host.leads_metadata() {
            return None;
        }
        let cluster_report = Box::pin(host.cluster_report()).await;
        let deadline = Instant::now() + limits::READ_INDEX_TIMEOUT;
        let metadata = host.fresh_metadata(deadline).await.ok().filter(is_on)?;
        let fits =
            metadata.members().filter_map(|(node, _)| Some((node, host.replicas_max(node)?)));
        let history = self.outages.history(&metadata, Instant::now());
        let history = NodeHistory { replicas_max: fits.collect(), ..history };
        let planning = move || {
            let (cluster_report, history) = (&cluster_report, &history);
            let balancer = Balancer { metadata: &metadata, cluster_report, history };
            let plan = balancer.plan(limits::MOVES_AT_ONCE);
            (metadata, plan)
        };
        Some(run_blocking(WorkClass::Upkeep, planning).await)
    }

    /// Whether a new plan would be the last one, which was empty.
    fn is_idle(&self) -> bool {
        let now = self.host.metadata();
        self.idle.as_ref().is_some_and(|(then, at)| {
            at.elapsed() < limits::BALANCE_IDLE_INTERVAL
                && (now.settings(), now.nodes()) == (then.settings(), then.nodes())
                && (Arc::ptr_eq(&now, then) || now.groups() == then.groups())
                && self.outages.times.is_empty()
        })
    }

    async fn start(&self, metadata: &MetadataState, task: Task, commands: Vec<MetadataCommand>) {
        for command in commands {
            if let MetadataCommand::PlaceGroup(placement) = &command {
                let labels = |nodes: &[NodeUuid]| {
                    Vec::from_iter(nodes.iter().map(|node| metadata.nodes()[node].label.0))
                };
                let (from, to) = (labels(&placement.expected), labels(&placement.nodes));
                let group = group_name(metadata, placement.group);
                tracing::info!(group, ?from, ?to, "the balancer is to {task}");
                let is_move = to.iter().any(|node| !from.contains(node));
                self.host.metrics().raft.moves_begun.inc_by(is_move.into());
            } else {
                tracing::info!(?command, "the balancer is to {task}");
            }
            self.host.reconciliation().propose_best_effort(command).await;
        }
    }
}

impl Job for Balance {
    fn name(&self) -> &'static str {
        "balance"
    }

    async fn tick(&mut self) -> Tick {
        let delay = Duration::from_millis(self.host.metadata().settings().balance_delay_ms());
        self.outages.note(self.host.liveness.found_dead(), delay, Instant::now());
        if self.is_idle() {
            return Ok(());
        }
        let Some((metadata, plan)) = self.plan().await else {
            (self.idle, self.wanted_since) = (None, None);
            *self.host.balance_plan.lock() = BalancePlan::default();
            return Ok(());
        };
        let is_empty = plan == BalancePlan::default() && self.outages.times.is_empty();
        self.idle = is_empty.then(|| (metadata.clone(), Instant::now()));
        self.host.balance_plan.lock().clone_from(&plan);
        let Some((task, commands)) = plan.next else {
            self.wanted_since.take_if(|_| plan.moving == 0);
            return Ok(());
        };
        if plan.is_urgent || self.wanted_since.get_or_insert_with(Instant::now).elapsed() >= delay {
            // A store needs time to free the space of a replica.
            self.wanted_since.take_if(|_| task == Task::RelieveDisks);
            self.start(&metadata, task, commands).await;
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        let scan = self.host.registry.scan_pause(limits::SCAN_PAUSE_PER_GROUP);
        Pause::up_to(scan.max(limits::BALANCE_INTERVAL))
    }
}

impl Outages {
    /// Notes the nodes that are down, and forgets outages that ended over `delay` ago.
    fn note(&mut self, down: BTreeSet<NodeUuid>, delay: Duration, now: Instant) {
        for node in &down {
            let since = self.times.get(node).filter(|_| self.down.contains(node));
            self.times.insert(*node, (since.map_or(now, |(since, _)| *since), now));
        }
        self.times.retain(|_, (_, last)| now - *last <= delay);
        self.down = down;
    }

    fn history(&self, metadata: &MetadataState, now: Instant) -> NodeHistory {
        let dead_after = Duration::from_millis(metadata.settings().balance_dead_after_ms());
        let dead = self.down.iter().filter(|node| now - self.times[*node].0 >= dead_after);
        NodeHistory {
            dead: dead.copied().collect(),
            recently_down: self.times.keys().copied().collect(),
            ..NodeHistory::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_dead_after_one_long_outage_and_not_after_several_short_ones() {
        let (node, start) = (NodeUuid(uuid::Uuid::nil()), Instant::now());
        let mut outages = Outages::default();
        let mut at = |minute: u64, is_down: bool| {
            let now = start + Duration::from_mins(minute);
            outages.note(
                is_down.then_some(node).into_iter().collect(),
                Duration::from_mins(2),
                now,
            );
            let history = outages.history(&MetadataState::default(), now);
            (history.dead.contains(&node), history.recently_down.contains(&node))
        };
        assert_eq!([at(0, true), at(29, true), at(30, false)], [(false, true); 3]);
        assert_eq!([at(31, true), at(60, true)], [(false, true); 2]);
        assert_eq!(at(61, true), (true, true));
        assert_eq!([at(63, false), at(64, false)], [(false, true), (false, false)]);
    }
}
