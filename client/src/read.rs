//! One-shot reads: fetch from an offset, and look up an offset by position or time.
//!
//! Responses are validated: each batch's checksum must match, and offsets must be consecutive from
//! the requested one. Records before a corrupt batch are returned, and the next read fails there.

use std::time::Duration;

use bytes::Bytes;
use quipu_proto::MESSAGE_BYTES_MAX;
use quipu_proto::v1;
use quipu_proto::v1::log_client::LogClient;
use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as ReadResult;

use crate::calls::{CallPolicy, Target};
use crate::client::{Client, millis_u32};
use crate::connections::Channel;
use crate::error::{CallError, ErrorCode, ReadError};
use crate::record::ConsumedRecord;

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReadLevel {
    /// Sees everything that was acknowledged before the read began, on any replica.
    #[default]
    Linearizable,
    /// Sees what the replica has applied: never uncommitted data, but possibly stale.
    Committed,
    /// Like `Committed`, but fails with `STALE_REPLICA` if the replica may lag by more than this.
    Bounded(Duration),
}

/// Options for [`Client::fetch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchOptions {
    /// The consistency level. Default: linearizable.
    pub level: ReadLevel,
    /// Size limit of the response, which always has at least one batch. Default: 1 MiB.
    pub max_bytes: u32,
    /// Wait up to `max_wait` until this many bytes are available. Default: 0, do not wait.
    pub min_bytes: u32,
    /// Longest wait for `min_bytes`. Default: 0.
    pub max_wait: Duration,
    /// Read from the replica on the node with this id. Default: the leader.
    pub node: Option<u64>,
}

impl Default for FetchOptions {
    fn default() -> FetchOptions {
        FetchOptions {
            level: ReadLevel::Linearizable,
            max_bytes: 1 << 20,
            min_bytes: 0,
            max_wait: Duration::ZERO,
            node: None,
        }
    }
}

/// The result of a fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// The records in order, starting at the requested offset. May be empty.
    pub records: Vec<ConsumedRecord>,
    /// The offset for the next fetch.
    pub next_offset: u64,
    /// The first offset that is still retained.
    pub log_start_offset: u64,
    /// The end offset (exclusive) of the records that the replica may serve.
    pub high_watermark: u64,
    /// Upper bound on the replica's lag at the time of the read, if known.
    pub staleness: Option<Duration>,
    /// Id of the node that served the read.
    pub served_by: u64,
}

/// A position in a partition, for [`Client::list_offsets`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// The first record that the leader stamped at or after this time, in ms since 1970.
    EntryTime(u64),
    /// The first record whose own timestamp is at or after this time, in ms since 1970.
    EventTime(i64),
}

/// The result of [`Client::list_offsets`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offsets {
    /// The offset found. For a time, it is the high watermark if there is no such record.
    pub offset: u64,
    /// The first offset that is still retained.
    pub log_start_offset: u64,
    /// The end offset (exclusive) of the readable records.
    pub high_watermark: u64,
}

/// The partition to fetch from, with the optional topic id and filter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TopicPartitionRef<'a> {
    pub(crate) topic: &'a str,
    /// Distinguishes the topic from deleted or recreated ones of the same name; empty matches any.
    pub(crate) topic_id: &'a str,
    pub(crate) partition: u32,
    /// A CEL filter; only matching records are read.
    pub(crate) filter: Option<&'a str>,
}

impl Client {
    /// Fetches records once, starting at `offset`.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] for an offset outside the partition. [`ReadError::Corrupt`]
    /// or [`ReadError::Gap`] if the response differs from what was appended. A malformed batch is
    /// also `Corrupt`: see [`Client::malformed_batch_end`].
    pub async fn fetch(
        &self,
        topic: &str,
        partition: u32,
        offset: u64,
        options: FetchOptions,
    ) -> Result<Fetched, ReadError> {
        self.fetch_at(
            TopicPartitionRef { topic, topic_id: "", partition, filter: None },
            offset,
            &options,
        )
        .await
    }

    pub(crate) async fn fetch_at(
        &self,
        topic_partition: TopicPartitionRef<'_>,
        offset: u64,
        options: &FetchOptions,
    ) -> Result<Fetched, ReadError> {
        self.fetch_with_policy(topic_partition, offset, options, self.fetch_policy(options)).await
    }

    pub(crate) fn fetch_policy(&self, options: &FetchOptions) -> CallPolicy {
        let policy = self.shared.call_policy(true);
        CallPolicy { deadline: policy.deadline + options.max_wait, ..policy }
    }

