//! The leader of a transaction coordinator: logs commands, delivers markers, and aborts
//! transactions that time out. It acts only on applied state, so a new leader simply continues.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use node_core::features::FeatureLevel;
use node_core::groups::{GroupCommand, GroupOutcome, GroupTable};
use node_core::ids::GroupId;
use node_core::limits::TRANSACTION_COMMANDS_MAX;
use node_core::metadata::MetadataState;
use node_core::time::EntryTime;
use node_core::transactions::{
    Action, Command, Decision, KafkaAction, Outcome, Owner, Refusal, Transaction,
};
use node_core::zoo::{self, Bug};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::{Executed, Request};
use crate::Coordinators;
use node_cluster::Replica;
use node_cluster::tables::Shared;
use node_raft::{Applied, RaftGroupError, Role};
use node_runtime::limits;

/// A transaction's marker for one participant.
type Marker = (Transaction, GroupId);

struct Leader {
    coordinators: Arc<Coordinators>,
    replica: Arc<Replica>,
    table: Arc<Shared<GroupTable>>,
    tasks: FuturesUnordered<BoxFuture<'static, Event>>,
    /// One entry is in flight at a time; the commands that arrive meanwhile share the next.
    is_proposing: bool,
    deliveries: BTreeMap<Owner, Deliveries>,
    marker_permits: Arc<Semaphore>,
    /// Markers that are delivered, which the table does not know yet.
    delivered: BTreeSet<Marker>,
    /// When each open transaction times out.
    deadlines: BTreeMap<Transaction, Instant>,
    /// The commands that forget the next transactional ids.
    evictions: VecDeque<Command>,
}

#[derive(Default)]
struct Deliveries {
    in_flight: BTreeSet<Marker>,
    /// Answers that let a producer begin its next transaction. They wait for its markers, so a
    /// transaction that is open in a partition is always the producer's current one.
    waiting: Vec<(oneshot::Sender<Executed>, Outcome)>,
}

enum Event {
    Applied(Vec<Request>, Vec<Marker>, Result<Vec<Result<Outcome, Refusal>>, RaftGroupError>),
    Delivered(Marker),
    Expired,
}

/// Runs until the replica's term as the leader ends.
pub(super) async fn run(
    coordinators: Arc<Coordinators>,
    replica: Arc<Replica>,
    table: Arc<Shared<GroupTable>>,
    mut queue: mpsc::Receiver<Request>,
) {
    let term = replica.raft().summary().term;
    let mut leader = Leader {
        coordinators,
        replica,
        table,
        tasks: FuturesUnordered::new(),
        is_proposing: false,
        deliveries: BTreeMap::new(),
        marker_permits: Arc::new(Semaphore::new(limits::MARKERS_IN_FLIGHT_MAX)),
        delivered: BTreeSet::new(),
        deadlines: BTreeMap::new(),
        evictions: VecDeque::new(),
    };
    if zoo::is(Bug::MarkersNotResumed) {
        for (name, active) in leader.table.read().transactions().active() {
            let groups = active.participants.iter().filter(|_| active.decision.is_some());
            leader.delivered.extend(groups.map(|group| (name.clone(), *group)));
        }
    }
    let mut ticks = interval(limits::TRANSACTIONS_CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut requests = Vec::new();
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                let summary = leader.replica.raft().summary();
                if summary.role != Role::Leader || summary.term != term {
                    return;
                }
                leader.tick();
            }
            Some(event) = leader.tasks.next() => leader.handle(event),
            1.. = queue.recv_many(&mut requests, TRANSACTION_COMMANDS_MAX / 4),
                if !leader.is_proposing => leader.propose(requests),
        }
    }
}

