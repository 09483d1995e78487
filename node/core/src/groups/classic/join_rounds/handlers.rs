//! Handles the JoinGroup, SyncGroup, LeaveGroup and Heartbeat requests of one classic group.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::join_round::{JoinRound, MemberState, Phase, Proposed};
use super::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Step, Sync, Synced, Ticket,
};
use crate::groups::classic::{
    AssignMembers, ClassicCommand, ClassicMember, ReplaceMember, bytes_of,
};
use crate::ids::{InstanceId, MemberId};
use crate::limits::{
    CLASSIC_GROUP_BYTES_MAX, GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX, SESSION_MS,
};

/// How a valid JoinGroup request is handled.
enum JoinKind {
    /// The client gets a member id and must join again with it.
    NeedsId,
    /// A new member.
    New,
    /// A restarted static member replaces the member with this id.
    TakeOver(MemberId),
    /// A known member rejoins.
    Rejoin,
}

impl JoinRound {
    pub(super) fn member_state(&self, member: &MemberId) -> Option<&MemberState> {
        self.members.iter().find(|state| state.member.id == *member)
    }

    fn member_state_mut(&mut self, member: &MemberId) -> Option<&mut MemberState> {
        self.members.iter_mut().find(|state| state.member.id == *member)
    }

    fn with_instance(&self, instance: Option<&InstanceId>) -> Option<&MemberState> {
        let instance = instance?;
        self.members.iter().find(|state| state.member.instance.as_ref() == Some(instance))
    }

