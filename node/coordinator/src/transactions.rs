//! Sends the commands of transactions to the leaders of their Raft groups.
//!
//! - `atomic`: the two phases of an atomic append, on the node that has received it;
//! - `leader`: what a coordinator's leader does; `orphans`: what a participant's leader does.

pub(super) mod atomic;
mod leader;
mod orphans;

pub(super) use self::orphans::Orphans;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use node_core::groups::GroupTable;
use node_core::ids::{GroupId, ProducerId};
use node_core::transactions::{Action, Command, KafkaAction, Outcome, Owner, Refusal, Transaction};
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{CoordinatorError, Coordinators};
use node_partition::Partition;
use node_raft::{RaftGroupError, Role};
use node_runtime::limits;

type Executed = Result<Result<Outcome, Refusal>, CoordinatorError>;
type Request = (Command, oneshot::Sender<Executed>);

/// The queue of each coordinator that this node leads. It closes when the term ends.
pub(super) type Queues = Mutex<BTreeMap<GroupId, mpsc::Sender<Request>>>;

impl Coordinators {
    /// `None` during bootstrap.
    pub fn transaction_coordinator(&self, owner: &Owner) -> Option<GroupId> {
        let count = self.host.metadata().coordinator_count();
        (count > 0).then(|| owner.coordinator(count))
    }

    /// Executes an idempotent command at its coordinator, and repeats it until the deadline.
    pub fn coordinate(
        self: &Arc<Self>,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Result<Outcome, Refusal>, RaftGroupError>> {
        Box::pin(async move {
            let unknown = RaftGroupError::NotLeader { leader: None };
            let coordinator = self.transaction_coordinator(&command.owner()).ok_or(unknown)?;
            let attempts = async {
                loop {
                    match self.execute_at_leader(coordinator, &command).await {
                        Some(result) => return result,
                        None => sleep(limits::TRANSACTION_RETRY).await,
                    }
                }
            };
            timeout_at(deadline, attempts).await.map_err(|_| RaftGroupError::OutcomeUnknown)
        })
    }

    /// Gives the markers that hold a partition's stable offset back a moment to arrive, since a
    /// commit is acknowledged before they do. Does not wait for a transaction that is undecided.
    pub async fn wait_for_markers(self: &Arc<Self>, partition: &Partition) {
        let (end, until) = (partition.view().high_watermark, Instant::now() + limits::MARKER_WAIT);
        let oldest = || {
            let all = partition.transactions().open_transactions();
            all.oldest().filter(|it| it.base_offset < Some(end)).map(|it| it.transaction.clone())
        };
        while let Some(transaction) = oldest() {
            tokio::select! {
                biased;
                has_ended = partition.transactions().ends_by(&transaction, until) => if !has_ended {
                    return;
                },
                true = self.is_undecided(&transaction, partition.group(), until) => return,
            }
        }
    }

    /// Whether its coordinator confirms that a Kafka transaction is open, by a linearizable read.
    /// It can't for an atomic append, of which it first hears with the decision.
    pub(super) async fn is_undecided(
        self: &Arc<Self>,
        transaction: &Transaction,
        participant: GroupId,
        deadline: Instant,
    ) -> bool {
        let Some(id) = transaction.id.clone() else { return false };
        let action = KafkaAction::Verify { session: transaction.session, participant };
        let outcome = self.coordinate(Command::Kafka { id, action, spare: None }, deadline).await;
        matches!(outcome, Ok(Ok(Outcome::Open { number })) if number == transaction.number)
    }

    /// Executes a command in a group that this node leads. The cluster must have the feature level.
    pub fn execute_here(
        self: &Arc<Self>,
        group: GroupId,
        mut command: Command,
    ) -> BoxFuture<'_, Executed> {
        Box::pin(async move {
            let deadline = Instant::now() + limits::TRANSACTION_CALL_WITHIN;
            match (&command, self.host.registry().partition(group)) {
                (Command::Named(transaction, Action::Marker(decision)), Some(partition)) => {
                    let written = partition.transactions().write_marker(
                        transaction.clone(),
                        *decision,
                        deadline,
                    );
                    written.await.map_err(|_| RaftGroupError::OutcomeUnknown)?;
                    return Ok(Ok(Outcome::Done));
                }
                (
                    Command::Kafka {
                        id, action: KafkaAction::Verify { session, participant }, ..
                    },
                    _,
                ) => {
                    let verify = |table: &GroupTable| {
                        table.transactions().verify(id, *session, *participant)
                    };
                    return self.read_groups(group, deadline, verify).await;
                }
                _ => {}
            }
            loop {
                let (reply, result) = oneshot::channel();
                let queued = self.transaction_queue(group)?.try_send((command.clone(), reply));
                queued.map_err(|_| RaftGroupError::Busy)?;
                let result = timeout_at(deadline, result).await.ok().and_then(Result::ok);
                match (result.ok_or(RaftGroupError::OutcomeUnknown)??, &mut command) {
                    (Err(Refusal::NeedsProducerId), Command::Kafka { spare: spare @ None, .. }) => {
                        *spare = Some(ProducerId(self.host.new_producer(deadline).await?));
                    }
                    (result, _) => return Ok(result),
                }
            }
        })
    }

    /// `None` if the outcome is unknown.
    async fn execute_at_leader(
        self: &Arc<Self>,
        group: GroupId,
        command: &Command,
    ) -> Option<Result<Outcome, Refusal>> {
        let (leader, _) = self.host.live_leader_of(group)?;
        if leader.node == self.host.me() {
            return self.execute_here(group, command.clone()).await.ok();
        }
        let cluster_id = self.host.cluster_id().into();
        let request = pb::ExecuteRequest { cluster_id, group: group.0, command: command.encode() };
        Outcome::decode(self.host.peer(leader.node)?.execute(request).await.ok()?.outcome).ok()
    }

    /// Starts the leader's task if it does not run yet.
    fn transaction_queue(
        self: &Arc<Self>,
        coordinator: GroupId,
    ) -> Result<mpsc::Sender<Request>, CoordinatorError> {
        let not_here = || CoordinatorError::NotHere { coordinator };
        let replica = self.host.registry().replica(coordinator).ok_or_else(not_here)?;
        let table = replica.groups().ok_or_else(not_here)?.clone();
        if replica.raft().role() != Role::Leader {
            return Err(RaftGroupError::NotLeader { leader: replica.raft().status().leader }.into());
        }
        let mut queues = self.transaction_queues.lock();
        if let Some(queue) = queues.get(&coordinator).filter(|queue| !queue.is_closed()) {
            return Ok(queue.clone());
        }
        let (queue, requests) = mpsc::channel(limits::TRANSACTION_COMMANDS_QUEUED_MAX);
        self.host.jobs().spawn(leader::run(self.clone(), replica, table, requests));
        queues.insert(coordinator, queue.clone());
        Ok(queue)
    }
}
