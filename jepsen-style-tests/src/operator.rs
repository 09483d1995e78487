//! The operator client: bootstraps the cluster, tracks its leaders, and does the final checks.
//!
//! After the faults, while some nodes stay down, it appends to every partition that still has a
//! majority, and reads it linearizably on each live replica. `serves_after_healing` checks the
//! deadlines. When all nodes are back, it appends to every partition again, reads every replica's
//! whole log, and fetches every group's offsets. If the membership changed, it first waits until
//! all changes are complete, and then uses the final placement.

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

use self::demands::{AGAIN_AFTER, demand};
use crate::checkers::serves_after_healing::Healing;
use crate::history::{Answer, Call};
use crate::nemesis::LeaderBoard;
use crate::plan::Plan;
use crate::violation::Violation;
use crate::workload::events::Stories;
use crate::workload::{Attendance, Phase, TOPIC, Worker};
use crate::world::Census;

/// The timeout for each step of bootstrapping the cluster and creating the topic.
const FORMED_WITHIN: Duration = Duration::from_secs(30);
/// After the last fault, each required operation must succeed within this time.
pub const SERVES_WITHIN: Duration = Duration::from_secs(30);
/// How often the operator refreshes the leaders.
const WATCH_EVERY: Duration = Duration::from_millis(150);
/// A group that only the operator commits for.
const GROUP: &str = "operator";

/// Violations that clients or the run loop detect directly, without a checker.
pub type Complaints = Rc<RefCell<Vec<Violation>>>;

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
    pub leaders: LeaderBoard,
    pub running: Census,
    /// Waits for the other clients.
    pub others: Attendance,
    /// Waits for the members that consume the remaining records once all nodes are back.
    pub last_members: Attendance,
    /// The shared state of the event clients, if the plan has any.
    pub stories: Option<Stories>,
    pub complaints: Complaints,
}

impl Operator {
    /// Runs all phases, and reports the first violation.
    pub async fn run(self, plan: Plan) {
        if let Err(violation) = self.demand_all(&plan).await {
            self.complaints.borrow_mut().push(violation);
            // Skip the remaining phases, which would add no information.
            self.phase.send_replace(Phase::Ending);
        }
    }

    async fn demand_all(&self, plan: &Plan) -> Result<(), Violation> {
        let client = self.form(plan).await?;
        self.phase.send_replace(Phase::Working);
        self.watch_leaders(&client).await;
        self.ask_the_living(&client, plan).await;
        self.others.all_gone().await;
        self.phase.send_replace(Phase::Ending);
        self.last_members.all_gone().await;
        self.demand_spoken().await?;
        if plan.changes_members() {
            self.demand_settled(&client, plan).await?;
        }
        let all = 0..plan.topic.partitions;
        let appends = all.clone().map(|partition| self.append(&client, partition));
        join_all(appends).await.into_iter().collect::<Result<Vec<()>, _>>()?;
        for partition in all {
            let nodes = self.leaders.replicas(partition);
            let surveys = nodes.into_iter().map(|node| self.survey(&client, node, partition));
            join_all(surveys).await.into_iter().collect::<Result<Vec<()>, _>>()?;
        }
        if let Some(stories) = &self.stories {
            Box::pin(events::demand_all(&client, stories)).await?;
        }
        self.look_at_groups(&client, plan.topic.partitions).await
    }

    async fn form(&self, plan: &Plan) -> Result<Client, Violation> {
        let first = self.founders.first().cloned().unwrap_or_default();
        let client = demand("a connection to the cluster", FORMED_WITHIN, async || {
            Client::connect(self.worker.config.clone()).await
        });
        let client = client.await?;
        let admin = client.admin().at_address(first);
        demand("the cluster is formed", FORMED_WITHIN, async || {
            admin.init_cluster(&self.founders).await
        })
        .await?;
        demand("every node belongs to the cluster", FORMED_WITHIN, async || {
            match client.admin().describe_cluster().await {
                Ok(cluster) if cluster.nodes.len() == plan.nodes.len() => Ok(()),
                Ok(cluster) => Err(format!("{} nodes", cluster.nodes.len())),
                Err(error) => Err(error.to_string()),
            }
        })
        .await?;
        let checkpoint_bytes = plan.topic.checkpoint_bytes.to_string();
        let topic = NewTopic {
            replication_factor: plan.topic.replication_factor,
            configs: BTreeMap::from([("checkpoint.bytes".to_owned(), checkpoint_bytes)]),
            ..NewTopic::new(TOPIC, plan.topic.partitions)
        };
        demand("the topic is created", FORMED_WITHIN, async || {
            match client.admin().create_topic(topic.clone()).await {
                Ok(_) | Err(AdminError::TopicExists { .. }) => Ok(()),
                Err(error) => Err(error),
            }
        })
        .await?;
        demand("the topic is described", FORMED_WITHIN, async || self.look(&client).await).await?;
        Ok(client)
    }

    /// Refreshes the leaders and replicas of the main topic.
    async fn look(&self, client: &Client) -> Result<(), AdminError> {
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
            drop(self.look(client).await);
            sleep(WATCH_EVERY).await;
        }
    }

    /// Retries the operations that [`healings`] requires, until they succeed or the deadline
    /// passes.
    async fn ask_the_living(&self, client: &Client, plan: &Plan) {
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
                    sleep(AGAIN_AFTER).await;
                }
            }
        }))
        .await;
    }

    /// Commits once, and returns whether that succeeded.
    async fn commit(&self, client: &Client, group: &str) -> bool {
        let (group, partition, offset) = (group.to_owned(), 0, 1);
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
pub fn healings(plan: &Plan, board: &LeaderBoard, healed: Duration) -> Vec<Healing> {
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
