//! The newest offset of each key among the records that a pass compacts.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use memmap2::MmapMut;
use node_core::zoo::{self, Bug};
use quipu_batch::BatchError;

use node_runtime::env::random_bytes;
use node_runtime::limits;

/// The start of a salted SHA-256. No client can craft a collision, which would delete a value.
type Digest = [u8; DIGEST_BYTES];
const DIGEST_BYTES: usize = 12;

/// A digest, and the end of its key's newest record from the map's first offset; 0 if it is free.
type Slot = [u8; 16];

pub(super) struct KeyMap {
    salt: [u8; 16],
    /// The offsets that were added.
    pub(super) offsets: Range<u64>,
    /// The offset of the last record that was added; 0 if none was.
    pub(super) record_last: u64,
    /// Slots with linear probing, of which a fifth stay free. The allocator would keep a table's
    /// memory on each thread that has made one.
    table: MmapMut,
    keys_left: usize,
    /// The end of each part that was added, and whether a record in it stays.
    parts: Vec<(u64, bool)>,
    pub(super) is_full: bool,
}

impl KeyMap {
    /// Makes room for the keys of that many records.
    pub(super) fn new(start: u64, records: u64) -> io::Result<Self> {
        let keys = usize::try_from(records).unwrap_or(usize::MAX).min(limits::COMPACTED_KEYS_MAX);
        Ok(Self {
            salt: random_bytes(),
            offsets: start..start,
            record_last: 0,
            table: MmapMut::map_anon((keys + keys / 4 + 1) * size_of::<Slot>())?,
            keys_left: keys,
            parts: Vec::new(),
            is_full: false,
        })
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
                let relative = u32::try_from(view.offset + 1 - self.offsets.start).ok();
                match (relative.filter(|_| self.keys_left > 0), view.key) {
                    (Some(relative), Some(key)) => self.insert(key, relative),
                    (Some(_), None) => has_keyless = true,
                    (None, _) => {
                        (self.offsets.end, self.is_full) = (view.offset, true);
                        break 'batches;
                    }
                }
                self.record_last = view.offset;
            }
            self.offsets.end = end.min(records.header().last_offset() + 1);
        }
        self.parts.push((self.offsets.end, has_keyless));
        Ok(())
    }

    /// Finds the parts in which a record stays. Call it AFTER the last `add`.
    pub(super) fn finish(&mut self) {
        for relative in self.table.as_chunks().0.iter().filter_map(relative_offset) {
            let part = self.part_of(self.offsets.start + relative);
            self.parts[part].1 = true;
        }
    }

    /// The first offset from `offset` on that needs to be read again.
    pub(super) fn skip_superseded(&self, offset: u64) -> u64 {
        let superseded = self.parts[self.part_of(offset)..].iter().take_while(|(_, stays)| !stays);
        superseded.last().filter(|_| offset >= self.offsets.start).map_or(offset, |(end, _)| *end)
    }

    pub(super) fn supersedes(&self, key: &[u8], offset: u64) -> bool {
        let newest = || self.find(&self.digest(key)).1;
        offset < self.offsets.end
            && newest().is_some_and(|relative| offset < self.offsets.start + relative)
    }

    fn insert(&mut self, key: &[u8], relative_end: u32) {
        let digest = self.digest(key);
        let (index, found) = self.find(&digest);
        self.keys_left -= usize::from(found.is_none());
        let slot: &mut Slot = &mut self.table.as_chunks_mut().0[index];
        slot[..DIGEST_BYTES].copy_from_slice(&digest);
        slot[DIGEST_BYTES..].copy_from_slice(&relative_end.to_le_bytes());
    }

    /// The index of the digest's slot with its relative offset, or else that of a free slot.
    fn find(&self, digest: &Digest) -> (usize, Option<u64>) {
        let slots: &[Slot] = self.table.as_chunks().0;
        let hash = usize::from_le_bytes(*digest.first_chunk().expect("a digest is longer"));
        let first = hash % slots.len();
        (first..slots.len())
            .chain(0..first)
            .map(|index| (index, relative_offset(&slots[index])))
            .find(|(index, found)| found.is_none() || slots[*index].starts_with(digest))
            .expect("a slot is free")
    }

    fn part_of(&self, offset: u64) -> usize {
        self.parts.partition_point(|(end, _)| *end <= offset)
    }

    fn digest(&self, key: &[u8]) -> Digest {
        *quipu_proof::sha256(&[&self.salt, key]).first_chunk().expect("a hash has 32 bytes")
    }
}

fn relative_offset(&[.., a, b, c, d]: &Slot) -> Option<u64> {
    u64::from(u32::from_le_bytes([a, b, c, d])).checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_has_the_newest_offset_of_each_key_and_no_other_key() {
        node_runtime::env::seed_this_thread(1);
        for keys in 0..100_u32 {
            let mut map = KeyMap::new(7, keys.into()).unwrap();
            map.offsets.end += 2 * u64::from(keys);
            (0..2 * keys).for_each(|at| map.insert(&(at % keys).to_le_bytes(), at + 1));
            assert_eq!(map.keys_left, 0);
            for at in 0..2 * keys {
                assert_eq!(
                    map.supersedes(&(at % keys).to_le_bytes(), 7 + u64::from(at)),
                    at < keys
                );
            }
            assert!(!map.supersedes(b"other", 0));
        }
    }
}
