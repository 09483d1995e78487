//! The commands of classic groups, and their encoding; see `docs/formats/commands.md`.
//!
//! Each command names its generation, so a late or duplicate one changes nothing. Only the
//! coordinator's leader proposes them, one at a time per group.

use bytes::Bytes;

use super::{ClassicGeneration, ClassicMember, bytes_of, is_valid_member_list, read_blob};
use crate::codec::{DecodeError, Reader, Writer};
use crate::groups::CommitOffsets;
use crate::ids::{GroupName, InstanceId, MemberId};
use crate::limits::{CLASSIC_GROUP_BYTES_MAX, GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX};
use crate::time::EntryTime;

/// These kinds share one number space with the coordinator's other commands.
const KIND_COMPLETE_JOIN: u8 = 9;
const KIND_ASSIGN: u8 = 10;
const KIND_REPLACE: u8 = 11;
const KIND_MARK_EMPTY: u8 = 12;
const KIND_COMMIT: u8 = 13;

/// A command about a classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicCommand {
    /// Completes a join round and starts the next generation.
    CompleteJoin(CompleteJoin),
    /// Stores the group leader's assignment.
    Assign(AssignMembers),
    /// Replaces a static member after its process restarted.
    Replace(ReplaceMember),
    /// Empties the group after its last member has gone.
    MarkEmpty(MarkGroupEmpty),
    /// Commits a member's offsets.
    Commit(CommitAsClassic),
}

/// The members of a group's next generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteJoin {
    pub group: GroupName,
    /// The generation that ends; 0 if the group is empty.
    pub before: ClassicGeneration,
    /// The protocol type, such as "consumer" or "connect".
    pub protocol_type: String,
    /// The assignment protocol that all members support.
    pub protocol: String,
    /// The member that computes the assignment.
    pub leader: MemberId,
    /// In the order of joining.
    pub members: Vec<ClassicMember>,
}

/// The group leader's assignment for one generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignMembers {
    pub group: GroupName,
    pub generation: ClassicGeneration,
    /// Members that are not listed get an empty assignment.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// Replaces a static member (one with an instance id) by its new process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplaceMember {
    pub group: GroupName,
    /// The current generation, which does not change.
    pub generation: ClassicGeneration,
    /// The member id of the previous process.
    pub old: MemberId,
    /// Has the same instance id, and inherits the old assignment.
    pub member: ClassicMember,
}

/// The end of a group's last generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkGroupEmpty {
    pub group: GroupName,
    /// The generation that ends.
    pub generation: ClassicGeneration,
}

/// An offset commit by a member of a classic group. Offsets may move backwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitAsClassic {
    /// The offsets, without a committer.
    pub commit: CommitOffsets,
    pub committer: ClassicCommitter,
}

/// The identity that a classic member sends with a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicCommitter {
    pub member: MemberId,
    pub instance: Option<InstanceId>,
    pub generation: ClassicGeneration,
}

impl ClassicCommand {
    #[must_use]
    pub fn group(&self) -> &GroupName {
        match self {
            ClassicCommand::CompleteJoin(complete_join) => &complete_join.group,
            ClassicCommand::Assign(assign) => &assign.group,
            ClassicCommand::Replace(replace) => &replace.group,
            ClassicCommand::MarkEmpty(mark_empty) => &mark_empty.group,
            ClassicCommand::Commit(commit) => &commit.commit.group,
        }
    }