impl Leader {
    fn propose(&mut self, mut requests: Vec<Request>) {
        // A caller that has given up may have repeated its command elsewhere since.
        requests.retain(|(_, reply)| !reply.is_closed());
        let evictions = self.next_evictions(requests.len());
        let room = TRANSACTION_COMMANDS_MAX - requests.len() - evictions.len();
        let markers = Vec::from_iter(self.delivered.iter().take(room).cloned());
        let delivered =
            |(name, group): &Marker| Command::Named(name.clone(), Action::Delivered(*group));
        let requested = requests.iter().map(|(command, _)| command.clone());
        let own_count = markers.len() + evictions.len();
        let commands = markers.iter().map(delivered).chain(evictions).chain(requested).collect();
        let time = EntryTime::from_ms(self.coordinators.host.clock().now_ms());
        let entry = GroupCommand::Transactions { commands, time }.encode();
        if zoo::is(Bug::DecisionFromMemory) {
            requests.iter_mut().for_each(acknowledge_early);
        }
        let replica = self.replica.clone();
        self.is_proposing = true;
        self.tasks.push(Box::pin(async move {
            replica.activity().touch();
            let deadline = Instant::now() + limits::TRANSACTION_CALL_WITHIN;
            let results = match replica.raft().execute(entry, deadline).await {
                Ok((Applied::Group(GroupOutcome::Transactions(mut results)), _)) => {
                    Ok(results.split_off(own_count))
                }
                Ok((other, _)) => Err(RaftGroupError::unexpected_reply("coordinator", other)),
                Err(failure) => Err(failure),
            };
            Event::Applied(requests, markers, results)
        }));
    }

    /// Each request may add an id, and a chosen id may have been used since.
    fn next_evictions(&mut self, request_count: usize) -> Vec<Command> {
        let has_level =
            self.coordinators.host.metadata().level() >= FeatureLevel::TRANSACTION_LIMITS;
        let table = self.table.read();
        let count = table.transactions().excess_id_count().min(2 * request_count);
        if count == 0 || !has_level {
            return Vec::new();
        }
        if self.evictions.len() < count {
            self.evictions = table.transactions().evictions().into();
        }
        self.evictions.drain(..count.min(self.evictions.len())).collect()
    }

    fn handle(&mut self, event: Event) {
        self.is_proposing &= !matches!(event, Event::Applied(..));
        match event {
            Event::Applied(requests, markers, Ok(results)) => {
                for marker in &markers {
                    self.delivered.remove(marker);
                }
                for (request, result) in requests.into_iter().zip(results) {
                    self.answer(request, result);
                }
                if self.delivered.len() >= TRANSACTION_COMMANDS_MAX {
                    self.propose(Vec::new());
                }
            }
            Event::Applied(requests, _, Err(failure)) => {
                for (_, reply) in requests {
                    drop(reply.send(Err(failure.clone().into())));
                }
            }
            Event::Delivered(marker) => {
                let owner = marker.0.owner();
                let mut deliveries = self.deliveries.remove(&owner).unwrap_or_default();
                deliveries.in_flight.remove(&marker);
                self.delivered.insert(marker);
                if deliveries.in_flight.is_empty() {
                    for (reply, outcome) in deliveries.waiting {
                        drop(reply.send(Ok(Ok(outcome))));
                    }
                } else {
                    self.deliveries.insert(owner, deliveries);
                }
            }
            Event::Expired => {}
        }
    }

    fn answer(&mut self, (command, reply): Request, result: Result<Outcome, Refusal>) {
        let owner = command.owner();
        self.send_markers(&owner);
        let begins = matches!(
            command,
            Command::Kafka { action: KafkaAction::Init { .. } | KafkaAction::Enlist { .. }, .. }
        );
        match (result, self.deliveries.get_mut(&owner)) {
            (Ok(outcome), Some(Deliveries { waiting, .. })) if begins => {
                waiting.retain(|(reply, _)| !reply.is_closed());
                waiting.push((reply, outcome));
            }
            (result, _) => drop(reply.send(Ok(result))),
        }
    }

