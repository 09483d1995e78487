//! Filtered reads: return the records that match a filter, and the offset that the scan reached.

use bytes::Bytes;
use quipu_batch::{BatchHeader, Record, RecordView};
use quipu_cel::{Filter, Outcome};

use super::EventRules;
use super::barrier::ReadError;
use super::fetch::{FetchQuery, Fetched};
use super::memory::Reservation;
use super::read::BatchReadError;
use super::time_bounds::TimeBounds;
use crate::Events;
use node_core::cause::Cause;
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// The bytes that a record, and each of its headers, add to a response beyond their contents.
const RECORD_OVERHEAD_BYTES: usize = 64;
const HEADER_OVERHEAD_BYTES: usize = 8;

/// A record copied out of its batch.
#[derive(Debug, Clone)]
pub struct Picked {
    pub offset: u64,
    pub leader_epoch: u64,
    pub record: Record,
}

/// The records of one response.
#[derive(Debug, Clone, Default)]
pub struct PickedRecords {
    pub records: Vec<Picked>,
    pub bytes: usize,
}

/// The result of a filtered read.
#[derive(Debug, Clone)]
pub struct Selected {
    pub picking: PickedRecords,
    /// Has an empty record set. Its next offset follows the last record that was scanned.
    pub fetched: Fetched,
    pub left_out: LeftOut,
}

/// The scanned events for which a filter was neither true nor false.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut {
    pub unreadable_count: u64,
    /// The offset of the first unreadable event, and the reason.
    pub first_unreadable: Option<(u64, String)>,
    pub undecided_count: u64,
}

/// One filtered read in progress.
struct FilterScan<'a> {
    filter: &'a Filter,
    rules: &'a EventRules,
    /// `None` if the filter reads no timestamps.
    time_bounds: Option<&'a TimeBounds>,
    partition: u32,
    bytes_max: usize,
    picking: PickedRecords,
    left_out: LeftOut,
    /// The scan has stopped because the next record needs this schema.
    missing_schema: Option<u32>,
    next_offset: u64,
    stable_offset: u64,
    /// The cost so far: the filter's evaluation steps, plus one for every 16 bytes read.
    steps: usize,
}

impl PickedRecords {
    /// Copies a record. Returns `false` if it would exceed `bytes_max`, unless it is the first.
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
            let reason = Cause::new(format!("it has {bytes} bytes"));
            return Err(ReadError::NotCopied { offset: view.offset, reason });
        }
        let leader_epoch = u64::try_from(batch.partition_leader_epoch).unwrap_or(0);
        self.records.push(Picked { offset: view.offset, leader_epoch, record: view.to_record() });
        self.bytes += bytes;
        Ok(true)
    }
}

