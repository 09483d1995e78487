//! The rebalance state machine of one classic group: members, timeouts and phase transitions.
//!
//! While a proposed command is in flight, the state is frozen and requests queue until its outcome
//! is known. So this state equals the replicated one, except for members that are joining or
//! leaving.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{JoinRoundError, JoinRoundState, Reply, Request, Step, Synced, Ticket};
use crate::groups::GroupOutcome;
use crate::groups::classic::{
    ClassicCommand, ClassicGeneration, ClassicGroup, ClassicMember, CompleteJoin, MarkGroupEmpty,
};
use crate::ids::MemberId;
use crate::limits::GROUP_MEMBERS_MAX;

/// The most requests that can queue behind a command in flight.
const WAITING_MAX: usize = 4 * GROUP_MEMBERS_MAX;

/// The in-memory state of one group on the coordinator's leader.
#[derive(Debug, Default)]
pub(super) struct JoinRound {
    pub(super) phase: Phase,
    /// The replicated generation; 0 if the replicated group is empty.
    pub(super) generation: ClassicGeneration,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: Option<MemberId>,
    /// In the order of joining. Invariant: all members have a protocol in common.
    pub(super) members: Vec<MemberState>,
    /// Member ids that were handed out but not yet used to join, with their deadlines.
    pub(super) pending_ids: BTreeMap<MemberId, u64>,
    pub(super) proposed: Option<Proposed>,
    waiting: VecDeque<(Ticket, Request)>,
    /// LeaveGroup responses that are held back until the group's emptying is applied.
    pub(super) leaving: Vec<(Ticket, Reply)>,
    due_ms: u64,
}

/// The in-memory state of one member on the coordinator's leader.
#[derive(Debug)]
pub(super) struct MemberState {
    /// From the member's latest JoinGroup request. Its assignment is kept in `assignment` instead.
    pub(super) member: ClassicMember,
    pub(super) assignment: Bytes,
    pub(super) joining: Option<Ticket>,
    pub(super) syncing: Option<Ticket>,
    /// The member has joined this generation, but has not sent SyncGroup yet.
    pub(super) sync_pending: bool,
    /// The member has not completed a join round. It may not know its id, so it can't heartbeat.
    pub(super) is_new: bool,
    /// The session deadline. Heartbeats extend it, and a waiting request suspends it.
    pub(super) ends_ms: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Phase {
    #[default]
    Empty,
    /// Waiting for the members to join, until `until_ms` at the latest.
    Preparing { until_ms: u64, first: Option<FirstJoinRound> },
    /// Waiting for the leader's assignment. Members that don't sync by `until_ms` are removed.
    Completing { until_ms: u64 },
    /// The assignment is known. Members that don't sync by `until_ms` are still removed.
    Stable { until_ms: u64 },
}

/// The initial rebalance delay of a group that was empty, which lets more members arrive.
#[derive(Debug, Clone, Copy)]
pub(super) struct FirstJoinRound {
    latest_ms: u64,
    /// A member has joined since the delay was last extended.
    pub(super) newcomer: bool,
}

/// The command in flight.
#[derive(Debug)]
pub(super) enum Proposed {
    CompleteJoin,
    Assign,
    /// Replaces the static member `old`. The new process waits for its response under `ticket`.
    Replace {
        old: MemberId,
        member: ClassicMember,
        ticket: Ticket,
        can_skip: bool,
    },
    MarkEmpty,
}

impl MemberState {
    pub(super) fn renew_session(&mut self, now_ms: u64) {
        self.ends_ms = now_ms + u64::from(self.member.session_ms);
    }

