//! The 61-byte batch header: everything a node needs to know without decoding the records.
//!
//! The fields are those of Kafka (`org.apache.kafka.common.record.DefaultRecordBatch`), big-endian.
//! Parsing also validates the codec, the counts, the offset range and the producer identity, so
//! later code can rely on them.
//!
//! The checksum, which needs the whole batch, is verified in `stored`; `records` decodes the
//! records.

use std::fmt;
use std::ops::Range;

use crate::error::BatchError;
use crate::limits::{BATCH_BYTES_MAX, RECORD_BYTES_MIN, RECORDS_MAX};

/// Size of the header in bytes. The records start here.
pub const HEADER_BYTES: usize = 61;

/// Size of the base offset and the length field, which the length does not count.
pub const LENGTH_PREFIX_BYTES: usize = 12;

/// The checksum covers everything from this byte to the end of the batch.
///
/// Base offset, length, leader epoch, magic and the checksum itself lie before it.
pub const CHECKSUM_START: usize = 21;

/// The highest sequence number; the next one wraps to 0.
pub const SEQUENCE_MAX: u32 = 0x7fff_ffff;

pub(crate) const BASE_OFFSET: Range<usize> = 0..8;
pub(crate) const LENGTH: Range<usize> = 8..12;
pub(crate) const LEADER_EPOCH: Range<usize> = 12..16;
pub(crate) const MAGIC: usize = 16;
pub(crate) const CHECKSUM: Range<usize> = 17..21;
pub(crate) const ATTRIBUTES: Range<usize> = 21..23;
pub(crate) const MAX_TIMESTAMP: Range<usize> = 35..43;
pub(crate) const PRODUCER: Range<usize> = 43..57;
pub(crate) const MAGIC_V2: u8 = 2;

pub(crate) const CODEC_MASK: u16 = 0b111;
pub(crate) const LOG_APPEND_TIME: u16 = 1 << 3;
pub(crate) const TRANSACTIONAL: u16 = 1 << 4;
pub(crate) const CONTROL: u16 = 1 << 5;
const KNOWN_ATTRIBUTES: u16 = CODEC_MASK | LOG_APPEND_TIME | TRANSACTIONAL | CONTROL;

/// A validated batch header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record, at most 2^63-1. Meaningless until the log has assigned it.
    pub base_offset: u64,
    /// Number of bytes after the length field. See [`BatchHeader::size_bytes`] for the total.
    pub batch_length: u32,
    /// Term under which the batch was appended; -1 in what a producer sends.
    pub partition_leader_epoch: i32,
    /// CRC-32C of the bytes from [`CHECKSUM_START`] on, as stored; `verify` compares it.
    pub crc: u32,
    /// How the records are compressed.
    pub compression: Compression,
    /// Offset of the last record minus the base offset. That record may have been removed: see
    /// [`has_gaps`](Self::has_gaps).
    pub last_offset_delta: u32,
    /// Timestamp of the first record, in milliseconds since 1970, by the producer's clock.
    pub base_timestamp_ms: i64,
    /// Greatest timestamp of the records, as the producer claims. The leader corrects it, but
    /// batches that earlier releases stored can have a wrong one.
    pub max_timestamp_ms: i64,
    /// The leader stamped the batch: `max_timestamp_ms` is the timestamp of every record.
    pub log_append_time: bool,
    /// Records in the batch.
    pub record_count: u32,
    producer: Option<ProducerIdentity>,
    attributes: u16,
}

/// A batch's producer and sequence number, by which a partition recognises duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerIdentity {
    /// The producer id, assigned by the cluster; at most 2^63-1.
    pub id: u64,
    /// Fences earlier sessions of the same producer; at most 2^15-1.
    pub epoch: u16,
    /// Sequence of the first record, at most [`SEQUENCE_MAX`]. Each record takes one.
    pub sequence_first: u32,
}

