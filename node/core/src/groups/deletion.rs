//! Deleting offsets of single partitions of a group, while nobody consumes them.
//!
//! Who consumes what is asked before the command is proposed, since only Kafka's clients understand
//! what they tell each other. So the command says which members it is about, and where these have
//! changed since, nothing happens.

use super::classic::ClassicGeneration;
use super::{GroupOutcome, GroupTable, account};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{Generation, GroupName, TopicName};
use crate::limits::COMMIT_OFFSETS_MAX;

/// A topic with a name of one letter, and a partition.
const PLACE_BYTES_MIN: usize = 4 + 1 + 4;

/// Deletes offsets of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteOffsets {
    /// Whose.
    pub group: GroupName,
    /// Who its members were when somebody looked whether they consume these partitions.
    pub seen: MembersSeen,
    /// Which, at most [`COMMIT_OFFSETS_MAX`]; those that have none are passed over.
    pub partitions: Vec<(TopicName, u32)>,
}

/// Tells whether the members of a group are still the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MembersSeen {
    /// Of members by our own protocol; 0 without them.
    pub generation: Generation,
    /// Of those of a classic group; 0 without them.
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
            partitions: reader.list(COMMIT_OFFSETS_MAX, PLACE_BYTES_MIN, |reader| {
                Ok((TopicName::read(reader)?, reader.u32()?))
            })?,
        })
    }
}

impl GroupTable {
    /// Who the members of a group are.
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

    pub(super) fn delete_offsets(&mut self, delete: &DeleteOffsets) -> GroupOutcome {
        if !self.groups.contains_key(&delete.group) {
            return GroupOutcome::UnknownGroup;
        }
        if self.members_seen(&delete.group) != delete.seen {
            return GroupOutcome::MembersChanged;
        }
        let found = self.groups.get_mut(&delete.group).expect("found above");
        let (mut offsets, mut freed) = (0, 0);
        for place in &delete.partitions {
            if let Some(offset) = found.offsets.remove(place) {
                offsets += 1;
                freed += account(place, &offset);
            }
        }
        self.bytes -= freed;
        self.drop_if_empty(&delete.group);
        GroupOutcome::OffsetsDeleted { offsets }
    }
}
