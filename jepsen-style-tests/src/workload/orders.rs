//! The admin client, which executes commands for the nemesis.

use std::time::Duration;

use quipu_client::{AdminError, Client, NewTopic, Outcome, PlannedChange};
use tokio::time::{sleep, timeout};

use super::{TOPIC, Worker};
use crate::nemesis::{AdminCommand, AdminQueue, CommandOutcome, pick};

/// How often the client polls for commands.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The operator interrupts `cluster init` after this long, so that other orders are not held up.
const INIT_WITHIN: Duration = Duration::from_secs(1);

/// Executes commands until the faults end.
pub async fn carry_out(mut worker: Worker, orders: AdminQueue) {
    let Some(client) = worker.client().await else { return };
    let mut last = AdminCommand::Again;
    while worker.is_working() {
        match orders.take() {
            Some((kind, order)) => {
                if order != AdminCommand::Again {
                    last = order;
                }
                let (outcome, detail) = execute(&client, &last).await;
                orders.done(kind, outcome, detail);
            }
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn execute(client: &Client, order: &AdminCommand) -> (CommandOutcome, String) {
    let done = match order {
        AdminCommand::Again => {
            return (CommandOutcome::Refused, "no command was given yet".to_owned());
        }
        AdminCommand::InitCluster { at, addresses } => {
            let admin = client.admin().at_address(at);
            match timeout(INIT_WITHIN, admin.init_cluster(addresses)).await {
                Ok(done) => done.map(drop),
                Err(_) => return (CommandOutcome::Unknown, format!("{order:?}: interrupted")),
            }
        }
        AdminCommand::CreateTopic => {
            client.admin().create_topic(NewTopic::new(TOPIC, 1)).await.map(drop)
        }
        AdminCommand::MoveLeader { partition, to } => {
            client.admin().move_leader(TOPIC, *partition, *to).await.map(drop)
        }
        AdminCommand::Retention { bytes } => {
            let setting = ("retention.bytes".to_owned(), bytes.to_string());
            client.admin().alter_topic(TOPIC, [setting]).await.map(drop)
        }
        AdminCommand::FinalizeLevel { level } => {
            client.admin().finalize_level(Some(*level)).await.map(drop)
        }
        AdminCommand::Drain { node } => client.admin().drain_node(*node).await.map(drop),
        AdminCommand::Resume { node } => client.admin().resume_node(*node).await.map(drop),
        AdminCommand::Remove { node } => client.admin().remove_node(*node, false).await.map(drop),
        AdminCommand::CancelRemoval { node } => {
            client.admin().cancel_removal(*node).await.map(drop)
        }
        AdminCommand::MoveReplica { partition, choice } => {
            match planned_move(client, *partition, *choice).await {
                Ok(Some(change)) => client.admin().place_replicas(&change).await,
                Ok(None) => {
                    return (CommandOutcome::Refused, format!("{order:?}: nowhere to move it"));
                }
                Err(error) => Err(error),
            }
        }
        AdminCommand::Rebalance { choice } => {
            let plan = client.admin().plan_rebalance(0).await;
            match plan.as_ref().map(|plan| pick(&plan.changes, *choice)) {
                Ok(Some(change)) => client.admin().place_replicas(change).await,
                Ok(None) => return (CommandOutcome::Refused, format!("{order:?}: it is even")),
                Err(error) => Err(error.clone()),
            }
        }
    };
    match done {
        Ok(()) => (CommandOutcome::Done, format!("{order:?}")),
        Err(error) if error.outcome() == Outcome::Definite => {
            (CommandOutcome::Refused, format!("{order:?}: {error}"))
        }
        Err(error) => (CommandOutcome::Unknown, format!("{order:?}: {error}")),
    }
}

/// Plans the move of one replica of a partition to a node that has none.
async fn planned_move(
    client: &Client,
    partition: u32,
    choice: u64,
) -> Result<Option<PlannedChange>, AdminError> {
    let topic = client.admin().describe_topic(TOPIC).await?;
    let cluster = client.admin().describe_cluster().await?;
    let Some(placed) = topic.partitions.into_iter().find(|info| info.partition == partition) else {
        return Ok(None);
    };
    let labels = cluster.nodes.iter().map(|node| node.node_id);
    let free: Vec<u64> = labels.filter(|label| !placed.replicas.contains(label)).collect();
    let (Some(to), Some(from)) = (pick(&free, choice), pick(&placed.replicas, choice >> 32)) else {
        return Ok(None);
    };
    let moved = |node: &u64| if node == from { *to } else { *node };
    Ok(Some(PlannedChange {
        group: placed.group,
        what: format!("{TOPIC}/{partition}"),
        to_nodes: placed.replicas.iter().map(moved).collect(),
        from_nodes: placed.replicas.clone(),
        bytes: 0,
        replicas_made: 1,
    }))
}
