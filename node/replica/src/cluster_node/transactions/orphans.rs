//! Finds transactions whose marker is overdue in the groups that this node leads, and has their
//! coordinators resolve them. That ends an atomic append whose sender has died.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_core::ids::GroupId;
use node_core::transactions::{Action, Command, Transaction};
use tokio::time::{Instant, sleep};

use crate::cluster_node::{ClusterNode, Replica};
use node_raft::Role;
use node_runtime::limits;

impl ClusterNode {
    pub(in crate::cluster_node) async fn maintain_transactions(self: Arc<Self>) {
        let mut due_at = BTreeMap::new();
        loop {
            let until = Instant::now() + self.registry.scan_pause(limits::SCAN_PAUSE_PER_GROUP);
            sleep(limits::TRANSACTIONS_CHECK_INTERVAL).await;
            while Instant::now() < until {
                self.visit_leaders(self.registry.coordinators());
                sleep(limits::TRANSACTIONS_CHECK_INTERVAL).await;
            }
            let (now, known) = (Instant::now(), std::mem::take(&mut due_at));
            for open in self.visit_leaders(self.registry.all()) {
                let (transaction, group) = &open;
                let next = now
                    + if transaction.id.is_some() {
                        limits::ORPHAN_CHECK_INTERVAL
                    } else {
                        limits::ATOMIC_APPEND_TIMEOUT
                    };
                let mut due = known.get(&open).copied().unwrap_or(next);
                if due <= now {
                    due = next;
                    let action = Action::Resolve { participants: vec![*group], commit: None };
                    let (node, command) =
                        (self.clone(), Command::Named(transaction.clone(), action));
                    self.spawn(async move { drop(node.coordinate(command, next).await) });
                }
                due_at.insert(open, due);
            }
        }
    }

    /// Returns what is open in each group that this node leads. A coordinator that has inherited
    /// transactions gets its task here, since no request may come to start it.
    fn visit_leaders(self: &Arc<Self>, replicas: Vec<Arc<Replica>>) -> Vec<(Transaction, GroupId)> {
        let mut all = Vec::new();
        for replica in replicas {
            let group = replica.local_replica().group;
            let mut open = Vec::new();
            if let Some(partition) = replica.partition() {
                open.extend(partition.open_transactions().iter().map(|it| it.transaction.clone()));
            } else if let Some(table) = replica.groups() {
                open.extend(table.read().pending_commits().iter().map(|it| it.transaction.clone()));
                if !table.read().transactions().active().is_empty() {
                    drop(self.transaction_queue(group));
                }
            }
            if !open.is_empty() && replica.raft().role() == Role::Leader {
                all.extend(open.into_iter().map(|transaction| (transaction, group)));
            }
        }
        all
    }
}