    /// The effective session deadline. A member with a waiting request can't heartbeat, so it has
    /// none. A new member keeps its deadline, because it may not know that it has joined.
    fn ends_ms(&self) -> u64 {
        let waits = self.joining.is_some() || self.syncing.is_some();
        if waits && !self.is_new { u64::MAX } else { self.ends_ms }
    }
}

impl JoinRound {
    /// Rebuilds the in-memory state from a replicated group.
    pub(super) fn resume(group: &ClassicGroup, now_ms: u64) -> JoinRound {
        let members = group.members.iter().map(|member| MemberState {
            member: ClassicMember { assignment: Bytes::new(), ..member.clone() },
            assignment: member.assignment.clone(),
            joining: None,
            syncing: None,
            sync_pending: !group.assigned && member.instance.is_none(),
            is_new: false,
            ends_ms: now_ms + u64::from(member.session_ms),
        });
        let mut join_round = JoinRound {
            generation: group.generation,
            protocol_type: group.protocol_type.clone(),
            protocol: group.protocol.clone(),
            leader: Some(group.leader.clone()),
            members: members.collect(),
            ..JoinRound::default()
        };
        join_round.phase = if group.assigned {
            Phase::Stable { until_ms: u64::MAX }
        } else {
            Phase::Completing { until_ms: now_ms + join_round.rebalance_ms() }
        };
        join_round.update_deadline();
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

    pub(super) fn is_unused(&self) -> bool {
        let is_empty = self.members.is_empty() && self.pending_ids.is_empty();
        is_empty && self.proposed.is_none() && self.generation == ClassicGeneration::default()
    }

    /// A lower bound on the next deadline. Heartbeats only postpone deadlines.
    pub(super) fn due_ms(&self) -> u64 {
        self.due_ms
    }

    pub(super) fn update_deadline(&mut self) {
        let phase_ms = match self.phase {
            Phase::Empty => u64::MAX,
            Phase::Preparing { until_ms, .. }
            | Phase::Completing { until_ms }
            | Phase::Stable { until_ms } => until_ms,
        };
        let sessions = self.members.iter().map(MemberState::ends_ms);
        let all = sessions.chain(self.pending_ids.values().copied()).chain([phase_ms]);
        let due_ms = all.min().unwrap_or(u64::MAX);
        self.due_ms = if self.proposed.is_some() { u64::MAX } else { due_ms };
    }

    /// Handles a request, or queues it while a command is in flight.
    pub(super) fn take(&mut self, ticket: Ticket, request: Request, step: &mut Step<'_>) {
        match self.proposed {
            None => self.dispatch(ticket, request, step),
            Some(_) if self.waiting.len() < WAITING_MAX => {
                self.waiting.push_back((ticket, request));
            }
            Some(_) => step.reject(ticket, JoinRoundError::Rebalancing),
        }
    }

    /// The longest rebalance timeout of any member.
    pub(super) fn rebalance_ms(&self) -> u64 {
        let times = self.members.iter().map(|state| u64::from(state.member.rebalance_ms));
        times.max().unwrap_or(0)
    }

    /// Processes the deadlines that have passed.
    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        let now_ms = step.now_ms;
        if self.proposed.is_some() {
            return;
        }
        self.pending_ids.retain(|_, until_ms| *until_ms > now_ms);
        let silent = self.members.iter().filter(|state| state.ends_ms() <= now_ms);
        let mut gone: Vec<MemberId> = silent.map(|state| state.member.id.clone()).collect();
        if let Phase::Completing { until_ms } | Phase::Stable { until_ms } = &mut self.phase
            && *until_ms <= now_ms
        {
            *until_ms = u64::MAX;
            let late = self.members.iter().filter(|state| state.sync_pending);
            gone.extend(late.map(|state| state.member.id.clone()));
        }
        for member in &gone {
            self.remove(member, step);
        }
        match &mut self.phase {
            Phase::Preparing { until_ms, first } if *until_ms <= now_ms => match first {
                Some(first) if first.newcomer && now_ms < first.latest_ms => {
                    first.newcomer = false;
                    *until_ms = (now_ms + step.rules.first_delay_ms).min(first.latest_ms);
                }
                _ => self.complete(step),
            },
            Phase::Preparing { .. } => self.complete_if_all_joined(step),
            Phase::Completing { .. } | Phase::Stable { .. } if !gone.is_empty() => {
                self.prepare(step);
            }
            Phase::Empty | Phase::Completing { .. } | Phase::Stable { .. } => {}
        }
    }

    /// Removes a member. It may still be alive, so its waiting requests get `UnknownMember`, which
    /// makes it rejoin.
    pub(super) fn remove(&mut self, member: &MemberId, step: &mut Step<'_>) {
        let Some(index) = self.members.iter().position(|state| state.member.id == *member) else {
            return;
        };
        let state = self.members.remove(index);
        for ticket in [state.joining, state.syncing].into_iter().flatten() {
            step.reject(ticket, JoinRoundError::UnknownMember);
        }
        if self.leader.as_ref() == Some(member) {
            self.leader = self.members.first().map(|state| state.member.id.clone());
        }
    }

    /// Starts a rebalance, or completes the current one if all members have joined.
    pub(super) fn trigger_rebalance(&mut self, step: &mut Step<'_>) {
        match self.phase {
            Phase::Preparing { .. } => self.complete_if_all_joined(step),
            Phase::Empty | Phase::Completing { .. } | Phase::Stable { .. } => self.prepare(step),
        }
    }

