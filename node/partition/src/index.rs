//! The offset index: maps an offset to its Raft entry. Recent index records are in memory, the rest
//! in the store.
//!
//! Applying an entry queues its index record for the store without waiting, so records stay in
//! memory at least until they are stored. Async callers check memory first, and read the store
//! through [`WorkClass::read`].

use std::collections::VecDeque;
use std::sync::Arc;

use node_core::ids::GroupId;
use node_core::partition::IndexRecord;
use node_core::time_ranges::TimeRanges;
use parking_lot::{Mutex, MutexGuard};

use crate::entry_starts::{EntryStarts, Start};
use node_runtime::env::WorkClass;
use node_runtime::limits;
use node_storage::{Engine, KeyRange, ScanLimit, Space, StorageError, keys, row};

/// Why an index lookup failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    #[error("the index of {group} is damaged at {at}")]
    Damaged { group: GroupId, at: u64 },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The offset index of one partition replica.
pub struct OffsetIndex {
    group: GroupId,
    engine: Arc<dyn Engine>,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    /// Ascending and without gaps.
    records: VecDeque<Arc<IndexRecord>>,
    /// The store has all records below this offset.
    stored_end: u64,
}

impl OffsetIndex {
    pub fn new(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        Self { group, engine, recent: Mutex::default() }
    }

    /// Adds the record of an applied entry. Call it BEFORE its offsets are published.
    pub fn push(&self, record: IndexRecord) {
        let mut recent = self.lock();
        let follows =
            recent.records.back().is_none_or(|last| last.next_offset() == record.base_offset);
        if !follows {
            recent.records.clear();
        }
        recent.records.push_back(Arc::new(record));
    }

    /// Notes that the store has every record below `end`, and evicts old ones from memory.
    pub fn stored(&self, end: u64) {
        let mut recent = self.lock();
        recent.stored_end = recent.stored_end.max(end);
        while recent.records.len() > limits::INDEX_RECORDS_RECENT_MAX {
            let stored_end = recent.stored_end;
            match recent.records.front() {
                Some(first) if first.next_offset() <= stored_end => {
                    recent.records.pop_front();
                }
                _ => break,
            }
        }
    }

    /// Evicts the stored records of the entries before `index`, except for the newest few.
    pub(super) fn evict_before(&self, index: u64) {
        let Recent { records, stored_end } = &mut *self.lock();
        let old = records
            .partition_point(|it| it.position.index < index && it.next_offset() <= *stored_end);
        // The results of appends in flight need theirs.
        let old = old.min(records.len().saturating_sub(limits::ENTRIES_IN_FLIGHT_MAX));
        if old > 0 {
            records.drain(..old);
            records.shrink_to_fit();
        }
    }

    /// Forgets all that is in memory, after a checkpoint was installed.
    pub fn clear(&self) {
        self.lock().records.clear();
    }

    /// The record that contains `offset` and the following ones, until their payloads reach
    /// `payload_bytes_max`. Empty if no record contains it.
    pub(crate) async fn run_from(
        self: &Arc<Self>,
        reader: WorkClass,
        offset: u64,
        payload_bytes_max: usize,
    ) -> Result<Vec<Arc<IndexRecord>>, IndexError> {
        if let Some(run) = self.recent_run(offset, payload_bytes_max) {
            return Ok(run);
        }
        let index = self.clone();
        reader.read(move || index.read_run_from(offset, payload_bytes_max)).await
    }

    /// The record that holds `offset`.
    pub async fn at(self: &Arc<Self>, offset: u64) -> Result<Option<Arc<IndexRecord>>, IndexError> {
        Ok(self.run_from(WorkClass::Client, offset, 1).await?.into_iter().next())
    }

    /// The record that holds `offset`, if it is among those in memory.
    pub(crate) fn recent_at(&self, offset: u64) -> Option<Arc<IndexRecord>> {
        self.recent_run(offset, 1)?.into_iter().next()
    }

    /// Whether all records from `offset` on are in memory.
    pub fn is_recent(&self, offset: u64) -> bool {
        self.lock().records.front().is_some_and(|first| first.base_offset <= offset)
    }

    /// Like [`run_from`](Self::run_from), but blocks on the disk.
    fn read_run_from(
        &self,
        offset: u64,
        payload_bytes_max: usize,
    ) -> Result<Vec<Arc<IndexRecord>>, IndexError> {
        if let Some(run) = self.recent_run(offset, payload_bytes_max) {
            return Ok(run);
        }
        let Some(first) = self.stored_at(offset)? else { return Ok(Vec::new()) };
        let mut bytes = payload_bytes(&first);
        let mut run = vec![Arc::new(first)];
        while bytes < payload_bytes_max {
            let next = run.last().map_or(0, |record| record.next_offset());
            if let Some(recent) = self.recent_run(next, payload_bytes_max - bytes) {
                run.extend(recent);
                break;
            }
            // Scan twice the number of records that the average size so far suggests.
            let needed = (payload_bytes_max - bytes) / (bytes / run.len()).max(1) + 1;
            let items = needed.saturating_mul(2).min(limits::INDEX_RECORDS_SCANNED_MAX);
            let limit = ScanLimit::items(items);
            let range = keys::indexes_from(self.group, next);
            let rows = self.engine.scan(Space::State, &range, limit)?;
            if rows.is_empty() {
                break;
            }
            for (key, value) in rows {
                let record = self.decode(&key, value)?;
                if run.last().is_some_and(|last| last.next_offset() != record.base_offset) {
                    // The log start has passed the run since its first record was read.
                    return Ok(run);
                }
                bytes += payload_bytes(&record);
                run.push(Arc::new(record));
                if bytes >= payload_bytes_max {
                    break;
                }
            }
        }
        Ok(run)
    }

