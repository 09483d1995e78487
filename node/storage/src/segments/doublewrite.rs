//! A second copy of the end of the newest segment, like InnoDB's doublewrite buffer.
//!
//! An append rewrites the last block of the file, which has synced frames. A disk that loses power
//! may tear that block, and destroy them together with every proof of their sync. So each sync also
//! writes the end of the log to one of two slots at the start of the same file, and recovery
//! restores it from there. One `fdatasync` covers both writes.
//!
//! Invariant: syncs use the slots in turns, so the copy of the last completed sync is never being
//! written. That copy has all synced bytes of the one block that the next sync rewrites.

use std::ops::Range;

use bytes::{Buf as _, Bytes};

use super::recovery::read_around_damage;
use super::rows::LogPosition;
use super::{Files, Segment, u64_of, usize_of};
use crate::{StorageError, sealed};

/// The unit that a disk writes, and that a power cut can tear.
pub(super) const BLOCK_BYTES: u64 = 4 << 10;

/// Two blocks: a nearly full last block does not fit into one together with the header.
const SLOT_BYTES: u64 = 2 * BLOCK_BYTES;
const SLOTS: u64 = 2;

/// The position of the first frame in a segment with slots.
pub(super) const FRAMES_START: u64 = SLOTS * SLOT_BYTES;

const VERSION: u8 = 1;

/// Length, checksum, version and position.
const HEADER_BYTES: u64 = 4 + 4 + 1 + 8;

/// Writes the slots of the newest segment.
#[derive(Default)]
pub(super) struct Doublewrite {
    /// The last [`BLOCK_BYTES`] of the segment's frames, or all of them if there are fewer.
    tail: Vec<u8>,
    next_slot: u64,
}

/// The content of a slot: bytes that were written to the segment at `position`.
pub(super) struct TailCopy {
    position: u64,
    bytes: Bytes,
}

impl Doublewrite {
    /// Records that `parts` were appended to the segment.
    pub(super) fn append(&mut self, parts: &[&[u8]]) {
        let block = usize_of(BLOCK_BYTES);
        let mut missing = block;
        let first = parts.iter().rposition(|part| {
            missing = missing.saturating_sub(part.len());
            missing == 0
        });
        for part in &parts[first.unwrap_or(0)..] {
            self.tail.extend_from_slice(last_bytes(part, block));
        }
        self.tail.drain(..self.tail.len().saturating_sub(block));
    }

    /// Writes the bytes before `end` to the older slot. The caller syncs the file next.
    pub(super) fn write(
        &mut self,
        files: &dyn Files,
        end: LogPosition,
    ) -> Result<(), StorageError> {
        // Copy as much as fits into one block, and at least the whole last block.
        let in_last_block = end.position.saturating_sub(1) % BLOCK_BYTES + 1;
        let wanted = in_last_block.max(BLOCK_BYTES - HEADER_BYTES);
        let bytes = last_bytes(&self.tail, usize_of(wanted));
        let position = end.position - u64_of(bytes.len());
        let body = [&position.to_be_bytes(), bytes].concat();
        let value = sealed::seal(&key(end.store, end.segment), VERSION, &body);
        let length = u32::try_from(value.len()).expect("a copy has at most one block");
        let mut slot = [&length.to_be_bytes()[..], &value[..]].concat();
        slot.resize(slot.len().next_multiple_of(usize_of(BLOCK_BYTES)), 0);
        files.write_blocks(end.segment, self.next_slot * SLOT_BYTES, &slot)?;
        self.next_slot = (self.next_slot + 1) % SLOTS;
        Ok(())
    }
}

impl TailCopy {
    /// The intact copies in the slots of `segment`; none if it has no slots.
    pub(super) fn read_all(
        files: &dyn Files,
        store: u64,
        segment: Segment,
    ) -> Result<Vec<Self>, StorageError> {
        let size = files.size(segment)?;
        let mut copies = Vec::new();
        for start in (0..SLOTS).map(|slot| slot * SLOT_BYTES) {
            let slot = read_around_damage(files, segment, start..start + SLOT_BYTES)?;
            copies.extend(Self::decode(&key(store, segment), slot));
        }
        // A copy beyond the end of the file follows a gap, so it completes no frame.
        copies.retain(|copy| (FRAMES_START..=size).contains(&copy.position));
        Ok(copies)
    }

    /// The range of the segment that this copy covers.
    pub(super) fn range(&self) -> Range<u64> {
        self.position..self.position + u64_of(self.bytes.len())
    }

    /// Rewrites and syncs each block of `segment` that differs from this copy.
    pub(super) fn restore(&self, files: &dyn Files, segment: Segment) -> Result<(), StorageError> {
        let Range { start, end } = self.range();
        for block in
            (start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).map(|number| number * BLOCK_BYTES)
        {
            let part = start.max(block)..end.min(block + BLOCK_BYTES);
            let from = |origin: u64| usize_of(part.start - origin)..usize_of(part.end - origin);
            let copied = &self.bytes[from(start)];
            if files.read(segment, part.clone()).is_ok_and(|found| found[..] == *copied) {
                continue;
            }
            // Write the whole block: the kernel can't partially write a block that it can't read.
            let mut bytes =
                read_around_damage(files, segment, block..block + BLOCK_BYTES)?.to_vec();
            bytes.resize(usize_of(BLOCK_BYTES), 0);
            bytes[from(block)].copy_from_slice(copied);
            files.write_blocks(segment, block, &bytes)?;
            files.sync(segment)?;
            tracing::warn!(%segment, at = block, "restored a block from its doublewrite copy");
        }
        Ok(())
    }

    fn decode(key: &[u8], mut slot: Bytes) -> Option<Self> {
        let length = usize_of(slot.try_get_u32().ok()?);
        slot.truncate(length);
        let mut body =
            sealed::open(key, slot).ok().filter(|opened| opened.version == VERSION)?.body;
        Some(Self { position: body.try_get_u64().ok()?, bytes: body })
    }
}

/// The key for a slot's checksum. It makes a recycled file's old copies invalid.
fn key(store: u64, segment: Segment) -> Vec<u8> {
    [store.to_be_bytes(), segment.0.to_be_bytes()].concat()
}

fn last_bytes(bytes: &[u8], count: usize) -> &[u8] {
    &bytes[bytes.len().saturating_sub(count)..]
}
