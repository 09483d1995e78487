//! Builds batches with gaps, whose records keep their offsets after others were removed.
//!
//! As in Kafka, the base offset and the last offset delta still cover the removed records. So
//! consecutive batches leave no offset out, and a reader can tell a removal from a loss.

use bytes::{BufMut as _, Bytes};

use crate::header::{ATTRIBUTES, LOG_APPEND_TIME, MAGIC_V2, PRODUCER, TRANSACTIONAL};
use crate::record::{self, Deltas};
use crate::stored::seal;
use crate::{
    BatchError, BatchHeader, Compression, HEADER_BYTES, HEADERS_MAX, LENGTH_PREFIX_BYTES,
    OffsetRecord, Records, codec,
};

/// The most offsets that one batch covers. Some clients add 1 to the last offset delta, an `i32`.
pub const OFFSETS_MAX: u64 = 1 << 30;

/// Collects records of several batches into one, which has no producer.
#[derive(Debug, Clone, Default)]
pub struct SparseBatch {
    base_offset: u64,
    /// That of the first record's batch, with the timestamps and the count of this one.
    header: Option<BatchHeader>,
    records: Vec<u8>,
    header_count: usize,
}

impl SparseBatch {
    /// An empty batch that covers the offsets from `base_offset` on.
    #[must_use]
    pub fn new(base_offset: u64) -> Self {
        Self { base_offset, ..Self::default() }
    }

    /// The first offset that the batch covers.
    #[must_use]
    pub fn base_offset(&self) -> u64 {
        self.base_offset
    }

    /// The size of the records before compression.
    #[must_use]
    pub fn plain_bytes(&self) -> usize {
        self.records.len()
    }

    /// Adds a record of the batch `source`. Returns `false` if it needs a new batch: readers would
    /// see another leader epoch or timestamp, would need another codec, or it is not the first and
    /// exceeds `bytes_max`.
    pub fn push(&mut self, source: &BatchHeader, found: &OffsetRecord, bytes_max: usize) -> bool {
        let OffsetRecord { offset, record } = found;
        let offset = offset.checked_sub(self.base_offset).filter(|delta| *delta < OFFSETS_MAX);
        let Some(offset) = offset.and_then(|delta| u32::try_from(delta).ok()) else { return false };
        let own = self.header.get_or_insert_with(|| {
            let mut own = *source;
            own.record_count = 0;
            own.max_timestamp_ms = record.timestamp_ms;
            if own.log_append_time {
                own.base_timestamp_ms = record.timestamp_ms;
            }
            own
        });
        let Some(timestamp_ms) = record.timestamp_ms.checked_sub(own.base_timestamp_ms) else {
            return false;
        };
        let deltas = Deltas { timestamp_ms, offset };
        let body_bytes = record::body_bytes(record, deltas);
        let header_count = self.header_count + record.headers.len();
        let fits = own.partition_leader_epoch == source.partition_leader_epoch
            && own.compression == source.compression
            && own.log_append_time == source.log_append_time
            && (!own.log_append_time || timestamp_ms == 0)
            && u32::try_from(header_count).is_ok_and(|count| count <= HEADERS_MAX)
            && self.records.len() + body_bytes <= bytes_max;
        if !fits && own.record_count > 0 {
            return false;
        }
        record::write(record, deltas, body_bytes, &mut self.records);
        self.header_count = header_count;
        own.record_count += 1;
        own.max_timestamp_ms = own.max_timestamp_ms.max(record.timestamp_ms);
        true
    }

    /// Encodes the batch, which covers the offsets below `end`.
    ///
    /// # Errors
    /// If the batch is too large, or covers no offset or too many.
    pub fn finish(self, end: u64) -> Result<Bytes, BatchError> {
        self.encode(end).map(|batch| seal(batch, 0))
    }

    fn encode(self, end: u64) -> Result<Vec<u8>, BatchError> {
        let own = self.header;
        let codec = own.map_or(Compression::None, |own| own.compression);
        let (codec, records) = match codec::compress(codec, &self.records) {
            Some(compressed) => (codec, compressed),
            None => (Compression::None, self.records),
        };
        let length = HEADER_BYTES - LENGTH_PREFIX_BYTES + records.len();
        let is_stamped = own.is_some_and(|own| own.log_append_time);
        let mut batch = Vec::with_capacity(HEADER_BYTES + records.len());
        batch.put_u64(self.base_offset);
        batch.put_i32(i32::try_from(length).unwrap_or(i32::MAX));
        batch.put_i32(own.map_or(-1, |own| own.partition_leader_epoch));
        batch.put_u8(MAGIC_V2);
        batch.put_u32(0);
        batch.put_u16(codec.number() | if is_stamped { LOG_APPEND_TIME } else { 0 });
        batch.put_i32(i32::try_from(end.saturating_sub(self.base_offset)).unwrap_or(0) - 1);
        batch.put_i64(own.map_or(-1, |own| own.base_timestamp_ms));
        batch.put_i64(own.map_or(-1, |own| own.max_timestamp_ms));
        batch.put_bytes(0xff, PRODUCER.len());
        batch.put_u32(own.map_or(0, |own| own.record_count));
        batch.extend(records);
        BatchHeader::parse(&batch).map(|_| batch)
    }
}

