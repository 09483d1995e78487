//! Reads the batches that contain scattered offsets, such as those of one key's records.
//!
//! A switch to a blocking thread costs more than reading a small cached entry, so many entries are
//! read in one blocking call. An entry that needs repair, memory or re-encoding ends that call, and
//! is read alone like a fetch.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use node_core::partition::IndexRecord;

use super::super::memory::Reservation;
use super::{BatchReadError, BatchReader, Plan, Wanted, assemble};
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

impl BatchReader {
    /// Reads the batches that contain the first few of the sorted `offsets`. Empty if memory is
    /// short.
    pub(crate) async fn batches_at(
        &self,
        offsets: &VecDeque<u64>,
        bytes_max: usize,
        memory: &mut Reservation,
    ) -> Result<VecDeque<Bytes>, BatchReadError> {
        let read = || self.local_batches_at(offsets.iter().copied(), &[], bytes_max, memory);
        let batches = run_in_place(WorkClass::Client, read).await;
        let Some(&offset) = offsets.front().filter(|_| batches.is_empty()) else {
            return Ok(batches);
        };
        let run = self.read_within(offset..offset + 1, 1, memory).await?;
        match run.bytes.len() {
            0 if memory.bytes() > 0 => Ok(batches),
            0 => Err(BatchReadError::Record { offset, reason: "the log does not have it" }),
            _ => Ok(VecDeque::from([run.bytes])),
        }
    }

    /// Like [`batches_at`](Self::batches_at), but blocks on the disk, and stops at the first batch
    /// that can't be read at once. The index records in `known` are not looked up again.
    pub(crate) fn local_batches_at(
        &self,
        offsets: impl Iterator<Item = u64>,
        known: &[Arc<IndexRecord>],
        bytes_max: usize,
        memory: &mut Reservation,
    ) -> VecDeque<Bytes> {
        let bytes_max = bytes_max.clamp(1, limits::SCANNED_BYTES_AT_ONCE);
        let mut batches = VecDeque::new();
        let mut bytes = 0;
        let mut end = 0;
        for offset in offsets {
            if offset < end {
                continue;
            }
            if bytes >= bytes_max || batches.len() == limits::KEY_RECORDS_AT_ONCE {
                break;
            }
            let Some((batch, next_offset)) = self.local_batch_at(offset, known, memory) else {
                break;
            };
            (bytes, end) = (bytes + batch.len(), next_offset);
            batches.push_back(batch);
        }
        batches
    }

    /// The batch that contains `offset`, and the offset after it.
    fn local_batch_at(
        &self,
        offset: u64,
        known: &[Arc<IndexRecord>],
        memory: &mut Reservation,
    ) -> Option<(Bytes, u64)> {
        if memory.is_busy() {
            return None;
        }
        let contains = |record: &&Arc<IndexRecord>| {
            (record.base_offset..record.next_offset()).contains(&offset)
        };
        let record = known.iter().find(contains).cloned();
        let record = record.or_else(|| self.index.read_at(offset).ok()?)?;
        let index = record.position.index;
        let plan = Plan::new(Wanted { offset, end: offset + 1, bytes_max: 1 }, vec![record]);
        let reserved = memory.bytes();
        if plan.bytes == 0 || plan.deduplicated > 0 || !memory.try_add(plan.memory_bytes()) {
            return None;
        }
        let run = self.log.local_command(index).and_then(|entry| assemble(&plan, &[entry]).ok());
        memory.resize(reserved + run.as_ref().map_or(0, |run| run.bytes.len()));
        run.map(|run| (run.bytes, run.next_offset))
    }
}
