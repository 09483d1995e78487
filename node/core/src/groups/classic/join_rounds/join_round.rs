//! One group's meeting: who is there, what it waits for, and how it goes on.
//!
//! While a command is on its way nothing else changes: requests wait until it is known what became
//! of it. So the state here is that of the table, or ahead of it by members that come and go.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{JoinRoundError, JoinRoundState, Reply, Request, Synced, Ticket, Turn};
use crate::groups::GroupOutcome;
use crate::groups::classic::{
    ClassicCommand, ClassicGeneration, ClassicGroup, ClassicMember, CompleteJoin, DisbandGroup,
};
use crate::ids::MemberId;
use crate::limits::GROUP_MEMBERS_MAX;

/// Requests that may wait for a command, at most.
const WAITING_MAX: usize = 4 * GROUP_MEMBERS_MAX;

/// One group, as its coordinator's leader sees it.
#[derive(Debug, Default)]
pub(super) struct JoinRound {
    pub(super) phase: Phase,
    /// As replicated; 0 without members in the table.
    pub(super) generation: ClassicGeneration,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: Option<MemberId>,
    /// In the order of joining. Invariant: all know a protocol in common.
    pub(super) guests: Vec<Guest>,
    /// Ids that were given to members who have not joined with them, and until when they may.
    pub(super) promised: BTreeMap<MemberId, u64>,
    pub(super) proposed: Option<Proposed>,
    waiting: VecDeque<(Ticket, Request)>,
    /// Members have left, and are told once that is in force.
    pub(super) leaving: Vec<(Ticket, Reply)>,
    due_ms: u64,
}

/// One member, as the coordinator's leader sees it.
#[derive(Debug)]
pub(super) struct Guest {
    /// As it last said; its assignment stands in `share`.
    pub(super) member: ClassicMember,
    pub(super) share: Bytes,
    pub(super) joining: Option<Ticket>,
    pub(super) syncing: Option<Ticket>,
    /// It has met the others, and has not asked for its share.
    pub(super) owes_sync: bool,
    /// It has not been at any meeting. It may not know its id, so nobody hears it meanwhile.
    pub(super) is_new: bool,
    /// When it is removed, unless it is heard or waits for an answer.
    pub(super) ends_ms: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Phase {
    #[default]
    Empty,
    /// Members are awaited, until then at most.
    Preparing { until_ms: u64, first: Option<FirstJoinRound> },
    /// Members ask for their shares, and the leader says who gets what. Who owes it is removed.
    Completing { until_ms: u64 },
    /// Likewise for those that have not asked yet.
    Stable { until_ms: u64 },
}

/// The group had no members: it is worth a moment to wait for more of them.
#[derive(Debug, Clone, Copy)]
pub(super) struct FirstJoinRound {
    latest_ms: u64,
    /// Somebody came since the last look.
    pub(super) newcomer: bool,
}

/// A command on its way.
#[derive(Debug)]
pub(super) enum Proposed {
    Meet,
    Assign,
    /// A new process for the member `old`, which waits for its answer.
    Replace {
        old: MemberId,
        member: ClassicMember,
        ticket: Ticket,
        can_skip: bool,
    },
    Disband,
}

impl Guest {
    pub(super) fn hear(&mut self, now_ms: u64) {
        self.ends_ms = now_ms + u64::from(self.member.session_ms);
    }

    /// Nobody expects it to say more while it waits, unless it may not know that it is a member.
    fn ends_ms(&self) -> u64 {
        let waits = self.joining.is_some() || self.syncing.is_some();
        if waits && !self.is_new { u64::MAX } else { self.ends_ms }
    }
}

impl JoinRound {
    /// Goes on with a replicated group.
    pub(super) fn resume(group: &ClassicGroup, now_ms: u64) -> JoinRound {
        let guests = group.members.iter().map(|member| Guest {
            member: ClassicMember { assignment: Bytes::new(), ..member.clone() },
            share: member.assignment.clone(),
            joining: None,
            syncing: None,
            owes_sync: !group.assigned && member.instance.is_none(),
            is_new: false,
            ends_ms: now_ms + u64::from(member.session_ms),
        });
        let mut join_round = JoinRound {
            generation: group.generation,
            protocol_type: group.protocol_type.clone(),
            protocol: group.protocol.clone(),
            leader: Some(group.leader.clone()),
            guests: guests.collect(),
            ..JoinRound::default()
        };
        join_round.phase = match group.assigned {
            true => Phase::Stable { until_ms: u64::MAX },
            false => Phase::Completing { until_ms: now_ms + join_round.rebalance_ms() },
        };
        join_round.note_due();
        join_round
    }