/// How the records of a batch are compressed. The header never is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// A gzip member.
    Gzip,
    /// Snappy: one block, or the framing of its Java library.
    Snappy,
    /// An LZ4 frame.
    Lz4,
    /// A Zstandard frame.
    Zstd,
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`. The records need not be present.
    ///
    /// # Errors
    /// Any defect that the header alone reveals; see [`BatchError`].
    pub fn parse(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        let size_bytes = claimed_size(bytes)?;
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(BatchError::Truncated {
                needed_bytes: HEADER_BYTES,
                actual_bytes: bytes.len(),
            });
        };
        let attributes = u16::from_be_bytes(field(header, ATTRIBUTES.start));
        let compression = check_attributes(attributes)?;
        let (record_count, last_offset_delta) = check_counts(
            i32::from_be_bytes(field(header, 57)),
            i32::from_be_bytes(field(header, 23)),
        )?;
        let is_control = attributes & CONTROL != 0;
        let record_count = if is_control { 0 } else { record_count };
        let records_bytes = size_bytes - HEADER_BYTES;
        let records_max = records_bytes / RECORD_BYTES_MIN;
        if compression == Compression::None && count_to_usize(record_count) > records_max {
            return Err(BatchError::TooManyRecordsForSize { record_count, records_bytes });
        }
        Ok(BatchHeader {
            base_offset: check_base_offset(
                i64::from_be_bytes(field(header, BASE_OFFSET.start)),
                last_offset_delta,
            )?,
            batch_length: u32::from_be_bytes(field(header, LENGTH.start)),
            partition_leader_epoch: i32::from_be_bytes(field(header, LEADER_EPOCH.start)),
            crc: u32::from_be_bytes(field(header, CHECKSUM.start)),
            compression,
            last_offset_delta,
            base_timestamp_ms: i64::from_be_bytes(field(header, 27)),
            max_timestamp_ms: i64::from_be_bytes(field(header, MAX_TIMESTAMP.start)),
            log_append_time: attributes & LOG_APPEND_TIME != 0,
            record_count,
            producer: check_producer(
                i64::from_be_bytes(field(header, 43)),
                i16::from_be_bytes(field(header, 51)),
                if is_control { 0 } else { i32::from_be_bytes(field(header, 53)) },
            )?,
            attributes,
        })
    }

    /// Size of the whole batch in bytes, header and all.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        count_to_usize(self.batch_length) + LENGTH_PREFIX_BYTES
    }

    /// Records in the batch.
    #[must_use]
    pub fn records(&self) -> u32 {
        self.record_count
    }

    /// The producer's identity; `None` for a producer that is not idempotent.
    #[must_use]
    pub fn producer(&self) -> Option<ProducerIdentity> {
        self.producer
    }

    /// Whether the batch was written in a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether this is a transaction marker, or stands for aborted records. Such a batch takes
    /// offsets, but has no records for a reader: its `record_count` is 0.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Whether compaction or an erasure has removed records, perhaps all, from the batch's offsets.
    #[must_use]
    #[inline]
    pub fn has_gaps(&self) -> bool {
        self.record_count <= self.last_offset_delta
    }

    /// Checks that there is a record for each offset, as in every batch that is appended.
    ///
    /// # Errors
    /// If the batch is empty or [has gaps](Self::has_gaps).
    pub fn check_dense(&self) -> Result<(), BatchError> {
        let last_offset_delta = self.last_offset_delta.cast_signed();
        match self.record_count {
            0 => Err(BatchError::RecordCount { record_count: 0, record_count_max: RECORDS_MAX }),
            record_count if self.has_gaps() => {
                Err(BatchError::LastOffsetDelta { last_offset_delta, record_count })
            }
            _ => Ok(()),
        }
    }

    /// The timestamp that readers see of a record to which its producer gave `created_ms`.
    #[inline]
    pub(crate) fn timestamp_of(&self, created_ms: i64) -> i64 {
        if self.log_append_time { self.max_timestamp_ms } else { created_ms }
    }

    /// Offset of the last record.
    #[must_use]
    pub fn last_offset(&self) -> u64 {
        self.base_offset + u64::from(self.last_offset_delta)
    }
}

impl ProducerIdentity {
    /// The sequence that this producer's next batch starts with.
    #[must_use]
    pub fn sequence_next(&self, record_count: u32) -> u32 {
        sequence_add(self.sequence_first, record_count)
    }
}

impl Compression {
    /// The number in the lowest three bits of the attributes.
    pub(crate) fn number(self) -> u16 {
        match self {
            Compression::None => 0,
            Compression::Gzip => 1,
            Compression::Snappy => 2,
            Compression::Lz4 => 3,
            Compression::Zstd => 4,
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        })
    }
}

/// The sequence `count` records after `sequence`. After 2^31-1 comes 0, as in Kafka.
#[must_use]
pub fn sequence_add(sequence: u32, count: u32) -> u32 {
    // 2^31 divides 2^32, so wrapping at 32 bits first changes nothing.
    sequence.wrapping_add(count) & SEQUENCE_MAX
}

/// Returns the batch size that the length field claims, checked against the limits but not against
/// `bytes`.
///
/// The magic byte is checked first if present. Older formats keep it at the same position, and
/// their sender should get an error about the format instead of the length.
pub(crate) fn claimed_size(bytes: &[u8]) -> Result<usize, BatchError> {
    if let Some(&magic) = bytes.get(MAGIC)
        && magic != MAGIC_V2
    {
        return Err(BatchError::UnsupportedMagic { magic: magic.cast_signed() });
    }
    let Some(prefix) = bytes.first_chunk::<LENGTH_PREFIX_BYTES>() else {
        return Err(BatchError::Truncated {
            needed_bytes: HEADER_BYTES,
            actual_bytes: bytes.len(),
        });
    };
    let length = i32::from_be_bytes(field(prefix, LENGTH.start));
    let length_min = HEADER_BYTES - LENGTH_PREFIX_BYTES;
    let length_max = BATCH_BYTES_MAX - LENGTH_PREFIX_BYTES;
    match usize::try_from(length) {
        Ok(bytes) if (length_min..=length_max).contains(&bytes) => Ok(bytes + LENGTH_PREFIX_BYTES),
        _ => Err(BatchError::Length { length, length_min, length_max }),
    }
}

fn check_attributes(attributes: u16) -> Result<Compression, BatchError> {
    let bits = attributes & !KNOWN_ATTRIBUTES;
    if bits != 0 {
        return Err(BatchError::UnknownAttributes { bits });
    }
    match attributes & CODEC_MASK {
        0 => Ok(Compression::None),
        1 => Ok(Compression::Gzip),
        2 => Ok(Compression::Snappy),
        3 => Ok(Compression::Lz4),
        4 => Ok(Compression::Zstd),
        codec => Err(BatchError::UnknownCodec { codec }),
    }
}

fn check_counts(record_count: i32, last_offset_delta: i32) -> Result<(u32, u32), BatchError> {
    let count = match u32::try_from(record_count) {
        Ok(count @ 1..=RECORDS_MAX) => count,
        Ok(0) if last_offset_delta >= 0 => 0,
        _ => return Err(BatchError::RecordCount { record_count, record_count_max: RECORDS_MAX }),
    };
    match u32::try_from(last_offset_delta) {
        Ok(delta) if count <= delta + 1 => Ok((count, delta)),
        _ => Err(BatchError::LastOffsetDelta { last_offset_delta, record_count: count }),
    }
}

fn check_base_offset(base_offset: i64, last_offset_delta: u32) -> Result<u64, BatchError> {
    match u64::try_from(base_offset) {
        Ok(first) if base_offset.checked_add(i64::from(last_offset_delta)).is_some() => Ok(first),
        _ => Err(BatchError::BaseOffset { base_offset }),
    }
}

/// Without a producer id, epoch and sequence are ignored: some clients send 0 there, some -1.
fn check_producer(
    id: i64,
    epoch: i16,
    sequence: i32,
) -> Result<Option<ProducerIdentity>, BatchError> {
    if id == -1 {
        return Ok(None);
    }
    match (u64::try_from(id), u16::try_from(epoch), u32::try_from(sequence)) {
        (Ok(id), Ok(epoch), Ok(sequence_first)) => {
            Ok(Some(ProducerIdentity { id, epoch, sequence_first }))
        }
        _ => Err(BatchError::Producer { id, epoch, sequence }),
    }
}

/// Returns the `N` bytes at `start`, which every caller passes as an in-bounds constant.
fn field<const SIZE: usize, const N: usize>(bytes: &[u8; SIZE], start: usize) -> [u8; N] {
    let mut value = [0; N];
    value.copy_from_slice(&bytes[start..start + N]);
    value
}

fn count_to_usize(count: u32) -> usize {
    usize::try_from(count).expect("a usize has at least 32 bits on every supported target")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Record};

    /// Parses the header of a one-record batch after overwriting it with `bytes` at `at`.
    fn parse_with(at: usize, bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        let mut builder = BatchBuilder::new(Compression::None, BATCH_BYTES_MAX);
        builder.push(&Record::default()).expect("an empty record fits");
        let producer = ProducerIdentity { id: 7, epoch: 1, sequence_first: 41 };
        let mut batch = builder.build(Some(producer)).expect("one record").to_vec();
        batch[at..at + bytes.len()].copy_from_slice(bytes);
        BatchHeader::parse(&batch)
    }

    fn parse_with_attributes(attributes: u16) -> Result<BatchHeader, BatchError> {
        parse_with(21, &attributes.to_be_bytes())
    }

    #[test]
    fn codecs_are_identified_by_their_numbers() {
        use Compression::{Gzip, Lz4, None, Snappy, Zstd};
        for (number, codec) in (0..).zip([None, Gzip, Snappy, Lz4, Zstd]) {
            assert_eq!(parse_with_attributes(number).unwrap().compression, codec);
            assert_eq!(codec.number(), number);
        }
        assert_eq!(parse_with_attributes(5), Err(BatchError::UnknownCodec { codec: 5 }));
    }

    #[test]
    fn unsupported_attributes_are_rejected() {
        let unknown = BatchError::UnknownAttributes { bits: 0x0040 };
        assert_eq!(parse_with_attributes(0x0040), Err(unknown));
    }

    #[test]
    fn an_older_format_is_refused_by_its_number_whatever_its_length() {
        assert_eq!(parse_with(MAGIC, &[1]), Err(BatchError::UnsupportedMagic { magic: 1 }));
        let mut message_v0 = [0_u8; 26];
        message_v0[11] = 14;
        let refused = BatchError::UnsupportedMagic { magic: 0 };
        assert_eq!(BatchHeader::parse(&message_v0), Err(refused));
    }

    #[test]
    fn counts_must_agree_with_each_other_and_with_the_size() {
        let none = BatchError::RecordCount { record_count: 0, record_count_max: RECORDS_MAX };
        assert_eq!(parse_with(57, &[0; 4]).unwrap().check_dense(), Err(none));
        let delta = BatchError::LastOffsetDelta { last_offset_delta: 1, record_count: 1 };
        assert_eq!(parse_with(23, &[0, 0, 0, 1]).unwrap().check_dense(), Err(delta));

        let mut lying = [0; 38];
        lying[3] = 1;
        lying[4..34].fill(0xff);
        lying[37] = 2;
        let crowded = BatchError::TooManyRecordsForSize { record_count: 2, records_bytes: 7 };
        assert_eq!(parse_with(23, &lying), Err(crowded));
    }

    #[test]
    fn a_length_outside_the_limits_is_refused_before_anything_is_allocated() {
        for length in [-1, 0, 48, 32 * 1024 * 1024 - 11, i32::MAX] {
            let error = parse_with(LENGTH.start, &length.to_be_bytes()).unwrap_err();
            assert!(matches!(error, BatchError::Length { length: l, .. } if l == length));
        }
    }

    #[test]
    fn offsets_end_at_two_to_the_63() {
        let negative = BatchError::BaseOffset { base_offset: -1 };
        assert_eq!(parse_with(0, &(-1_i64).to_be_bytes()), Err(negative));
        let last = parse_with(0, &i64::MAX.to_be_bytes()).unwrap();
        assert_eq!(last.last_offset(), 0x7fff_ffff_ffff_ffff);
    }

    #[test]
    fn a_producer_is_whole_or_absent() {
        let producer = ProducerIdentity { id: 7, epoch: 1, sequence_first: 41 };
        assert_eq!(parse_with(0, &[]).unwrap().producer(), Some(producer));
        assert_eq!(parse_with(43, &(-1_i64).to_be_bytes()).unwrap().producer(), None);
        let error = BatchError::Producer { id: 7, epoch: -1, sequence: 41 };
        assert_eq!(parse_with(51, &(-1_i16).to_be_bytes()), Err(error));
    }

    #[test]
    fn a_sequence_goes_on_at_0_behind_the_greatest() {
        assert_eq!(sequence_add(0, 3), 3);
        assert_eq!(sequence_add(SEQUENCE_MAX - 1, 1), SEQUENCE_MAX);
        assert_eq!(sequence_add(SEQUENCE_MAX, 1), 0);
        assert_eq!(sequence_add(SEQUENCE_MAX - 1, 10), 8);
    }
}
