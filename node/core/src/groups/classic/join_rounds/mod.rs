//! Meetings of classic groups: the memory of a coordinator's leader. Pure; time is an argument, in
//! milliseconds of a clock that never goes back.
//!
//! Requests, passing time and what became of commands go in; answers and commands to propose come
//! out. The states and rules are those of Kafka's coordinator. What it does otherwise: a generation
//! is replicated before members are told of it, and a member with an instance id that is away is
//! removed by the end of its session alone, not for missing a meeting.
//!
//! A new leader begins with the replicated groups: members go on under the same generation, with
//! full sessions. Who was on the way to a meeting asks again.
//!
//! - `request`: what is asked and answered; `join_round`: how one group's meeting goes;
//! - `floor`: who joins, syncs, leaves and is heard, and under which conditions.

mod floor;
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

/// Times that the members' own settings don't say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinRoundRules {
    /// How long the first member of a group waits for others, and again after each that came.
    pub first_delay_ms: u64,
    /// How long a new member may wait for a meeting; it can't be heard meanwhile.
    pub newcomer_ms: u64,
}

/// What is to be done. Answers of one request come at most once.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// To be sent.
    pub replies: Vec<(Ticket, Reply)>,
    /// To be proposed, at most one at a time for each group. What became of it goes to
    /// [`JoinRounds::settle`]; a command of unknown outcome is proposed again.
    pub proposals: Vec<ClassicCommand>,
}

/// Where a group stands, by Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinRoundState {
    /// It has no members.
    Empty,
    /// Members are awaited.
    PreparingRebalance,
    /// The leader's word is awaited.
    CompletingRebalance,
    /// Everybody has a share.
    Stable,
}

/// The meetings of one coordinator, from the moment this node leads it.
#[derive(Debug)]
pub struct JoinRounds {
    rules: JoinRoundRules,
    time: AwakeTime,
    groups: BTreeMap<GroupName, JoinRound>,
}

/// One moment of one group: when it is, and what comes of it.
struct Turn<'a> {
    group: &'a GroupName,
    now_ms: u64,
    rules: JoinRoundRules,
    effects: &'a mut Effects,
}

impl Turn<'_> {
    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.effects.replies.push((ticket, reply));
    }

    fn refuse(&mut self, ticket: Ticket, error: JoinRoundError) {
        self.reply(ticket, Reply::Refused(error));
    }
}

impl JoinRounds {
    /// Begins with the groups as they are applied, once that is all that was ever acknowledged.
    #[must_use]
    pub fn open(rules: JoinRoundRules, table: &GroupTable, now_ms: u64) -> JoinRounds {
        let mut time = AwakeTime::default();
        let awake_ms = time.pass(now_ms);
        let groups = table.classics();
        let groups = groups.map(|(name, group)| (name.clone(), JoinRound::resume(group, awake_ms)));
        JoinRounds { rules, time, groups: groups.collect() }
    }

    /// Takes a request.
    pub fn ask(
        &mut self,
        table: &GroupTable,
        group: &GroupName,
        (ticket, request): (Ticket, Request),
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
        self.turn(group, now_ms, &mut effects, |join_round, turn| {
            join_round.take(ticket, request, turn);
        });
        effects
    }

    /// Hears a member. Its session begins anew.
    ///
    /// # Errors
    /// What it should do instead of going on.
    pub fn hear(
        &mut self,
        group: &GroupName,
        caller: &Caller,
        now_ms: u64,
    ) -> Result<(), JoinRoundError> {
        let awake_ms = self.time.pass(now_ms);
        let join_round = self.groups.get_mut(group).ok_or(JoinRoundError::UnknownMember)?;
        join_round.hear(caller, awake_ms)
    }

    /// Whether a member may commit, by what is not in the table yet; apply decides the rest.
    ///
    /// # Errors
    /// It was removed, or another process has its place.
    pub fn may_commit(&self, group: &GroupName, caller: &Caller) -> Result<(), JoinRoundError> {
        let Some(join_round) = self.groups.get(group) else { return Ok(()) };
        join_round.check_member(&caller.member, caller.instance.as_ref())
    }

    /// Says what became of a proposal, as the table shows it. `outcome` says why, where it was
    /// refused.
    pub fn settle(
        &mut self,
        table: &GroupTable,
        group: &GroupName,
        outcome: &GroupOutcome,
        now_ms: u64,
    ) -> Effects {
        let mut effects = Effects::default();
        self.turn(group, now_ms, &mut effects, |join_round, turn| {
            join_round.settle(table.classic(group), outcome, turn);
        });
        effects
    }

    /// Lets time pass: ends sessions, and meetings that have waited for long enough.
    pub fn look(&mut self, now_ms: u64) -> Effects {
        let mut effects = Effects::default();
        let awake_ms = self.time.pass(now_ms);
        let is_due = |(_, join_round): &(&GroupName, &JoinRound)| join_round.due_ms() <= awake_ms;
        let due: Vec<GroupName> =
            self.groups.iter().filter(is_due).map(|(name, _)| name.clone()).collect();
        for group in due {
            self.turn(&group, now_ms, &mut effects, JoinRound::look);
        }
        effects
    }

    /// Where a group stands.
    #[must_use]
    pub fn state(&self, group: &GroupName) -> JoinRoundState {
        self.groups.get(group).map_or(JoinRoundState::Empty, JoinRound::state)
    }

    fn turn(
        &mut self,
        group: &GroupName,
        now_ms: u64,
        effects: &mut Effects,
        act: impl FnOnce(&mut JoinRound, &mut Turn<'_>),
    ) {
        let now_ms = self.time.pass(now_ms);
        let Some(join_round) = self.groups.get_mut(group) else { return };
        act(join_round, &mut Turn { group, now_ms, rules: self.rules, effects });
        join_round.note_due();
        if join_round.is_over() {
            self.groups.remove(group);
        }
    }
}
