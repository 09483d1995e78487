//! Remembers at which offsets entries begin, with one bit for each offset.
//!
//! An index record's key is its first offset. Knowing that turns the seek for the record of some
//! offset into a point lookup, which costs a quarter. The answers are only hints: the caller checks
//! the record, so nothing is ever invalidated.

use std::collections::BTreeMap;
use std::ops::Range;

use node_core::ids::GroupId;
use parking_lot::Mutex;

const PAGE_OFFSETS: u64 = 256;
const WORD_BITS: u64 = 128;
/// The memory of a page in the map.
const PAGE_BYTES: u64 = 96;

/// A direct-mapped cache of pages, for all partitions of a node.
pub(super) struct EntryStarts {
    slot_count: u64,
    slots: Mutex<BTreeMap<u64, Page>>,
}

#[derive(Clone, Copy)]
struct Page {
    group: GroupId,
    first: u64,
    words: [u128; 2],
}

/// Where the entry of an offset begins.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Start {
    At(u64),
    BeforePage,
    /// [`EntryStarts::insert`] takes the starts among these offsets.
    Unknown(Range<u64>),
}

impl EntryStarts {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { slot_count: (bytes_max / PAGE_BYTES).max(1), slots: Mutex::default() }
    }

    pub(super) fn get(&self, group: GroupId, offset: u64) -> Start {
        let first = offset - offset % PAGE_OFFSETS;
        let page = self.slots.lock().get(&self.slot(group, offset)).copied();
        let Some(page) = page.filter(|page| (page.group, page.first) == (group, first)) else {
            return Start::Unknown(first..first + PAGE_OFFSETS);
        };
        let is_start = |offset: &u64| page.words[word_of(*offset)] & bit_of(*offset) != 0;
        (first..=offset).rfind(is_start).map_or(Start::BeforePage, Start::At)
    }

    /// Sets all starts of the page that has `offset`.
    pub(super) fn insert(&self, group: GroupId, offset: u64, starts: &[u64]) {
        let mut page = Page { group, first: offset - offset % PAGE_OFFSETS, words: [0; 2] };
        for start in starts {
            page.words[word_of(*start)] |= bit_of(*start);
        }
        self.slots.lock().insert(self.slot(group, offset), page);
    }

    /// Forgets a page that was inserted before its last entries were stored.
    pub(super) fn remove(&self, group: GroupId, offset: u64) {
        self.slots.lock().remove(&self.slot(group, offset));
    }

    /// A partition's pages have consecutive slots, so they don't evict each other.
    fn slot(&self, group: GroupId, offset: u64) -> u64 {
        // Fibonacci hashing spreads the first slots of the partitions.
        let first = u64::from(group.0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        (first + offset / PAGE_OFFSETS) % self.slot_count
    }
}

fn word_of(offset: u64) -> usize {
    usize::from(offset % PAGE_OFFSETS >= WORD_BITS)
}

fn bit_of(offset: u64) -> u128 {
    1 << (offset % WORD_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1_000);

    #[test]
    fn an_offset_belongs_to_the_last_start_up_to_it() {
        let starts = EntryStarts::new(1 << 20);
        assert_eq!(starts.get(GROUP, 300), Start::Unknown(256..512));
        starts.insert(GROUP, 300, &[260, 383, 384, 500]);
        assert_eq!(starts.get(GROUP, 259), Start::BeforePage);
        for (offset, start) in [(260, 260), (382, 260), (383, 383), (499, 384), (511, 500)] {
            assert_eq!(starts.get(GROUP, offset), Start::At(start));
        }
        starts.remove(GROUP, 511);
        assert_eq!(starts.get(GROUP, 260), Start::Unknown(256..512));
    }

    #[test]
    fn a_page_answers_only_for_its_own_partition_and_offsets() {
        let starts = EntryStarts::new(0);
        starts.insert(GROUP, 0, &[0]);
        assert_eq!(starts.get(GroupId(1_001), 0), Start::Unknown(0..256));
        assert_eq!(starts.get(GROUP, 256), Start::Unknown(256..512));
        starts.insert(GROUP, 256, &[256]);
        assert_eq!(starts.get(GROUP, 0), Start::Unknown(0..256), "it has a single slot");
    }
}