    /// Starts a rebalance. Members learn of it from their next SyncGroup or Heartbeat response.
    pub(super) fn prepare(&mut self, step: &mut Step<'_>) {
        for state in &mut self.members {
            state.sync_pending = false;
            if let Some(ticket) = state.syncing.take() {
                // The member could not heartbeat while its request was waiting.
                state.renew_session(step.now_ms);
                step.reject(ticket, JoinRoundError::Rebalancing);
            }
        }
        let latest_ms = step.now_ms + self.rebalance_ms();
        if let Phase::Empty = self.phase {
            let until_ms = step.now_ms + step.rules.first_delay_ms;
            let first = FirstJoinRound { latest_ms: latest_ms.max(until_ms), newcomer: false };
            self.phase = Phase::Preparing { until_ms, first: Some(first) };
        } else {
            self.phase = Phase::Preparing { until_ms: latest_ms, first: None };
            self.complete_if_all_joined(step);
        }
    }

    fn complete_if_all_joined(&mut self, step: &mut Step<'_>) {
        let is_first = matches!(self.phase, Phase::Preparing { first: Some(_), .. });
        let all_joined = self.members.iter().all(|state| state.joining.is_some());
        if !is_first && all_joined && self.pending_ids.is_empty() {
            self.complete(step);
        }
    }

    /// Ends the join round: the members that joined form the next generation. Static members stay
    /// in it even if they did not join.
    fn complete(&mut self, step: &mut Step<'_>) {
        self.members.retain(|state| state.joining.is_some() || state.member.instance.is_some());
        if self.members.is_empty() {
            self.leader = None;
            if self.generation == ClassicGeneration::default() {
                self.phase = Phase::Empty;
                return;
            }
            let group = step.group.clone();
            let generation = self.generation;
            let mark_empty = ClassicCommand::MarkEmpty(MarkGroupEmpty { group, generation });
            return self.propose(mark_empty, Proposed::MarkEmpty, step);
        }
        let is_here = |state: &&MemberState| state.joining.is_some();
        let leads = |state: &&MemberState| Some(&state.member.id) == self.leader.as_ref();
        let here = || self.members.iter().filter(is_here);
        let Some(leader) = here().find(leads).or_else(|| here().next()) else {
            // Only absent static members are left, so there is no leader to assign.
            let until_ms = step.now_ms + self.rebalance_ms().max(step.rules.first_delay_ms);
            self.phase = Phase::Preparing { until_ms, first: None };
            return;
        };
        let complete_join = CompleteJoin {
            group: step.group.clone(),
            before: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.preferred_protocol(),
            leader: leader.member.id.clone(),
            members: self.members.iter().map(|state| state.member.clone()).collect(),
        };
        self.propose(ClassicCommand::CompleteJoin(complete_join), Proposed::CompleteJoin, step);
    }

    pub(super) fn propose(
        &mut self,
        command: ClassicCommand,
        proposed: Proposed,
        step: &mut Step<'_>,
    ) {
        self.proposed = Some(proposed);
        step.effects.proposals.push(command);
    }

    /// Handles the outcome of the command in flight. `group` is the replicated state after it.
    pub(super) fn settle(
        &mut self,
        group: Option<&ClassicGroup>,
        outcome: &GroupOutcome,
        step: &mut Step<'_>,
    ) {
        // Only this leader changes the group, so the table shows whether the command took effect,
        // even if its outcome was lost and it was proposed again.
        let proposed = self.proposed.take();
        let matches_replicated = self.matches_replicated(proposed.as_ref(), group);
        match (proposed, group) {
            (proposed, group) if !matches_replicated => {
                self.reset_to_replicated(proposed, group, step)
            }
            (None, _) => return,
            (Some(Proposed::CompleteJoin), Some(group)) if group.generation != self.generation => {
                self.on_join_completed(group, step);
            }
            (Some(Proposed::Assign), Some(group)) if group.assigned => {
                self.on_assigned(group, step)
            }
            (Some(Proposed::Replace { old, member, ticket, can_skip }), Some(group))
                if group.member(&member.id).is_some() =>
            {
                let new = member.id.clone();
                self.replace_member(&old, member, step);
                self.reply_to_takeover(&old, &new, ticket, can_skip, step);
            }
            (Some(Proposed::MarkEmpty), _) => {
                self.phase = Phase::Empty;
                self.generation = ClassicGeneration::default();
            }
            (Some(failed), _) => self.on_rejected(&failed, outcome, step),
        }
        for (ticket, reply) in std::mem::take(&mut self.leaving) {
            step.reply(ticket, reply);
        }
        while self.proposed.is_none()
            && let Some((ticket, request)) = self.waiting.pop_front()
        {
            self.dispatch(ticket, request, step);
        }
    }

