//! Links from each record to earlier records with the same key, stored in its entry's index record.
//!
//! Retention therefore deletes the links together with their records. A read by key starts at the
//! newest record, which the key's head names. It follows skip points while the wanted version is
//! far away, then single records.

use std::ops::Range;

use bytes::Bytes;

use super::keys::{PreviousOffsets, offset_or_none};
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::{OFFSET_MAX, POINTER_ROW_RECORDS};

const ROW_VERSION: u8 = 1;

/// The back pointers of one entry's records; empty if the topic does not index its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackPointer {
    /// For each record, the offset of its key's previous record plus one; 0 if it is the first of
    /// its key or has no key.
    previous: Vec<u64>,
    /// For each skip point: its index among the entry's records, and the offset of the previous
    /// skip point plus one, or 0.
    skip_points: Vec<(u32, u64)>,
}

/// The back pointers of consecutive records whose keys were indexed after they were appended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PointerRow {
    pub(super) base_offset: u64,
    pub(super) pointers: BackPointer,
}

impl BackPointer {
    pub(super) fn encoded_bytes(&self) -> usize {
        self.previous.len() * 8 + 4 + self.skip_points.len() * 12
    }

    /// Whether no record has a back pointer, not even a null one.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.previous.is_empty()
    }

    /// Adds the next record's links; `None` if it has no key.
    pub(super) fn push(&mut self, before: Option<PreviousOffsets>) {
        if let Some(skip_point) = before.and_then(|before| before.skip_point) {
            let index = u32::try_from(self.previous.len());
            let index = index.expect("an entry has fewer records than bytes");
            self.skip_points.push((index, offset_or_none(skip_point)));
        }
        self.previous.push(offset_or_none(before.and_then(|before| before.record)));
    }

    /// The offset of the previous record with the same key as the entry's record at `index`.
    pub(super) fn record_before(&self, index: usize) -> Option<u64> {
        self.previous.get(index)?.checked_sub(1)
    }

    /// The offset of the skip point before the entry's record at `index`.
    pub(super) fn skip_point_before(&self, index: usize) -> Option<u64> {
        let index = u32::try_from(index).ok()?;
        let found = self.skip_points.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        self.skip_points.get(found)?.1.checked_sub(1)
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        for previous in &self.previous {
            writer.u64(*previous);
        }
        writer.count(self.skip_points.len());
        for (index, skip_point) in &self.skip_points {
            writer.u32(*index);
            writer.u64(*skip_point);
        }
    }

    /// Reads the pointers of `record_count` records that start at `base_offset`. Checks that each
    /// points to a lower offset, so that following them terminates.
    pub(super) fn read(
        reader: &mut Reader,
        base_offset: u64,
        record_count: usize,
    ) -> Result<BackPointer, DecodeError> {
        if record_count.saturating_mul(8) > reader.remaining() {
            return Err(reader.invalid("fewer ways back than records"));
        }
        let mut pointers =
            BackPointer { previous: Vec::with_capacity(record_count), ..BackPointer::default() };
        for offset in (base_offset..).take(record_count) {
            let previous = reader.u64()?;
            if previous > offset {
                return Err(reader.invalid("a way back leads on"));
            }
            pointers.previous.push(previous);
        }
        pointers.skip_points =
            reader.list(record_count, 12, |reader| Ok((reader.u32()?, reader.u64()?)))?;
        let in_order = pointers.skip_points.is_sorted_by(|one, next| one.0 < next.0);
        let leads_back =
            |(index, skip_point): &(u32, u64)| *skip_point <= base_offset + u64::from(*index);
        if !in_order || !pointers.skip_points.iter().all(leads_back) {
            return Err(reader.invalid("milestones are not in order"));
        }
        Ok(pointers)
    }
}

impl PointerRow {
    #[must_use]
    pub fn offsets(&self) -> Range<u64> {
        let count = u64::try_from(self.pointers.previous.len()).expect("a usize fits 64 bits");
        self.base_offset..self.base_offset + count
    }

    /// The offset of the record before the one at `offset` that has the same key.
    #[must_use]
    pub fn previous_of_key(&self, offset: u64) -> Option<u64> {
        self.pointers.record_before(self.index_of(offset)?)
    }

    /// The offset of the same key's skip point before the one at `offset`.
    #[must_use]
    pub fn previous_skip_point(&self, offset: u64) -> Option<u64> {
        self.pointers.skip_point_before(self.index_of(offset)?)
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(13 + self.pointers.encoded_bytes());
        writer.u8(ROW_VERSION);
        writer.u64(self.base_offset);
        writer.count(self.pointers.previous.len());
        self.pointers.write(&mut writer);
        writer.finish()
    }

    /// Reads what [`PointerRow::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<PointerRow, DecodeError> {
        let mut reader = Reader::new("row of back pointers", bytes);
        reader.version(ROW_VERSION)?;
        let base_offset = reader.u64()?;
        if base_offset > OFFSET_MAX {
            return Err(reader.invalid("an offset is out of range"));
        }
        let count = reader.count(POINTER_ROW_RECORDS, 8)?;
        let pointers = BackPointer::read(&mut reader, base_offset, count)?;
        reader.finish().map(|()| PointerRow { base_offset, pointers })
    }

    fn index_of(&self, offset: u64) -> Option<usize> {
        usize::try_from(offset.checked_sub(self.base_offset)?).ok()
    }
}
