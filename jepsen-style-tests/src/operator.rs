//! The operator client: bootstraps the cluster, tracks its leaders, and does the final checks.
//!
//! After the faults, while some nodes stay down, it appends to every partition that still has a
//! majority, and reads it linearizably on each live replica. `serves_after_healing` checks the
//! deadlines. When all nodes are back, it appends to every partition again, reads every replica's
//! whole log, and fetches every group's offsets. If the membership changed, it first waits until
//! all changes are complete, and then uses the final placement.

mod backup;
mod balance;
mod demands;
mod events;
mod settling;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quipu_client::{AdminError, Client, GroupOffset, NewTopic};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::demands::{RETRY_BACKOFF, require};
use crate::checkers::serves_after_healing::Healing;
use crate::history::{Answer, Call};
use crate::nemesis::LeaderCache;
use crate::plan::Plan;
use crate::violation::Violation;
use crate::workload::backup::BackupWorkload;
use crate::workload::compaction::CompactionWorkload;
use crate::workload::events::EventWorkload;
use crate::workload::everything::EverythingWorkload;
use crate::workload::one_order::OrderWorkload;
use crate::workload::rules::RuleWorkload;
use crate::workload::transactions::TransactionWorkload;
use crate::workload::{Phase, TOPIC, WaitGroup, Worker};
use crate::world::RunningNodes;

/// The timeout for each step of bootstrapping the cluster and creating the topic.
const FORMED_WITHIN: Duration = Duration::from_secs(30);
/// After the last fault, each required operation must succeed within this time.
pub const SERVES_WITHIN: Duration = Duration::from_secs(30);
/// How often the operator refreshes the leaders.
const WATCH_EVERY: Duration = Duration::from_millis(150);
/// A group that only the operator commits for.
const GROUP: &str = "operator";

/// Violations that clients or the run loop detect directly, without a checker.
pub type ViolationSink = Rc<RefCell<Vec<Violation>>>;

/// The operator of a run.
pub struct Operator {
    pub worker: Worker,
    /// Announces the run's phase to all clients.
    pub phase: watch::Sender<Phase>,
    /// "host:port" of the nodes that form the cluster.
    pub founders: Vec<String>,
    /// The groups that other clients commit for.
    pub groups: Vec<String>,
    /// The operator keeps this up to date for the nemesis and the readers.
    pub leaders: LeaderCache,
    pub running: RunningNodes,
    /// Waits for the other clients.
    pub others: WaitGroup,
    /// Waits for the members that consume the remaining records once all nodes are back.
    pub last_members: WaitGroup,
    /// The shared state of the event clients, if the plan has any.
    pub event_workload: Option<EventWorkload>,
    pub transactions: Rc<TransactionWorkload>,
    pub compaction: Rc<CompactionWorkload>,
    pub backup: Option<Rc<BackupWorkload>>,
    pub rules: Rc<RuleWorkload>,
    pub order: Rc<OrderWorkload>,
    pub everything: Option<Rc<EverythingWorkload>>,
    pub violation_sink: ViolationSink,
}

impl Operator {
    /// Runs all phases, and reports the first violation.
    pub async fn run(self, plan: Plan) {
        if let Err(violation) = self.require_all(&plan).await {
            self.violation_sink.borrow_mut().push(violation);
            // Skip the remaining phases, which would add no information.
            self.phase.send_replace(Phase::Ending);
        }
    }

    async fn require_all(&self, plan: &Plan) -> Result<(), Violation> {
        let client = self.form(plan).await?;
        self.phase.send_replace(Phase::Working);
        self.watch_leaders(&client).await;
        self.probe_live_nodes(&client, plan).await;
        self.others.wait().await;
        self.phase.send_replace(Phase::Ending);
        self.last_members.wait().await;
        self.require_old_nodes_gone().await?;
        if plan.changes_members() {
            // A restored replica may wait for a store that is gone, and its group's move with it.
            if let Some(workload) = self.backup.as_ref().filter(|it| it.store.is_gone()) {
                Box::pin(backup::require_new_backup(&client, workload)).await?;
            }
            Box::pin(self.require_balanced(&client, plan)).await?;
            self.require_settled(&client, plan).await?;
        }
        let all = 0..plan.topic.partitions;
        let appends = all.clone().map(|partition| self.append(&client, partition));
        join_all(appends).await.into_iter().collect::<Result<Vec<()>, _>>()?;
        for partition in all {
            let nodes = self.leaders.replicas(partition);
            let final_reads =
                nodes.into_iter().map(|node| self.read_final_log(&client, node, partition));
            join_all(final_reads).await.into_iter().collect::<Result<Vec<()>, _>>()?;
        }
        if let Some(event_workload) = &self.event_workload {
            Box::pin(events::require_all(&client, event_workload)).await?;
        }
        let final_state = async || Box::pin(self.transactions.read_final_state(&client)).await;
        require("the end of all transactions", SERVES_WITHIN, final_state).await?;
        let final_state = async || Box::pin(self.compaction.read_final_state(&client)).await;
        require("the end of all erasures", SERVES_WITHIN * 2, final_state).await?;
        if let Some(workload) = &self.backup {
            Box::pin(backup::require_all(&client, workload, self.worker.clone())).await?;
        }
        let final_state = async || Box::pin(self.rules.read_final_state(&client)).await;
        require("the last outputs of rules", SERVES_WITHIN * 2, final_state).await?;
        let final_state = async || Box::pin(self.order.read_final_order(&client)).await;
        require("all events in one order", SERVES_WITHIN * 2, final_state).await?;
        self.fetch_group_offsets(&client, plan.topic.partitions).await?;
        // AFTER those offsets were fetched, because it may let them expire.
        if let Some(workload) = self.everything.clone() {
            workload.finish(client.clone(), self.worker.clone()).await;
        }
        Ok(())
    }