    /// Whether the command is within the limits and its member list is consistent. The proposer
    /// must check this.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self {
            ClassicCommand::CompleteJoin(complete_join) => {
                let fits = bytes_of(&complete_join.members) <= CLASSIC_GROUP_BYTES_MAX
                    && complete_join.members.len() <= GROUP_MEMBERS_MAX
                    && complete_join.protocol_type.len() <= GROUP_MEMBER_NAME_BYTES_MAX;
                let valid = complete_join.members.iter().all(ClassicMember::is_valid);
                fits && valid && is_valid_member_list(&complete_join.members, &complete_join.leader)
            }
            ClassicCommand::Assign(assign) => {
                let bytes =
                    |(id, assignment): &(MemberId, Bytes)| 8 + id.as_str().len() + assignment.len();
                let bytes: usize = assign.assignments.iter().map(bytes).sum();
                bytes <= CLASSIC_GROUP_BYTES_MAX && assign.assignments.len() <= GROUP_MEMBERS_MAX
            }
            ClassicCommand::Replace(replace) => {
                let has_instance = replace.member.instance.is_some();
                let fits = replace.member.bytes() <= CLASSIC_GROUP_BYTES_MAX;
                has_instance && fits && replace.member.is_valid()
            }
            ClassicCommand::MarkEmpty(_) => true,
            ClassicCommand::Commit(CommitAsClassic { commit, .. }) => {
                commit.committer.is_none() && commit.check().is_ok()
            }
        }
    }

    pub(in crate::groups) fn time(&self) -> EntryTime {
        match self {
            ClassicCommand::Commit(commit) => commit.commit.time,
            ClassicCommand::CompleteJoin(_)
            | ClassicCommand::Assign(_)
            | ClassicCommand::Replace(_)
            | ClassicCommand::MarkEmpty(_) => EntryTime::default(),
        }
    }

    /// Appends kind and content.
    pub(in crate::groups) fn write(&self, writer: &mut Writer) {
        match self {
            ClassicCommand::CompleteJoin(complete_join) => {
                writer.u8(KIND_COMPLETE_JOIN);
                complete_join.write(writer);
            }
            ClassicCommand::Assign(assign) => {
                writer.u8(KIND_ASSIGN);
                assign.group.write(writer);
                writer.u32(assign.generation.0);
                writer.list(
                    &assign.assignments,
                    GROUP_MEMBERS_MAX,
                    |writer, (member, assignment)| {
                        member.write(writer);
                        writer.bytes(assignment);
                    },
                );
            }
            ClassicCommand::Replace(replace) => {
                writer.u8(KIND_REPLACE);
                replace.group.write(writer);
                writer.u32(replace.generation.0);
                replace.old.write(writer);
                replace.member.write(writer);
            }
            ClassicCommand::MarkEmpty(mark_empty) => {
                writer.u8(KIND_MARK_EMPTY);
                mark_empty.group.write(writer);
                writer.u32(mark_empty.generation.0);
            }
            ClassicCommand::Commit(CommitAsClassic { commit, committer }) => {
                writer.u8(KIND_COMMIT);
                committer.write(writer);
                commit.write_body(None, writer);
            }
        }
    }

    /// Reads the body of a command; `None` if `kind` is not a classic command.
    pub(in crate::groups) fn read(
        kind: u8,
        reader: &mut Reader,
    ) -> Result<Option<ClassicCommand>, DecodeError> {
        Ok(Some(match kind {
            KIND_COMPLETE_JOIN => ClassicCommand::CompleteJoin(CompleteJoin::read(reader)?),
            KIND_ASSIGN => ClassicCommand::Assign(AssignMembers {
                group: GroupName::read(reader)?,
                generation: ClassicGeneration(reader.u32()?),
                assignments: reader.list(GROUP_MEMBERS_MAX, 4 + 1 + 4, |reader| {
                    Ok((MemberId::read(reader)?, read_blob(reader)?))
                })?,
            }),
            KIND_REPLACE => ClassicCommand::Replace(ReplaceMember {
                group: GroupName::read(reader)?,
                generation: ClassicGeneration(reader.u32()?),
                old: MemberId::read(reader)?,
                member: ClassicMember::read(reader)?,
            }),
            KIND_MARK_EMPTY => ClassicCommand::MarkEmpty(MarkGroupEmpty {
                group: GroupName::read(reader)?,
                generation: ClassicGeneration(reader.u32()?),
            }),
            KIND_COMMIT => {
                let committer = ClassicCommitter::read(reader)?;
                let commit = CommitOffsets::read(reader, false)?;
                ClassicCommand::Commit(CommitAsClassic { commit, committer })
            }
            _ => return Ok(None),
        }))
    }
}

impl ClassicCommitter {
    pub(in crate::groups) fn write(&self, writer: &mut Writer) {
        self.member.write(writer);
        writer.option(self.instance.as_ref(), |writer, instance| instance.write(writer));
        writer.u32(self.generation.0);
    }

    pub(in crate::groups) fn read(reader: &mut Reader) -> Result<ClassicCommitter, DecodeError> {
        Ok(ClassicCommitter {
            member: MemberId::read(reader)?,
            instance: reader.option(InstanceId::read)?,
            generation: ClassicGeneration(reader.u32()?),
        })
    }
}

impl CompleteJoin {
    fn write(&self, writer: &mut Writer) {
        self.group.write(writer);
        writer.u32(self.before.0);
        writer.text(&self.protocol_type);
        writer.text(&self.protocol);
        self.leader.write(writer);
        writer.list(&self.members, GROUP_MEMBERS_MAX, |writer, member| member.write(writer));
    }

    fn read(reader: &mut Reader) -> Result<CompleteJoin, DecodeError> {
        let complete_join = CompleteJoin {
            group: GroupName::read(reader)?,
            before: ClassicGeneration(reader.u32()?),
            protocol_type: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            protocol: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            leader: MemberId::read(reader)?,
            members: reader.list(GROUP_MEMBERS_MAX, 4 + 1, ClassicMember::read)?,
        };
        if is_valid_member_list(&complete_join.members, &complete_join.leader) {
            Ok(complete_join)
        } else {
            Err(reader.invalid("a meeting without its leader, or a member twice"))
        }
    }
}
