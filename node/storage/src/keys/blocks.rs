//! The keys of blocks. Their data has keys like those of entries, so that it stays in the segments
//! and is collected like them.

use std::ops::Range;

use bytes::Bytes;
use node_core::ids::GroupId;
use node_core::limits::{GROUP_IDS_MAX, OFFSET_MAX};

use super::{KeyKind, KeyRange, log_entries, log_entry, numbered, of_number};
use crate::{Space, WriteBatch};

const DATA_GROUPS: u32 = 1 << 31;
const _: () = assert!(GROUP_IDS_MAX <= DATA_GROUPS);

/// One of a replica's two tables of blocks. It reads one, and receives a snapshot into the other.
/// A block is stored under its last offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockTable {
    pub group: GroupId,
    pub is_second: bool,
}

impl BlockTable {
    #[must_use]
    pub fn other(self) -> Self {
        Self { is_second: !self.is_second, ..self }
    }

    /// The table and last offset of the block whose data has this key of [`Space::Log`].
    pub fn of_data(key: &[u8]) -> Option<(Self, u64)> {
        let (group, number) = super::parse_log_entry(key)?;
        let group = GroupId(group.0.checked_sub(DATA_GROUPS)?);
        Some((Self { group, is_second: number >= OFFSET_MAX }, number % OFFSET_MAX))
    }

    /// Key of a block's data, in [`Space::Log`].
    pub fn data(self, offset_last: u64) -> Bytes {
        log_entry(data_group(self.group), self.number(offset_last))
    }

    /// Key of [`KeyKind::BlockIndex`].
    pub fn index(self, offset_last: u64) -> Bytes {
        of_number(KeyKind::BlockIndex, self.group, self.number(offset_last))
    }

    /// The indexes of the block that covers `offset`, and of all later ones.
    pub fn indexes_from(self, offset: u64) -> KeyRange {
        numbered(KeyKind::BlockIndex, self.group, self.number(offset)..self.number(OFFSET_MAX))
    }

    /// Deletes the blocks whose last offset is one of `offsets`.
    pub fn delete(self, offsets: Range<u64>, batch: &mut WriteBatch) {
        let (start, end) = (self.number(offsets.start), self.number(offsets.end));
        batch.delete_range(Space::Log, log_entries(data_group(self.group), start, end));
        batch.delete_range(Space::State, numbered(KeyKind::BlockIndex, self.group, start..end));
    }

    fn number(self, offset: u64) -> u64 {
        u64::from(self.is_second) * OFFSET_MAX + offset.min(OFFSET_MAX)
    }
}

pub(super) fn data_group(group: GroupId) -> GroupId {
    GroupId(group.0 | DATA_GROUPS)
}