/// Returns `batch`, decoded as `records`, with only the records to `keep`. It keeps its offsets and
/// stays a part of its transaction.
///
/// # Errors
/// The first fault of a record, and those of [`SparseBatch::finish`].
pub fn retain(
    batch: &[u8],
    records: Records,
    mut keep: impl FnMut(&OffsetRecord) -> bool,
) -> Result<Bytes, BatchError> {
    let header = *records.header();
    let mut kept = SparseBatch::new(header.base_offset);
    for record in records {
        let record = record?;
        if keep(&record) && !kept.push(&header, &record, usize::MAX) {
            // Records of one batch fit together unless they span too many offsets.
            header.check_dense()?;
        }
    }
    let mut kept = kept.encode(header.last_offset() + 1)?;
    kept[PRODUCER].copy_from_slice(&batch[PRODUCER]);
    Ok(seal(kept, if header.is_transactional() { TRANSACTIONAL } else { 0 }))
}

/// Returns `batch` without the offsets after its last record; `None` if it has no valid one.
#[must_use]
pub fn without_end_gap(batch: &Bytes) -> Option<Bytes> {
    let records = crate::records(batch.clone()).ok()?;
    with_last_offset(batch, records.views().last()?.ok()?.offset)
}

/// Returns `batch` as covering the offsets up to `last_offset`, which must not be below its last
/// record. `None` if those are too many.
#[must_use]
pub fn with_last_offset(batch: &[u8], last_offset: u64) -> Option<Bytes> {
    let delta = last_offset.checked_sub(BatchHeader::parse(batch).ok()?.base_offset)?;
    let delta = u32::try_from(delta).ok().filter(|_| delta < OFFSETS_MAX)?;
    let mut batch = batch.to_vec();
    (&mut batch[ATTRIBUTES.end..]).put_u32(delta);
    Some(seal(batch, 0))
}

/// A commit marker without a producer or leader epoch, which stands in for a removed record.
#[must_use]
pub fn gap_marker(offset: u64) -> Bytes {
    let mut batch = crate::transactional::marker(u64::MAX, u16::MAX, true, -1).to_vec();
    batch.as_mut_slice().put_u64(offset);
    batch.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{BatchBuilder, Record, decode, records, transactional, with_log_append_time};

    #[test]
    fn a_record_never_gets_the_codec_of_its_neighbours() {
        let codecs = [Compression::None, Compression::Gzip, Compression::Zstd];
        let record = Record { value: Some(vec![0; 500].into()), ..Record::default() };
        let header = |codec| {
            let mut builder = BatchBuilder::new(codec, 1 << 20);
            builder.push(&record).unwrap();
            BatchHeader::parse(&builder.build(None).unwrap()).unwrap()
        };
        let at = |offset| OffsetRecord { offset, record: record.clone() };
        for first in codecs {
            for second in codecs {
                let mut batch = SparseBatch::new(0);
                assert!(batch.push(&header(first), &at(0), usize::MAX));
                assert_eq!(batch.push(&header(second), &at(1), usize::MAX), first == second);
                let merged = BatchHeader::parse(&batch.finish(2).unwrap()).unwrap();
                assert_eq!(merged.compression, first);
            }
        }
    }

    proptest! {
        #[test]
        fn the_kept_records_are_unchanged(
            drawn in prop::collection::vec((any::<bool>(), any::<i32>()), 1..40),
            codec in prop::sample::select(&[Compression::None, Compression::Zstd][..]),
            is_stamped: bool,
        ) {
            let mut builder = BatchBuilder::new(codec, 1 << 20);
            for (_, time) in &drawn {
                let value = Some(format!("{time:40}").into());
                let timestamp_ms = i64::from(*time);
                builder.push(&Record { timestamp_ms, value, ..Record::default() }).unwrap();
            }
            let batch = transactional::first_batch(&builder.build(None).unwrap(), 7, 1);
            let batch = if is_stamped { with_log_append_time(&batch, 5) } else { batch };
            let all = records(batch.clone()).unwrap();
            let keep = |record: &OffsetRecord| drawn[usize::try_from(record.offset).unwrap()].0;
            let kept = retain(&batch, all.clone(), keep).unwrap();
            let expected = Vec::from_iter(all.clone().flatten().filter(keep));
            prop_assert_eq!(&decode(kept.clone()).unwrap(), &expected);
            let kept = records(kept).unwrap();
            let offsets = kept.views().map(|view| view.unwrap().offset);
            prop_assert!(offsets.eq(expected.iter().map(|record| record.offset)));
            let facts = |it: &BatchHeader| (it.last_offset(), it.producer(), it.is_transactional());
            prop_assert_eq!(facts(kept.header()), facts(all.header()));
            prop_assert_eq!(kept.header().check_dense().is_ok(), expected.len() == drawn.len());
        }
    }
}
