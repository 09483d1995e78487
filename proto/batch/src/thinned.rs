//! Removes records from a batch, so that readers don't get those that a topic had already accepted.

use bytes::Bytes;

use crate::error::BatchError;
use crate::header::{
    ATTRIBUTES, BatchHeader, CHECKSUM, HEADER_BYTES, LENGTH, LENGTH_PREFIX_BYTES, LOG_APPEND_TIME,
    TRANSACTIONAL,
};
use crate::record::{self, Deltas};
use crate::records::records;
use crate::stored::checksum;

/// Where these fields begin in a header.
const LAST_OFFSET_DELTA: usize = 23;
const RECORD_COUNT: usize = 57;

/// Returns `batch` without the records at the indexes `left_out`, which must be ascending and must
/// not cover all records.
///
/// The result is not compressed, so that every build makes the same bytes. It is never larger than
/// [`Records::plain_bytes`](crate::Records::plain_bytes).
///
/// # Errors
/// The first fault of the batch or of a record.
pub fn without(batch: Bytes, left_out: &[u32]) -> Result<Vec<u8>, BatchError> {
    let all = records(batch.clone())?;
    let BatchHeader { base_timestamp_ms, log_append_time, .. } = *all.header();
    let mut thinned = batch[..HEADER_BYTES].to_vec();
    let mut count = 0;
    for (index, found) in (0..).zip(all) {
        let found = found?.record;
        if left_out.binary_search(&index).is_err() {
            let timestamp_ms =
                if log_append_time { 0 } else { found.timestamp_ms - base_timestamp_ms };
            let deltas = Deltas { timestamp_ms, offset: count };
            record::write(&found, deltas, record::body_bytes(&found, deltas), &mut thinned);
            count += 1;
        }
    }
    let length = u32::try_from(thinned.len() - LENGTH_PREFIX_BYTES).unwrap_or(u32::MAX);
    thinned[LENGTH].copy_from_slice(&length.to_be_bytes());
    let attributes = u16::from(batch[ATTRIBUTES.end - 1]) & (LOG_APPEND_TIME | TRANSACTIONAL);
    thinned[ATTRIBUTES].copy_from_slice(&attributes.to_be_bytes());
    thinned[LAST_OFFSET_DELTA..][..4].copy_from_slice(&count.saturating_sub(1).to_be_bytes());
    thinned[RECORD_COUNT..][..4].copy_from_slice(&count.to_be_bytes());
    let sum = checksum(&thinned);
    thinned[CHECKSUM].copy_from_slice(&sum.to_be_bytes());
    Ok(thinned)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::{BATCH_BYTES_MAX, BatchBuilder, Compression, Header, Record, decode};

    fn any_record() -> impl Strategy<Value = Record> {
        let field = || option::of(vec(0..3_u8, 0..200).prop_map(Bytes::from));
        let header = ("[ab]{0,2}", field());
        let header = header.prop_map(|(name, value)| Header { name: name.into(), value });
        (-999..999_i64, field(), field(), vec(header, 0..4)).prop_map(
            |(timestamp_ms, key, value, headers)| Record { timestamp_ms, key, value, headers },
        )
    }

    fn batch_of(all: &[Record]) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::Lz4, BATCH_BYTES_MAX);
        all.iter().for_each(|record| builder.push(record).unwrap());
        builder.build(None).unwrap()
    }

    proptest! {
        #[test]
        fn the_other_records_stay_as_they_were(all in vec(any_record(), 2..9), step in 2..4_u32) {
            let left_out: Vec<u32> = (0..9).map(|number| number * step).collect();
            let thinned = without(batch_of(&all), &left_out).unwrap();
            let found = decode(thinned.into()).unwrap().into_iter().map(|found| found.record);
            let kept = (0..).zip(all).filter(|(index, _)| index % step > 0).map(|pair| pair.1);
            prop_assert!(found.eq(kept));
        }

        #[test]
        fn every_reader_sees_the_time_of_a_stamped_batch(all in vec(any_record(), 2..9), ms: i64) {
            let stamped = crate::with_log_append_time(&batch_of(&all), ms);
            for batch in [without(stamped.clone(), &[0]).unwrap().into(), stamped] {
                let mut opened = records(batch).unwrap();
                prop_assert!(opened.header().log_append_time);
                prop_assert!(opened.views().all(|view| view.unwrap().timestamp_ms == ms));
                prop_assert!(opened.all(|found| found.unwrap().record.timestamp_ms == ms));
            }
        }

        #[test]
        fn a_view_shows_what_was_written(all in vec(any_record(), 1..9)) {
            let opened = records(batch_of(&all)).unwrap();
            prop_assert_eq!(opened.views().count(), all.len());
            for (view, record) in opened.views().map(Result::unwrap).zip(&all) {
                prop_assert_eq!(&view.to_record(), record);
                prop_assert_eq!(view.headers.get("a"), record.header("a").map(|value| &value[..]));
            }
        }
    }
}