    pub(super) fn state(&self) -> JoinRoundState {
        match self.phase {
            Phase::Empty => JoinRoundState::Empty,
            Phase::Preparing { .. } => JoinRoundState::PreparingRebalance,
            Phase::Completing { .. } => JoinRoundState::CompletingRebalance,
            Phase::Stable { .. } => JoinRoundState::Stable,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        let is_empty = self.guests.is_empty() && self.promised.is_empty();
        is_empty && self.proposed.is_none() && self.generation == ClassicGeneration::default()
    }

    /// When to look at it next, or earlier: who is heard only moves it on.
    pub(super) fn due_ms(&self) -> u64 {
        self.due_ms
    }

    pub(super) fn note_due(&mut self) {
        let phase_ms = match self.phase {
            Phase::Empty => u64::MAX,
            Phase::Preparing { until_ms, .. }
            | Phase::Completing { until_ms }
            | Phase::Stable { until_ms } => until_ms,
        };
        let sessions = self.guests.iter().map(Guest::ends_ms);
        let all = sessions.chain(self.promised.values().copied()).chain([phase_ms]);
        let due_ms = all.min().unwrap_or(u64::MAX);
        self.due_ms = if self.proposed.is_some() { u64::MAX } else { due_ms };
    }

    /// Takes a request now, or once the command on its way is settled.
    pub(super) fn take(&mut self, ticket: Ticket, request: Request, turn: &mut Turn<'_>) {
        match self.proposed {
            None => self.act(ticket, request, turn),
            Some(_) if self.waiting.len() < WAITING_MAX => {
                self.waiting.push_back((ticket, request));
            }
            Some(_) => turn.refuse(ticket, JoinRoundError::Rebalancing),
        }
    }

    /// The longest time that any member may take to come.
    pub(super) fn rebalance_ms(&self) -> u64 {
        let times = self.guests.iter().map(|guest| u64::from(guest.member.rebalance_ms));
        times.max().unwrap_or(0)
    }

    /// Lets time pass.
    pub(super) fn look(&mut self, turn: &mut Turn<'_>) {
        let now_ms = turn.now_ms;
        if self.proposed.is_some() {
            return;
        }
        self.promised.retain(|_, until_ms| *until_ms > now_ms);
        let silent = self.guests.iter().filter(|guest| guest.ends_ms() <= now_ms);
        let mut gone: Vec<MemberId> = silent.map(|guest| guest.member.id.clone()).collect();
        if let Phase::Completing { until_ms } | Phase::Stable { until_ms } = &mut self.phase
            && *until_ms <= now_ms
        {
            *until_ms = u64::MAX;
            let late = self.guests.iter().filter(|guest| guest.owes_sync);
            gone.extend(late.map(|guest| guest.member.id.clone()));
        }
        for member in &gone {
            self.remove(member, turn);
        }
        match &mut self.phase {
            Phase::Preparing { until_ms, first } if *until_ms <= now_ms => match first {
                Some(first) if first.newcomer && now_ms < first.latest_ms => {
                    first.newcomer = false;
                    *until_ms = (now_ms + turn.rules.first_delay_ms).min(first.latest_ms);
                }
                _ => self.complete(turn),
            },
            Phase::Preparing { .. } => self.complete_if_all_came(turn),
            Phase::Completing { .. } | Phase::Stable { .. } if !gone.is_empty() => {
                self.prepare(turn);
            }
            Phase::Empty | Phase::Completing { .. } | Phase::Stable { .. } => {}
        }
    }

    /// Removes a member. One that waits may be alive: it is told to join anew.
    pub(super) fn remove(&mut self, member: &MemberId, turn: &mut Turn<'_>) {
        let Some(place) = self.guests.iter().position(|guest| guest.member.id == *member) else {
            return;
        };
        let guest = self.guests.remove(place);
        for ticket in [guest.joining, guest.syncing].into_iter().flatten() {
            turn.refuse(ticket, JoinRoundError::UnknownMember);
        }
        if self.leader.as_ref() == Some(member) {
            self.leader = self.guests.first().map(|guest| guest.member.id.clone());
        }
    }

    /// Calls a meeting, or goes on with the one that is called.
    pub(super) fn convene(&mut self, turn: &mut Turn<'_>) {
        match self.phase {
            Phase::Preparing { .. } => self.complete_if_all_came(turn),
            Phase::Empty | Phase::Completing { .. } | Phase::Stable { .. } => self.prepare(turn),
        }
    }

    /// Calls all members to a new meeting; they learn of it when they sync or are heard.
    pub(super) fn prepare(&mut self, turn: &mut Turn<'_>) {
        for guest in &mut self.guests {
            guest.owes_sync = false;
            if let Some(ticket) = guest.syncing.take() {
                // It could not be heard while it waited.
                guest.hear(turn.now_ms);
                turn.refuse(ticket, JoinRoundError::Rebalancing);
            }
        }
        let latest_ms = turn.now_ms + self.rebalance_ms();
        if let Phase::Empty = self.phase {
            let until_ms = turn.now_ms + turn.rules.first_delay_ms;
            let first = FirstJoinRound { latest_ms: latest_ms.max(until_ms), newcomer: false };
            self.phase = Phase::Preparing { until_ms, first: Some(first) };
        } else {
            self.phase = Phase::Preparing { until_ms: latest_ms, first: None };
            self.complete_if_all_came(turn);
        }
    }

    fn complete_if_all_came(&mut self, turn: &mut Turn<'_>) {
        let is_first = matches!(self.phase, Phase::Preparing { first: Some(_), .. });
        let all_came = self.guests.iter().all(|guest| guest.joining.is_some());
        if !is_first && all_came && self.promised.is_empty() {
            self.complete(turn);
        }
    }

    /// Ends the wait: whoever is there makes the next generation. Members with an instance id
    /// belong to it while they are away.
    fn complete(&mut self, turn: &mut Turn<'_>) {
        self.guests.retain(|guest| guest.joining.is_some() || guest.member.instance.is_some());
        if self.guests.is_empty() {
            self.leader = None;
            if self.generation == ClassicGeneration::default() {
                self.phase = Phase::Empty;
                return;
            }
            let (group, generation) = (turn.group.clone(), self.generation);
            let disband = ClassicCommand::Disband(DisbandGroup { group, generation });
            return self.propose(disband, Proposed::Disband, turn);
        }
        let is_here = |guest: &&Guest| guest.joining.is_some();
        let leads = |guest: &&Guest| Some(&guest.member.id) == self.leader.as_ref();
        let here = || self.guests.iter().filter(is_here);
        let Some(leader) = here().find(leads).or_else(|| here().next()) else {
            // Nobody could say who gets what.
            let until_ms = turn.now_ms + self.rebalance_ms().max(turn.rules.first_delay_ms);
            self.phase = Phase::Preparing { until_ms, first: None };
            return;
        };
        let meet = CompleteJoin {
            group: turn.group.clone(),
            before: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.preferred_protocol(),
            leader: leader.member.id.clone(),
            members: self.guests.iter().map(|guest| guest.member.clone()).collect(),
        };
        self.propose(ClassicCommand::Meet(meet), Proposed::Meet, turn);
    }

    pub(super) fn propose(
        &mut self,
        command: ClassicCommand,
        proposed: Proposed,
        turn: &mut Turn<'_>,
    ) {
        self.proposed = Some(proposed);
        turn.effects.proposals.push(command);
    }

    /// What became of the command on its way. `group`: as the table has it now.
    pub(super) fn settle(
        &mut self,
        group: Option<&ClassicGroup>,
        outcome: &GroupOutcome,
        turn: &mut Turn<'_>,
    ) {
        // Nobody else changes the group, so the table tells whether it is in force, even where its
        // outcome was lost and it was proposed again.
        let proposed = self.proposed.take();
        let is_in_step = self.is_in_step(proposed.as_ref(), group);
        match (proposed, group) {
            (proposed, group) if !is_in_step => self.begin_again(proposed, group, turn),
            (None, _) => return,
            (Some(Proposed::Meet), Some(group)) if group.generation != self.generation => {
                self.met(group, turn);
            }
            (Some(Proposed::Assign), Some(group)) if group.assigned => self.assigned(group, turn),
            (Some(Proposed::Replace { old, member, ticket, can_skip }), Some(group))
                if group.member(&member.id).is_some() =>
            {
                let new = member.id.clone();
                self.replaced(&old, member, turn);
                self.welcome_back((&old, &new), (ticket, can_skip), turn);
            }
            (Some(Proposed::Disband), _) => {
                self.phase = Phase::Empty;
                self.generation = ClassicGeneration::default();
            }
            (Some(failed), _) => self.failed(&failed, outcome, turn),
        }
        for (ticket, reply) in std::mem::take(&mut self.leaving) {
            turn.reply(ticket, reply);
        }
        while self.proposed.is_none()
            && let Some((ticket, request)) = self.waiting.pop_front()
        {
            self.act(ticket, request, turn);
        }
    }

    /// The table has the group as it is here, or as the command on its way has made it.
    fn is_in_step(&self, proposed: Option<&Proposed>, group: Option<&ClassicGroup>) -> bool {
        let generation = group.map(|group| group.generation).unwrap_or_default();
        match (proposed, group) {
            (Some(Proposed::Disband), None) => true,
            (Some(Proposed::Meet), Some(group)) if generation != self.generation => {
                let guests = self.guests.iter().map(|guest| &guest.member.id);
                group.members.iter().map(|member| &member.id).eq(guests)
            }
            _ => generation == self.generation,
        }
    }

    /// Goes on with what the table has. Members that wait ask again.
    fn begin_again(
        &mut self,
        proposed: Option<Proposed>,
        group: Option<&ClassicGroup>,
        turn: &mut Turn<'_>,
    ) {
        if let Some(Proposed::Replace { ticket, .. }) = proposed {
            turn.refuse(ticket, JoinRoundError::Rebalancing);
        }
        self.turn_away(&JoinRoundError::Rebalancing, turn);
        let resumed = group.map(|group| JoinRound::resume(group, turn.now_ms));
        *self = JoinRound {
            promised: std::mem::take(&mut self.promised),
            waiting: std::mem::take(&mut self.waiting),
            leaving: std::mem::take(&mut self.leaving),
            ..resumed.unwrap_or_default()
        };
    }

    /// A generation begins: whoever came is told of it.
    fn met(&mut self, group: &ClassicGroup, turn: &mut Turn<'_>) {
        self.generation = group.generation;
        self.protocol.clone_from(&group.protocol);
        self.leader = Some(group.leader.clone());
        self.phase = Phase::Completing { until_ms: turn.now_ms + self.rebalance_ms() };
        let mut came = Vec::new();
        for guest in &mut self.guests {
            guest.share = Bytes::new();
            if let Some(ticket) = guest.joining.take() {
                guest.is_new = false;
                guest.owes_sync = true;
                guest.hear(turn.now_ms);
                came.push((ticket, guest.member.id.clone()));
            }
        }
        for (ticket, member) in came {
            turn.reply(ticket, Reply::Joined(self.joined(&member)));
        }
    }

    /// Everybody has a share.
    fn assigned(&mut self, group: &ClassicGroup, turn: &mut Turn<'_>) {
        if let Phase::Completing { until_ms } = self.phase {
            self.phase = Phase::Stable { until_ms };
        }
        for guest in &mut self.guests {
            let member = group.member(&guest.member.id);
            guest.share = member.map(|it| it.assignment.clone()).unwrap_or_default();
            if let Some(ticket) = guest.syncing.take() {
                guest.hear(turn.now_ms);
                let synced = Synced {
                    protocol_type: group.protocol_type.clone(),
                    protocol: group.protocol.clone(),
                    assignment: guest.share.clone(),
                };
                turn.reply(ticket, Reply::Synced(synced));
            }
        }
    }

    /// The table did not take a command. Whoever waits for it is told, and the group goes on.
    fn failed(&mut self, failed: &Proposed, outcome: &GroupOutcome, turn: &mut Turn<'_>) {
        let error = match outcome {
            GroupOutcome::NotEmpty { .. } => JoinRoundError::InconsistentProtocol,
            GroupOutcome::TableFull { .. } => JoinRoundError::GroupFull,
            _ => JoinRoundError::TooLarge,
        };
        if let Proposed::Replace { ticket, .. } = failed {
            return turn.refuse(*ticket, error);
        }
        self.turn_away(&error, turn);
        self.guests.retain(|guest| !guest.is_new);
        if self.leader.as_ref().is_none_or(|leader| self.guest(leader).is_none()) {
            self.leader = self.guests.first().map(|guest| guest.member.id.clone());
        }
        if self.guests.is_empty() && self.generation == ClassicGeneration::default() {
            self.phase = Phase::Empty;
        } else {
            self.prepare(turn);
        }
    }

    /// Answers all that wait with an error.
    pub(super) fn turn_away(&mut self, error: &JoinRoundError, turn: &mut Turn<'_>) {
        for guest in &mut self.guests {
            for ticket in [guest.joining.take(), guest.syncing.take()].into_iter().flatten() {
                guest.hear(turn.now_ms);
                turn.refuse(ticket, error.clone());
            }
        }
    }
}