    async fn form(&self, plan: &Plan) -> Result<Client, Violation> {
        let first = self.founders.first().cloned().unwrap_or_default();
        let client = require("a connection to the cluster", FORMED_WITHIN, async || {
            Client::connect(self.worker.config.clone()).await
        });
        let client = client.await?;
        let admin = client.admin().at_address(first);
        require("the cluster is formed", FORMED_WITHIN, async || {
            admin.init_cluster(&self.founders).await
        })
        .await?;
        require("every node belongs to the cluster", FORMED_WITHIN, async || {
            match client.admin().describe_cluster().await {
                Ok(cluster) if cluster.nodes.len() == plan.nodes.len() => Ok(()),
                Ok(cluster) => Err(format!("{} nodes", cluster.nodes.len())),
                Err(error) => Err(error.to_string()),
            }
        })
        .await?;
        Box::pin(self.set_balancer(&client, plan)).await?;
        let checkpoint_bytes = plan.topic.checkpoint_bytes.to_string();
        let topic = NewTopic {
            replication_factor: plan.topic.replication_factor,
            configs: BTreeMap::from([("checkpoint.bytes".to_owned(), checkpoint_bytes)]),
            ..NewTopic::new(TOPIC, plan.topic.partitions)
        };
        require("the topic is created", FORMED_WITHIN, async || {
            match client.admin().create_topic(topic.clone()).await {
                Ok(_) | Err(AdminError::TopicExists { .. }) => Ok(()),
                Err(error) => Err(error),
            }
        })
        .await?;
        if !plan.stay_dead.is_empty() {
            Box::pin(self.require_balanced(&client, plan)).await?;
        }
        require("the topic is described", FORMED_WITHIN, async || {
            self.refresh_leaders(&client).await
        })
        .await?;
        Ok(client)
    }

    /// Refreshes the leaders and replicas of the main topic.
    async fn refresh_leaders(&self, client: &Client) -> Result<(), AdminError> {
        let topic = client.admin().describe_topic(TOPIC).await?;
        for partition in topic.partitions {
            self.leaders.set(partition.partition, partition.leader, partition.replicas);
        }
        Ok(())
    }

    /// Keeps refreshing the leaders until the faults end.
    async fn watch_leaders(&self, client: &Client) {
        while self.worker.is_working() {
            // On an error, keep the previous leaders.
            drop(self.refresh_leaders(client).await);
            sleep(WATCH_EVERY).await;
        }
    }

    /// Retries the operations that [`healings`] requires, until they succeed or the deadline
    /// passes.
    async fn probe_live_nodes(&self, client: &Client, plan: &Plan) {
        let deadline = Instant::now() + SERVES_WITHIN;
        let healings = healings(plan, &self.leaders, Duration::ZERO);
        join_all(healings.iter().map(async |healing| {
            for partition in &healing.partitions {
                self.append_until(client, *partition, deadline).await;
                for node in &healing.core {
                    self.read_until(client, *node, *partition, deadline).await;
                }
            }
            for group in &healing.groups {
                while Instant::now() < deadline && !self.commit(client, group).await {
                    sleep(RETRY_BACKOFF).await;
                }
            }
        }))
        .await;
    }

    /// Commits once, and returns whether that succeeded.
    async fn commit(&self, client: &Client, group: &str) -> bool {
        let group = group.to_owned();
        let partition = 0;
        let offset = 1;
        let op = self.worker.invoke(Call::Commit { group: group.clone(), partition, offset });
        let offsets = vec![GroupOffset::new(TOPIC, partition, offset)];
        match client.groups().commit(&group, offsets).await {
            Ok(()) => self.worker.ok(op, Answer::Committed),
            Err(error) => {
                self.worker.failed(op, error.code(), error.outcome(), &error);
                return false;
            }
        }
        true
    }
}

/// What must work while some nodes stay down: every partition with a live majority, on its live
/// replicas, and offset commits if no coordinator can have lost its majority.
pub fn healings(plan: &Plan, board: &LeaderCache, healed: Duration) -> Vec<Healing> {
    let base = Healing {
        healed_us: micros(healed),
        within_us: micros(SERVES_WITHIN),
        ..Healing::default()
    };
    let mut healings = Vec::new();
    for partition in 0..plan.topic.partitions {
        // Replicas may still be moving, so require no reads yet. The final reads cover them.
        if plan.changes_members() {
            healings.push(Healing { partitions: [partition].into(), ..base.clone() });
            continue;
        }
        let replicas = board.replicas(partition);
        let dead = |node: &u64| plan.stay_dead.contains(node);
        let core: BTreeSet<u64> = replicas.iter().copied().filter(|node| !dead(node)).collect();
        if 2 * core.len() > replicas.len() {
            healings.push(Healing { core, partitions: [partition].into(), ..base.clone() });
        }
    }
    // A coordinator group has three replicas, on nodes that the plan does not specify.
    if plan.stay_dead.len() <= 1 {
        healings.push(Healing { groups: [GROUP.to_owned()].into(), ..base });
    }
    healings
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