    pub(crate) async fn fetch_with_policy(
        &self,
        topic_partition: TopicPartitionRef<'_>,
        offset: u64,
        options: &FetchOptions,
        policy: CallPolicy,
    ) -> Result<Fetched, ReadError> {
        let (target, request) = topic_partition.request(offset, options);
        let policy = CallPolicy { may_wait: options.max_wait, ..policy };
        if self.shared.near.is_some() {
            let read = |node| {
                let level = ReadLevel::Linearizable;
                let options = FetchOptions { node: Some(node), level, ..options.clone() };
                let (target, request) = topic_partition.request(offset, &options);
                self.fetch_from(
                    topic_partition,
                    target,
                    CallPolicy { once: true, ..policy },
                    request,
                )
            };
            if let Some(fetched) =
                Box::pin(self.shared.read_near(&target, policy.deadline, read)).await
            {
                return Ok(fetched);
            }
        }
        self.fetch_from(topic_partition, target, policy, request).await
    }

    async fn fetch_from(
        &self,
        topic_partition: TopicPartitionRef<'_>,
        target: Target,
        policy: CallPolicy,
        request: v1::FetchRequest,
    ) -> Result<Fetched, ReadError> {
        if let Some(filter) = topic_partition.filter {
            return Box::pin(self.select(&target, policy, request, filter)).await;
        }
        let offset = request.offset;
        let response = self.call_fetch(&target, policy, request).await?;
        fetched(topic_partition.topic, topic_partition.partition, offset, response)
    }

    pub(crate) async fn call_fetch(
        &self,
        target: &Target,
        policy: CallPolicy,
        request: v1::FetchRequest,
    ) -> Result<v1::FetchResponse, ReadError> {
        let response = self
            .shared
            .call(target, policy, |connection| connection.read(Read::Fetch(request.clone())))
            .await
            .map_err(|error| out_of_range_or(error, request.offset))?;
        match response {
            ReadResult::Fetched(response) => Ok(response),
            _ => Err(CallError::wrong_response_kind().into()),
        }
    }

    /// Returns the offset at which to continue after [`ReadError::Corrupt`] at `offset`, if a
    /// producer stored a malformed batch there (older nodes accepted those). Returns `None` if the
    /// record is readable or was damaged in transit, and so must not be skipped.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn malformed_batch_end(
        &self,
        topic: &str,
        partition: u32,
        offset: u64,
        options: FetchOptions,
    ) -> Result<Option<u64>, ReadError> {
        let topic_partition = TopicPartitionRef { topic, topic_id: "", partition, filter: None };
        self.malformed_end_at(topic_partition, offset, options).await
    }

    pub(crate) async fn malformed_end_at(
        &self,
        topic_partition: TopicPartitionRef<'_>,
        offset: u64,
        FetchOptions { level, node, .. }: FetchOptions,
    ) -> Result<Option<u64>, ReadError> {
        let one_batch = FetchOptions { level, node, max_bytes: 1, ..FetchOptions::default() };
        let (target, request) = topic_partition.request(offset, &one_batch);
        let batch =
            self.call_fetch(&target, self.shared.call_policy(true), request).await?.record_set;
        let Ok(header) = quipu_batch::verify(&batch) else { return Ok(None) };
        let mut records = Vec::new();
        let decoded =
            decode(topic_partition.topic, topic_partition.partition, offset, batch, &mut records);
        let is_malformed = records.is_empty() && matches!(decoded, Err(ReadError::Corrupt { .. }));
        let holds_offset = (header.base_offset..=header.last_offset()).contains(&offset);
        Ok((is_malformed && holds_offset).then(|| header.last_offset() + 1))
    }

    /// Looks up the offset of a position, with a linearizable read at the leader.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn list_offsets(
        &self,
        topic: &str,
        partition: u32,
        position: Position,
    ) -> Result<Offsets, ReadError> {
        use v1::list_offsets_request::Position as Wire;
        let position = match position {
            Position::Earliest => Wire::Earliest(true),
            Position::Latest => Wire::Latest(true),
            Position::EntryTime(ms) => Wire::EntryTimeMs(ms),
            Position::EventTime(ms) => Wire::EventTimeMs(ms),
        };
        let request = v1::ListOffsetsRequest {
            topic: topic.to_owned(),
            partition,
            position: Some(position),
            level: v1::ReadLevel::Linearizable.into(),
        };
        let target = Target::Leader(topic.to_owned(), partition);
        let response = self
            .shared
            .call(&target, self.shared.call_policy(true), |connection| {
                connection.read(Read::ListOffsets(request.clone()))
            })
            .await?;
        let ReadResult::Offsets(response) = response else {
            return Err(CallError::wrong_response_kind().into());
        };
        Ok(Offsets {
            offset: response.offset,
            log_start_offset: response.log_start_offset,
            high_watermark: response.high_watermark,
        })
    }
}