    /// Whether the replicated group matches this state, before or after the command in flight.
    fn matches_replicated(
        &self,
        proposed: Option<&Proposed>,
        group: Option<&ClassicGroup>,
    ) -> bool {
        let generation = group.map(|group| group.generation).unwrap_or_default();
        match (proposed, group) {
            (Some(Proposed::MarkEmpty), None) => true,
            (Some(Proposed::CompleteJoin), Some(group)) if generation != self.generation => {
                let members = self.members.iter().map(|state| &state.member.id);
                group.members.iter().map(|member| &member.id).eq(members)
            }
            _ => generation == self.generation,
        }
    }

    /// Resets this state to the replicated one. Members with waiting requests must rejoin.
    fn reset_to_replicated(
        &mut self,
        proposed: Option<Proposed>,
        group: Option<&ClassicGroup>,
        step: &mut Step<'_>,
    ) {
        if let Some(Proposed::Replace { ticket, .. }) = proposed {
            step.reject(ticket, JoinRoundError::Rebalancing);
        }
        self.fail_waiting(&JoinRoundError::Rebalancing, step);
        let resumed = group.map(|group| JoinRound::resume(group, step.now_ms));
        *self = JoinRound {
            pending_ids: std::mem::take(&mut self.pending_ids),
            waiting: std::mem::take(&mut self.waiting),
            leaving: std::mem::take(&mut self.leaving),
            ..resumed.unwrap_or_default()
        };
    }

    /// Starts the new generation, and responds to the waiting JoinGroup requests.
    fn on_join_completed(&mut self, group: &ClassicGroup, step: &mut Step<'_>) {
        self.generation = group.generation;
        self.protocol.clone_from(&group.protocol);
        self.leader = Some(group.leader.clone());
        self.phase = Phase::Completing { until_ms: step.now_ms + self.rebalance_ms() };
        let mut joined_members = Vec::new();
        for state in &mut self.members {
            state.assignment = Bytes::new();
            if let Some(ticket) = state.joining.take() {
                state.is_new = false;
                state.sync_pending = true;
                state.renew_session(step.now_ms);
                joined_members.push((ticket, state.member.id.clone()));
            }
        }
        for (ticket, member) in joined_members {
            step.reply(ticket, Reply::Joined(self.joined(&member)));
        }
    }

    /// Makes the group stable, and responds to the waiting SyncGroup requests.
    fn on_assigned(&mut self, group: &ClassicGroup, step: &mut Step<'_>) {
        if let Phase::Completing { until_ms } = self.phase {
            self.phase = Phase::Stable { until_ms };
        }
        for state in &mut self.members {
            let member = group.member(&state.member.id);
            state.assignment = member.map(|member| member.assignment.clone()).unwrap_or_default();
            if let Some(ticket) = state.syncing.take() {
                state.renew_session(step.now_ms);
                let synced = Synced {
                    protocol_type: group.protocol_type.clone(),
                    protocol: group.protocol.clone(),
                    assignment: state.assignment.clone(),
                };
                step.reply(ticket, Reply::Synced(synced));
            }
        }
    }

    /// Handles a command that the table rejected: fails the waiting requests and recovers the
    /// group.
    fn on_rejected(&mut self, failed: &Proposed, outcome: &GroupOutcome, step: &mut Step<'_>) {
        let error = match outcome {
            GroupOutcome::NotEmpty { .. } => JoinRoundError::InconsistentProtocol,
            GroupOutcome::TableFull { .. } => JoinRoundError::GroupFull,
            _ => JoinRoundError::TooLarge,
        };
        if let Proposed::Replace { ticket, .. } = failed {
            return step.reject(*ticket, error);
        }
        self.fail_waiting(&error, step);
        self.members.retain(|state| !state.is_new);
        if self.leader.as_ref().is_none_or(|leader| self.member_state(leader).is_none()) {
            self.leader = self.members.first().map(|state| state.member.id.clone());
        }
        if self.members.is_empty() && self.generation == ClassicGeneration::default() {
            self.phase = Phase::Empty;
        } else {
            self.prepare(step);
        }
    }

    /// Fails all waiting JoinGroup and SyncGroup requests.
    pub(super) fn fail_waiting(&mut self, error: &JoinRoundError, step: &mut Step<'_>) {
        for state in &mut self.members {
            for ticket in [state.joining.take(), state.syncing.take()].into_iter().flatten() {
                state.renew_session(step.now_ms);
                step.reject(ticket, error.clone());
            }
        }
    }
}
