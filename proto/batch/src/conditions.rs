//! The header by which a record expects a version of its key, and the name that it gets once it has
//! acted, so that a copy of the record is no conditional append.

use bytes::Bytes;

use crate::header::{ATTRIBUTES, CODEC_MASK, LENGTH};
use crate::stored::seal;
use crate::{BatchError, BatchHeader, HEADER_BYTES, LENGTH_PREFIX_BYTES, Records, codec};

/// A record with this header is appended only if its key has that version.
pub const EXPECTED_VERSION: &str = "quipu-expected-version";
/// The version that a record's key had before a conditional append. It has no effect.
pub const PREVIOUS_VERSION: &str = "quipu-previous-version";

// So the name is replaced in place, and no length in a record changes.
const _: () = assert!(EXPECTED_VERSION.len() == PREVIOUS_VERSION.len());

/// Whether a header's name is [`EXPECTED_VERSION`], in any case.
#[must_use]
pub fn is_condition(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(EXPECTED_VERSION.as_bytes())
}

/// Returns `batch`, decoded as `records`, with [`PREVIOUS_VERSION`] as the name of each condition.
/// It keeps its codec if that saves space.
///
/// # Errors
/// The first fault of a record, or a result that is too large after its new compression.
pub fn renamed(batch: &Bytes, records: &Records) -> Result<Bytes, BatchError> {
    let (body, mut starts) = (records.body(), Vec::new());
    records.validate(|record| {
        let names = record.headers.map(|(name, _)| name).filter(|name| is_condition(name));
        starts.extend(names.map(|name| name.as_ptr().addr() - body.as_ptr().addr()));
    })?;
    if starts.is_empty() {
        return Ok(batch.clone());
    }
    let mut body = body.to_vec();
    for start in starts {
        body[start..][..PREVIOUS_VERSION.len()].copy_from_slice(PREVIOUS_VERSION.as_bytes());
    }
    let mut renamed = batch[..HEADER_BYTES].to_vec();
    match codec::compress(records.header().compression, &body) {
        Some(compressed) => body = compressed,
        None => renamed[ATTRIBUTES.end - 1] &= !CODEC_MASK.to_be_bytes()[1],
    }
    renamed.extend(body);
    let length = i32::try_from(renamed.len() - LENGTH_PREFIX_BYTES).unwrap_or(i32::MAX);
    renamed[LENGTH].copy_from_slice(&length.to_be_bytes());
    BatchHeader::parse(&renamed).map(|_| seal(renamed, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, Header, ProducerIdentity, Record, decode, records};

    fn batch(codec: Compression, name: &'static str) -> Bytes {
        let mut builder = BatchBuilder::new(codec, 1 << 20);
        for version in ["0", "1"] {
            let headers = vec![Header::new("a", EXPECTED_VERSION), Header::new(name, version)];
            let value = Some(EXPECTED_VERSION.repeat(20).into());
            builder.push(&Record { timestamp_ms: 5, key: None, value, headers }).unwrap();
        }
        builder.build(Some(ProducerIdentity { id: 7, epoch: 1, sequence_first: 41 })).unwrap()
    }

    #[test]
    fn only_the_names_of_conditions_change() {
        use Compression::{Gzip, Lz4, None, Snappy, Zstd};
        for codec in [None, Gzip, Snappy, Lz4, Zstd] {
            let sent = batch(codec, "Quipu-Expected-Version");
            let stored = renamed(&sent, &records(sent.clone()).unwrap()).unwrap();
            let expected = batch(codec, PREVIOUS_VERSION);
            assert_eq!(decode(stored.clone()), decode(expected.clone()));
            let header = BatchHeader::parse(&stored).unwrap();
            assert_eq!((header.compression, header.producer().unwrap().id), (codec, 7));
            assert_eq!(renamed(&expected, &records(expected.clone()).unwrap()), Ok(expected));
        }
    }
}
