//! The parts of reads that differ for sealed offsets, and the hiding of erased keys.

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use node_core::blocks::{Block, BlockIndex, Placed, RecordFacts, Stamp};
use node_core::partition::ErasedKeys;
use quipu_batch::{BatchError, BatchHeader, OffsetRecord, sparse};

use super::BlockStore;
use super::remote::block_index;
use crate::archive::Access;
use crate::read::BatchRun;
use crate::{BatchReadError, BatchReader, scan};
use node_runtime::env::WorkClass;
use node_runtime::limits;

impl BatchReader {
    /// The first record in `offsets` whose stamp satisfies the monotonic `reached`.
    pub(crate) async fn first_sealed_where(
        &self,
        offsets: Range<u64>,
        reached: impl Fn(Stamp) -> bool + Copy + Send + 'static,
    ) -> Result<Option<RecordFacts>, BatchReadError> {
        let mut start = offsets.start;
        while start < offsets.end {
            let rest = start..offsets.end;
            let found = self.with_blocks(move |store| store.first_ending_where(rest, reached));
            let Some(placed) = found.await? else { break };
            let first = |index: &BlockIndex| {
                let records = index.records_from(start);
                records.get(records.partition_point(|record| !reached(record.stamp))).copied()
            };
            let record = match &placed {
                Placed::Local(index) => first(index),
                Placed::Remote(segment) => {
                    let index = self.fetch_index(segment).await?;
                    let mut numbers = index.number_at(start)..index.block_count();
                    let search = move |number| block_index(&index, number).map(|it| first(&it));
                    numbers.find_map(|number| search(number).transpose()).transpose()?
                }
            };
            if record.is_some() {
                return Ok(record.filter(|record| record.offset < offsets.end));
            }
            start = placed.offsets().end;
        }
        Ok(None)
    }

    /// The stamp of the record at `offset`, or of the next one if it was removed.
    pub(crate) async fn stamp_at(&self, offset: u64) -> Result<Option<Stamp>, BatchReadError> {
        let end = self.shared.view.borrow().sealed_end();
        if offset < end
            && let Some(record) = self.first_sealed_where(offset..end, |_| true).await?
        {
            return Ok(Some(record.stamp));
        }
        Ok(self.index.at(offset.max(end)).await?.as_deref().map(Stamp::from))
    }

    /// Reads the batches from the one that covers the first offset: up to the first record, and
    /// then while they fit `bytes_max`.
    pub(crate) async fn read_blocks(
        &self,
        Range { start, end }: Range<u64>,
        bytes_max: usize,
    ) -> Result<BatchRun, BatchReadError> {
        let mut run = BatchRun { next_offset: start, is_validated: true, ..BatchRun::default() };
        let (mut out, mut has_record) = (BytesMut::new(), false);
        let access = if end - start > 1 && bytes_max > 1 { Access::Scan } else { Access::Point };
        'blocks: while run.next_offset < end && (out.len() < bytes_max || !has_record) {
            let block = match self.block_at(run.next_offset, access).await {
                // The read that begins at this block gets its error.
                Err(_) if has_record => break,
                block => block?,
            };
            run.is_validated &= block.index.is_validated;
            let first = block.index.records_from(start).first().map(|record| record.offset);
            for batch in quipu_batch::split(block.batches()) {
                let malformed = |error| BatchReadError::malformed(run.next_offset, &error);
                let batch = batch.map_err(malformed)?;
                let header = BatchHeader::parse(&batch).map_err(malformed)?;
                if header.last_offset() < run.next_offset {
                    continue;
                }
                // A block that was merged with the one before since that was read repeats offsets.
                let overlaps = header.base_offset < run.next_offset && !out.is_empty();
                let is_full = has_record && out.len() + batch.len() > bytes_max;
                if overlaps || is_full || header.base_offset >= end {
                    break 'blocks;
                }
                out.extend_from_slice(&batch);
                run.next_offset = header.last_offset() + 1;
                has_record |= first.is_some_and(|first| first < run.next_offset);
            }
        }
        Ok(BatchRun { bytes: out.freeze(), ..run })
    }
}

impl BlockStore {
    /// The first block or segment in `offsets` whose last stamp satisfies the monotonic `reached`.
    fn first_ending_where(
        &self,
        offsets: Range<u64>,
        reached: impl Fn(Stamp) -> bool,
    ) -> Result<Option<Placed<BlockIndex>>, BatchReadError> {
        let (Range { start: mut low, end: mut high }, mut found) = (offsets, None);
        // Many searches end at their start.
        let mut middle = low;
        while low < high {
            let mut placed = self.placed_at(middle)?;
            let start = placed.offsets().start;
            while placed.stamp_last().is_none() && placed.offsets().end < high {
                placed = self.placed_at(placed.offsets().end)?;
            }
            match placed.stamp_last().map(&reached) {
                Some(false) => low = placed.offsets().end,
                Some(true) => (high, found) = (start, Some(placed)),
                None => high = start,
            }
            middle = low.midpoint(high);
        }
        Ok(found)
    }
}

impl BatchRun {
    /// Takes the records of erased keys out of the batches. The run may get shorter.
    pub(crate) async fn without(
        mut self,
        erased: Arc<ErasedKeys>,
    ) -> Result<BatchRun, BatchReadError> {
        let hide = move || {
            let (mut out, mut decoded_bytes) = (BytesMut::with_capacity(self.bytes.len()), 0);
            for batch in quipu_batch::split(self.bytes.clone()).flatten() {
                let Ok(header) = BatchHeader::parse(&batch) else { break };
                let mut visible = || -> Result<_, BatchError> {
                    let records = quipu_batch::records(batch.clone())?;
                    decoded_bytes += records.plain_bytes();
                    let mut has_erased = false;
                    records.validate(|it| has_erased |= erased.hides(&it))?;
                    if !has_erased {
                        return Ok(batch.clone());
                    }
                    sparse::retain(&batch, records, |it| !erased.hides_decoded(it))
                };
                match visible() {
                    Ok(batch) => out.extend_from_slice(&batch),
                    Err(_) if !out.is_empty() => break,
                    Err(error) => {
                        return Err(BatchReadError::malformed(header.base_offset, &error));
                    }
                }
                self.next_offset = header.last_offset() + 1;
                if decoded_bytes >= limits::DECODED_BYTES_PER_ANSWER_MAX {
                    break;
                }
            }
            Ok(BatchRun { bytes: out.freeze(), ..self })
        };
        scan::detached(WorkClass::LargeBatch, hide).await
    }
}

/// The records of a block, each with the header of its batch.
pub(crate) fn records_of(
    block: &Block,
) -> Result<Vec<(BatchHeader, OffsetRecord)>, BatchReadError> {
    let offset = block.index.offsets.start;
    let malformed = |error| BatchReadError::malformed(offset, &error);
    let mut all = Vec::with_capacity(block.index.records.len());
    for batch in quipu_batch::split(block.batches()) {
        let records = batch.and_then(quipu_batch::records).map_err(malformed)?;
        let header = *records.header();
        for record in records {
            all.push((header, record.map_err(malformed)?));
        }
    }
    if all.iter().map(|(_, it)| it.offset).ne(block.index.records.iter().map(|it| it.offset)) {
        return Err(BatchReadError::Record {
            offset,
            reason: "its block does not match its index",
        });
    }
    Ok(all)
}
