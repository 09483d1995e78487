//! Reading a partition through a filter: the records that it wants, and how far it has looked.

use bytes::Bytes;
use quipu_batch::{BatchHeader, Record, RecordView};
use quipu_cel::{Event, Filter};

use super::Partition;
use super::barrier::ReadError;
use super::fetch::{FetchQuery, Fetched};
use super::memory::Reservation;
use super::read::BatchReadError;
use node_runtime::env::{DiskReader, beside_tasks};
use node_runtime::limits;

/// What a record takes in an answer beside its bytes, and what each of its headers does.
const RECORD_OVERHEAD_BYTES: usize = 64;
const HEADER_OVERHEAD_BYTES: usize = 8;

/// A record that was taken out of its batch.
#[derive(Debug, Clone)]
pub struct Picked {
    pub offset: u64,
    pub leader_epoch: u64,
    pub record: Record,
}

/// The records of one answer.
#[derive(Debug, Clone, Default)]
pub struct Picking {
    pub records: Vec<Picked>,
    pub bytes: usize,
}

/// What a filter wanted.
#[derive(Debug, Clone)]
pub struct Selected {
    pub picking: Picking,
    /// Without a record set. Its next offset is behind all that the filter has seen.
    pub fetched: Fetched,
}

/// One read through a filter.
struct Sieve<'a> {
    filter: &'a Filter,
    partition: u32,
    bytes_max: usize,
    picking: Picking,
    next_offset: u64,
    /// Of the filter, and one for each 16 bytes that were read.
    steps: usize,
}

impl Picking {
    /// Copies a record. Answers false where that would make more than `bytes_max` of several.
    pub(super) fn take(
        &mut self,
        batch: &BatchHeader,
        view: &RecordView<'_>,
        bytes_max: usize,
    ) -> Result<bool, ReadError> {
        let headers = view.headers.clone().count();
        let bytes = view.size_bytes() + RECORD_OVERHEAD_BYTES + headers * HEADER_OVERHEAD_BYTES;
        if !self.records.is_empty() && self.bytes + bytes > bytes_max {
            return Ok(false);
        }
        if bytes > limits::PICKED_BYTES_MAX {
            let reason = format!("it has {bytes} bytes");
            return Err(ReadError::NotCopied { offset: view.offset, reason });
        }
        let leader_epoch = u64::try_from(batch.partition_leader_epoch).unwrap_or(0);
        self.records.push(Picked { offset: view.offset, leader_epoch, record: view.to_record() });
        self.bytes += bytes;
        Ok(true)
    }
}

impl Partition {
    /// Reads as a fetch does, until the answer is full or has cost enough.
    pub async fn select(
        &self,
        query: FetchQuery,
        filter: &Filter,
        partition: u32,
        memory: &mut Reservation,
    ) -> Result<Selected, ReadError> {
        let at_once = limits::SCANNED_BYTES_AT_ONCE;
        let mut fetched =
            self.fetch_within(FetchQuery { bytes_max: at_once, ..query }, memory).await?;
        let mut sieve = Sieve {
            filter,
            partition,
            bytes_max: query.bytes_max.min(memory.allowance()),
            picking: Picking::default(),
            next_offset: query.offset,
            steps: 0,
        };
        let mut batches = std::mem::take(&mut fetched.record_set);
        let mut is_validated = fetched.is_validated;
        while !batches.is_empty() {
            // What fails further on fails again for the next read, which begins there.
            match beside_tasks(DiskReader::Filter, || sieve.sift(batches, is_validated)).await {
                Ok(true) => {}
                Err(failure) if sieve.next_offset == query.offset => return Err(failure),
                Ok(false) | Err(_) => break,
            }
            // Not empty, so that it answers with what it has instead of waiting for memory.
            memory.resize(sieve.picking.bytes.max(1));
            let rest = sieve.next_offset..fetched.high_watermark;
            let run = self.reader.read_within(rest, at_once, memory).await.unwrap_or_default();
            (batches, is_validated) = (run.bytes, run.is_validated);
        }
        memory.resize(sieve.picking.bytes);
        fetched.next_offset = sieve.next_offset;
        Ok(Selected { picking: sieve.picking, fetched })
    }
}

impl Sieve<'_> {
    /// Answers whether it would take more.
    fn sift(&mut self, batches: Bytes, is_validated: bool) -> Result<bool, ReadError> {
        for batch in quipu_batch::split(batches) {
            let offset = self.next_offset;
            let malformed = |error| BatchReadError::malformed(offset, &error);
            let batch = batch.map_err(malformed)?;
            let mut header = BatchHeader::parse(&batch).map_err(malformed)?;
            if !is_validated {
                // Its records may be later than it claims.
                header.max_timestamp_ms = i64::MAX;
            }
            let mut bytes = batch.len();
            if !self.filter.rules_out(self.partition, &header) {
                let records = quipu_batch::records(batch).map_err(malformed)?;
                bytes = records.plain_bytes();
                for view in records.views() {
                    let view =
                        view.map_err(|it| BatchReadError::malformed(self.next_offset, &it))?;
                    if !self.look_at(&header, view)? {
                        return Ok(false);
                    }
                }
            }
            self.next_offset = header.last_offset() + 1;
            self.steps += bytes / 16;
            if self.steps >= limits::SELECT_STEPS_MAX {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Answers whether to go on.
    #[inline]
    fn look_at(&mut self, batch: &BatchHeader, record: RecordView<'_>) -> Result<bool, ReadError> {
        if record.offset < self.next_offset {
            return Ok(true);
        }
        let event = Event { partition: self.partition, record };
        let verdict = self.filter.judge(&event)?;
        if verdict.is_wanted && !self.picking.take(batch, &event.record, self.bytes_max)? {
            return Ok(false);
        }
        self.next_offset += 1;
        self.steps += verdict.steps;
        Ok(self.steps < limits::SELECT_STEPS_MAX)
    }
}
