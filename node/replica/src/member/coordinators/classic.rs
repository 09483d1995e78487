//! Classic groups, where this node leads their coordinator: requests wait here for the members to
//! meet, and what the meetings decide is proposed. The rules are in
//! `node_core::groups::classic::join_rounds`.
//!
//! Not here: looking after silent members; the tending in `sessions` does that for all groups.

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
use super::{CoordinatorError, Member};
use node_raft::{Applied, RaftGroupError, Role};
use node_runtime::limits;

/// The meetings of one coordinator, and who waits for them.
#[derive(Debug)]
pub(super) struct ClassicDesk {
    pub(super) join_rounds: JoinRounds,
    /// Dropped with the leadership, which tells them to ask elsewhere.
    waiting: BTreeMap<Ticket, oneshot::Sender<Reply>>,
    ticket_last: u64,
}

/// A group whose coordinator this node leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderClassicGroup {
    pub name: GroupName,
    pub state: JoinRoundState,
    /// Its members, if they share partitions by themselves.
    pub classic: Option<ClassicGroup>,
    pub group_type: GroupType,
}

/// A command that meetings want, by the leader of a coordinator in a term.
#[derive(Debug)]
pub(super) struct Proposal {
    coordinator: GroupId,
    term: u64,
    command: ClassicCommand,
}

impl ClassicDesk {
    pub(super) fn new(table: &GroupTable, now_ms: u64) -> Self {
        let rules = JoinRoundRules {
            first_delay_ms: limits::CLASSIC_FIRST_DELAY_MS,
            newcomer_ms: limits::CLASSIC_NEWCOMER_MS,
        };
        let join_rounds = JoinRounds::open(rules, table, now_ms);
        Self { join_rounds, waiting: BTreeMap::new(), ticket_last: 0 }
    }

    fn ask(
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
        (self.join_rounds.ask(table, group, (ticket, request), now_ms), receiver)
    }

    /// Sends what is to be answered, and leaves what is to be proposed.
    fn answer(&mut self, effects: Effects) -> Vec<ClassicCommand> {
        for (ticket, reply) in effects.replies {
            if let Some(waiting) = self.waiting.remove(&ticket) {
                // Whoever has gone asks again.
                let _gone = waiting.send(reply);
            }
        }
        effects.proposals
    }
}

/// The table has all that leaders before this term have committed.
pub(super) fn is_current(table: &GroupTable, term: u64) -> bool {
    table.applied().is_some_and(|applied| applied.term == term)
}