    /// Checks that the caller is a member, and the current holder of its instance id.
    pub(super) fn check_member(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<(), JoinRoundError> {
        match self.with_instance(instance) {
            Some(holder) if holder.member.id != *member => Err(JoinRoundError::InstanceFenced),
            None if instance.is_some() => Err(JoinRoundError::UnknownMember),
            _ => self.member_state(member).map(|_| ()).ok_or(JoinRoundError::UnknownMember),
        }
    }

    fn check_caller(&self, caller: &Caller) -> Result<(), JoinRoundError> {
        self.check_member(&caller.member, caller.instance.as_ref())?;
        if caller.generation == self.generation {
            Ok(())
        } else {
            Err(JoinRoundError::IllegalGeneration)
        }
    }

    /// Handles a heartbeat: renews the member's session.
    pub(super) fn heartbeat(&mut self, caller: &Caller, now_ms: u64) -> Result<(), JoinRoundError> {
        self.check_caller(caller)?;
        if let Some(state) = self.member_state_mut(&caller.member) {
            state.renew_session(now_ms);
        }
        match self.phase {
            Phase::Preparing { .. } => Err(JoinRoundError::Rebalancing),
            Phase::Empty | Phase::Completing { .. } | Phase::Stable { .. } => Ok(()),
        }
    }

    pub(super) fn dispatch(&mut self, ticket: Ticket, request: Request, step: &mut Step<'_>) {
        match request {
            Request::Join(join) => match self.classify_join(&join) {
                Ok(kind) => self.join(ticket, join, kind, step),
                Err(error) => step.reject(ticket, error),
            },
            Request::Sync(sync) => self.sync(ticket, sync, step),
            Request::Leave(leavers) => self.leave(ticket, &leavers, step),
        }
    }

    /// Validates and classifies a JoinGroup request.
    fn classify_join(&self, join: &Join) -> Result<JoinKind, JoinRoundError> {
        if !SESSION_MS.contains(&join.member.session_ms) {
            return Err(JoinRoundError::InvalidSession);
        }
        if !join.member.is_valid() || join.protocol_type.len() > GROUP_MEMBER_NAME_BYTES_MAX {
            return Err(JoinRoundError::TooLarge);
        }
        let instance = join.member.instance.as_ref();
        let holder = self.with_instance(instance).map(|state| state.member.id.clone());
        let kind = match (&join.known_as, holder) {
            (None, Some(old)) => JoinKind::TakeOver(old),
            (None, None) if join.learns_id_first && instance.is_none() => JoinKind::NeedsId,
            (None, None) => JoinKind::New,
            (Some(id), None) if self.pending_ids.contains_key(id) => JoinKind::New,
            (Some(id), _) => {
                self.check_member(id, instance)?;
                JoinKind::Rejoin
            }
        };
        let before = match &kind {
            JoinKind::TakeOver(old) => Some(old),
            JoinKind::Rejoin => join.known_as.as_ref(),
            JoinKind::NeedsId | JoinKind::New => None,
        };
        let others = || self.members.iter().filter(|state| Some(&state.member.id) != before);
        let known_by_all = |name: &str| {
            others().all(|state| state.member.protocols.iter().any(|known| known.name == name))
        };
        let has_common_protocol =
            join.member.protocols.iter().any(|protocol| known_by_all(&protocol.name));
        let is_alone = others().next().is_none();
        if !has_common_protocol || !(is_alone || join.protocol_type == self.protocol_type) {
            return Err(JoinRoundError::InconsistentProtocol);
        }
        let count =
            if let JoinKind::NeedsId = kind { self.pending_ids.len() } else { others().count() };
        if count >= GROUP_MEMBERS_MAX {
            return Err(JoinRoundError::GroupFull);
        }
        let members: Vec<ClassicMember> = others().map(|state| state.member.clone()).collect();
        let bytes = bytes_of(&members) + bytes_of(std::slice::from_ref(&join.member));
        if bytes > CLASSIC_GROUP_BYTES_MAX { Err(JoinRoundError::TooLarge) } else { Ok(kind) }
    }

    fn join(&mut self, ticket: Ticket, join: Join, kind: JoinKind, step: &mut Step<'_>) {
        let Join { known_as, mut member, protocol_type, can_skip, .. } = join;
        match kind {
            JoinKind::NeedsId => {
                let until_ms = step.now_ms + u64::from(member.session_ms);
                self.pending_ids.insert(member.id.clone(), until_ms);
                step.reject(ticket, JoinRoundError::MemberIdRequired(member.id));
            }
            JoinKind::New => {
                member.id = known_as.unwrap_or(member.id);
                self.pending_ids.remove(&member.id);
                self.protocol_type = protocol_type;
                self.leader.get_or_insert_with(|| member.id.clone());
                self.members.push(MemberState {
                    member,
                    assignment: Bytes::new(),
                    joining: Some(ticket),
                    syncing: None,
                    sync_pending: false,
                    is_new: true,
                    ends_ms: step.now_ms + step.rules.newcomer_ms,
                });
                if let Phase::Preparing { first: Some(first), .. } = &mut self.phase {
                    first.newcomer = true;
                }
                self.trigger_rebalance(step);
            }
            JoinKind::TakeOver(old) => self.take_over(ticket, can_skip, old, member, step),
            JoinKind::Rejoin => {
                member.id = known_as.unwrap_or(member.id);
                self.protocol_type = protocol_type;
                self.rejoin(ticket, member, step);
            }
        }
    }

    /// Handles a JoinGroup request from a known member.
    fn rejoin(&mut self, ticket: Ticket, member: ClassicMember, step: &mut Step<'_>) {
        let id = member.id.clone();
        let leads = self.leader.as_ref() == Some(&id);
        let keeps_generation = match self.phase {
            Phase::Empty | Phase::Preparing { .. } => false,
            Phase::Completing { .. } => true,
            // A leader that rejoins requests a rebalance, for example because topics changed.
            Phase::Stable { .. } => !leads,
        };
        let Some(state) = self.member_state_mut(&id) else { return };
        // If the member has an older request waiting, that request's connection is lost.
        for old in [state.joining.take(), state.syncing.take()].into_iter().flatten() {
            step.reject(old, JoinRoundError::Rebalancing);
        }
        let is_unchanged = state.member.protocols == member.protocols;
        state.member = member;
        if is_unchanged && keeps_generation {
            // The member is part of the current generation, but missed the response.
            state.sync_pending = true;
            state.renew_session(step.now_ms);
            return step.reply(ticket, Reply::Joined(self.joined(&id)));
        }
        state.joining = Some(ticket);
        self.trigger_rebalance(step);
    }

    /// Handles the restart of a static member. In a stable group the new process inherits the old
    /// assignment, without a rebalance.
    fn take_over(
        &mut self,
        ticket: Ticket,
        can_skip: bool,
        old: MemberId,
        member: ClassicMember,
        step: &mut Step<'_>,
    ) {
        let new = member.id.clone();
        if let Phase::Stable { .. } = self.phase {
            let protocol = self.preferred_protocol_with(&old, &member);
            if protocol == self.protocol {
                let group = step.group.clone();
                let generation = self.generation;
                let replace =
                    ReplaceMember { group, generation, old: old.clone(), member: member.clone() };
                let proposed = Proposed::Replace { old, member, ticket, can_skip };
                return self.propose(ClassicCommand::Replace(replace), proposed, step);
            }
        }
        self.replace_member(&old, member, step);
        if let Some(state) = self.member_state_mut(&new) {
            state.joining = Some(ticket);
        }
        self.trigger_rebalance(step);
    }

    /// Replaces a static member by its new process, and fences the old one's waiting requests.
    pub(super) fn replace_member(
        &mut self,
        old: &MemberId,
        member: ClassicMember,
        step: &mut Step<'_>,
    ) {
        let new = member.id.clone();
        let Some(state) = self.member_state_mut(old) else { return };
        for ticket in [state.joining.take(), state.syncing.take()].into_iter().flatten() {
            step.reject(ticket, JoinRoundError::InstanceFenced);
        }
        state.member = member;
        state.renew_session(step.now_ms);
        if self.leader.as_ref() == Some(old) {
            self.leader = Some(new);
        }
    }

    /// Responds to a static member that took over in a stable group. If it is the leader, it must
    /// not compute a new assignment: a client without `skip_assignment` gets the old id as leader.
    pub(super) fn reply_to_takeover(
        &self,
        old: &MemberId,
        new: &MemberId,
        ticket: Ticket,
        can_skip: bool,
        step: &mut Step<'_>,
    ) {
        let mut joined = self.joined(new);
        if joined.leader == *new && can_skip {
            joined.skip_assignment = true;
        } else if joined.leader == *new {
            joined.leader = old.clone();
            joined.members.clear();
        }
        step.reply(ticket, Reply::Joined(joined));
    }

    /// Builds a member's JoinGroup response for the current generation.
    pub(super) fn joined(&self, member: &MemberId) -> Joined {
        let leader = self.leader.clone().unwrap_or_else(|| member.clone());
        let describe = |state: &MemberState| {
            let MemberState { member, .. } = state;
            (member.id.clone(), member.instance.clone(), member.metadata(&self.protocol))
        };
        let leads = leader == *member;
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: if leads { self.members.iter().map(describe).collect() } else { Vec::new() },
            leader,
            member: member.clone(),
            skip_assignment: false,
        }
    }

