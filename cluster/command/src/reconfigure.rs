//! Drives long-running cluster changes: waits for a drain or removal, and rebalances.
//!
//! The nodes carry out what the metadata prescribes. Rebalancing is driven from here in steps, each
//! from a fresh plan. It therefore adapts to nodes that join, fail or are removed meanwhile, and an
//! interrupted command can simply be run again.

use std::time::Duration;

use quipu_client::{Admin, NodeStatus, PlannedChange, RebalancePlan, Standing};
use tokio::time::Instant;

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of Raft groups whose replicas move concurrently.
const CONCURRENT_MOVES_MAX: usize = 4;

/// Waits until `done` holds, the node is removed, or the deadline passes. Returns the last status
/// and `false` on timeout. `on_progress` gets each intermediate status.
pub async fn wait_for_node(
    admin: &Admin,
    begun: NodeStatus,
    deadline: Instant,
    done: impl Fn(&NodeStatus) -> bool,
    on_progress: impl Fn(&NodeStatus),
) -> (NodeStatus, bool) {
    let node_id = begun.node_id;
    let mut last = begun;
    loop {
        if done(&last) {
            return (last, true);
        }
        if Instant::now() >= deadline {
            return (last, false);
        }
        on_progress(&last);
        tokio::time::sleep(POLL_INTERVAL).await;
        // The node that serves the request may be leaving or starting, so retry after an error.
        let Ok(nodes) = admin.describe_nodes(&[]).await else { continue };
        match nodes.into_iter().find(|node| node.node_id == node_id) {
            Some(node) => last = node,
            None => return (NodeStatus { standing: Standing::Removed, ..last }, true),
        }
    }
}

/// The moves that a rebalance started, and the work that remains.
#[derive(Debug, Default)]
pub struct RebalanceResult {
    pub replicas: u64,
    pub bytes: u64,
    pub leaders: u64,
    /// The remaining plan, or `None` if the cluster is balanced.
    pub left: Option<RebalancePlan>,
}

/// Moves replicas and leaders until the cluster is balanced or the deadline passes. `on_progress`
/// gets each plan.
pub async fn rebalance(
    admin: &Admin,
    replication: u32,
    deadline: Instant,
    on_progress: impl Fn(&RebalancePlan),
) -> anyhow::Result<RebalanceResult> {
    let mut done = RebalanceResult::default();
    loop {
        let plan = admin.plan_rebalance(replication).await?;
        if plan.changes.is_empty() && plan.leaders.is_empty() && plan.under_way == 0 {
            return Ok(done);
        }
        if Instant::now() >= deadline {
            return Ok(RebalanceResult { left: Some(plan), ..done });
        }
        on_progress(&plan);
        step(admin, &plan, &mut done).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Starts the next few changes of a plan. Failed ones reappear in the next plan.
async fn step(admin: &Admin, plan: &RebalancePlan, done: &mut RebalanceResult) {
    let free_slots = CONCURRENT_MOVES_MAX
        .saturating_sub(usize::try_from(plan.under_way).unwrap_or(CONCURRENT_MOVES_MAX));
    let (reorderings, moves): (Vec<&PlannedChange>, Vec<&PlannedChange>) =
        plan.changes.iter().partition(|change| change.replicas_made == 0);
    for change in moves.into_iter().take(free_slots).chain(reorderings) {
        if admin.place_replicas(change).await.is_ok() {
            done.replicas += u64::from(change.replicas_made);
            done.bytes += u64::from(change.replicas_made) * change.bytes;
        }
    }
    for lead in &plan.leaders {
        done.leaders += u64::from(admin.move_group_leader(lead).await.is_ok());
    }
}
