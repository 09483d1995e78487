//! Renames the conditions that a topic has stored before `expected.version.header=renamed`, so that
//! a stream processor can copy its whole history. The leader renames later ones before it appends.

use bytes::Bytes;
use quipu_batch::{BatchError, BatchHeader, conditions};

use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_service::read::Fetched;

/// The response gets shorter if its batches take too long to decode.
pub(super) async fn rename(fetched: &mut Fetched) {
    let stored = std::mem::take(&mut fetched.record_set);
    let bytes_max = limits::DECODED_BYTES_PER_ANSWER_MAX;
    let (record_set, rest) =
        run_blocking(WorkClass::LargeBatch, move || renamed(stored, bytes_max)).await;
    fetched.record_set = record_set;
    fetched.next_offset = rest.unwrap_or(fetched.next_offset);
}

/// Stops once it has decoded `bytes_max`, and then also returns the offset of the next batch.
fn renamed(stored: Bytes, bytes_max: usize) -> (Bytes, Option<u64>) {
    let (mut out, mut decoded_bytes) = (Vec::with_capacity(stored.len()), 0);
    for batch in quipu_batch::split(stored).flatten() {
        if decoded_bytes >= bytes_max {
            return (out.into(), BatchHeader::parse(&batch).ok().map(|it| it.base_offset));
        }
        let mut rename = || -> Result<Bytes, BatchError> {
            let records = quipu_batch::records(batch.clone())?;
            decoded_bytes += records.plain_bytes();
            conditions::renamed(&batch, &records)
        };
        // A batch that an early release did not validate is served as it is.
        out.extend_from_slice(rename().as_ref().unwrap_or(&batch));
    }
    (out.into(), None)
}

#[cfg(test)]
mod tests {
    use quipu_batch::conditions::{EXPECTED_VERSION, PREVIOUS_VERSION};
    use quipu_batch::{BatchBuilder, Compression, Header, Record, sparse};

    use super::*;

    #[test]
    fn a_response_keeps_its_offsets_and_markers_and_ends_at_the_limit() {
        let batch = |offset, name: &'static str| {
            let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
            let headers = vec![Header::new(name, "0")];
            builder.push(&Record { headers, ..Record::default() }).unwrap();
            let mut batch = builder.build(None).unwrap().to_vec();
            quipu_batch::patch(&mut batch, offset, 1);
            Bytes::from(batch)
        };
        let all = |name| [batch(4, name), sparse::gap_marker(5), batch(6, name)].concat().into();
        assert_eq!(renamed(all(EXPECTED_VERSION), usize::MAX), (all(PREVIOUS_VERSION), None));
        assert_eq!(renamed(all(EXPECTED_VERSION), 1), (batch(4, PREVIOUS_VERSION), Some(5)));
    }
}
