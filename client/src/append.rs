//! The one-shot append: one batch in one call, with optional conditions.
//!
//! The call is retried only when that cannot write a duplicate: after a definite rejection, or
//! after any failure if the batch has a producer identity. For many ordered records, see
//! `producer`.

use bytes::Bytes;
use quipu_batch::{BATCH_BYTES_MAX, BatchBuilder, ProducerIdentity, Record};
use quipu_proto::v1;

use crate::calls::Target;
use crate::client::Client;
use crate::compression::Compression;
use crate::error::{AppendError, CallError, ErrorCode, Outcome};
use crate::key::KeyVersion;
use crate::read::log_client;
use crate::record::AppendRecord;

/// Options for [`Client::append`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppendOptions {
    /// Append only if the partition's end offset equals this. The check is atomic with the append.
    pub expect_end_offset: Option<u64>,
    /// Append only if each of these keys, which must be keys of the records, has the given version.
    /// Requires a topic with `keys=indexed`. The check is atomic with the append. Default: none.
    pub expect_versions: Vec<KeyVersion>,
    /// Compression of the records. Default: none.
    pub compression: Compression,
    /// Makes the append idempotent: the partition deduplicates by producer id and sequence. Id and
    /// epoch come from [`Client::new_producer`]. A producer's first batch to a partition has
    /// sequence 0, and each batch advances the sequence by its record count.
    pub identity: Option<ProducerIdentity>,
}

/// An acknowledged append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// The topic that was appended to.
    pub topic: String,
    /// The partition that was appended to.
    pub partition: u32,
    /// Offset of the first record. `None` for a duplicate so old that its offset is no longer
    /// known; it was still appended exactly once. Also `None` if a topic with `ids=unique` already
    /// had some of the records at other offsets; a [`Producer`](crate::Producer) reports those for
    /// each record.
    pub base_offset: Option<u64>,
    /// Number of records appended, at consecutive offsets.
    pub record_count: u32,
    /// Whether an earlier attempt had already been appended.
    pub duplicate: bool,
    /// The Raft term in which the batch was first appended.
    pub leader_epoch: u64,
    /// The leader's timestamp for the batch, in milliseconds since 1970.
    pub entry_time_ms: u64,
}

impl Client {
    /// Appends `records` to a partition atomically: all become visible together, or none does.
    ///
    /// Dropping the future does not withdraw the append: it may still be written, also after a
    /// later one.
    ///
    /// # Errors
    /// [`AppendError::EndOffsetConflict`] or [`AppendError::VersionConflict`] if a condition does
    /// not hold. If `outcome()` is unknown, the records may have been appended: read back before
    /// retrying, or set [`AppendOptions::identity`].
    pub async fn append(
        &self,
        topic: &str,
        partition: u32,
        records: Vec<AppendRecord>,
        options: AppendOptions,
    ) -> Result<Appended, AppendError> {
        let record_count = u32::try_from(records.len()).unwrap_or(u32::MAX);
        let response = self.append_raw(topic, partition, records, options).await?;
        Ok(Appended {
            topic: topic.to_owned(),
            partition,
            base_offset: response.base_offset,
            record_count,
            duplicate: response.duplicate,
            leader_epoch: response.leader_epoch,
            entry_time_ms: response.entry_time_ms,
        })
    }

    /// Like [`Client::append`], but returns the node's response, which has each record's offset if
    /// a topic with `ids=unique` already had some of them.
    ///
    /// # Errors
    /// As [`Client::append`].
    pub async fn append_raw(
        &self,
        topic: &str,
        partition: u32,
        records: Vec<AppendRecord>,
        options: AppendOptions,
    ) -> Result<v1::AppendResponse, AppendError> {
        let request = self.append_request(topic, partition, records, &options)?;
        let target = Target::Leader(topic.to_owned(), partition);
        let policy = self.shared.call_policy(options.identity.is_some());
        self.shared
            .call(&target, policy, |connection| connection.append(&request))
            .await
            .map_err(|error| conflict_or(error, options.expect_end_offset))
    }

    /// Allocates a new, unique producer id and its epoch, for [`AppendOptions::identity`]. A
    /// [`Producer`](crate::Producer) allocates its own.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn new_producer(&self) -> Result<ProducerIdentity, CallError> {
        let response = self
            .shared
            .call(&Target::Any, self.shared.call_policy(true), |connection| async move {
                log_client(connection.channel).new_producer(v1::NewProducerRequest {}).await
            })
            .await?;
        let epoch = u16::try_from(response.producer_epoch)
            .map_err(|_| CallError::bad_response("node", "a producer epoch over 16 bits"))?;
        Ok(ProducerIdentity { id: response.producer_id, epoch, sequence_first: 0 })
    }

    pub(crate) fn append_request(
        &self,
        topic: &str,
        partition: u32,
        records: Vec<AppendRecord>,
        options: &AppendOptions,
    ) -> Result<v1::AppendRequest, AppendError> {
        Ok(v1::AppendRequest {
            topic: topic.to_owned(),
            partition,
            batch: self.build(records, options)?,
            expect_end_offset: options.expect_end_offset,
            timeout_ms: self.shared.request_timeout_ms(),
            expect_versions: options.expect_versions.iter().map(KeyVersion::to_wire).collect(),
        })
    }

    pub(crate) fn build(
        &self,
        records: Vec<AppendRecord>,
        options: &AppendOptions,
    ) -> Result<Bytes, AppendError> {
        let invalid = |reason: String| AppendError::InvalidRecords(reason);
        let now_ms = self.shared.clock.now_ms();
        let mut batch = BatchBuilder::new(options.compression.into(), BATCH_BYTES_MAX);
        for record in records {
            let record = Record {
                timestamp_ms: record.timestamp_ms.unwrap_or(now_ms),
                key: record.key,
                value: record.value,
                headers: record.headers,
            };
            batch.push(&record).map_err(|error| invalid(error.to_string()))?;
        }
        batch.build(options.identity).map_err(|error| invalid(error.to_string()))
    }
}

pub(crate) fn conflict_or(error: CallError, expected: Option<u64>) -> AppendError {
    let key = error.detail.as_ref().and_then(|detail| detail.key_version.as_ref());
    if let Some(actual) = key
        && error.is(ErrorCode::KeyVersionConflict)
        && error.outcome == Outcome::Definite
    {
        let actual = KeyVersion::new(actual.key.clone(), actual.version);
        return AppendError::VersionConflict { actual };
    }
    let actual = error.detail.as_ref().and_then(|detail| detail.end_offset);
    match (expected, actual) {
        (Some(expected), Some(end_offset))
            if error.is(ErrorCode::EndOffsetConflict) && error.outcome == Outcome::Definite =>
        {
            AppendError::EndOffsetConflict { expected, end_offset }
        }
        _ => AppendError::Call(error),
    }
}
