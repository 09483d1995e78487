//! The batches that a node makes for transactions.

use bytes::{BufMut as _, Bytes};

use crate::header::{ATTRIBUTES, CONTROL, LENGTH, PRODUCER, TRANSACTIONAL};
use crate::stored::seal;
use crate::{BatchBuilder, Compression, HEADER_BYTES, LENGTH_PREFIX_BYTES, Record};

/// Kafka's control batch that commits or aborts a producer's transaction.
#[must_use]
pub fn marker(producer_id: u64, epoch: u16, commits: bool, timestamp_ms: i64) -> Bytes {
    // The key is a version and the type; the value is a version and the coordinator's epoch.
    let key = Some(vec![0, 0, 0, u8::from(commits)].into());
    let value = Some(Bytes::from_static(&[0; 6]));
    let mut builder = BatchBuilder::new(Compression::None, 2 * HEADER_BYTES);
    builder.push(&Record { timestamp_ms, key, value, headers: Vec::new() }).expect("it is small");
    let batch = builder.build(None).expect("it has a record");
    seal(with_producer(&batch, producer_id, epoch, -1), TRANSACTIONAL | CONTROL)
}

/// Makes a valid batch the first of a producer's transaction.
///
/// # Panics
/// If `batch` is shorter than a header.
#[must_use]
pub fn first_batch(batch: &[u8], producer_id: u64, epoch: u16) -> Bytes {
    seal(with_producer(batch, producer_id, epoch, 0), TRANSACTIONAL)
}

/// Returns a committed batch as one without a transaction or producer, which needs no marker.
///
/// # Panics
/// If `batch` is shorter than a header.
#[must_use]
pub fn plain(batch: &[u8]) -> Bytes {
    let mut batch = batch.to_vec();
    batch[ATTRIBUTES.end - 1] &= !TRANSACTIONAL.to_be_bytes()[1];
    batch[PRODUCER].fill(0xff);
    seal(batch, 0)
}

/// What a native reader gets instead of an aborted batch: its header alone, as a control batch.
/// The reader can so tell skipped offsets from missing ones.
///
/// # Panics
/// If `batch` is shorter than a header.
#[must_use]
pub fn placeholder(batch: &[u8]) -> Bytes {
    let mut header = batch[..HEADER_BYTES].to_vec();
    let length = u32::try_from(HEADER_BYTES - LENGTH_PREFIX_BYTES).expect("it is 49");
    header[LENGTH].copy_from_slice(&length.to_be_bytes());
    seal(header, CONTROL)
}

fn with_producer(batch: &[u8], producer_id: u64, epoch: u16, sequence: i32) -> Vec<u8> {
    let mut batch = batch.to_vec();
    let mut fields = &mut batch[PRODUCER];
    fields.put_u64(producer_id);
    fields.put_u16(epoch);
    fields.put_i32(sequence);
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{decode, verify, without};

    fn three_records() -> Bytes {
        let mut builder = BatchBuilder::new(Compression::Zstd, 4_096);
        let value = Some(vec![7; 200].into());
        let record = Record { timestamp_ms: 5, key: None, value, headers: Vec::new() };
        (0..3).for_each(|_| builder.push(&record).unwrap());
        first_batch(&builder.build(None).unwrap(), 9, 2)
    }

    #[test]
    fn control_batches_take_offsets_and_have_no_records() {
        for (batch, offset_last) in [(marker(9, 2, true, 5), 0), (placeholder(&three_records()), 2)]
        {
            let header = verify(&batch).unwrap();
            assert!(header.is_control());
            assert_eq!((header.last_offset(), header.producer().unwrap().id), (offset_last, 9));
            assert_eq!(decode(batch).unwrap(), []);
        }
    }

    #[test]
    fn a_batch_without_its_duplicates_stays_in_its_transaction() {
        assert!(verify(&without(three_records(), &[1]).unwrap()).unwrap().is_transactional());
    }
}
