//! Links from each record to earlier records with the same key, stored in its entry's index record.
//!
//! Retention therefore deletes the links together with their records. A read by key starts at the
//! newest record, which the key's head names. It follows skip points while the wanted version is
//! far away, then single records.

use super::keys::{PreviousOffsets, offset_or_none};
use crate::codec::{DecodeError, Reader, Writer};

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
