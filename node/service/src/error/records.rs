//! Constructors of [`ApiError`]s about a record batch or its keys.

use std::ops::Range;

use bytes::Bytes;
use node_core::limits::KEYS_MAX;
use node_partition::EventRules;
use quipu_batch::{BatchError, RECORDS_MAX};
use quipu_proto::v1::ErrorCode;

use super::{ApiError, Detail};

impl ApiError {
    /// Converts the error of parsing or validating a batch.
    pub(crate) fn of_batch(error: &BatchError) -> Self {
        let records_max = i64::from(RECORDS_MAX);
        let code = match error {
            BatchError::RecordCount { record_count, .. }
                if i64::from(*record_count) > records_max =>
            {
                ErrorCode::BatchTooLarge
            }
            BatchError::DecompressedTooLarge { .. } => ErrorCode::BatchTooLarge,
            // An oversized batch is rejected earlier, by its actual size. So a length field that is
            // too large or too small means corruption, not BATCH_TOO_LARGE.
            BatchError::UnsupportedMagic { .. }
            | BatchError::UnknownCodec { .. }
            | BatchError::Transactional
            | BatchError::Control
            | BatchError::LogAppendTime
            | BatchError::UnknownAttributes { .. } => ErrorCode::BatchUnsupported,
            BatchError::Length { .. }
            | BatchError::Truncated { .. }
            | BatchError::BytesAfterBatch { .. }
            | BatchError::BaseOffset { .. }
            | BatchError::RecordCount { .. }
            | BatchError::LastOffsetDelta { .. }
            | BatchError::TooManyRecordsForSize { .. }
            | BatchError::Producer { .. }
            | BatchError::Checksum { .. }
            | BatchError::Decompress { .. }
            | BatchError::Record { .. }
            | BatchError::BytesAfterRecords { .. } => ErrorCode::BatchCorrupt,
        };
        let detail = match error {
            BatchError::LogAppendTime => Detail::InvalidTimestamps(Vec::new()),
            // These can be caused by damage in transit, so a retry may help.
            BatchError::Checksum { .. }
            | BatchError::Length { .. }
            | BatchError::UnknownCodec { .. }
            | BatchError::UnknownAttributes { .. } => Detail::None,
            _ if code == ErrorCode::BatchTooLarge => Detail::None,
            _ => Detail::InvalidRecords(Vec::new()),
        };
        let message = format!("{error}; an append carries exactly one whole record batch");
        Self::new(code, message).with(detail)
    }

    pub(crate) fn batch_too_large(bytes: usize, bytes_max: u32) -> Self {
        let message = format!(
            "the batch has {bytes} bytes, and the topic's max.batch.bytes is {bytes_max}; send \
             fewer records in one batch, or raise the setting with `quipu topic set`"
        );
        Self::new(ErrorCode::BatchTooLarge, message).with(Detail::BatchBytesMax(bytes_max))
    }

    /// An append never waits for the registry. If `what` needs a schema that is not cached, the
    /// append fails at once, and this begins to fetch the schema for the producer's retry.
    pub(crate) fn needs_schema(what: &str, rules: &EventRules, id: u32) -> Self {
        let failure = rules.schemas.load_in_background(id);
        let reason = failure.map_or_else(|| "send it again".to_owned(), |error| error.to_string());
        let message = format!("{what} needs schema {id}, which is being fetched; {reason}");
        Self::new(ErrorCode::TimedOut, message)
    }

    pub fn tags_not_indexed(topic: &str) -> Self {
        Self::invalid(format!(
            "topic {topic} has no index of tags; give it the setting tags=indexed"
        ))
    }

    /// A key's version is not the expected one.
    pub(crate) fn version_conflict(what: &str, key: &[u8], version: u64) -> Self {
        let message = format!(
            "the version of key {:?} in {what} is {version}, not the expected one; read what came \
             and decide again",
            String::from_utf8_lossy(key)
        );
        let key = Bytes::copy_from_slice(key);
        Self::new(ErrorCode::KeyVersionConflict, message).with(Detail::KeyVersion { key, version })
    }

    /// An append with the token of a load has failed, and its key has this version.
    pub(crate) fn load_conflict(what: &str, key: &[u8], version: u64) -> Self {
        let message = format!(
            "key {:?} in {what} has version {version}, and may have changed since it was loaded; \
             read all its events and decide again",
            String::from_utf8_lossy(key)
        );
        let key = Bytes::copy_from_slice(key);
        Self::new(ErrorCode::KeyVersionConflict, message).with(Detail::KeyVersion { key, version })
    }

    /// A record's header expects another version than its key has.
    pub(crate) fn record_conflict(what: &str, record: u32, key: Bytes, version: u64) -> Self {
        // The key is last, because a long message is cut off.
        let message = format!(
            "version conflict at record {record} of a batch for {what}, of which nothing was \
             appended: the actual version is {version} for key {:?}",
            String::from_utf8_lossy(&key)
        );
        let detail = Detail::RecordVersion { record, key, version };
        Self::new(ErrorCode::KeyVersionConflict, message).with(detail)
    }

    pub(crate) fn keys_not_indexed(topic: &str) -> Self {
        let message = format!(
            "topic {topic} does not index its keys, so they have no versions; give it the setting \
             keys=indexed"
        );
        Self::new(ErrorCode::KeysNotIndexed, message)
    }

    pub(super) fn key_index_behind(what: &str, Range { start, end }: &Range<u64>) -> Self {
        let message = format!(
            "the key index of {what} is being built, and has reached offset {start} of {end}; try \
             again later"
        );
        Self::new(ErrorCode::KeysNotIndexed, message)
    }

    pub(super) fn too_many_keys(what: &str) -> Self {
        let message = format!(
            "{what} has {KEYS_MAX} keys, the limit below feature level 6, and takes only records \
             of these keys; finish the upgrade with `quipu upgrade finalize`"
        );
        Self::new(ErrorCode::TooManyKeys, message)
    }

    /// Retention, compaction or an erasure has removed some of the requested records of the key.
    pub(super) fn key_gone(what: &str, version: u64) -> Self {
        let message = format!(
            "the records of this key in {what} up to version {version} are gone; read after that \
             version, knowing what is skipped"
        );
        let gone = Detail::KeyVersion { key: Bytes::new(), version };
        Self::new(ErrorCode::OffsetOutOfRange, message).with(gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_batch_and_a_corrupt_one_get_different_codes() {
        let length = BatchError::Length { length: -1, length_min: 49, length_max: 1 << 23 };
        assert_eq!(ApiError::of_batch(&length).code, ErrorCode::BatchCorrupt);
        let count = |record_count| BatchError::RecordCount { record_count, record_count_max: 9 };
        assert_eq!(ApiError::of_batch(&count(i32::MAX)).code, ErrorCode::BatchTooLarge);
        assert_eq!(ApiError::of_batch(&count(0)).code, ErrorCode::BatchCorrupt);
        let unknown = BatchError::UnknownCodec { codec: 5 };
        assert_eq!(ApiError::of_batch(&unknown).code, ErrorCode::BatchUnsupported);
    }

    #[test]
    fn a_version_conflict_has_the_key_and_its_version() {
        let error = ApiError::version_conflict("t/0", b"a", 7);
        let actual = Detail::KeyVersion { key: Bytes::from_static(b"a"), version: 7 };
        assert_eq!(error.detail, actual);
    }
}
