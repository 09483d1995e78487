//! What members ask of a meeting: who may join, and what it means where the group stands.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::join_round::{Guest, JoinRound, Phase, Proposed};
use super::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Sync, Synced, Ticket, Turn,
};
use crate::groups::classic::{
    AssignMembers, ClassicCommand, ClassicMember, ReplaceMember, bytes_of,
};
use crate::ids::{InstanceId, MemberId};
use crate::limits::{
    CLASSIC_GROUP_BYTES_MAX, GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX, SESSION_MS,
};

/// What joining means for somebody.
enum Entry {
    /// It is given an id first.
    Promise,
    /// A new member.
    New,
    /// The new process of the member that has its instance id.
    TakeOver(MemberId),
    /// A member that was there before.
    Again,
}

impl JoinRound {
    pub(super) fn guest(&self, member: &MemberId) -> Option<&Guest> {
        self.guests.iter().find(|guest| guest.member.id == *member)
    }

    fn guest_mut(&mut self, member: &MemberId) -> Option<&mut Guest> {
        self.guests.iter_mut().find(|guest| guest.member.id == *member)
    }

    fn with_instance(&self, instance: Option<&InstanceId>) -> Option<&Guest> {
        let instance = instance?;
        self.guests.iter().find(|guest| guest.member.instance.as_ref() == Some(instance))
    }

