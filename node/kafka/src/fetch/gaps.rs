//! Gives fetch responses over removed or hidden records a shape that all clients can read.
//!
//! Kafka's log always ends in records that were not compacted, and clients depend on that. KafkaJS
//! and kafka-go don't move past a response without a record, kafka-go panics at two empty batches
//! in a row, and librdkafka's position follows only records and markers. A lone empty batch makes
//! kafka-python 2.0 raise an error, and can send kafka-go back to offset 1.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use quipu_batch::{BatchHeader, sparse};
use tokio::time::Instant;

use super::{FetchState, read_now};
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_service::read::{Fetch, Fetched};

/// Clients with an older Fetch may hand markers to the application, as kafka-go does.
const MARKERS_VERSION_MIN: i16 = 11;

/// Whether a batch lacks the records of some of its offsets.
pub(super) fn has_any(record_set: &Bytes) -> bool {
    let mut rest = &record_set[..];
    while let Ok(header) = BatchHeader::parse(rest) {
        if is_sparse(&header) {
            return true;
        }
        rest = rest.get(header.size_bytes()..).unwrap_or_default();
    }
    false
}

/// Reads on until `fetched`, which [has gaps](has_any), has a record or a marker. Otherwise it
/// returns `false` and leaves no batch, or an empty one if the gap is too long for one fetch.
/// `memory_bytes` were reserved before the partition was read.
pub(super) async fn skip(
    reading: &mut FetchState<'_>,
    fetch: &Fetch,
    fetched: &mut Fetched,
    memory_bytes: usize,
) -> Result<bool, ResponseError> {
    let (until, mut offset) = (Instant::now() + limits::KAFKA_GAP_SKIPPED_WITHIN, fetch.offset);
    loop {
        let batches = Vec::from_iter(quipu_batch::split(fetched.record_set.clone()).flatten());
        let last = batches.last().cloned().unwrap_or_default();
        let marks = reading.version >= MARKERS_VERSION_MIN;
        let kept =
            run_blocking(WorkClass::LargeBatch, move || reshape(batches, offset, marks)).await;
        if !kept.is_empty() {
            fetched.record_set = kept;
            return Ok(true);
        }
        fetched.record_set = Bytes::new();
        if !fetched.has_more() {
            return Ok(false);
        }
        if Instant::now() >= until {
            fetched.record_set = last;
            return Ok(false);
        }
        reading.memory.resize(memory_bytes);
        offset = fetched.next_offset;
        let next = Fetch { offset, bytes_min: 0, wait: Duration::ZERO, ..fetch.clone() };
        match read_now(reading, &next).await? {
            next if next.record_set.is_empty() => return Ok(false),
            next => *fetched = next,
        }
        if !has_any(&fetched.record_set) {
            return Ok(true);
        }
    }
}

/// Drops the batches without a record from `offset` on. With `marks`, a gap at the end gets a
/// marker at its last offset; otherwise the last batch of records covers it.
fn reshape(mut batches: Vec<Bytes>, offset: u64, marks: bool) -> Bytes {
    let last_offset = |batch: &Bytes| Some(BatchHeader::parse(batch).ok()?.last_offset());
    let end = batches.last().and_then(last_offset);
    batches.retain(|batch| match sparse_header(batch) {
        Some(header) if header.base_offset < offset => {
            sparse::without_end_gap(batch).as_ref().and_then(last_offset) >= Some(offset)
        }
        header => header.is_none_or(|header| header.record_count > 0),
    });
    if marks {
        if let Some(last) = batches.pop_if(|last| sparse_header(last).is_some()) {
            batches.push(sparse::without_end_gap(&last).unwrap_or(last));
        }
        let is_gap = batches.last().and_then(last_offset) < end;
        batches.extend(end.filter(|_| is_gap).map(sparse::gap_marker));
    } else if let (Some(last), Some(end)) = (batches.last_mut(), end)
        && BatchHeader::parse(last).is_ok_and(|it| !it.is_control() && it.last_offset() < end)
        && let Some(longer) = sparse::with_last_offset(last, end)
    {
        *last = longer;
    }
    batches.concat().into()
}

fn sparse_header(batch: &[u8]) -> Option<BatchHeader> {
    BatchHeader::parse(batch).ok().filter(is_sparse)
}

fn is_sparse(header: &BatchHeader) -> bool {
    header.has_gaps() && !header.is_control()
}

#[cfg(test)]
mod tests {
    use quipu_batch::{BatchBuilder, Compression, Record};

    use super::*;

    /// Covers three offsets.
    fn batch(base_offset: u64, kept: &[u64]) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::Gzip, 1 << 20);
        (0..3).for_each(|_| builder.push(&Record::default()).unwrap());
        let mut batch = builder.build(None).unwrap().to_vec();
        quipu_batch::patch(&mut batch, base_offset, 1);
        let records = quipu_batch::records(batch.clone().into()).unwrap();
        sparse::retain(&batch, records, |it| kept.contains(&it.offset)).unwrap()
    }

    #[test]
    fn a_response_has_no_batch_without_a_record_and_a_marker_for_a_gap_at_its_end() {
        let all = [batch(0, &[1]), batch(3, &[]), batch(6, &[]), batch(9, &[11]), batch(12, &[])];
        let ranges = |count: usize, offset, marks| {
            Vec::from_iter(quipu_batch::split(reshape(all[..count].to_vec(), offset, marks)).map(
                |it| {
                    let header = quipu_batch::verify(&it.unwrap()).unwrap();
                    (header.base_offset..=header.last_offset(), header.is_control())
                },
            ))
        };
        assert_eq!(ranges(5, 1, false), [(0..=2, false), (9..=14, false)]);
        assert_eq!(ranges(5, 2, true), [(9..=11, false), (14..=14, true)]);
        assert_eq!(ranges(4, 2, true), [(9..=11, false)]);
        assert_eq!(ranges(3, 2, false), []);
        assert_eq!(ranges(3, 2, true), [(8..=8, true)]);
        assert_eq!(ranges(1, 0, true), [(0..=1, false), (2..=2, true)]);
    }
}
