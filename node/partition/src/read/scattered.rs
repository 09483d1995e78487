//! Reads the batches that contain scattered offsets, such as those of one key's records.
//!
//! A switch to a blocking thread costs more than reading a small entry. So cached entries are read
//! without one, and many others in one blocking call. An entry that needs repair, memory or
//! re-encoding ends that call, and is read alone like a fetch.

use std::collections::VecDeque;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use node_core::partition::IndexRecord;

use super::super::Partition;
use super::super::memory::Reservation;
use super::{BatchReadError, BatchRun, Plan, Wanted, assemble};
use crate::location::Location;
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// Where a read may look for entries.
#[derive(Clone, Copy)]
pub(crate) enum Tier<'a> {
    Cache,
    /// Also on the disk, which blocks. The `known` index records are not looked up again.
    Disk {
        known: &'a [Arc<IndexRecord>],
    },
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
        let mut bytes = 0;
        let mut end = 0;
        for offset in offsets {
            if offset < end {
                continue;
            }
            if bytes >= bytes_max || batches.len() == limits::KEY_RECORDS_AT_ONCE {
                break;
            }
            let Some(batch) = self.local_batch_at(offset, tier, memory) else { break };
            (bytes, end) = (bytes + batch.bytes.len(), batch.next_offset);
            batches.push_back(batch.bytes);
        }
        batches
    }

    /// The batch that contains `offset`.
    fn local_batch_at(
        &self,
        offset: u64,
        tier: Tier<'_>,
        memory: &mut Reservation,
    ) -> Option<BatchRun> {
        let is_cleaned = {
            let view = self.shared.view.borrow();
            view.locate(offset) != Location::Log || view.may_hide(offset)
        };
        if memory.is_busy() || is_cleaned {
            return None;
        }
        let cache = &self.context.entry_cache;
        let cached = cache.get(self.group(), offset);
        let contains = |record: &&Arc<IndexRecord>| {
            (record.base_offset..record.next_offset()).contains(&offset)
        };
        let record = match (&cached, tier) {
            (Some(entry), _) => entry.record.clone(),
            (None, Tier::Cache) => return None,
            (None, Tier::Disk { known }) => {
                let record = known.iter().find(contains).cloned();
                record.or_else(|| self.shared.index.read_at(offset).ok()?)?
            }
        };
        let plan =
            Plan::new(Wanted { offset, end: offset + 1, bytes_max: 1 }, vec![record.clone()]);
        let reserved = memory.bytes();
        if plan.bytes == 0 || plan.deduplicated > 0 || !memory.try_add(plan.memory_bytes()) {
            return None;
        }
        let run = match cached {
            Some(entry) => assemble(&plan, slice::from_ref(&entry.command)).ok(),
            None => self.reader.log.local_command(record.position.index).and_then(|command| {
                let run = assemble(&plan, slice::from_ref(&command)).ok()?;
                cache.insert(self.group(), &record, &command);
                Some(run)
            }),
        };
        memory.resize(reserved + run.as_ref().map_or(0, |run| run.bytes.len()));
        run
    }
}
