//! Commands of classic groups, and their bytes; see `docs/formats/commands.md`.
//!
//! Each names the generation that it was made for, so one that is late or comes twice changes
//! nothing. Only the coordinator's leader makes them, one at a time for each group.

use bytes::Bytes;

use super::{ClassicGeneration, ClassicMember, bytes_of, is_join_round, read_blob};
use crate::codec::{DecodeError, Reader, Writer};
use crate::groups::CommitOffsets;
use crate::ids::{GroupName, InstanceId, MemberId};
use crate::limits::{CLASSIC_GROUP_BYTES_MAX, GROUP_MEMBER_NAME_BYTES_MAX, GROUP_MEMBERS_MAX};
use crate::time::EntryTime;

/// The first of their kinds among the commands of a coordinator.
const KIND_MEET: u8 = 9;
const KIND_ASSIGN: u8 = 10;
const KIND_REPLACE: u8 = 11;
const KIND_DISBAND: u8 = 12;
const KIND_COMMIT: u8 = 13;

/// A command about a classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicCommand {
    /// Members have met: the next generation begins.
    Meet(CompleteJoin),
    /// The leader has said who gets what.
    Assign(AssignMembers),
    /// A member's process was started anew and takes its place.
    Replace(ReplaceMember),
    /// The last member is gone.
    Disband(DisbandGroup),
    /// Offsets are committed by a member.
    Commit(CommitAsClassic),
}

/// The members of a group's next generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteJoin {
    /// The group.
    pub group: GroupName,
    /// The generation that ends; 0 where the group has no members.
    pub before: ClassicGeneration,
    /// What kind of members they are.
    pub protocol_type: String,
    /// The protocol that they have in common.
    pub protocol: String,
    /// Who is to say who gets what.
    pub leader: MemberId,
    /// All of them, in the order of joining.
    pub members: Vec<ClassicMember>,
}

/// Who gets what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignMembers {
    /// The group.
    pub group: GroupName,
    /// The generation that it is for.
    pub generation: ClassicGeneration,
    /// Members that are not named get nothing.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// A new process for a member with an instance id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplaceMember {
    /// The group.
    pub group: GroupName,
    /// The generation, which goes on.
    pub generation: ClassicGeneration,
    /// The id of the process before.
    pub old: MemberId,
    /// The same instance; it gets what the old one had.
    pub member: ClassicMember,
}

/// The end of a group's last generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisbandGroup {
    /// The group.
    pub group: GroupName,
    /// The generation that ends.
    pub generation: ClassicGeneration,
}

/// Offsets that a member of a classic group commits. They may go back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitAsClassic {
    /// The offsets, without a committer.
    pub commit: CommitOffsets,
    /// Who.
    pub committer: ClassicCommitter,
}

/// A member of a classic group, as it commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicCommitter {
    /// Who.
    pub member: MemberId,
    /// Its instance id, where it says one.
    pub instance: Option<InstanceId>,
    /// The generation that it knows of.
    pub generation: ClassicGeneration,
}

impl ClassicCommand {
    /// The group that it is about.
    #[must_use]
    pub fn group(&self) -> &GroupName {
        match self {
            ClassicCommand::Meet(meet) => &meet.group,
            ClassicCommand::Assign(assign) => &assign.group,
            ClassicCommand::Replace(replace) => &replace.group,
            ClassicCommand::Disband(disband) => &disband.group,
            ClassicCommand::Commit(commit) => &commit.commit.group,
        }
    }

