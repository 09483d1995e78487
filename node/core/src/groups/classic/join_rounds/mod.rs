//! The rebalance protocol of classic groups, held in the memory of the coordinator's leader. The
//! code is pure: time is an argument, in milliseconds of a monotonic clock.
//!
//! The inputs are requests, clock ticks and command outcomes. The outputs are responses and
//! commands to propose. States and rules are those of Kafka's coordinator, with two differences: a
//! generation is replicated before members learn of it, and an absent static member is removed only
//! by its session timeout, not for missing a join round.
//!
//! A new leader starts from the replicated groups: members keep their generation and get fresh
//! sessions. Members that were joining must retry.
//!
//! - `request`: requests and responses; `join_round`: one group's state machine;
//! - `handlers`: JoinGroup, SyncGroup, LeaveGroup and Heartbeat.

mod handlers;
mod join_round;
mod request;

use std::collections::BTreeMap;

use self::join_round::JoinRound;
pub use self::request::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Sync, Synced, Ticket,
};
use super::ClassicCommand;
use crate::groups::sessions::AwakeTime;
use crate::groups::{GroupOutcome, GroupTable};
use crate::ids::GroupName;
use crate::limits::CLASSIC_GROUPS_MAX;

/// The coordinator's own timeouts, which members can't choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinRoundRules {
    /// How long an empty group waits for more members after the first, and again after each new
    /// one.
    pub first_delay_ms: u64,
    /// How long a new member may wait for its first join round, during which it can't heartbeat.
    pub newcomer_ms: u64,
}

/// The work that the caller must carry out. Each request gets at most one response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub replies: Vec<(Ticket, Reply)>,
    /// Commands to propose, at most one at a time per group. Pass each outcome to
    /// [`JoinRounds::settle`]. Propose a command again if its outcome is unknown.
    pub proposals: Vec<ClassicCommand>,
}

/// A group's state, under Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinRoundState {
    /// The group has no members.
    Empty,
    /// Waiting for the members to join.
    PreparingRebalance,
    /// Waiting for the leader's assignment.
    CompletingRebalance,
    /// Every member has an assignment.
    Stable,
}

/// The in-memory state of all classic groups of one coordinator, for one leader term.
#[derive(Debug)]
pub struct JoinRounds {
    rules: JoinRoundRules,
    time: AwakeTime,
    groups: BTreeMap<GroupName, JoinRound>,
}

/// The context of one state machine step: the group, the time, and the collected effects.
struct Step<'a> {
    group: &'a GroupName,
    now_ms: u64,
    rules: JoinRoundRules,
    effects: &'a mut Effects,
}

impl Step<'_> {
    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.effects.replies.push((ticket, reply));
    }

    fn reject(&mut self, ticket: Ticket, error: JoinRoundError) {
        self.reply(ticket, Reply::Refused(error));
    }
}

impl JoinRounds {
    /// Starts from the replicated groups. `table` must have applied every acknowledged command.
    #[must_use]
    pub fn open(rules: JoinRoundRules, table: &GroupTable, now_ms: u64) -> JoinRounds {
        let mut time = AwakeTime::default();
        let awake_ms = time.pass(now_ms);
        let groups = table.classics();
        let groups = groups.map(|(name, group)| (name.clone(), JoinRound::resume(group, awake_ms)));
        JoinRounds { rules, time, groups: groups.collect() }
    }

    /// Handles a request. The response comes in these or later effects, under its ticket.
    pub fn handle_request(
        &mut self,
        table: &GroupTable,
        group: &GroupName,
        ticket: Ticket,
        request: Request,
        now_ms: u64,
    ) -> Effects {
        let mut effects = Effects::default();
        if table.consumer_group(group).is_some() {
            let error = JoinRoundError::InconsistentProtocol;
            effects.replies.push((ticket, Reply::Refused(error)));
            return effects;
        }
        if !self.groups.contains_key(group) && self.groups.len() >= CLASSIC_GROUPS_MAX {
            effects.replies.push((ticket, Reply::Refused(JoinRoundError::GroupFull)));
            return effects;
        }
        self.groups.entry(group.clone()).or_default();
        self.run_step(group, now_ms, &mut effects, |join_round, step| {
            join_round.take(ticket, request, step);
        });
        effects
    }

    /// Handles a heartbeat: renews the member's session.
    ///
    /// # Errors
    ///
    /// If the member is unknown or fenced, or must rejoin.
    pub fn heartbeat(
        &mut self,
        group: &GroupName,
        caller: &Caller,
        now_ms: u64,
    ) -> Result<(), JoinRoundError> {
        let awake_ms = self.time.pass(now_ms);
        let join_round = self.groups.get_mut(group).ok_or(JoinRoundError::UnknownMember)?;
        join_round.heartbeat(caller, awake_ms)
    }

    /// Checks a committer against the in-memory state; apply makes the remaining checks.
    ///
    /// # Errors
    ///
    /// If the member was removed or fenced.
    pub fn may_commit(&self, group: &GroupName, caller: &Caller) -> Result<(), JoinRoundError> {
        let Some(join_round) = self.groups.get(group) else { return Ok(()) };
        join_round.check_member(&caller.member, caller.instance.as_ref())
    }

    /// Reports that a proposal was applied. `table` shows whether it took effect, and `outcome`
    /// gives the reason if not.
    pub fn settle(
        &mut self,
        table: &GroupTable,
        group: &GroupName,
        outcome: &GroupOutcome,
        now_ms: u64,
    ) -> Effects {
        let mut effects = Effects::default();
        self.run_step(group, now_ms, &mut effects, |join_round, step| {
            join_round.settle(table.classic(group), outcome, step);
        });
        effects
    }

    /// Advances time: expires sessions, and ends join rounds that have timed out.
    pub fn tick(&mut self, now_ms: u64) -> Effects {
        let mut effects = Effects::default();
        let awake_ms = self.time.pass(now_ms);
        let is_due = |(_, join_round): &(&GroupName, &JoinRound)| join_round.due_ms() <= awake_ms;
        let due: Vec<GroupName> =
            self.groups.iter().filter(is_due).map(|(name, _)| name.clone()).collect();
        for group in due {
            self.run_step(&group, now_ms, &mut effects, JoinRound::tick);
        }
        effects
    }

    #[must_use]
    pub fn state(&self, group: &GroupName) -> JoinRoundState {
        self.groups.get(group).map_or(JoinRoundState::Empty, JoinRound::state)
    }

    fn run_step(
        &mut self,
        group: &GroupName,
        now_ms: u64,
        effects: &mut Effects,
        dispatch: impl FnOnce(&mut JoinRound, &mut Step<'_>),
    ) {
        let now_ms = self.time.pass(now_ms);
        let Some(join_round) = self.groups.get_mut(group) else { return };
        dispatch(join_round, &mut Step { group, now_ms, rules: self.rules, effects });
        join_round.update_deadline();
        if join_round.is_unused() {
            self.groups.remove(group);
        }
    }
}
