//! Finds transactions whose marker is overdue in the groups that this node leads, and has their
//! coordinators resolve them. That ends an atomic append whose sender has died.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_core::ids::GroupId;
use node_core::transactions::{Action, Command, Transaction};
use tokio::time::Instant;

use crate::Coordinators;
use node_cluster::Replica;
use node_raft::Role;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

pub(crate) struct Orphans {
    coordinators: Arc<Coordinators>,
    /// When each open transaction of a group is resolved, unless its marker comes first.
    due_at: BTreeMap<(Transaction, GroupId), Instant>,
    /// Until then, ticks visit only the coordinators, since a node may have many partitions.
    next_scan: Instant,
}

impl Job for Orphans {
    fn name(&self) -> &'static str {
        "orphans"
    }

    async fn tick(&mut self) -> Tick {
        let (coordinators, now) = (&self.coordinators, Instant::now());
        if now < self.next_scan {
            self.visit_leaders(coordinators.host.registry().coordinators());
            return Ok(());
        }
        let known = std::mem::take(&mut self.due_at);
        for open in self.visit_leaders(coordinators.host.registry().all()) {
            let (transaction, group) = &open;
            let next = match transaction.id {
                Some(_) => now + limits::ORPHAN_CHECK_INTERVAL,
                None => now + limits::ATOMIC_APPEND_TIMEOUT,
            };
            let mut due = known.get(&open).copied().unwrap_or(next);
            if due <= now {
                due = next;
                let action = Action::Resolve { participants: vec![*group], commit: None };
                let command = Command::Named(transaction.clone(), action);
                let caller = coordinators.clone();
                coordinators
                    .host
                    .jobs()
                    .spawn(async move { drop(caller.coordinate(command, next).await) });
            }
            self.due_at.insert(open, due);
        }
        self.next_scan =
            Instant::now() + coordinators.host.registry().scan_pause(limits::SCAN_PAUSE_PER_GROUP);
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::TRANSACTIONS_CHECK_INTERVAL)
    }
}

impl Orphans {
    pub(crate) fn new(coordinators: &Arc<Coordinators>) -> Self {
        Self {
            coordinators: coordinators.clone(),
            due_at: BTreeMap::new(),
            next_scan: Instant::now(),
        }
    }

    /// Returns what is open in each group that this node leads. A coordinator that has inherited
    /// transactions gets its task here, since no request may come to start it.
    fn visit_leaders(&self, replicas: Vec<Arc<Replica>>) -> Vec<(Transaction, GroupId)> {
        let mut all = Vec::new();
        for replica in replicas {
            let group = replica.local_replica().group;
            let mut open = Vec::new();
            if let Some(partition) = replica.partition() {
                open.extend(
                    partition
                        .transactions()
                        .open_transactions()
                        .iter()
                        .map(|it| it.transaction.clone()),
                );
            } else if let Some(table) = replica.groups() {
                open.extend(table.read().pending_commits().iter().map(|it| it.transaction.clone()));
                if !table.read().transactions().active().is_empty() {
                    drop(self.coordinators.transaction_queue(group));
                }
            }
            if !open.is_empty() && replica.raft().role() == Role::Leader {
                all.extend(open.into_iter().map(|transaction| (transaction, group)));
            }
        }
        all
    }
}