    /// It keeps the limits, and its members could have met. Whoever proposes it asks this.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self {
            ClassicCommand::Meet(meet) => {
                let fits = bytes_of(&meet.members) <= CLASSIC_GROUP_BYTES_MAX
                    && meet.members.len() <= GROUP_MEMBERS_MAX
                    && meet.protocol_type.len() <= GROUP_MEMBER_NAME_BYTES_MAX;
                let valid = meet.members.iter().all(ClassicMember::is_valid);
                fits && valid && is_join_round(&meet.members, &meet.leader)
            }
            ClassicCommand::Assign(assign) => {
                let bytes = |(id, share): &(MemberId, Bytes)| 8 + id.as_str().len() + share.len();
                let bytes: usize = assign.assignments.iter().map(bytes).sum();
                bytes <= CLASSIC_GROUP_BYTES_MAX && assign.assignments.len() <= GROUP_MEMBERS_MAX
            }
            ClassicCommand::Replace(replace) => {
                let has_instance = replace.member.instance.is_some();
                let fits = replace.member.bytes() <= CLASSIC_GROUP_BYTES_MAX;
                has_instance && fits && replace.member.is_valid()
            }
            ClassicCommand::Disband(_) => true,
            ClassicCommand::Commit(CommitAsClassic { commit, .. }) => {
                commit.committer.is_none() && commit.check().is_ok()
            }
        }
    }

    pub(in crate::groups) fn time(&self) -> EntryTime {
        match self {
            ClassicCommand::Commit(commit) => commit.commit.time,
            ClassicCommand::Meet(_)
            | ClassicCommand::Assign(_)
            | ClassicCommand::Replace(_)
            | ClassicCommand::Disband(_) => EntryTime::default(),
        }
    }

    /// Appends kind and content.
    pub(in crate::groups) fn write(&self, writer: &mut Writer) {
        match self {
            ClassicCommand::Meet(meet) => {
                writer.u8(KIND_MEET);
                meet.write(writer);
            }
            ClassicCommand::Assign(assign) => {
                writer.u8(KIND_ASSIGN);
                assign.group.write(writer);
                writer.u32(assign.generation.0);
                writer.list(&assign.assignments, GROUP_MEMBERS_MAX, |writer, (member, share)| {
                    member.write(writer);
                    writer.bytes(share);
                });
            }
            ClassicCommand::Replace(replace) => {
                writer.u8(KIND_REPLACE);
                replace.group.write(writer);
                writer.u32(replace.generation.0);
                replace.old.write(writer);
                replace.member.write(writer);
            }
            ClassicCommand::Disband(disband) => {
                writer.u8(KIND_DISBAND);
                disband.group.write(writer);
                writer.u32(disband.generation.0);
            }
            ClassicCommand::Commit(CommitAsClassic { commit, committer }) => {
                writer.u8(KIND_COMMIT);
                committer.member.write(writer);
                writer.option(committer.instance.as_ref(), |writer, it| it.write(writer));
                writer.u32(committer.generation.0);
                commit.write_body(None, writer);
            }
        }
    }

    /// Reads the content of a kind; `None`: it is not one of these.
    pub(in crate::groups) fn read(
        kind: u8,
        reader: &mut Reader,
    ) -> Result<Option<ClassicCommand>, DecodeError> {
        Ok(Some(match kind {
            KIND_MEET => ClassicCommand::Meet(CompleteJoin::read(reader)?),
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
            KIND_DISBAND => ClassicCommand::Disband(DisbandGroup {
                group: GroupName::read(reader)?,
                generation: ClassicGeneration(reader.u32()?),
            }),
            KIND_COMMIT => {
                let committer = ClassicCommitter {
                    member: MemberId::read(reader)?,
                    instance: reader.option(InstanceId::read)?,
                    generation: ClassicGeneration(reader.u32()?),
                };
                let commit = CommitOffsets::read(reader, false)?;
                ClassicCommand::Commit(CommitAsClassic { commit, committer })
            }
            _ => return Ok(None),
        }))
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
        let meet = CompleteJoin {
            group: GroupName::read(reader)?,
            before: ClassicGeneration(reader.u32()?),
            protocol_type: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            protocol: reader.text(GROUP_MEMBER_NAME_BYTES_MAX)?,
            leader: MemberId::read(reader)?,
            members: reader.list(GROUP_MEMBERS_MAX, 4 + 1, ClassicMember::read)?,
        };
        match is_join_round(&meet.members, &meet.leader) {
            true => Ok(meet),
            false => Err(reader.invalid("a meeting without its leader, or a member twice")),
        }
    }
}