    fn send_markers(&mut self, owner: &Owner) {
        for (transaction, active) in self.table.read().transactions().active_of(owner.clone()) {
            let Some(decision) = active.decision else { continue };
            for marker in active.participants.iter().map(|group| (transaction.clone(), *group)) {
                if !self.delivered.contains(&marker)
                    && self
                        .deliveries
                        .entry(owner.clone())
                        .or_default()
                        .in_flight
                        .insert(marker.clone())
                {
                    let permits = self.marker_permits.clone();
                    self.tasks.push(
                        deliver(self.coordinators.clone(), permits, marker, decision).boxed(),
                    );
                }
            }
        }
    }

    fn tick(&mut self) {
        let owners = BTreeSet::from_iter(
            self.table.read().transactions().active().keys().map(Transaction::owner),
        );
        owners.iter().for_each(|owner| self.send_markers(owner));
        self.expire();
        if !self.is_proposing && !self.delivered.is_empty() {
            self.propose(Vec::new());
        }
    }

    /// The wall clock is read once for each transaction, so a clock that is set back delays none.
    fn expire(&mut self) {
        let (now, now_ms) = (Instant::now(), self.coordinators.host.clock().now_ms());
        let known = std::mem::take(&mut self.deadlines);
        let table = self.table.read();
        for (transaction, active) in table.transactions().active() {
            let Some(id) = transaction.id.clone().filter(|_| active.decision.is_none()) else {
                continue;
            };
            let timeout_ms = table.transactions().producer(&id).map_or(0, |it| it.timeout_ms);
            let age_ms = now_ms.saturating_sub(active.since.ms());
            let left = Duration::from_millis(u64::from(timeout_ms).saturating_sub(age_ms));
            let mut deadline = known.get(transaction).copied().unwrap_or(now + left);
            if deadline <= now {
                tracing::info!(%id, timeout_ms, "a transaction has timed out, and is aborted");
                deadline = now + limits::TRANSACTION_CALL_WITHIN;
                let only = Some((transaction.session, transaction.number));
                let command =
                    Command::Kafka { id, action: KafkaAction::Expire { only }, spare: None };
                let coordinators = self.coordinators.clone();
                self.tasks.push(Box::pin(async move {
                    drop(coordinators.coordinate(command, deadline).await);
                    Event::Expired
                }));
            }
            self.deadlines.insert(transaction.clone(), deadline);
        }
    }
}

/// Sends a marker until its participant has it, or is deleted.
async fn deliver(
    coordinators: Arc<Coordinators>,
    permits: Arc<Semaphore>,
    marker: Marker,
    decision: Decision,
) -> Event {
    let (command, group) = (Command::Named(marker.0.clone(), Action::Marker(decision)), marker.1);
    let is_gone = |metadata: Arc<MetadataState>| {
        metadata.groups().get(&group).is_none_or(|record| !record.may_commit())
    };
    let mut pause = limits::TRANSACTION_RETRY;
    loop {
        let permit = permits.acquire().await;
        if coordinators.execute_at_leader(group, &command).await.is_some() {
            return Event::Delivered(marker);
        }
        drop(permit);
        // Stale metadata must not make a new partition look deleted.
        let deadline = Instant::now() + limits::TRANSACTION_CALL_WITHIN;
        if is_gone(coordinators.host.metadata())
            && coordinators.host.fresh_metadata(deadline).await.is_ok_and(is_gone)
        {
            return Event::Delivered(marker);
        }
        sleep(pause).await;
        pause = limits::TRANSACTIONS_CHECK_INTERVAL.min(pause * 2);
    }
}

/// [`Bug::DecisionFromMemory`].
fn acknowledge_early((command, reply): &mut Request) {
    if let Command::Named(_, Action::Resolve { commit: Some(commit), .. }) = command {
        let outcome =
            Outcome::Committed { offsets: commit.offsets.clone(), is_retry: false, horizon: 0 };
        drop(std::mem::replace(reply, oneshot::channel().0).send(Ok(Ok(outcome))));
    }
}