    fn sync(&mut self, ticket: Ticket, sync: Sync, step: &mut Step<'_>) {
        let differs = |expected: &Option<String>, actual: &String| {
            expected.as_ref().is_some_and(|expected| expected != actual)
        };
        if let Err(error) = self.check_caller(&sync.caller) {
            return step.reject(ticket, error);
        }
        if differs(&sync.protocol_type, &self.protocol_type)
            || differs(&sync.protocol, &self.protocol)
        {
            return step.reject(ticket, JoinRoundError::InconsistentProtocol);
        }
        let member = &sync.caller.member;
        let leads = self.leader.as_ref() == Some(member);
        let phase = self.phase;
        let protocol_type = self.protocol_type.clone();
        let protocol = self.protocol.clone();
        let Some(state) = self.member_state_mut(member) else { return };
        match phase {
            Phase::Empty | Phase::Preparing { .. } => {
                step.reject(ticket, JoinRoundError::Rebalancing);
            }
            Phase::Stable { .. } => {
                state.sync_pending = false;
                state.renew_session(step.now_ms);
                let assignment = state.assignment.clone();
                step.reply(ticket, Reply::Synced(Synced { protocol_type, protocol, assignment }));
            }
            Phase::Completing { .. } => {
                state.sync_pending = false;
                if let Some(old) = state.syncing.replace(ticket) {
                    step.reject(old, JoinRoundError::Rebalancing);
                }
                if leads {
                    self.assign(sync.assignments, step);
                }
            }
        }
    }

