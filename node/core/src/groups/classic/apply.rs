//! Applies commands to groups of Kafka's classic protocol (`JoinGroup` and `SyncGroup`), and
//! validates their offset commits.

use std::collections::BTreeMap;

use super::{
    AssignMembers, ClassicCommand, ClassicCommitter, ClassicGeneration, ClassicGroup,
    CommitAsClassic, CompleteJoin, MarkGroupEmpty, ReplaceMember,
};
use crate::groups::{GroupOutcome, GroupTable, commit, expiry, membership};
use crate::ids::GroupName;
use crate::limits::{CLASSIC_GENERATION_MAX, GROUP_TABLE_BYTES_MAX};
use crate::zoo::{self, Bug};

/// The outcomes that are specific to classic groups; the shared ones are in [`GroupOutcome`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClassicOutcome {
    /// The command took effect.
    Changed,
    /// The command is for another generation, or has already been applied.
    Outdated,
    /// The commit was rejected: the member's generation is not the group's.
    IllegalGeneration,
    /// The commit was rejected: the join round is complete, but the leader has not assigned yet.
    Rebalancing,
}

impl GroupTable {
    /// A classic group; `None` if the group is empty or its coordinator assigns the partitions.
    #[must_use]
    pub fn classic(&self, group: &GroupName) -> Option<&ClassicGroup> {
        self.groups.get(group)?.classic.as_ref()
    }

    /// All classic groups.
    pub fn classics(&self) -> impl Iterator<Item = (&GroupName, &ClassicGroup)> {
        self.groups.iter().filter_map(|(name, group)| Some((name, group.classic.as_ref()?)))
    }

    /// Validates a commit by a classic member. Commits are allowed while a rebalance is being
    /// prepared, but not between the join round and the assignment: other members may then already
    /// be starting from the committed offsets.
    pub fn may_commit_as_classic(
        &self,
        name: &GroupName,
        committer: &ClassicCommitter,
    ) -> Result<(), GroupOutcome> {
        let group = self.classic(name).ok_or_else(|| membership::unknown_member(self, name))?;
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
        if group.assigned {
            Ok(())
        } else {
            Err(GroupOutcome::Classic(ClassicOutcome::Rebalancing))
        }
    }
}

pub(in crate::groups) fn apply_classic(
    table: &mut GroupTable,
    command: &ClassicCommand,
) -> GroupOutcome {
    match command {
        ClassicCommand::CompleteJoin(change) => complete_join(table, change),
        ClassicCommand::Assign(change) => assign(table, change),
        ClassicCommand::Replace(change) => replace(table, change),
        ClassicCommand::MarkEmpty(change) => mark_empty(table, change),
        ClassicCommand::Commit(CommitAsClassic { commit, committer }) => {
            match table.may_commit_as_classic(&commit.group, committer) {
                Ok(()) => commit::store_offsets(table, commit, true),
                Err(refused) => refused,
            }
        }
    }
}

fn complete_join(table: &mut GroupTable, complete_join: &CompleteJoin) -> GroupOutcome {
    if let Some(consumer_group) = table.consumer_group(&complete_join.group) {
        return GroupOutcome::NotEmpty { members: consumer_group.members().len() };
    }
    let now = table.classic(&complete_join.group).map(|group| group.generation).unwrap_or_default();
    if now != complete_join.before {
        return GroupOutcome::Classic(ClassicOutcome::Outdated);
    }
    // An empty group does not store its generation. It continues from the highest generation of
    // any classic group, so that the generations of its former members are not reused.
    let last = if now == ClassicGeneration(0) && !zoo::is(Bug::GenerationForgotten) {
        table.classic_last
    } else {
        now
    };
    let generation = ClassicGeneration((last.0 + 1).min(CLASSIC_GENERATION_MAX));
    let group = ClassicGroup {
        generation,
        protocol_type: complete_join.protocol_type.clone(),
        protocol: complete_join.protocol.clone(),
        leader: complete_join.leader.clone(),
        assigned: false,
        members: complete_join.members.clone(),
    };
    put_classic(table, &complete_join.group, group)
}

fn assign(table: &mut GroupTable, assign: &AssignMembers) -> GroupOutcome {
    let current = |group: &&ClassicGroup| group.generation == assign.generation;
    let Some(group) = table.classic(&assign.group).filter(current).filter(|group| !group.assigned)
    else {
        return GroupOutcome::Classic(ClassicOutcome::Outdated);
    };
    let mut group = group.clone();
    group.assigned = true;
    let mut assignments: BTreeMap<_, _> = assign.assignments.iter().cloned().collect();
    for member in &mut group.members {
        member.assignment = assignments.remove(&member.id).unwrap_or_default();
    }
    put_classic(table, &assign.group, group)
}

fn replace(table: &mut GroupTable, replace: &ReplaceMember) -> GroupOutcome {
    let current = |group: &&ClassicGroup| {
        group.generation == replace.generation && group.member(&replace.member.id).is_none()
    };
    let Some(group) = table.classic(&replace.group).filter(current) else {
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
    put_classic(table, &replace.group, group)
}

fn mark_empty(table: &mut GroupTable, mark_empty: &MarkGroupEmpty) -> GroupOutcome {
    let current = |group: &&ClassicGroup| group.generation == mark_empty.generation;
    let Some(group) = table.classic(&mark_empty.group).filter(current) else {
        return GroupOutcome::Classic(ClassicOutcome::Outdated);
    };
    table.bytes -= group.bytes();
    if let Some(group) = table.groups.get_mut(&mark_empty.group) {
        group.classic = None;
    }
    table.drop_if_empty(&mark_empty.group);
    GroupOutcome::Classic(ClassicOutcome::Changed)
}

/// Stores a classic group, unless that would exceed the table's size limit.
fn put_classic(table: &mut GroupTable, name: &GroupName, group: ClassicGroup) -> GroupOutcome {
    let name_bytes = if table.groups.contains_key(name) { 0 } else { name.as_str().len() };
    let freed = table.classic(name).map_or(0, ClassicGroup::bytes);
    let bytes = table.bytes - freed + group.bytes() + name_bytes;
    if bytes > GROUP_TABLE_BYTES_MAX && bytes > table.bytes {
        return GroupOutcome::TableFull { limit_bytes: GROUP_TABLE_BYTES_MAX };
    }
    table.bytes = bytes;
    table.classic_last = table.classic_last.max(group.generation);
    table.groups.entry(name.clone()).or_default().classic = Some(group);
    expiry::note_members(table, name);
    GroupOutcome::Classic(ClassicOutcome::Changed)
}
