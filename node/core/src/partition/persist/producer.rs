//! The encoding of one producer's storage row.

use std::collections::VecDeque;

use bytes::Bytes;
use quipu_batch::{SEQUENCE_MAX, sequence_add};

use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{ProducerEpoch, ProducerId};
use crate::limits::{BATCH_RECORDS_MAX, OFFSET_MAX, PRODUCER_BATCHES_REMEMBERED};
use crate::partition::producers::{AcceptedBatch, Producer};
use crate::time::EntryTime;

const PRODUCER_VERSION: u8 = 1;
/// Adds the number of the next transaction, and allows a row without batches.
const TRANSACTIONAL_VERSION: u8 = 2;

/// A remembered producer, as shown to admin tools.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerSummary {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// The sequence of its last accepted record.
    pub sequence_last: u32,
    /// When that record was accepted, by the log's time.
    pub last_use: EntryTime,
}

impl ProducerSummary {
    /// Reads a producer's row.
    ///
    /// # Errors
    /// If the row is malformed.
    pub fn decode(row: Bytes) -> Result<ProducerSummary, DecodeError> {
        let (id, producer) = decode_producer(row)?;
        let sequence_last = producer.sequence_next().wrapping_sub(1) & SEQUENCE_MAX;
        let Producer { epoch, last_use, .. } = producer;
        Ok(ProducerSummary { id, epoch, sequence_last, last_use })
    }
}

/// Every append of a producer rewrites its row, so the row is kept small: sequences are derived
/// from the first, and counts and gaps use only as many bytes as the largest needs.
pub(super) fn encode_producer(id: ProducerId, producer: &Producer) -> Bytes {
    let oldest = producer.batches.front();
    let is_transactional = oldest.is_none() || producer.transaction_next > 0;
    let steps = steps_of(&producer.batches);
    let largest = steps.iter().map(|step| step.gap.max(u64::from(step.records))).max();
    let width = Width::of(largest.unwrap_or(0));

    let mut writer = Writer::with_capacity(42 + steps.len() * 16);
    writer.u8(if is_transactional { TRANSACTIONAL_VERSION } else { PRODUCER_VERSION });
    id.write(&mut writer);
    producer.epoch.write(&mut writer);
    writer.u64(producer.last_use.0);
    writer.u64(producer.epoch_records);
    writer.u32(oldest.map_or(0, |oldest| oldest.sequence_first));
    writer.u64(oldest.map_or(0, |oldest| oldest.base_offset));
    writer.u8(width.number());
    writer.count(steps.len());
    for step in steps {
        width.write(u64::from(step.records), &mut writer);
        width.write(step.gap, &mut writer);
    }
    if is_transactional {
        writer.u64(producer.transaction_next);
    }
    writer.finish()
}

pub(super) fn decode_producer(row: Bytes) -> Result<(ProducerId, Producer), DecodeError> {
    let mut reader = Reader::new("producer row", row);
    let is_transactional = reader.version_up_to(TRANSACTIONAL_VERSION)? > PRODUCER_VERSION;
    let id = ProducerId::read(&mut reader)?;
    let epoch = ProducerEpoch::read(&mut reader)?;
    let last_use = EntryTime(reader.u64()?);
    let epoch_records = reader.u64()?;
    let mut sequence = reader.u32()?;
    let mut offset = reader.u64()?;
    let width = Width::read(&mut reader)?;
    let count = reader.count(PRODUCER_BATCHES_REMEMBERED, 4)?;
    let mut batches = VecDeque::with_capacity(count);
    let mut records_remembered = 0;
    if count == 0 && !is_transactional || sequence > SEQUENCE_MAX {
        return Err(reader.invalid("no batch, or a sequence over 2^31-1"));
    }
    for _ in 0..count {
        let record_count = u32::try_from(width.read_value(&mut reader)?).unwrap_or(u32::MAX);
        if !(1..=BATCH_RECORDS_MAX).contains(&record_count) {
            return Err(reader.invalid("a batch has no record, or too many"));
        }
        let gap = width.read_value(&mut reader)?;
        offset = match offset.checked_add(gap) {
            Some(offset) if offset <= OFFSET_MAX => offset,
            _ => return Err(reader.invalid("an offset is out of range")),
        };
        batches.push_back(AcceptedBatch {
            sequence_first: sequence,
            record_count,
            base_offset: offset,
        });
        sequence = sequence_add(sequence, record_count);
        offset += u64::from(record_count);
        records_remembered += u64::from(record_count);
    }
    if !(records_remembered..=OFFSET_MAX).contains(&epoch_records) {
        return Err(reader.invalid("its count of records can't be right"));
    }
    let transaction_next = if is_transactional { reader.u64()? } else { 0 };
    reader.finish()?;
    Ok((id, Producer { epoch, last_use, epoch_records, batches, transaction_next }))
}

/// One remembered batch, delta-encoded against the previous one.
struct Step {
    records: u32,
    /// Offsets between the end of the batch before and this one; 0 for the first.
    gap: u64,
}

fn steps_of(batches: &VecDeque<AcceptedBatch>) -> Vec<Step> {
    let mut end = batches.front().map_or(0, |oldest| oldest.base_offset);
    let step = |batch: &AcceptedBatch| {
        let gap = batch.base_offset - end;
        end = batch.base_offset + u64::from(batch.record_count);
        Step { records: batch.record_count, gap }
    };
    batches.iter().map(step).collect()
}

/// How many bytes each count and gap of a producer row takes.
#[derive(Debug, Clone, Copy)]
enum Width {
    Two,
    Four,
    Eight,
}

impl Width {
    fn of(largest: u64) -> Width {
        if u16::try_from(largest).is_ok() {
            Width::Two
        } else if u32::try_from(largest).is_ok() {
            Width::Four
        } else {
            Width::Eight
        }
    }

    fn number(self) -> u8 {
        match self {
            Width::Two => 2,
            Width::Four => 4,
            Width::Eight => 8,
        }
    }

    fn read(reader: &mut Reader) -> Result<Width, DecodeError> {
        match reader.u8()? {
            2 => Ok(Width::Two),
            4 => Ok(Width::Four),
            8 => Ok(Width::Eight),
            _ => Err(reader.invalid("a width is not 2, 4 or 8")),
        }
    }

    fn write(self, value: u64, writer: &mut Writer) {
        let fits = "the width was chosen for the largest value";
        match self {
            Width::Two => writer.u16(u16::try_from(value).expect(fits)),
            Width::Four => writer.u32(u32::try_from(value).expect(fits)),
            Width::Eight => writer.u64(value),
        }
    }

    fn read_value(self, reader: &mut Reader) -> Result<u64, DecodeError> {
        match self {
            Width::Two => reader.u16().map(u64::from),
            Width::Four => reader.u32().map(u64::from),
            Width::Eight => reader.u64(),
        }
    }
}
