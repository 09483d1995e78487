//! Final checks after membership changes: every change must complete.
//!
//! A lagging node rightly responds with its own, older metadata, so a change counts as complete
//! only when every node reports it.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_client::{AdminError, Client, Partition, Standing};

use super::demands::require;
use super::{Operator, SERVES_WITHIN};
use crate::plan::Plan;
use crate::violation::Violation;
use crate::workload::TOPIC;

/// Replica moves that were in progress when the faults ended must complete within this time.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);

impl Operator {
    /// Requires every node that does not support the finalized feature level to have exited.
    pub(super) async fn require_old_nodes_gone(&self) -> Result<(), Violation> {
        require("the end of all nodes of too old a release", SERVES_WITHIN, async || {
            let too_old = self.running.too_old();
            if too_old.is_empty() { Ok(()) } else { Err(format!("nodes {too_old:?} run")) }
        })
        .await
    }

    /// Requires that no move or removal is in progress, that the members are exactly the running
    /// nodes, and that each partition has all its replicas. Also records the final placement.
    pub(super) async fn require_settled(
        &self,
        client: &Client,
        plan: &Plan,
    ) -> Result<(), Violation> {
        require("the end of all changes of members", SETTLES_WITHIN, async || {
            self.check_no_changes_pending(client).await
        })
        .await?;
        require("the last placement", SETTLES_WITHIN, async || {
            self.refresh_placement(client).await
        })
        .await?;
        for partition in 0..plan.topic.partitions {
            let replicas = self.leaders.replicas(partition);
            let nodes: BTreeSet<u64> = replicas.iter().copied().collect();
            let wanted = usize::try_from(plan.topic.replication_factor).unwrap_or(usize::MAX);
            if nodes.len() < wanted || nodes.len() != replicas.len() {
                let what = format!(
                    "partition {partition} shall have {wanted} replicas; it has them on nodes \
                     {replicas:?}"
                );
                return Err(Violation::NotServing { what });
            }
        }
        Ok(())
    }

    async fn check_no_changes_pending(&self, client: &Client) -> Result<(), String> {
        let to_text = |error: AdminError| error.to_string();
        let running = self.running.labels();
        for node_id in &running {
            let nodes =
                client.admin().at_node(*node_id).describe_nodes(&[]).await.map_err(to_text)?;
            let leaving = nodes.iter().filter(|node| node.standing == Standing::Removing);
            let leaving: Vec<(u64, &[String])> =
                leaving.map(|node| (node.node_id, &*node.waits)).collect();
            if !leaving.is_empty() {
                return Err(format!("nodes are being removed, and wait: {leaving:?}"));
            }
            let members: BTreeSet<u64> = nodes.iter().map(|node| node.node_id).collect();
            if members != running {
                return Err(format!(
                    "nodes {members:?} belong to the cluster, and {running:?} run"
                ));
            }
        }
        match client.admin().plan_rebalance(0).await.map_err(to_text)?.under_way {
            0 => Ok(()),
            moving => Err(format!("{moving} groups have replicas on their way")),
        }
    }

    /// Gets the placement from every node, and records it if all agree.
    async fn refresh_placement(&self, client: &Client) -> Result<(), String> {
        let mut reports = Vec::new();
        for node_id in self.running.labels() {
            let topic = client.admin().at_node(node_id).describe_topic(TOPIC).await;
            reports.push((node_id, topic.map_err(|error| error.to_string())?.partitions));
        }
        for partition in agreed(&reports)? {
            let Partition { partition, leader, replicas, .. } = partition.clone();
            self.leaders.set(partition, leader, replicas);
        }
        Ok(())
    }
}

/// Returns the partitions if all nodes report the same replicas.
fn agreed(reports: &[(u64, Vec<Partition>)]) -> Result<&[Partition], String> {
    let (first, partitions) = reports.first().ok_or("no node runs")?;
    let replicas = |of: &[Partition]| {
        of.iter().map(|partition| partition.replicas.clone()).collect::<Vec<_>>()
    };
    let expected = replicas(partitions);
    match reports.iter().find(|(_, reports)| replicas(reports) != expected) {
        None => Ok(partitions),
        Some((other, _)) => Err(format!("nodes {first} and {other} know different placements")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placement_counts_once_every_node_knows_it() {
        let held_by = |replicas: &[u64], leader| Partition {
            partition: 0,
            group: 1_000,
            leader,
            leader_address: None,
            leader_epoch: 1,
            replicas: replicas.to_vec(),
        };
        let new = vec![held_by(&[1, 4, 5], Some(4))];
        // Node 1 has not applied the removal of node 3. Leaders need not match.
        let behind = [(1, vec![held_by(&[1, 4, 3], Some(4))]), (4, new.clone())];
        assert!(agreed(&behind).is_err());
        let all = [(1, vec![held_by(&[1, 4, 5], None)]), (4, new)];
        assert_eq!(
            agreed(&all).map(|partitions| partitions[0].replicas.clone()),
            Ok(vec![1, 4, 5])
        );
        assert!(agreed(&[]).is_err());
    }
}