    /// Proposes the leader's assignment.
    fn assign(&mut self, assignments: Vec<(MemberId, Bytes)>, step: &mut Step<'_>) {
        // The leader may list a member twice, or one that has left.
        let mut assignments: BTreeMap<MemberId, Bytes> = assignments.into_iter().collect();
        let members: BTreeSet<&MemberId> =
            self.members.iter().map(|state| &state.member.id).collect();
        assignments.retain(|member, _| members.contains(member));
        let assignments = assignments.into_iter().collect();
        let group = step.group.clone();
        let generation = self.generation;
        let assign = ClassicCommand::Assign(AssignMembers { group, generation, assignments });
        if assign.is_valid() {
            self.propose(assign, Proposed::Assign, step);
        } else {
            self.fail_waiting(&JoinRoundError::TooLarge, step);
            self.prepare(step);
        }
    }

    fn leave(&mut self, ticket: Ticket, leavers: &[Leaver], step: &mut Step<'_>) {
        let count = (self.members.len(), self.pending_ids.len());
        let left = leavers.iter().map(|leaver| self.leave_one(leaver, step)).collect();
        if count != (self.members.len(), self.pending_ids.len()) {
            match self.phase {
                Phase::Empty => {}
                Phase::Preparing { .. } | Phase::Completing { .. } | Phase::Stable { .. } => {
                    self.trigger_rebalance(step);
                }
            }
        }
        // Delay the last member's response, so that a following delete finds the group empty.
        match self.proposed {
            Some(Proposed::MarkEmpty) => self.leaving.push((ticket, Reply::Left(left))),
            _ => step.reply(ticket, Reply::Left(left)),
        }
    }

    fn leave_one(&mut self, leaver: &Leaver, step: &mut Step<'_>) -> Result<(), JoinRoundError> {
        let instance = leaver.instance.as_ref();
        let member = match &leaver.member {
            Some(member) if self.pending_ids.remove(member).is_some() => return Ok(()),
            Some(member) => {
                self.check_member(member, instance)?;
                member.clone()
            }
            None => {
                let holder = self.with_instance(instance).ok_or(JoinRoundError::UnknownMember)?;
                holder.member.id.clone()
            }
        };
        self.remove(&member, step);
        Ok(())
    }

    /// The protocol that all members support and most prefer. Ties go to the earliest member's
    /// vote.
    pub(super) fn preferred_protocol(&self) -> String {
        let members: Vec<&ClassicMember> = self.members.iter().map(|state| &state.member).collect();
        preferred(&members)
    }

    /// The preferred protocol if `new` replaced the member `old`.
    fn preferred_protocol_with(&self, old: &MemberId, new: &ClassicMember) -> String {
        let members = self.members.iter().map(|state| &state.member);
        let members: Vec<_> =
            members.map(|member| if member.id == *old { new } else { member }).collect();
        preferred(&members)
    }
}

fn preferred(members: &[&ClassicMember]) -> String {
    let mut known: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members {
        let names = member.protocols.iter().map(|protocol| protocol.name.as_str());
        for name in names.collect::<BTreeSet<&str>>() {
            *known.entry(name).or_default() += 1;
        }
    }
    let mut votes: Vec<(&str, usize)> = Vec::new();
    for member in members {
        let mut names = member.protocols.iter().map(|protocol| protocol.name.as_str());
        let vote = names.find(|name| known.get(name) == Some(&members.len()));
        let vote = vote.expect("whoever joins knows a protocol in common with all others");
        match votes.iter_mut().find(|(name, _)| *name == vote) {
            Some((_, count)) => *count += 1,
            None => votes.push((vote, 1)),
        }
    }
    let most = votes.iter().map(|(_, count)| *count).max();
    let chosen = votes.iter().find(|(_, count)| Some(*count) == most);
    chosen.map(|(name, _)| (*name).to_owned()).unwrap_or_default()
}