impl GroupSessions {
    /// Does `act` with the meetings of a coordinator that this node leads in `term`, and carries
    /// out what comes of it. The table must be [current](is_current).
    pub(super) fn meet<R>(
        &self,
        coordinator: GroupId,
        term: u64,
        table: &GroupTable,
        act: impl FnOnce(&mut ClassicDesk, u64) -> (Effects, R),
    ) -> R {
        let now_ms = self.now_ms();
        let (commands, result) = self.with(coordinator, term, |reign| {
            let desk = reign.classic.get_or_insert_with(|| ClassicDesk::new(table, now_ms));
            let (effects, result) = act(desk, now_ms);
            (desk.answer(effects), result)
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

impl Member {
    /// Asks a classic group's meeting, and waits for its answer: as long as members take to meet.
    pub async fn ask_classic(
        &self,
        group: &GroupName,
        request: Request,
        deadline: Instant,
    ) -> Result<Reply, CoordinatorError> {
        self.needs_level(FeatureLevel::KAFKA)?;
        let (replica, term) = self.leads(group, true, deadline).await?;
        let coordinator = replica.local_replica().group;
        let answer = read(&replica, |table| {
            self.sessions.meet(coordinator, term, table, |desk, now_ms| {
                desk.ask(table, group, request, now_ms)
            })
        });
        let answer = answer.ok_or(CoordinatorError::NotHere { coordinator })?;
        tokio::select! {
            biased;
            Ok(reply) = answer => Ok(reply),
            () = replica.raft().deposed() => Err(RaftGroupError::NotLeader { leader: None }.into()),
            else => Err(RaftGroupError::NotLeader { leader: None }.into()),
        }
    }

    /// Hears a member of a classic group.
    pub async fn hear_classic(
        &self,
        group: &GroupName,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<Result<(), JoinRoundError>, CoordinatorError> {
        let mut heard = Ok(());
        // A leader that was deposed may not know a member that joined since.
        for now in [false, true] {
            let (replica, term) = self.leads(group, now, deadline).await?;
            let coordinator = replica.local_replica().group;
            let told = read(&replica, |table| {
                self.sessions.meet(coordinator, term, table, |desk, now_ms| {
                    (Effects::default(), desk.join_rounds.hear(group, caller, now_ms))
                })
            });
            heard = told.ok_or(CoordinatorError::NotHere { coordinator })?;
            if let Ok(()) | Err(JoinRoundError::Rebalancing) = heard {
                break;
            }
        }
        Ok(heard)
    }

    /// Commits offsets for a Kafka client, whichever protocol its group uses.
    pub async fn commit_as_classic(
        &self,
        commit: CommitOffsets,
        caller: Caller,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let group = commit.group.clone();
        let (replica, term) = self.leads(&group, false, deadline).await?;
        let coordinator = replica.local_replica().group;
        let epoch = i32::try_from(caller.generation.0).unwrap_or(0);
        let sharer = read(&replica, |table| committer(table, &group, &caller.member, epoch));
        if let Some(committer) = sharer.flatten() {
            let commit = CommitOffsets { committer: Some(committer), ..commit };
            return self.execute_on(&group, GroupCommand::Commit(commit), deadline).await;
        }
        let may = read(&replica, |table| {
            self.sessions.meet(coordinator, term, table, |desk, _| {
                (Effects::default(), desk.join_rounds.may_commit(&group, &caller))
            })
        });
        match may {
            Some(Err(JoinRoundError::InstanceFenced)) => return Ok(GroupOutcome::InstanceFenced),
            Some(Err(_)) => return Ok(GroupOutcome::UnknownMember),
            Some(Ok(())) | None => {}
        }
        let Caller { member, instance, generation } = caller;
        let committer = ClassicCommitter { member, instance, generation };
        let command = ClassicCommand::Commit(CommitAsClassic { commit, committer });
        self.execute_on(&group, GroupCommand::Classic(command), deadline).await
    }

    /// A group as the leader of its coordinator sees it; `None`: there is no such group.
    pub async fn led_group(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<Option<LeaderClassicGroup>, CoordinatorError> {
        let (replica, term) = self.leads(group, false, deadline).await?;
        let coordinator = replica.local_replica().group;
        let found = read(&replica, |table| self.look_at_group(coordinator, term, table, group));
        found.ok_or(CoordinatorError::NotHere { coordinator })
    }

    /// All groups of the coordinators that this node leads.
    pub fn led_groups(&self) -> Vec<LeaderClassicGroup> {
        let mut found = Vec::new();
        for replica in self.registry.all().iter().filter(|it| it.groups().is_some()) {
            let (summary, coordinator) = (replica.raft().summary(), replica.local_replica().group);
            read(replica, |table| {
                if summary.role == Role::Leader && is_current(table, summary.term) {
                    let look = |name| self.look_at_group(coordinator, summary.term, table, name);
                    found.extend(table.group_names().filter_map(look));
                }
            });
        }
        found
    }

    fn look_at_group(
        &self,
        coordinator: GroupId,
        term: u64,
        table: &GroupTable,
        group: &GroupName,
    ) -> Option<LeaderClassicGroup> {
        let meets = self.sessions.meet(coordinator, term, table, |desk, _| {
            (Effects::default(), desk.join_rounds.state(group))
        });
        let is_there = table.offsets(group).is_some() || meets != JoinRoundState::Empty;
        let state = match table.consumer_group(group) {
            Some(consumer_group) if consumer_group.is_settled() => JoinRoundState::Stable,
            Some(_) => JoinRoundState::PreparingRebalance,
            None => meets,
        };
        let classic = table.classic(group).cloned();
        // The first members of a classic group are not in the table yet.
        let group_type = table.group_type(group).filter(|_| meets == JoinRoundState::Empty);
        let group_type = group_type.unwrap_or(GroupType::Classic);
        is_there.then(|| LeaderClassicGroup { name: group.clone(), state, classic, group_type })
    }

    /// Proposes what meetings decide, as long as the node runs.
    pub(in crate::member) async fn propose_for_join_rounds(self: Arc<Self>) {
        let mut under_way = FuturesUnordered::new();
        loop {
            let proposals = std::mem::take(&mut *self.sessions.lock_proposals());
            under_way.extend(proposals.into_iter().map(|proposal| self.propose_one(proposal)));
            tokio::select! {
                () = self.sessions.proposed.notified() => {}
                Some(()) = under_way.next() => {}
            }
        }
    }

    /// Proposes a command until it is known what became of it, or another node leads.
    async fn propose_one(&self, proposal: Proposal) {
        let Proposal { coordinator, term, command } = proposal;
        let group = command.group().clone();
        let command = GroupCommand::Classic(command).encode();
        while let Some(replica) = self.registry.replica(coordinator) {
            let summary = replica.raft().summary();
            if summary.role != Role::Leader || summary.term != term {
                return;
            }
            replica.activity().touch();
            let deadline = Instant::now() + limits::PROPOSAL_MAX;
            match replica.raft().execute(command.clone(), deadline).await {
                Ok((Applied::Group(outcome), _)) => {
                    self.warn_if_full(coordinator, &group, &outcome);
                    read(&replica, |table| {
                        self.sessions.meet(coordinator, term, table, |desk, now_ms| {
                            (desk.join_rounds.settle(table, &group, &outcome, now_ms), ())
                        });
                    });
                    return;
                }
                Ok((other, _)) => {
                    tracing::error!(%coordinator, %other, "the answer is not a coordinator's");
                    return;
                }
                Err(failure) => {
                    tracing::debug!(%coordinator, %group, %failure, "it is proposed again");
                    tokio::time::sleep(limits::GROUPS_LOOK).await;
                }
            }
        }
    }
}