    /// It is a member, and the process that has its instance id.
    pub(super) fn check_member(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<(), JoinRoundError> {
        match self.with_instance(instance) {
            Some(holder) if holder.member.id != *member => Err(JoinRoundError::InstanceFenced),
            None if instance.is_some() => Err(JoinRoundError::UnknownMember),
            _ => self.guest(member).map(|_| ()).ok_or(JoinRoundError::UnknownMember),
        }
    }

    fn check_caller(&self, caller: &Caller) -> Result<(), JoinRoundError> {
        self.check_member(&caller.member, caller.instance.as_ref())?;
        match caller.generation == self.generation {
            true => Ok(()),
            false => Err(JoinRoundError::IllegalGeneration),
        }
    }

    /// Hears a member.
    pub(super) fn hear(&mut self, caller: &Caller, now_ms: u64) -> Result<(), JoinRoundError> {
        self.check_caller(caller)?;
        if let Some(guest) = self.guest_mut(&caller.member) {
            guest.hear(now_ms);
        }
        match self.phase {
            Phase::Preparing { .. } => Err(JoinRoundError::Rebalancing),
            Phase::Empty | Phase::Completing { .. } | Phase::Stable { .. } => Ok(()),
        }
    }

    pub(super) fn act(&mut self, ticket: Ticket, request: Request, turn: &mut Turn<'_>) {
        match request {
            Request::Join(join) => match self.entry(&join) {
                Ok(entry) => self.join(ticket, join, entry, turn),
                Err(error) => turn.refuse(ticket, error),
            },
            Request::Sync(sync) => self.sync(ticket, sync, turn),
            Request::Leave(leavers) => self.leave(ticket, &leavers, turn),
        }
    }

    /// What joining means, or why it is refused.
    fn entry(&self, join: &Join) -> Result<Entry, JoinRoundError> {
        if !SESSION_MS.contains(&join.member.session_ms) {
            return Err(JoinRoundError::InvalidSession);
        }
        if !join.member.is_valid() || join.protocol_type.len() > GROUP_MEMBER_NAME_BYTES_MAX {
            return Err(JoinRoundError::TooLarge);
        }
        let instance = join.member.instance.as_ref();
        let holder = self.with_instance(instance).map(|guest| guest.member.id.clone());
        let entry = match (&join.known_as, holder) {
            (None, Some(old)) => Entry::TakeOver(old),
            (None, None) if join.learns_id_first && instance.is_none() => Entry::Promise,
            (None, None) => Entry::New,
            (Some(id), None) if self.promised.contains_key(id) => Entry::New,
            (Some(id), _) => {
                self.check_member(id, instance)?;
                Entry::Again
            }
        };
        let before = match &entry {
            Entry::TakeOver(old) => Some(old),
            Entry::Again => join.known_as.as_ref(),
            Entry::Promise | Entry::New => None,
        };
        let others = || self.guests.iter().filter(|guest| Some(&guest.member.id) != before);
        let known_by_all = |name: &str| {
            others().all(|guest| guest.member.protocols.iter().any(|known| known.name == name))
        };
        let can_share = join.member.protocols.iter().any(|protocol| known_by_all(&protocol.name));
        let is_alone = others().next().is_none();
        if !can_share || !(is_alone || join.protocol_type == self.protocol_type) {
            return Err(JoinRoundError::InconsistentProtocol);
        }
        let room = if let Entry::Promise = entry { self.promised.len() } else { others().count() };
        if room >= GROUP_MEMBERS_MAX {
            return Err(JoinRoundError::GroupFull);
        }
        let members: Vec<ClassicMember> = others().map(|guest| guest.member.clone()).collect();
        let bytes = bytes_of(&members) + bytes_of(std::slice::from_ref(&join.member));
        if bytes > CLASSIC_GROUP_BYTES_MAX { Err(JoinRoundError::TooLarge) } else { Ok(entry) }
    }

    fn join(&mut self, ticket: Ticket, join: Join, entry: Entry, turn: &mut Turn<'_>) {
        let Join { known_as, mut member, protocol_type, can_skip, .. } = join;
        match entry {
            Entry::Promise => {
                let until_ms = turn.now_ms + u64::from(member.session_ms);
                self.promised.insert(member.id.clone(), until_ms);
                turn.refuse(ticket, JoinRoundError::MemberIdRequired(member.id));
            }
            Entry::New => {
                member.id = known_as.unwrap_or(member.id);
                self.promised.remove(&member.id);
                self.protocol_type = protocol_type;
                self.leader.get_or_insert_with(|| member.id.clone());
                self.guests.push(Guest {
                    member,
                    share: Bytes::new(),
                    joining: Some(ticket),
                    syncing: None,
                    owes_sync: false,
                    is_new: true,
                    ends_ms: turn.now_ms + turn.rules.newcomer_ms,
                });
                if let Phase::Preparing { first: Some(first), .. } = &mut self.phase {
                    first.newcomer = true;
                }
                self.convene(turn);
            }
            Entry::TakeOver(old) => self.take_over((ticket, can_skip), old, member, turn),
            Entry::Again => {
                member.id = known_as.unwrap_or(member.id);
                self.protocol_type = protocol_type;
                self.join_again(ticket, member, turn);
            }
        }
    }

    /// A member comes that was there before.
    fn join_again(&mut self, ticket: Ticket, member: ClassicMember, turn: &mut Turn<'_>) {
        let id = member.id.clone();
        let leads = self.leader.as_ref() == Some(&id);
        let goes_on = match self.phase {
            Phase::Empty | Phase::Preparing { .. } => false,
            Phase::Completing { .. } => true,
            // A leader that comes again wants a new meeting, as when topics have changed.
            Phase::Stable { .. } => !leads,
        };
        let Some(guest) = self.guest_mut(&id) else { return };
        // Of two requests of one member the older has lost its connection.
        for old in [guest.joining.take(), guest.syncing.take()].into_iter().flatten() {
            turn.refuse(old, JoinRoundError::Rebalancing);
        }
        let is_as_before = guest.member.protocols == member.protocols;
        guest.member = member;
        if is_as_before && goes_on {
            // It was at the last meeting, or counted as there, and has not got the answer.
            guest.owes_sync = true;
            guest.hear(turn.now_ms);
            return turn.reply(ticket, Reply::Joined(self.joined(&id)));
        }
        guest.joining = Some(ticket);
        self.convene(turn);
    }

    /// The process of a member was restarted. Where everybody has a share it gets that of the old
    /// one, and nobody else hears of it.
    fn take_over(
        &mut self,
        (ticket, can_skip): (Ticket, bool),
        old: MemberId,
        member: ClassicMember,
        turn: &mut Turn<'_>,
    ) {
        let new = member.id.clone();
        if let Phase::Stable { .. } = self.phase {
            let protocol = self.preferred_protocol_with(&old, &member);
            if protocol == self.protocol {
                let (group, generation) = (turn.group.clone(), self.generation);
                let replace =
                    ReplaceMember { group, generation, old: old.clone(), member: member.clone() };
                let proposed = Proposed::Replace { old, member, ticket, can_skip };
                return self.propose(ClassicCommand::Replace(replace), proposed, turn);
            }
        }
        self.replaced(&old, member, turn);
        if let Some(guest) = self.guest_mut(&new) {
            guest.joining = Some(ticket);
        }
        self.convene(turn);
    }

    /// Puts a new process in the place of an old one, which is told if it waits.
    pub(super) fn replaced(&mut self, old: &MemberId, member: ClassicMember, turn: &mut Turn<'_>) {
        let new = member.id.clone();
        let Some(guest) = self.guest_mut(old) else { return };
        for ticket in [guest.joining.take(), guest.syncing.take()].into_iter().flatten() {
            turn.refuse(ticket, JoinRoundError::InstanceFenced);
        }
        guest.member = member;
        guest.hear(turn.now_ms);
        if self.leader.as_ref() == Some(old) {
            self.leader = Some(new);
        }
    }

    /// Tells a process that took over where the group is. As the leader of a group where everybody
    /// has a share it must not share anew: if it can't be told so, the old one is named as leader.
    pub(super) fn welcome_back(
        &self,
        (old, new): (&MemberId, &MemberId),
        (ticket, can_skip): (Ticket, bool),
        turn: &mut Turn<'_>,
    ) {
        let mut joined = self.joined(new);
        if joined.leader == *new && can_skip {
            joined.skip_assignment = true;
        } else if joined.leader == *new {
            joined.leader = old.clone();
            joined.members.clear();
        }
        turn.reply(ticket, Reply::Joined(joined));
    }

    /// What a member is told of the last meeting.
    pub(super) fn joined(&self, member: &MemberId) -> Joined {
        let leader = self.leader.clone().unwrap_or_else(|| member.clone());
        let said = |guest: &Guest| {
            let Guest { member, .. } = guest;
            (member.id.clone(), member.instance.clone(), member.metadata(&self.protocol))
        };
        let leads = leader == *member;
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: if leads { self.guests.iter().map(said).collect() } else { Vec::new() },
            leader,
            member: member.clone(),
            skip_assignment: false,
        }
    }

