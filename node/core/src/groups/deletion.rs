//! Deletes a group's offsets for single partitions that no member consumes.
//!
//! The proposer checks the subscriptions, because those of classic groups are opaque to apply. The
//! command therefore records the group's generations, and has no effect if they have changed since.

use super::classic::ClassicGeneration;
use super::{GroupOutcome, GroupTable, offset_bytes};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{Generation, GroupName, TopicName};
use crate::limits::COMMIT_OFFSETS_MAX;

/// The smallest encoded partition, with a one-letter topic name.
const PARTITION_BYTES_MIN: usize = 4 + 1 + 4;

/// Deletes offsets of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOffsets {
    pub group: GroupName,
    /// The group's membership when the proposer checked the subscriptions.
    pub seen: MembersSeen,
    /// At most [`COMMIT_OFFSETS_MAX`]. Partitions without an offset are skipped.
    pub partitions: Vec<(TopicName, u32)>,
}

/// A version of a group's membership, used to detect concurrent changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MembersSeen {
    /// The consumer group's generation; 0 if there is none.
    pub generation: Generation,
    /// The classic group's generation; 0 if there is none.
    pub classic: ClassicGeneration,
}

impl DeleteOffsets {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.group.write(writer);
        self.seen.generation.write(writer);
        writer.u32(self.seen.classic.0);
        writer.list(&self.partitions, COMMIT_OFFSETS_MAX, |writer, (topic, partition)| {
            topic.write(writer);
            writer.u32(*partition);
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<DeleteOffsets, DecodeError> {
        Ok(DeleteOffsets {
            group: GroupName::read(reader)?,
            seen: MembersSeen {
                generation: Generation::read(reader)?,
                classic: ClassicGeneration(reader.u32()?),
            },
            partitions: reader.list(COMMIT_OFFSETS_MAX, PARTITION_BYTES_MIN, |reader| {
                Ok((TopicName::read(reader)?, reader.u32()?))
            })?,
        })
    }
}

impl GroupTable {
    /// The current version of a group's membership.
    #[must_use]
    pub fn members_seen(&self, group: &GroupName) -> MembersSeen {
        MembersSeen {
            generation: self
                .consumer_group(group)
                .map(|consumer_group| consumer_group.generation())
                .unwrap_or_default(),
            classic: self.classic(group).map(|classic| classic.generation).unwrap_or_default(),
        }
    }
}

pub(super) fn delete_offsets(table: &mut GroupTable, delete: &DeleteOffsets) -> GroupOutcome {
    if !table.groups.contains_key(&delete.group) {
        return GroupOutcome::UnknownGroup;
    }
    if table.members_seen(&delete.group) != delete.seen {
        return GroupOutcome::MembersChanged;
    }
    let found = table.groups.get_mut(&delete.group).expect("found above");
    let mut offsets = 0;
    let mut freed = 0;
    for key in &delete.partitions {
        if let Some(offset) = found.offsets.remove(key) {
            offsets += 1;
            freed += offset_bytes(key, &offset);
        }
    }
    table.bytes -= freed;
    table.pending.delete(|group, key| *group == delete.group && delete.partitions.contains(key));
    table.drop_if_empty(&delete.group);
    GroupOutcome::OffsetsDeleted { offsets }
}
