//! Classic consumer groups on their coordinator's leader. JoinGroup and SyncGroup requests wait
//! here until their join round completes, and the round's decisions are proposed to Raft. The rules
//! are in `node_core::groups::classic::join_rounds`.
//!
//! Not here: the timer that expires silent members; `sessions` runs it for all groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use node_core::features::FeatureLevel;
use node_core::groups::classic::join_rounds::{
    Caller, Effects, JoinRoundError, JoinRoundRules, JoinRoundState, JoinRounds, Reply, Request,
    Ticket,
};
use node_core::groups::classic::{ClassicCommand, ClassicCommitter, ClassicGroup, CommitAsClassic};
use node_core::groups::{CommitOffsets, GroupCommand, GroupOutcome, GroupTable, GroupType};
use node_core::ids::{GroupId, GroupName};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::kafka::committer;
use super::sessions::{GroupSessions, read};
use crate::{CoordinatorError, Coordinators};
use node_raft::{Applied, RaftGroupError, Role};
use node_runtime::limits;

/// The join rounds of one coordinator, and the requests that wait for them.
#[derive(Debug)]
pub(super) struct ClassicCoordinator {
    pub(super) join_rounds: JoinRounds,
    /// Dropped when leadership is lost, which fails the requests with `NotLeader`.
    waiting: BTreeMap<Ticket, oneshot::Sender<Reply>>,
    ticket_last: u64,
}

/// A group as the leader of its coordinator describes it in the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderClassicGroup {
    pub name: GroupName,
    pub state: JoinRoundState,
    /// The members, if the group uses the classic protocol (client-side assignment).
    pub classic: Option<ClassicGroup>,
    pub group_type: GroupType,
}

/// A command that a join round needs proposed, valid only in the leader's `term`.
#[derive(Debug)]
pub(super) struct Proposal {
    coordinator: GroupId,
    term: u64,
    command: ClassicCommand,
}

impl ClassicCoordinator {
    pub(super) fn new(table: &GroupTable, now_ms: u64) -> Self {
        let rules = JoinRoundRules {
            first_delay_ms: limits::CLASSIC_FIRST_DELAY_MS,
            newcomer_ms: limits::CLASSIC_NEWCOMER_MS,
        };
        let join_rounds = JoinRounds::open(rules, table, now_ms);
        Self { join_rounds, waiting: BTreeMap::new(), ticket_last: 0 }
    }

    fn handle_request(
        &mut self,
        table: &GroupTable,
        group: &GroupName,
        request: Request,
        now_ms: u64,
    ) -> (Effects, oneshot::Receiver<Reply>) {
        self.ticket_last += 1;
        let (sender, receiver) = oneshot::channel();
        let ticket = Ticket(self.ticket_last);
        self.waiting.insert(ticket, sender);
        (self.join_rounds.handle_request(table, group, ticket, request, now_ms), receiver)
    }

    /// Sends the replies in `effects`, and returns the commands to propose.
    fn send_replies(&mut self, effects: Effects) -> Vec<ClassicCommand> {
        for (ticket, reply) in effects.replies {
            if let Some(waiting) = self.waiting.remove(&ticket) {
                // A client that has disconnected will send its request again.
                let _gone = waiting.send(reply);
            }
        }
        effects.proposals
    }
}

/// Whether the table has applied everything committed in earlier terms.
pub(super) fn is_current(table: &GroupTable, term: u64) -> bool {
    table.applied().is_some_and(|applied| applied.term == term)
}

impl GroupSessions {
    /// Runs `act` on the join rounds of a coordinator that this node leads in `term`, then sends
    /// the resulting replies and queues the proposals. The table must be [current](is_current).
    pub(super) fn with_join_rounds<R>(
        &self,
        coordinator: GroupId,
        term: u64,
        table: &GroupTable,
        act: impl FnOnce(&mut ClassicCoordinator, u64) -> (Effects, R),
    ) -> R {
        let now_ms = self.now_ms();
        let (commands, result) = self.with(coordinator, term, |term_state| {
            let classic_state =
                term_state.classic.get_or_insert_with(|| ClassicCoordinator::new(table, now_ms));
            let (effects, result) = act(classic_state, now_ms);
            (classic_state.send_replies(effects), result)
        });
        if !commands.is_empty() {
            let proposals =
                commands.into_iter().map(|command| Proposal { coordinator, term, command });
            self.lock_proposals().extend(proposals);
            self.proposed.notify_one();
        }
        result
    }
}