    fn sync(&mut self, ticket: Ticket, sync: Sync, turn: &mut Turn<'_>) {
        let differs = |said: &Option<String>, is: &String| said.as_ref().is_some_and(|it| it != is);
        if let Err(error) = self.check_caller(&sync.caller) {
            return turn.refuse(ticket, error);
        }
        if differs(&sync.protocol_type, &self.protocol_type)
            || differs(&sync.protocol, &self.protocol)
        {
            return turn.refuse(ticket, JoinRoundError::InconsistentProtocol);
        }
        let member = &sync.caller.member;
        let leads = self.leader.as_ref() == Some(member);
        let (phase, protocol_type) = (self.phase, self.protocol_type.clone());
        let protocol = self.protocol.clone();
        let Some(guest) = self.guest_mut(member) else { return };
        match phase {
            Phase::Empty | Phase::Preparing { .. } => {
                turn.refuse(ticket, JoinRoundError::Rebalancing);
            }
            Phase::Stable { .. } => {
                guest.owes_sync = false;
                guest.hear(turn.now_ms);
                let assignment = guest.share.clone();
                turn.reply(ticket, Reply::Synced(Synced { protocol_type, protocol, assignment }));
            }
            Phase::Completing { .. } => {
                guest.owes_sync = false;
                if let Some(old) = guest.syncing.replace(ticket) {
                    turn.refuse(old, JoinRoundError::Rebalancing);
                }
                if leads {
                    self.assign(sync.assignments, turn);
                }
            }
        }
    }

    /// The leader has said who gets what.
    fn assign(&mut self, assignments: Vec<(MemberId, Bytes)>, turn: &mut Turn<'_>) {
        // Somebody may be named twice, or have gone.
        let mut assignments: BTreeMap<MemberId, Bytes> = assignments.into_iter().collect();
        let members: BTreeSet<&MemberId> = self.guests.iter().map(|it| &it.member.id).collect();
        assignments.retain(|member, _| members.contains(member));
        let assignments = assignments.into_iter().collect();
        let (group, generation) = (turn.group.clone(), self.generation);
        let assign = ClassicCommand::Assign(AssignMembers { group, generation, assignments });
        if assign.is_valid() {
            self.propose(assign, Proposed::Assign, turn);
        } else {
            self.turn_away(&JoinRoundError::TooLarge, turn);
            self.prepare(turn);
        }
    }

    fn leave(&mut self, ticket: Ticket, leavers: &[Leaver], turn: &mut Turn<'_>) {
        let count = (self.guests.len(), self.promised.len());
        let left = leavers.iter().map(|leaver| self.leave_one(leaver, turn)).collect();
        if count != (self.guests.len(), self.promised.len()) {
            match self.phase {
                Phase::Empty => {}
                Phase::Preparing { .. } | Phase::Completing { .. } | Phase::Stable { .. } => {
                    self.convene(turn);
                }
            }
        }
        // Whoever deletes the group after its last member has left must find it empty.
        match self.proposed {
            Some(Proposed::Disband) => self.leaving.push((ticket, Reply::Left(left))),
            _ => turn.reply(ticket, Reply::Left(left)),
        }
    }

    fn leave_one(&mut self, leaver: &Leaver, turn: &mut Turn<'_>) -> Result<(), JoinRoundError> {
        let instance = leaver.instance.as_ref();
        let member = match &leaver.member {
            Some(member) if self.promised.remove(member).is_some() => return Ok(()),
            Some(member) => {
                self.check_member(member, instance)?;
                member.clone()
            }
            None => {
                let holder = self.with_instance(instance).ok_or(JoinRoundError::UnknownMember)?;
                holder.member.id.clone()
            }
        };
        self.remove(&member, turn);
        Ok(())
    }

    /// The protocol that all know and most prefer; of equal ones that of the first member.
    pub(super) fn preferred_protocol(&self) -> String {
        let members: Vec<&ClassicMember> = self.guests.iter().map(|guest| &guest.member).collect();
        preferred(&members)
    }

    /// The same with another process for the member `old`.
    fn preferred_protocol_with(&self, old: &MemberId, new: &ClassicMember) -> String {
        let members = self.guests.iter().map(|guest| &guest.member);
        let members: Vec<_> = members.map(|it| if it.id == *old { new } else { it }).collect();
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
