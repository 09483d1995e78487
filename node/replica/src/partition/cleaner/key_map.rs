//! The newest offset of each key among the records that a pass compacts.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use node_core::zoo::{self, Bug};
use quipu_batch::BatchError;

use node_runtime::env::random_bytes;
use node_runtime::limits;

/// The start of a salted SHA-256. No client can craft a collision, which would delete a value.
type Digest = [u8; 12];

pub(super) struct KeyMap {
    salt: [u8; 16],
    /// The offsets that were added.
    pub(super) offsets: Range<u64>,
    /// Relative to the first of those. The map's order is never used.
    newest: HashMap<Digest, u32>,
    /// The end of each part that was added, and whether a record in it stays.
    parts: Vec<(u64, bool)>,
    pub(super) is_full: bool,
}

impl KeyMap {
    pub(super) fn new(start: u64) -> Self {
        let (newest, parts) = Default::default();
        Self { salt: random_bytes(), offsets: start..start, newest, parts, is_full: false }
    }

    /// Adds the next batches, up to `end` or until the map is full.
    pub(super) fn add(&mut self, batches: Bytes, end: u64) -> Result<(), BatchError> {
        let mut has_keyless = false;
        'batches: for batch in quipu_batch::split(batches) {
            let records = quipu_batch::records(batch?)?;
            for view in records.views() {
                let view = view?;
                let is_ignored = view.value.is_none() && zoo::is(Bug::TombstoneBeforeValue);
                if is_ignored || !(self.offsets.end..end).contains(&view.offset) {
                    continue;
                }
                let relative = u32::try_from(view.offset - self.offsets.start).ok();
                match (
                    relative.filter(|_| self.newest.len() < limits::COMPACTED_KEYS_MAX),
                    view.key,
                ) {
                    (Some(relative), Some(key)) => {
                        _ = self.newest.insert(self.digest(key), relative)
                    }
                    (Some(_), None) => has_keyless = true,
                    (None, _) => {
                        (self.offsets.end, self.is_full) = (view.offset, true);
                        break 'batches;
                    }
                }
            }
            self.offsets.end = end.min(records.header().last_offset() + 1);
        }
        self.parts.push((self.offsets.end, has_keyless));
        Ok(())
    }

    /// Finds the parts in which a record stays. Call it AFTER the last `add`.
    pub(super) fn finish(&mut self) {
        for relative in self.newest.values() {
            let part = self.part_of(self.offsets.start + u64::from(*relative));
            self.parts[part].1 = true;
        }
    }

    /// The first offset from `offset` on that needs to be read again.
    pub(super) fn skip_superseded(&self, offset: u64) -> u64 {
        let superseded = self.parts[self.part_of(offset)..].iter().take_while(|(_, stays)| !stays);
        superseded.last().filter(|_| offset >= self.offsets.start).map_or(offset, |(end, _)| *end)
    }

    pub(super) fn supersedes(&self, key: &[u8], offset: u64) -> bool {
        let newest = || self.newest.get(&self.digest(key));
        offset < self.offsets.end
            && newest().is_some_and(|relative| offset < self.offsets.start + u64::from(*relative))
    }

    fn part_of(&self, offset: u64) -> usize {
        self.parts.partition_point(|(end, _)| *end <= offset)
    }

    fn digest(&self, key: &[u8]) -> Digest {
        *quipu_proof::sha256(&[&self.salt, key]).first_chunk().expect("a hash has 32 bytes")
    }
}
