//! Deduplication by event id: the window of recent ids, in topics with `ids=unique`.
//!
//! As with keys, the leader stores a hash of each record's id next to the batch, so apply never
//! decodes records. A record with a known id gets no offset. It stays in the entry, but the index
//! record lists it, and readers get the batch without it.
//!
//! Invariant: every record has an id, so the rows are contiguous up to the end of the log. The
//! first remembered offset therefore determines which rows belong to a state or a checkpoint.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{KeyHash, SeenId};
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::{IDS_MAX, KEYED_RECORDS_MAX, OFFSET_MAX};
use crate::time::EntryTime;

const ROW_VERSION: u8 = 1;
const ROW_HEADER_BYTES: usize = 1 + 8 + 8 + 4;

/// Bytes of all rows of one partition, each with its length.
pub(super) const ID_ROWS_BYTES_MAX: usize =
    IDS_MAX * (4 + ROW_HEADER_BYTES) + (IDS_MAX + KEYED_RECORDS_MAX) * KeyHash::BYTES;

/// The event ids of a batch, stored next to it in the entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BatchIds {
    /// The topic's `ids.window.ms`.
    pub window_ms: u64,
    /// The hash of each record's id, in order.
    pub records: Vec<KeyHash>,
}

/// The offsets of a batch's records after deduplication by event id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Repeats {
    /// Each record's offset. For a duplicate, the offset of the original.
    pub offsets: Vec<u64>,
    /// The indexes of the duplicates within the batch, ascending from 0.
    pub indexes: Vec<u32>,
}

/// The new ids of one batch, which are stored and evicted together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdRow {
    /// The offset of the record with the first id.
    pub base_offset: u64,
    time: EntryTime,
    ids: Vec<KeyHash>,
}

/// The recent event ids of a partition that keeps them in memory; see `on_disk` for the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct IdWindow {
    /// The first offset whose id is remembered.
    pub(super) start: u64,
    rows: VecDeque<IdRow>,
    /// An index derived from `rows`.
    offsets: BTreeMap<KeyHash, u64>,
}

impl BatchIds {
    pub(super) fn encoded_bytes(&self) -> usize {
        8 + 4 + self.records.len() * KeyHash::BYTES
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.window_ms);
        write_ids(&self.records, writer);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<BatchIds, DecodeError> {
        Ok(BatchIds { window_ms: reader.u64()?, records: read_ids(reader)? })
    }
}

impl Repeats {
    /// Computes the offsets that a batch's records would get from `next` on.
    pub(super) fn find(
        ids: &BatchIds,
        mut next: u64,
        offset_of: impl Fn(KeyHash) -> Option<u64>,
    ) -> Repeats {
        let mut repeats = Repeats::default();
        let mut own = BTreeMap::new();
        for (index, id) in (0..).zip(&ids.records) {
            let offset = offset_of(*id).unwrap_or_else(|| *own.entry(id).or_insert(next));
            repeats.offsets.push(offset);
            if offset == next {
                next += 1;
            } else {
                repeats.indexes.push(index);
            }
        }
        repeats
    }

    /// Whether every record of the batch is a duplicate.
    #[must_use]
    pub fn are_all(&self) -> bool {
        !self.indexes.is_empty() && self.indexes.len() == self.offsets.len()
    }

    /// The first record's offset, if all offsets are consecutive.
    #[must_use]
    pub fn base_offset(&self) -> Option<u64> {
        let is_dense = self.offsets.is_sorted_by(|one, next| one + 1 == *next);
        self.offsets.first().copied().filter(|_| is_dense)
    }

    /// Filters `items`, which has one item per record, down to those of the new records.
    pub(super) fn new_of<'a, T>(&'a self, items: &'a [T]) -> impl Iterator<Item = &'a T> {
        let is_new = |(index, _): &(u32, _)| self.indexes.binary_search(index).is_err();
        (0..).zip(items).filter(is_new).map(|(_, item)| item)
    }
}

impl IdRow {
    pub(super) fn of_new(
        ids: &BatchIds,
        repeats: &Repeats,
        base_offset: u64,
        time: EntryTime,
    ) -> IdRow {
        IdRow { base_offset, time, ids: repeats.new_of(&ids.records).copied().collect() }
    }

    /// Each id, with its offset and time.
    pub fn seen(&self) -> impl Iterator<Item = (KeyHash, SeenId)> {
        let seen = (self.base_offset..).map(|offset| SeenId { offset, time: self.time });
        self.ids.iter().copied().zip(seen)
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(ROW_HEADER_BYTES + self.ids.len() * KeyHash::BYTES);
        writer.u8(ROW_VERSION);
        writer.u64(self.base_offset);
        writer.u64(self.time.0);
        write_ids(&self.ids, &mut writer);
        writer.finish()
    }

    /// Reads what [`IdRow::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<IdRow, DecodeError> {
        let mut reader = Reader::new("row of event ids", bytes);
        reader.version(ROW_VERSION)?;
        let base_offset = reader.u64()?;
        if base_offset > OFFSET_MAX {
            return Err(reader.invalid("an offset is out of range"));
        }
        let time = EntryTime(reader.u64()?);
        let row = IdRow { base_offset, time, ids: read_ids(&mut reader)? };
        reader.finish().map(|()| row)
    }

    /// The offset after that of the last id.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.base_offset + u64::try_from(self.ids.len()).expect("a usize fits 64 bits")
    }
}

impl IdWindow {
    pub(super) fn starting_at(start: u64) -> IdWindow {
        IdWindow { start, ..IdWindow::default() }
    }

    /// The offset after the last remembered one.
    pub(super) fn end(&self) -> u64 {
        self.rows.back().map_or(self.start, IdRow::end)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = &IdRow> {
        self.rows.iter()
    }

    /// Evicts the rows that are older than the window or exceed [`IDS_MAX`].
    pub(super) fn forget(&mut self, now: EntryTime, window_ms: u64) {
        while let Some(row) = self.rows.front()
            && (now.ms().saturating_sub(row.time.ms()) > window_ms
                || self.offsets.len().saturating_sub(row.ids.len()) >= IDS_MAX)
        {
            self.start = row.end();
            for id in &row.ids {
                self.offsets.remove(id);
            }
            self.rows.pop_front();
        }
    }

    pub(super) fn offset_of(&self, id: KeyHash) -> Option<u64> {
        self.offsets.get(&id).copied()
    }

    /// Remembers the new ids of a batch, which must have at least one.
    pub(super) fn record(&mut self, row: IdRow, window_ms: u64) {
        let time = row.time;
        assert!(self.restore(row), "a row of new ids follows the last");
        self.forget(time, window_ms);
    }

    /// Restores a stored row. Returns `false` if it does not continue the window.
    pub(super) fn restore(&mut self, row: IdRow) -> bool {
        let is_next = row.base_offset == self.end() && !row.ids.is_empty();
        if is_next {
            self.offsets.extend(row.ids.iter().copied().zip(row.base_offset..));
            self.rows.push_back(row);
        }
        is_next
    }
}

fn write_ids(ids: &[KeyHash], writer: &mut Writer) {
    writer.list(ids, KEYED_RECORDS_MAX, |writer, id| writer.raw(&id.to_bytes()));
}

fn read_ids(reader: &mut Reader) -> Result<Vec<KeyHash>, DecodeError> {
    reader.list(KEYED_RECORDS_MAX, KeyHash::BYTES, KeyHash::read)
}
