//! The way from a record of a key to those before it, kept in the index record of its entry.
//!
//! So retention takes it together with the records it leads from. Whoever reads by key begins at
//! the newest record, which the key's head names, and goes back: from milestone to milestone while
//! the version wanted is far, then from record to record.

use super::keys::{Before, offset_or_none};
use crate::codec::{DecodeError, Reader, Writer};

/// The ways back from the records of one entry; empty where the topic does not index its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackPointer {
    /// For each record, one more than the offset of the record of its key before it; 0 for the
    /// first of its key and for one without key.
    previous: Vec<u64>,
    /// Place among the records of each milestone, and one more than the offset of the milestone
    /// before it, or 0.
    skip_points: Vec<(u32, u64)>,
}

impl BackPointer {
    /// Bytes that it takes.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.previous.len() * 8 + 4 + self.skip_points.len() * 12
    }

    /// Whether no record has one, not even an end of it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.previous.is_empty()
    }

    /// One more record. `None`: it has no key.
    pub(super) fn push(&mut self, before: Option<Before>) {
        if let Some(skip_point) = before.and_then(|before| before.skip_point) {
            let place = u32::try_from(self.previous.len());
            let place = place.expect("an entry has fewer records than bytes");
            self.skip_points.push((place, offset_or_none(skip_point)));
        }
        self.previous.push(offset_or_none(before.and_then(|before| before.record)));
    }

    /// Offset of the record before the one at `place` of the entry that has the same key.
    pub(super) fn record_before(&self, place: usize) -> Option<u64> {
        self.previous.get(place)?.checked_sub(1)
    }

    /// Offset of the milestone before the one at `place` of the entry.
    pub(super) fn skip_point_before(&self, place: usize) -> Option<u64> {
        let place = u32::try_from(place).ok()?;
        let found = self.skip_points.binary_search_by_key(&place, |(place, _)| *place).ok()?;
        self.skip_points.get(found)?.1.checked_sub(1)
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        for previous in &self.previous {
            writer.u64(*previous);
        }
        writer.count(self.skip_points.len());
        for (place, skip_point) in &self.skip_points {
            writer.u32(*place);
            writer.u64(*skip_point);
        }
    }

    /// Reads those of `record_count` records, the first of which is at `base_offset`. Each leads
    /// to a lower offset, so whoever follows them comes to an end.
    pub(super) fn read(
        reader: &mut Reader,
        base_offset: u64,
        record_count: usize,
    ) -> Result<BackPointer, DecodeError> {
        if record_count.saturating_mul(8) > reader.remaining() {
            return Err(reader.invalid("fewer ways back than records"));
        }
        let mut way =
            BackPointer { previous: Vec::with_capacity(record_count), ..BackPointer::default() };
        for offset in (base_offset..).take(record_count) {
            let previous = reader.u64()?;
            if previous > offset {
                return Err(reader.invalid("a way back leads on"));
            }
            way.previous.push(previous);
        }
        way.skip_points =
            reader.list(record_count, 12, |reader| Ok((reader.u32()?, reader.u64()?)))?;
        let in_order = way.skip_points.is_sorted_by(|one, next| one.0 < next.0);
        let leads_back =
            |(place, skip_point): &(u32, u64)| *skip_point <= base_offset + u64::from(*place);
        if !in_order || !way.skip_points.iter().all(leads_back) {
            return Err(reader.invalid("milestones are not in order"));
        }
        Ok(way)
    }
}
