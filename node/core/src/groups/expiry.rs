//! Groups without members: which type they were, and when their offsets expire.
//!
//! A group expires as a whole, once it has had neither members nor commits for the retention time.
//! Not every command that removes a member carries a time, so a group counts as empty from the
//! first [`ExpireOffsets`] that finds it so. It can therefore expire late, but never early.

use super::{Group, GroupOutcome, GroupTable};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::GroupName;
use crate::time::EntryTime;

/// Records which groups have become empty, and deletes those that have expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpireOffsets {
    /// The leader's clock when it proposed the command.
    pub time: EntryTime,
    /// How long unused groups are kept; `None`: for ever.
    pub retention_ms: Option<u64>,
}

/// The protocol of a group's members, or of the last ones that it had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GroupType {
    /// The group has never had members, and only stores offsets.
    #[default]
    Simple,
    /// Kafka's classic protocol. Also a group that was empty before the table kept types.
    Classic,
    /// The coordinator assigns the partitions.
    Consumer,
}

impl ExpireOffsets {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.time.0);
        writer.option(self.retention_ms, Writer::u64);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ExpireOffsets, DecodeError> {
        Ok(ExpireOffsets {
            time: EntryTime(reader.u64()?),
            retention_ms: reader.option(Reader::u64)?,
        })
    }

    fn deletes(&self, group: &Group) -> bool {
        let Some(retention_ms) = self.retention_ms else { return false };
        let is_old = |time: EntryTime| self.time.ms().saturating_sub(time.ms()) > retention_ms;
        (group.last_type == GroupType::Simple || group.empty_since.is_some_and(is_old))
            && group.offsets.values().all(|offset| is_old(offset.committed_at))
    }
}

impl GroupType {
    pub(super) fn write(self, writer: &mut Writer) {
        writer.u8(match self {
            GroupType::Simple => 0,
            GroupType::Classic => 1,
            GroupType::Consumer => 2,
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<GroupType, DecodeError> {
        match reader.u8()? {
            0 => Ok(GroupType::Simple),
            1 => Ok(GroupType::Classic),
            2 => Ok(GroupType::Consumer),
            _ => Err(reader.invalid("an unknown type of group")),
        }
    }
}

impl GroupTable {
    /// Whether the table tracks each group's type and since when it is empty. Tracking starts with
    /// the first command of feature level 5, such as [`ExpireOffsets`].
    #[must_use]
    pub fn tracks_usage(&self) -> bool {
        self.tracks_usage
    }

    /// The type of a group; `None` where there is no such group.
    #[must_use]
    pub fn group_type(&self, group: &GroupName) -> Option<GroupType> {
        let group = self.groups.get(group)?;
        Some(if self.tracks_usage { group.last_type } else { group.type_by_members() })
    }

    /// Whether `expire` would change any group, so that it is worth a log entry.
    #[must_use]
    pub fn is_changed_by(&self, expire: &ExpireOffsets) -> bool {
        let changes = |group: &Group| group.has_become_empty() || expire.deletes(group);
        self.groups.values().any(|group| !self.tracks_usage || changes(group))
    }
}

pub(super) fn expire_offsets(table: &mut GroupTable, expire: &ExpireOffsets) -> GroupOutcome {
    let before = table.groups.len();
    table.groups.retain(|name, group| {
        if group.has_become_empty() {
            group.empty_since = Some(table.time_last);
        }
        let is_expired = expire.deletes(group);
        if is_expired {
            table.bytes -= name.as_str().len() + group.bytes();
        }
        !is_expired
    });
    GroupOutcome::OffsetsExpired { groups: before - table.groups.len() }
}

pub(super) fn begin_tracking_usage(table: &mut GroupTable) {
    if !table.tracks_usage {
        table.tracks_usage = true;
        for group in table.groups.values_mut() {
            group.last_type = group.type_by_members();
        }
    }
}

/// Must follow every change that can add members to a group.
pub(super) fn note_members(table: &mut GroupTable, name: &GroupName) {
    let Some(group) = table.groups.get_mut(name) else { return };
    if table.tracks_usage && group.member_count() > 0 {
        group.last_type = group.type_by_members();
        group.empty_since = None;
    }
}

impl Group {
    /// Invariant: a group with members has this type and no `empty_since`, so it can't expire.
    pub(super) fn type_by_members(&self) -> GroupType {
        if self.consumer_group.members.is_empty() {
            GroupType::Classic
        } else {
            GroupType::Consumer
        }
    }

    fn has_become_empty(&self) -> bool {
        let had_members = self.last_type != GroupType::Simple;
        had_members && self.empty_since.is_none() && self.member_count() == 0
    }
}
