//! How commands change classic groups, and who may commit in them.

use std::collections::BTreeMap;

use super::{
    AssignMembers, ClassicCommand, ClassicCommitter, ClassicGeneration, ClassicGroup,
    CommitAsClassic, CompleteJoin, DisbandGroup, ReplaceMember,
};
use crate::groups::{GroupOutcome, GroupTable};
use crate::ids::GroupName;
use crate::limits::{CLASSIC_GENERATION_MAX, GROUP_TABLE_BYTES_MAX};
use crate::zoo::{self, Bug};

/// What became of a command about a classic group, where it is not [`GroupOutcome::Committed`] or a
/// refusal that other groups know as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClassicOutcome {
    /// It is in force.
    Changed,
    /// It was made for another generation than the group's, or was in force before.
    Outdated,
    /// Nothing was committed: the member's generation is not the group's.
    IllegalGeneration,
    /// Nothing was committed: the members have met, and the leader has not said who gets what.
    Rebalancing,
}

impl GroupTable {
    /// A classic group; `None` where the group has no members, or such of the other protocol.
    #[must_use]
    pub fn classic(&self, group: &GroupName) -> Option<&ClassicGroup> {
        self.groups.get(group)?.classic.as_ref()
    }

    /// All classic groups.
    pub fn classics(&self) -> impl Iterator<Item = (&GroupName, &ClassicGroup)> {
        self.groups.iter().filter_map(|(name, group)| Some((name, group.classic.as_ref()?)))
    }

    pub(in crate::groups) fn apply_classic(&mut self, command: &ClassicCommand) -> GroupOutcome {
        match command {
            ClassicCommand::Meet(meet) => self.meet(meet),
            ClassicCommand::Assign(assign) => self.assign(assign),
            ClassicCommand::Replace(replace) => self.replace(replace),
            ClassicCommand::Disband(disband) => self.disband(disband),
            ClassicCommand::Commit(CommitAsClassic { commit, committer }) => {
                match self.may_commit_as_classic(&commit.group, committer) {
                    Ok(()) => self.store_offsets(commit, true),
                    Err(refused) => refused,
                }
            }
        }
    }

    fn meet(&mut self, meet: &CompleteJoin) -> GroupOutcome {
        if let Some(consumer_group) = self.consumer_group(&meet.group) {
            return GroupOutcome::NotEmpty { members: consumer_group.members().len() };
        }
        let now = self.classic(&meet.group).map(|group| group.generation).unwrap_or_default();
        if now != meet.before {
            return GroupOutcome::Classic(ClassicOutcome::Outdated);
        }
        // Of a group without members nobody remembers the generation, but none had a later one.
        let last = match now == ClassicGeneration(0) && !zoo::is(Bug::GenerationForgotten) {
            true => self.classic_last,
            false => now,
        };
        let generation = ClassicGeneration((last.0 + 1).min(CLASSIC_GENERATION_MAX));
        let group = ClassicGroup {
            generation,
            protocol_type: meet.protocol_type.clone(),
            protocol: meet.protocol.clone(),
            leader: meet.leader.clone(),
            assigned: false,
            members: meet.members.clone(),
        };
        self.put_classic(&meet.group, group)
    }

    fn assign(&mut self, assign: &AssignMembers) -> GroupOutcome {
        let current = |group: &&ClassicGroup| group.generation == assign.generation;
        let Some(group) = self.classic(&assign.group).filter(current).filter(|it| !it.assigned)
        else {
            return GroupOutcome::Classic(ClassicOutcome::Outdated);
        };
        let mut group = group.clone();
        group.assigned = true;
        let mut shares: BTreeMap<_, _> = assign.assignments.iter().cloned().collect();
        for member in &mut group.members {
            member.assignment = shares.remove(&member.id).unwrap_or_default();
        }
        self.put_classic(&assign.group, group)
    }

    fn replace(&mut self, replace: &ReplaceMember) -> GroupOutcome {
        let current = |group: &&ClassicGroup| {
            group.generation == replace.generation && group.member(&replace.member.id).is_none()
        };
        let Some(group) = self.classic(&replace.group).filter(current) else {
            return GroupOutcome::Classic(ClassicOutcome::Outdated);
        };
        let mut group = group.clone();
        let old = group
            .members
            .iter_mut()
            .find(|member| member.id == replace.old && member.instance == replace.member.instance);
        let Some(member) = old else {
            return GroupOutcome::Classic(ClassicOutcome::Outdated);
        };
        let assignment = std::mem::take(&mut member.assignment);
        *member = replace.member.clone();
        member.assignment = assignment;
        if group.leader == replace.old {
            group.leader = replace.member.id.clone();
        }
        self.put_classic(&replace.group, group)
    }

    fn disband(&mut self, disband: &DisbandGroup) -> GroupOutcome {
        let current = |group: &&ClassicGroup| group.generation == disband.generation;
        let Some(group) = self.classic(&disband.group).filter(current) else {
            return GroupOutcome::Classic(ClassicOutcome::Outdated);
        };
        self.bytes -= group.bytes();
        if let Some(group) = self.groups.get_mut(&disband.group) {
            group.classic = None;
        }
        self.drop_if_empty(&disband.group);
        GroupOutcome::Classic(ClassicOutcome::Changed)
    }

    /// Puts a classic group in force, if the table has room for it.
    fn put_classic(&mut self, name: &GroupName, group: ClassicGroup) -> GroupOutcome {
        let name_bytes = if self.groups.contains_key(name) { 0 } else { name.as_str().len() };
        let freed = self.classic(name).map_or(0, ClassicGroup::bytes);
        let bytes = self.bytes - freed + group.bytes() + name_bytes;
        if bytes > GROUP_TABLE_BYTES_MAX && bytes > self.bytes {
            return GroupOutcome::TableFull { limit_bytes: GROUP_TABLE_BYTES_MAX };
        }
        self.bytes = bytes;
        self.classic_last = self.classic_last.max(group.generation);
        self.groups.entry(name.clone()).or_default().classic = Some(group);
        self.note_members(name);
        GroupOutcome::Classic(ClassicOutcome::Changed)
    }

    /// Members commit while they are on their way to a meeting, but not between the meeting and the
    /// leader's word: by then others may be told to begin where this one has not committed.
    pub fn may_commit_as_classic(
        &self,
        name: &GroupName,
        committer: &ClassicCommitter,
    ) -> Result<(), GroupOutcome> {
        let group = self.classic(name).ok_or_else(|| self.unknown_member(name))?;
        let instance = committer.instance.as_ref();
        match instance.map(|instance| group.with_instance(instance)) {
            Some(None) => return Err(GroupOutcome::UnknownMember),
            Some(Some(member)) if member.id != committer.member => {
                return Err(GroupOutcome::InstanceFenced);
            }
            Some(Some(_)) | None => {}
        }
        if group.member(&committer.member).is_none() {
            return Err(GroupOutcome::UnknownMember);
        }
        if group.generation != committer.generation {
            return Err(GroupOutcome::Classic(ClassicOutcome::IllegalGeneration));
        }
        match group.assigned {
            true => Ok(()),
            false => Err(GroupOutcome::Classic(ClassicOutcome::Rebalancing)),
        }
    }
}