    /// Like [`at`](Self::at), but blocks on the disk.
    pub fn read_at(&self, offset: u64) -> Result<Option<Arc<IndexRecord>>, IndexError> {
        Ok(self.read_run_from(offset, 1)?.into_iter().next())
    }

    /// Like [`read_at`](Self::read_at), but faster if offsets nearby were read before.
    pub(super) fn read_scattered(
        &self,
        offset: u64,
        starts: &EntryStarts,
    ) -> Result<Option<Arc<IndexRecord>>, IndexError> {
        if self.is_recent(offset) {
            return self.read_at(offset);
        }
        match starts.get(self.group, offset) {
            Start::At(start) => {
                let key = keys::index(self.group, start);
                let row = self.engine.get(Space::State, &key)?;
                let record = row.map(|row| self.decode(&key, row)).transpose()?;
                if let Some(record) = record.filter(|record| offset < record.next_offset()) {
                    return Ok(Some(Arc::new(record)));
                }
                starts.remove(self.group, offset);
            }
            Start::BeforePage => {}
            Start::Unknown(page) => {
                let key = |offset| keys::index(self.group, offset);
                let range = KeyRange { start: key(page.start), end: key(page.end) };
                let rows = self.engine.scan(Space::State, &range, ScanLimit::items(usize::MAX))?;
                let found = rows.iter().filter_map(|(key, _)| keys::parse_state(key)?.number);
                starts.insert(self.group, offset, &Vec::from_iter(found));
                if let Some((key, row)) = rows.into_iter().rfind(|(it, _)| *it <= key(offset)) {
                    let record = self.decode(&key, row)?;
                    return Ok((offset < record.next_offset()).then(|| Arc::new(record)));
                }
            }
        }
        self.read_at(offset)
    }

    /// The time ranges that searches by time have stored, if readable. May block on the disk.
    pub(super) fn read_time_ranges(&self) -> Option<TimeRanges> {
        TimeRanges::decode(row::get(&*self.engine, &keys::time_ranges(self.group)).ok()??).ok()
    }

    fn recent_run(&self, offset: u64, payload_bytes_max: usize) -> Option<Vec<Arc<IndexRecord>>> {
        let recent = self.lock();
        if offset < recent.records.front()?.base_offset {
            return None;
        }
        // Most lookups are for the newest record, and each step of a search misses the cache.
        let newest = recent.records.back()?;
        if offset >= newest.base_offset {
            return Some(Vec::from_iter((offset < newest.next_offset()).then(|| newest.clone())));
        }
        let start = recent.records.partition_point(|record| record.next_offset() <= offset);
        let mut run = Vec::new();
        let mut bytes = 0;
        for record in recent.records.iter().skip(start) {
            bytes += payload_bytes(record);
            run.push(record.clone());
            if bytes >= payload_bytes_max {
                break;
            }
        }
        Some(run)
    }

    fn stored_at(&self, offset: u64) -> Result<Option<IndexRecord>, IndexError> {
        let range: KeyRange = keys::indexes_through(self.group, offset);
        let Some((key, value)) = self.engine.last_before(Space::State, &range)? else {
            return Ok(None);
        };
        let record = self.decode(&key, value)?;
        Ok((record.next_offset() > offset).then_some(record))
    }

    fn decode(&self, key: &[u8], value: bytes::Bytes) -> Result<IndexRecord, IndexError> {
        let at = keys::parse_state(key).and_then(|key| key.number).unwrap_or(0);
        let damaged = || IndexError::Damaged { group: self.group, at };
        let body = row::open(key, value).map_err(|_| damaged())?;
        IndexRecord::decode(body).map_err(|_| damaged())
    }

    fn lock(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }
}

fn payload_bytes(record: &IndexRecord) -> usize {
    usize::try_from(record.payload_bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use node_core::partition::{BackPointer, ChainHash, IndexedBatch};
    use node_core::position::RaftPosition;
    use node_core::time::EntryTime;
    use node_storage::memory::MemoryEngine;
    use node_storage::{Durability, WriteBatch};

    use super::*;

    fn record(base_offset: u64, records: u32) -> IndexRecord {
        IndexRecord {
            base_offset,
            position: RaftPosition { term: 1, index: base_offset },
            time: EntryTime(0),
            timestamp_max: 0,
            chain_hash: ChainHash([0; 16]),
            payload_bytes: 1,
            batches: vec![IndexedBatch { position_in_entry: 0, records, start: 0, bytes: 1 }],
            back_pointer: BackPointer::default(),
            left_out: Vec::new(),
            order: None,
        }
    }

    #[test]
    fn a_scattered_read_finds_what_a_seek_finds_while_records_come_and_go() {
        let (group, engine) = (GroupId(1_000), Arc::new(MemoryEngine::new()));
        let (index, starts) = (OffsetIndex::new(group, engine.clone()), EntryStarts::new(1 << 20));
        let mut bases = vec![0];
        for count in [1, 3, 200, 52, 1, 700, 2, 90].repeat(2) {
            let (base, mut rows) = (bases[bases.len() - 1], WriteBatch::new());
            row::put(&mut rows, keys::index(group, base), &record(base, count).encode());
            bases.push(base + u64::from(count));
            if let [.., oldest, _, _, _, _, _, _] = bases[..] {
                rows.delete(Space::State, keys::index(group, oldest));
            }
            engine.write(rows, Durability::Synced).unwrap();
            for offset in 0..base + u64::from(count) + 2 {
                let found = index.read_scattered(offset, &starts);
                assert_eq!(found, index.read_at(offset), "{offset}");
            }
        }
        let starts = EntryStarts::new(1 << 20);
        index.read_scattered(2_000, &starts).unwrap();
        assert_eq!(starts.get(group, 2_040), Start::At(2_008));
    }
}
