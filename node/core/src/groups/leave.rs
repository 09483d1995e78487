//! The commands with which members leave a group, and their encoding.

use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{Generation, GroupName, MemberId};
use crate::limits::GROUP_MEMBERS_MAX;
use crate::time::EntryTime;

/// A member leaves its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveGroup {
    pub group: GroupName,
    pub member: MemberId,
    /// The member will return: a static member keeps its partitions until its session ends. Ignored
    /// for a member without an instance id.
    pub stays: bool,
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
}

/// Members of one group whose sessions have ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireMembers {
    pub group: GroupName,
    /// Each member with the generation it joined in, so that one that has since rejoined stays. At
    /// most [`GROUP_MEMBERS_MAX`].
    pub members: Vec<(MemberId, Generation)>,
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
}

impl LeaveGroup {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.time.0);
        self.group.write(writer);
        self.member.write(writer);
        writer.bool(self.stays);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<LeaveGroup, DecodeError> {
        Ok(LeaveGroup {
            time: EntryTime(reader.u64()?),
            group: GroupName::read(reader)?,
            member: MemberId::read(reader)?,
            stays: reader.bool()?,
        })
    }
}

impl ExpireMembers {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.time.0);
        self.group.write(writer);
        writer.list(&self.members, GROUP_MEMBERS_MAX, |writer, (member, joined)| {
            member.write(writer);
            joined.write(writer);
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ExpireMembers, DecodeError> {
        Ok(ExpireMembers {
            time: EntryTime(reader.u64()?),
            group: GroupName::read(reader)?,
            members: reader.list(GROUP_MEMBERS_MAX, 4 + 1 + 8, |reader| {
                Ok((MemberId::read(reader)?, Generation::read(reader)?))
            })?,
        })
    }
}