impl Coordinators {
    /// Passes a request to a classic group's join round and waits for the reply, which may take
    /// until the round completes.
    pub async fn handle_classic_request(
        &self,
        group: &GroupName,
        request: Request,
        deadline: Instant,
    ) -> Result<Reply, CoordinatorError> {
        self.needs_level(FeatureLevel::KAFKA)?;
        let (replica, term) = self.confirmed_leader(group, true, deadline).await?;
        let coordinator = replica.local_replica().group;
        let receiver = read(&replica, |table| {
            self.sessions.with_join_rounds(coordinator, term, table, |classic_state, now_ms| {
                classic_state.handle_request(table, group, request, now_ms)
            })
        });
        let receiver = receiver.ok_or(CoordinatorError::NotHere { coordinator })?;
        tokio::select! {
            biased;
            Ok(reply) = receiver => Ok(reply),
            () = replica.raft().deposed() => Err(RaftGroupError::NotLeader { leader: None }.into()),
            else => Err(RaftGroupError::NotLeader { leader: None }.into()),
        }
    }

    /// Handles the heartbeat of a classic group's member.
    pub async fn handle_classic_heartbeat(
        &self,
        group: &GroupName,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<Result<(), JoinRoundError>, CoordinatorError> {
        let mut result = Ok(());
        // Confirm leadership before rejecting: a deposed leader may not know a newer member.
        for confirm_now in [false, true] {
            let (replica, term) = self.confirmed_leader(group, confirm_now, deadline).await?;
            let coordinator = replica.local_replica().group;
            let response = read(&replica, |table| {
                self.sessions.with_join_rounds(coordinator, term, table, |classic_state, now_ms| {
                    (Effects::default(), classic_state.join_rounds.heartbeat(group, caller, now_ms))
                })
            });
            result = response.ok_or(CoordinatorError::NotHere { coordinator })?;
            if let Ok(()) | Err(JoinRoundError::Rebalancing) = result {
                break;
            }
        }
        Ok(result)
    }

    /// Commits offsets for a Kafka client, whichever protocol its group uses.
    pub async fn commit_as_classic(
        &self,
        commit: CommitOffsets,
        caller: Caller,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let group = commit.group.clone();
        let (replica, term) = self.confirmed_leader(&group, false, deadline).await?;
        let coordinator = replica.local_replica().group;
        let epoch = i32::try_from(caller.generation.0).unwrap_or(0);
        let consumer_committer =
            read(&replica, |table| committer(table, &group, &caller.member, epoch));
        if let Some(committer) = consumer_committer.flatten() {
            let commit = CommitOffsets { committer: Some(committer), ..commit };
            return self.execute_on(&group, GroupCommand::Commit(commit), deadline).await;
        }
        let commit_check = read(&replica, |table| {
            self.sessions.with_join_rounds(coordinator, term, table, |classic_state, _| {
                (Effects::default(), classic_state.join_rounds.may_commit(&group, &caller))
            })
        });
        match commit_check {
            Some(Err(JoinRoundError::InstanceFenced)) => return Ok(GroupOutcome::InstanceFenced),
            Some(Err(_)) => return Ok(GroupOutcome::UnknownMember),
            Some(Ok(())) | None => {}
        }
        let Caller { member, instance, generation } = caller;
        let committer = ClassicCommitter { member, instance, generation };
        let command = ClassicCommand::Commit(CommitAsClassic { commit, committer });
        self.execute_on(&group, GroupCommand::Classic(command), deadline).await
    }

    /// Describes a group on the leader of its coordinator; `None` if there is no such group.
    pub async fn leader_classic_group(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<Option<LeaderClassicGroup>, CoordinatorError> {
        let (replica, term) = self.confirmed_leader(group, false, deadline).await?;
        let coordinator = replica.local_replica().group;
        let found = read(&replica, |table| self.describe_group(coordinator, term, table, group));
        found.ok_or(CoordinatorError::NotHere { coordinator })
    }

    /// All groups of the coordinators that this node leads.
    pub fn leader_classic_groups(&self) -> Vec<LeaderClassicGroup> {
        let mut found = Vec::new();
        for replica in &self.host.registry().coordinators() {
            let summary = replica.raft().summary();
            let coordinator = replica.local_replica().group;
            read(replica, |table| {
                if summary.role == Role::Leader && is_current(table, summary.term) {
                    let describe =
                        |name| self.describe_group(coordinator, summary.term, table, name);
                    found.extend(table.group_names().filter_map(describe));
                }
            });
        }
        found
    }

    fn describe_group(
        &self,
        coordinator: GroupId,
        term: u64,
        table: &GroupTable,
        group: &GroupName,
    ) -> Option<LeaderClassicGroup> {
        let round_state =
            self.sessions.with_join_rounds(coordinator, term, table, |classic_state, _| {
                (Effects::default(), classic_state.join_rounds.state(group))
            });
        let is_there = table.offsets(group).is_some() || round_state != JoinRoundState::Empty;
        let state = match table.consumer_group(group) {
            Some(consumer_group) if consumer_group.is_settled() => JoinRoundState::Stable,
            Some(_) => JoinRoundState::PreparingRebalance,
            None => round_state,
        };
        let classic = table.classic(group).cloned();
        // The first members of a classic group are not in the table yet.
        let group_type = table.group_type(group).filter(|_| round_state == JoinRoundState::Empty);
        let group_type = group_type.unwrap_or(GroupType::Classic);
        is_there.then(|| LeaderClassicGroup { name: group.clone(), state, classic, group_type })
    }

    /// Proposes the commands that join rounds queue, until the node stops.
    pub(crate) async fn propose_for_join_rounds(self: Arc<Self>) {
        let mut in_flight = FuturesUnordered::new();
        loop {
            let proposals = std::mem::take(&mut *self.sessions.lock_proposals());
            in_flight.extend(proposals.into_iter().map(|proposal| self.propose_one(proposal)));
            tokio::select! {
                () = self.sessions.proposed.notified() => {}
                Some(()) = in_flight.next() => {}
            }
        }
    }

    /// Retries a proposal until its outcome is known or the leader's term ends.
    async fn propose_one(&self, proposal: Proposal) {
        let Proposal { coordinator, term, command } = proposal;
        let group = command.group().clone();
        let command = GroupCommand::Classic(command).encode();
        while let Some(replica) = self.host.registry().replica(coordinator) {
            let summary = replica.raft().summary();
            if summary.role != Role::Leader || summary.term != term {
                return;
            }
            replica.activity().touch();
            let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
            match replica.raft().execute(command.clone(), deadline).await {
                Ok((Applied::Group(outcome), _)) => {
                    self.warn_if_full(coordinator, &group, &outcome);
                    read(&replica, |table| {
                        self.sessions.with_join_rounds(
                            coordinator,
                            term,
                            table,
                            |classic_state, now_ms| {
                                (
                                    classic_state
                                        .join_rounds
                                        .settle(table, &group, &outcome, now_ms),
                                    (),
                                )
                            },
                        );
                    });
                    return;
                }
                Ok((other, _)) => {
                    tracing::error!(%coordinator, %other, "the answer is not a coordinator's");
                    return;
                }
                Err(failure) => {
                    tracing::debug!(%coordinator, %group, %failure, "it is proposed again");
                    tokio::time::sleep(limits::GROUPS_CHECK_INTERVAL).await;
                }
            }
        }
    }
}