impl Events<'_> {
    /// Fetches and filters records until the response is full or the cost limit is reached.
    pub async fn select(
        self,
        query: FetchQuery,
        filter: &Filter,
        partition: u32,
        memory: &mut Reservation,
    ) -> Result<Selected, ReadError> {
        let at_once = limits::SCANNED_BYTES_AT_ONCE;
        let mut fetched =
            self.partition.fetch_within(FetchQuery { bytes_max: at_once, ..query }, memory).await?;
        let rules = &self.partition.event_rules();
        let time_bounds = filter.reads_timestamps().then_some(&self.partition.time_bounds);
        time_bounds.inspect(|bounds| bounds.trim(fetched.log_start));
        let mut scan = FilterScan {
            filter,
            rules,
            time_bounds,
            left_out: LeftOut::default(),
            missing_schema: None,
            partition,
            bytes_max: query.bytes_max.min(memory.allowance()),
            picking: PickedRecords::default(),
            next_offset: query.offset,
            stable_offset: fetched.stable_offset,
            steps: 0,
        };
        let mut batches = std::mem::take(&mut fetched.record_set);
        let mut is_validated = fetched.is_validated;
        while !batches.is_empty() {
            let is_bulk = batches.len() >= limits::BULK_READ_BYTES_MIN;
            let permit = if is_bulk {
                Some(self.partition.admit(Work::Filter, batches.len()).await)
            } else {
                None
            };
            let mut scanned =
                run_in_place(WorkClass::Filter, || scan.scan_batches(batches, is_validated)).await;
            drop(permit);
            // A read with progress ends here, so that each read waits for one schema at most.
            if let Some(id) = scan.missing_schema.take()
                && scan.next_offset == query.offset
            {
                scanned = rules.schemas.load(id).await.map(|()| true).map_err(ReadError::from);
            }
            // After some progress, return the partial result; the next read gets the error.
            match scanned {
                Ok(true) => {}
                Err(failure) if scan.next_offset == query.offset => return Err(failure),
                Ok(false) | Err(_) => break,
            }
            // Keep the reservation non-empty, so that the read returns a partial result instead of
            // waiting for memory.
            memory.resize(scan.picking.bytes.max(1));
            let rest = scan.next_offset..fetched.stable_offset;
            let run =
                self.partition.reader.read_within(rest, at_once, memory).await.unwrap_or_default();
            is_validated = run.is_validated;
            batches =
                self.partition.transactions().hide_aborted(run.bytes).await.unwrap_or_default();
        }
        memory.resize(scan.picking.bytes);
        self.partition.ensure_open()?;
        fetched.next_offset = scan.next_offset;
        Ok(Selected { picking: scan.picking, fetched, left_out: scan.left_out })
    }
}

impl FilterScan<'_> {
    /// Returns whether to continue.
    fn scan_batches(&mut self, batches: Bytes, is_validated: bool) -> Result<bool, ReadError> {
        for batch in quipu_batch::split(batches) {
            let offset = self.next_offset;
            let malformed = |error| BatchReadError::malformed(offset, &error);
            let batch = batch.map_err(malformed)?;
            let mut header = BatchHeader::parse(&batch).map_err(malformed)?;
            if !is_validated {
                // An unvalidated header may understate its records' timestamps.
                header.max_timestamp_ms = i64::MAX;
            }
            let mut bytes = batch.len();
            if !self.filter.rules_out(self.partition, &header) {
                let records = quipu_batch::records(batch).map_err(malformed)?;
                bytes = records.plain_bytes();
                let is_ruled_out =
                    self.time_bounds.is_some_and(|bounds| bounds.rules_out(self.filter, &records));
                for view in records.views().take_while(|_| !is_ruled_out) {
                    let view =
                        view.map_err(|error| BatchReadError::malformed(self.next_offset, &error))?;
                    if !self.scan_record(&header, view)? {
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
        if let Some(bounds) = self.time_bounds {
            self.next_offset = bounds.skip(self.filter, self.next_offset..self.stable_offset);
        }
        Ok(true)
    }

    /// Returns whether to continue.
    #[inline]
    fn scan_record(
        &mut self,
        batch: &BatchHeader,
        record: RecordView<'_>,
    ) -> Result<bool, ReadError> {
        if record.offset < self.next_offset {
            return Ok(true);
        }
        let event = self.rules.event(self.partition, record);
        let verdict = self.filter.evaluate(&event)?;
        self.missing_schema = EventRules::missing_schema(&event);
        match verdict.outcome {
            _ if self.missing_schema.is_some() => return Ok(false),
            Outcome::True if !self.picking.take(batch, &event.record, self.bytes_max)? => {
                return Ok(false);
            }
            Outcome::True | Outcome::False => {}
            Outcome::Undecided => self.left_out.undecided_count += 1,
            Outcome::Unreadable(reason) => {
                self.left_out.unreadable_count += 1;
                self.left_out.first_unreadable.get_or_insert((event.record.offset, reason));
            }
        }
        self.next_offset = event.record.offset + 1;
        self.steps += verdict.steps;
        Ok(self.steps < limits::SELECT_STEPS_MAX)
    }
}
