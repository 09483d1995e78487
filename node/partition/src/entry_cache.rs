//! Caches the small entries that reads by key or tag have needed, and those of a leader's
//! conditional appends, for all partitions of a node.
//!
//! Without it, each record of a key costs two lookups in the store, and the read and checksums of a
//! whole entry. Nothing is ever invalidated: an applied entry does not change, a group's id is not
//! used again, and readers check the log start themselves.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::GroupId;
use node_core::partition::{IndexRecord, IndexedBatch};
use node_raft::LogCommandBytes;
use node_runtime::limits;
use parking_lot::Mutex;

use crate::entry_starts::EntryStarts;

/// The memory of an entry besides its payload: a fixed part, and its index for each record.
const ENTRY_OVERHEAD_BYTES: u64 = 512;
const RECORD_OVERHEAD_BYTES: u64 = 32;
/// The number of refused entries that a full cache remembers, a prime.
const REFUSED_SLOTS: u64 = 4_093;

pub struct EntryCache {
    bytes_max: u64,
    entries: Mutex<Entries>,
    /// For the entries that are not cached. It takes up to an eighth of `bytes_max` more.
    pub(super) starts: EntryStarts,
}

/// An applied entry with its index record.
pub(super) struct IndexedEntry {
    pub(super) record: Arc<IndexRecord>,
    pub(super) command: LogCommandBytes,
    /// Kept here, because the index record would add up its batches each time.
    pub(super) offsets: Range<u64>,
}

#[derive(Default)]
struct Entries {
    by_last_offset: BTreeMap<(GroupId, u64), Arc<IndexedEntry>>,
    /// Each entry's key and size. The first one in is the first one evicted.
    queue: VecDeque<((GroupId, u64), u64)>,
    bytes: u64,
    /// The last entry of each slot that was not admitted; `None` until the cache is full.
    refused: Option<BTreeMap<u64, (GroupId, u64)>>,
}

impl IndexedEntry {
    pub(super) fn new(record: Arc<IndexRecord>, command: LogCommandBytes) -> Self {
        Self { offsets: record.base_offset..record.next_offset(), record, command }
    }

    /// The batch that contains `offset`, and its base offset.
    pub(super) fn batch_at(&self, offset: u64) -> Option<(u64, IndexedBatch)> {
        let batches = &self.record.batches;
        // Each batch of commands has one record.
        if u64::try_from(batches.len()) == Ok(self.offsets.end - self.offsets.start) {
            let index = usize::try_from(offset.checked_sub(self.offsets.start)?).ok()?;
            return Some((offset, *batches.get(index)?));
        }
        let mut batches = self.record.batches_with_offsets();
        batches.find(|(base, batch)| (*base..base + u64::from(batch.records)).contains(&offset))
    }
}

impl EntryCache {
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, entries: Mutex::default(), starts: EntryStarts::new(bytes_max / 8) }
    }

    /// The entry that contains `offset`.
    pub(super) fn get(&self, group: GroupId, offset: u64) -> Option<Arc<IndexedEntry>> {
        let entries = self.entries.lock();
        let (_, entry) = entries.by_last_offset.range((group, offset)..(group, u64::MAX)).next()?;
        (entry.offsets.start <= offset).then(|| entry.clone())
    }

    /// Whether an entry that was read from the disk is worth a copy. A full cache takes it only at
    /// its second read, so that reads all over a large topic don't evict the entries in use.
    pub(super) fn admits(&self, group: GroupId, base_offset: u64) -> bool {
        let slot = (u64::from(group.0) + base_offset) % REFUSED_SLOTS;
        let (entry, mut entries) = ((group, base_offset), self.entries.lock());
        entries.refused.as_mut().is_none_or(|refused| refused.insert(slot, entry) == Some(entry))
    }

    /// Adds a copy of an entry, unless it is large.
    pub(super) fn insert(
        &self,
        group: GroupId,
        record: &Arc<IndexRecord>,
        command: &LogCommandBytes,
    ) {
        let end = record.next_offset();
        let index_bytes = (end - record.base_offset) * RECORD_OVERHEAD_BYTES;
        let bytes = u64::from(record.payload_bytes) + index_bytes + ENTRY_OVERHEAD_BYTES;
        if bytes > self.bytes_max.min(limits::CACHED_ENTRY_BYTES_MAX) {
            return;
        }
        // A slice would keep the whole buffer of a message or a file read alive.
        let command = LogCommandBytes { bytes: Bytes::copy_from_slice(&command.bytes), ..*command };
        let entry = Arc::new(IndexedEntry::new(record.clone(), command));
        let key = (group, end - 1);
        let mut entries = self.entries.lock();
        if entries.by_last_offset.insert(key, entry).is_none() {
            entries.queue.push_back((key, bytes));
            entries.bytes += bytes;
        }
        while entries.bytes > self.bytes_max
            && let Some((oldest, bytes)) = entries.queue.pop_front()
        {
            entries.by_last_offset.remove(&oldest);
            entries.bytes -= bytes;
            entries.refused.get_or_insert_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_admits_an_entry_at_its_second_read() {
        let (cache, group) = (EntryCache::new(1 << 20), GroupId(1_000));
        assert!(cache.admits(group, 7));
        cache.entries.lock().refused = Some(BTreeMap::new());
        let reads = [7, 8, 7, 7 + REFUSED_SLOTS, 7].map(|offset| cache.admits(group, offset));
        assert_eq!(reads, [false, false, true, false, false]);
    }
}
