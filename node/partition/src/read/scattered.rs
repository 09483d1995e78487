//! Reads the batches that contain scattered offsets, such as those of one key's records.
//!
//! A switch to a blocking thread costs more than reading a small entry. So cached entries are read
//! without one, and many others in one blocking call. An entry that needs repair, memory or
//! re-encoding ends that call, and is read alone like a fetch.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use node_core::partition::IndexRecord;

use super::super::Partition;
use super::super::memory::Reservation;
use super::{BatchReadError, ENTRY_OVERHEAD_BYTES, append_batch};
use crate::entry_cache::IndexedEntry;
use crate::location::Location;
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// Small batches are copied into buffers of this size, which saves an allocation for each.
const SHARED_BUFFER_BYTES: usize = 2 << 10;

/// Where a read may look for entries.
#[derive(Clone, Copy)]
pub(crate) enum Tier<'a> {
    /// The `known` entries, newest first, are not looked up again.
    Cache { known: &'a [Arc<IndexedEntry>] },
    /// Also on the disk, which blocks. The `known` index records are not looked up again.
    Disk { known: &'a [Arc<IndexRecord>] },
}

impl Partition {
    /// Reads the batches that contain the first few of the sorted `offsets`. Empty if memory is
    /// short.
    pub(crate) async fn batches_at(
        &self,
        offsets: &VecDeque<u64>,
        bytes_max: usize,
        memory: &mut Reservation,
    ) -> Result<VecDeque<Bytes>, BatchReadError> {
        let tier = Tier::Disk { known: &[] };
        let read = || self.local_batches_at(offsets.iter().copied(), tier, bytes_max, memory);
        let batches = run_in_place(WorkClass::Client, read).await;
        let Some(&offset) = offsets.front().filter(|_| batches.is_empty()) else {
            return Ok(batches);
        };
        if self.shared.view.borrow().is_remote() {
            Box::pin(self.reader.prefetch(offsets.iter().copied())).await;
        }
        let run = self.reader.read_within(offset..offset + 1, 1, memory).await?;
        match run.bytes.len() {
            0 if memory.bytes() > 0 => Ok(batches),
            0 => Err(BatchReadError::Record { offset, reason: "the log does not have it" }),
            _ => Ok(VecDeque::from([run.bytes])),
        }
    }

    /// Like [`batches_at`](Self::batches_at), but stops at the first batch that `tier` can't supply
    /// at once.
    pub(crate) fn local_batches_at(
        &self,
        offsets: impl Iterator<Item = u64>,
        tier: Tier<'_>,
        bytes_max: usize,
        memory: &mut Reservation,
    ) -> VecDeque<Bytes> {
        let bytes_max = bytes_max.clamp(1, limits::SCANNED_BYTES_AT_ONCE);
        let mut batches = VecDeque::new();
        let mut buffer = BytesMut::new();
        let mut bytes = 0;
        let mut end = 0;
        for offset in offsets {
            if offset < end {
                continue;
            }
            if bytes >= bytes_max || batches.len() == limits::KEY_RECORDS_AT_ONCE {
                break;
            }
            let Some(next) = self.copy_batch_at(offset, tier, &mut buffer, memory) else { break };
            (bytes, end) = (bytes + buffer.len(), next);
            batches.push_back(buffer.split().freeze());
        }
        batches
    }

    /// Puts the batch that contains `offset` into the empty `buffer`. Returns the offset after it.
    fn copy_batch_at(
        &self,
        offset: u64,
        tier: Tier<'_>,
        buffer: &mut BytesMut,
        memory: &mut Reservation,
    ) -> Option<u64> {
        let is_cleaned = {
            let view = self.shared.view.borrow();
            view.locate(offset) != Location::Log || view.may_hide(offset)
        };
        if memory.is_busy() || is_cleaned {
            return None;
        }
        let entry = self.local_entry_at(offset, tier, memory)?;
        let (base_offset, batch) = entry.batch_at(offset)?;
        let (bytes, reserved) = (batch.range().len(), memory.bytes());
        if entry.record.left_out_of(batch).is_some() || !memory.try_add(bytes) {
            return None;
        }
        if buffer.capacity() < bytes {
            *buffer = BytesMut::with_capacity(bytes.max(SHARED_BUFFER_BYTES));
        }
        let copied = append_batch(buffer, &entry.record, &entry.command, (base_offset, batch));
        copied.inspect_err(|_| memory.resize(reserved)).ok()?;
        Some(base_offset + u64::from(batch.records))
    }

    fn local_entry_at(
        &self,
        offset: u64,
        tier: Tier<'_>,
        memory: &mut Reservation,
    ) -> Option<Arc<IndexedEntry>> {
        let cache = &self.context.entry_cache;
        let known = match tier {
            Tier::Cache { known } => {
                let entry = known.iter().rfind(|entry| entry.offsets.contains(&offset));
                return entry.cloned().or_else(|| cache.get(self.group(), offset));
            }
            Tier::Disk { known } => known,
        };
        if let Some(entry) = cache.get(self.group(), offset) {
            return Some(entry);
        }
        let contains = |record: &&Arc<IndexRecord>| {
            (record.base_offset..record.next_offset()).contains(&offset)
        };
        let record = known.iter().find(contains).cloned();
        let stored = || self.shared.index.read_scattered(offset, &cache.starts).ok()?;
        let record = record.or_else(stored)?;
        let reserved = memory.bytes();
        if !memory.try_add(usize::try_from(record.payload_bytes).ok()? + ENTRY_OVERHEAD_BYTES) {
            return None;
        }
        let command = self.reader.log.local_command(record.position.index);
        memory.resize(reserved);
        let command = command.filter(|command| command.term == record.position.term)?;
        // The events of a key are read together and again, those of tags in ever new combinations.
        if !self.has_tags() || cache.admits(self.group(), record.base_offset) {
            cache.insert(self.group(), &record, &command);
        }
        Some(Arc::new(IndexedEntry::new(record, command)))
    }
}