impl TopicPartitionRef<'_> {
    pub(crate) fn request(self, offset: u64, options: &FetchOptions) -> (Target, v1::FetchRequest) {
        let TopicPartitionRef { topic, topic_id, partition, .. } = self;
        let (level, max_lag_ms) = options.level.to_wire();
        let request = v1::FetchRequest {
            topic: topic.to_owned(),
            partition,
            offset,
            max_bytes: options.max_bytes,
            min_bytes: options.min_bytes,
            max_wait_ms: millis_u32(options.max_wait),
            level: level.into(),
            max_lag_ms,
            topic_id: topic_id.to_owned(),
        };
        let target = match options.node {
            Some(node) => Target::Node(node),
            None => Target::Leader(topic.to_owned(), partition),
        };
        (target, request)
    }
}

impl ReadLevel {
    pub(crate) fn to_wire(self) -> (v1::ReadLevel, u32) {
        match self {
            ReadLevel::Linearizable => (v1::ReadLevel::Linearizable, 0),
            ReadLevel::Committed => (v1::ReadLevel::Committed, 0),
            ReadLevel::Bounded(lag) => (v1::ReadLevel::Bounded, millis_u32(lag)),
        }
    }
}

pub(crate) fn log_client(channel: Channel) -> LogClient<Channel> {
    LogClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn out_of_range_or(error: CallError, offset: u64) -> ReadError {
    let bounds = error
        .detail
        .as_ref()
        .and_then(|detail| Some((detail.log_start_offset?, detail.high_watermark?)));
    match bounds {
        Some((log_start_offset, high_watermark)) if error.is(ErrorCode::OffsetOutOfRange) => {
            ReadError::OffsetOutOfRange { offset, log_start_offset, high_watermark }
        }
        _ => ReadError::Call(error),
    }
}

fn fetched(
    topic: &str,
    partition: u32,
    offset: u64,
    response: v1::FetchResponse,
) -> Result<Fetched, ReadError> {
    let mut records = Vec::new();
    let decoded = decode(topic, partition, offset, response.record_set, &mut records);
    let next_offset = match decoded {
        Err(ReadError::Corrupt { .. }) if !records.is_empty() => {
            records[records.len() - 1].offset + 1
        }
        Err(error) => return Err(error),
        Ok(end) if response.next_offset == end => end,
        Ok(expected) => return Err(ReadError::Gap { expected, found: response.next_offset }),
    };
    Ok(Fetched {
        records,
        next_offset,
        log_start_offset: response.log_start_offset,
        high_watermark: response.high_watermark,
        staleness: response.staleness_ms.map(|ms| Duration::from_millis(ms.into())),
        served_by: response.served_by,
    })
}

/// Decodes the consecutive records of `record_set` from `offset` on, up to the first error.
fn decode(
    topic: &str,
    partition: u32,
    offset: u64,
    record_set: Bytes,
    records: &mut Vec<ConsumedRecord>,
) -> Result<u64, ReadError> {
    let corrupt =
        |error: quipu_batch::BatchError| ReadError::Corrupt { offset, reason: error.to_string() };
    let mut expected = offset;
    for batch in quipu_batch::split(record_set) {
        let batch = quipu_batch::records(batch.map_err(corrupt)?).map_err(corrupt)?;
        let leader_epoch = u64::try_from(batch.header().partition_leader_epoch).unwrap_or(0);
        let offsets = batch.header().base_offset..=batch.header().last_offset();
        // Markers, and aborted, compacted or erased records, leave offsets that the batch covers.
        let covers_gaps = batch.header().has_gaps() && offsets.contains(&expected);
        for record in batch {
            if matches!(record, Err(quipu_batch::BatchError::BytesAfterRecords { .. })) {
                // Hold back the last record, so that the next read reports the error at its offset.
                records.pop();
            }
            let quipu_batch::OffsetRecord { offset: found, record } = record.map_err(corrupt)?;
            if found < expected {
                if records.is_empty() {
                    continue;
                }
                return Err(ReadError::Gap { expected, found });
            }
            if found > expected && !covers_gaps {
                return Err(ReadError::Gap { expected, found });
            }
            expected = found + 1;
            records.push(ConsumedRecord {
                topic: topic.to_owned(),
                partition,
                offset: found,
                timestamp_ms: record.timestamp_ms,
                key: record.key,
                value: record.value,
                headers: record.headers,
                leader_epoch,
            });
        }
        if covers_gaps {
            expected = offsets.end() + 1;
        }
    }
    Ok(expected)
}
