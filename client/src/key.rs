//! Reads the records of one key from a topic with a key index, as for loading an aggregate.
//!
//! The response is validated like a fetch: the checksum matches, every record has the key, and
//! versions are consecutive.

mod load;
mod pages;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quipu_proto::v1;
use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as ReadResult;

pub use self::load::LoadToken;
pub use self::pages::{BackwardPage, KeyList};
use crate::calls::{CallPolicy, Target};
use crate::client::Client;
use crate::error::{CallError, ErrorCode, ReadError};
use crate::read::ReadLevel;
use crate::record::ConsumedRecord;

/// A key and its version: the number of records ever written for it in its partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyVersion {
    /// The key.
    pub key: Bytes,
    /// The version; 0 if the key was never written.
    pub version: u64,
}

/// Options for [`Client::read_key`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadKeyOptions {
    /// Return only records after this version, such as that of a cached state. Default: 0, all.
    pub after_version: u64,
    /// The consistency level. Default: linearizable.
    pub level: ReadLevel,
    /// Size limit of a page, which always has at least one record. Default: 1 MiB.
    pub max_bytes: u32,
    /// The partition to read. Default: the one that a producer chooses for the key.
    pub partition: Option<u32>,
    /// Read from the replica on the node with this id. Default: the leader.
    pub node: Option<u64>,
}

impl Default for ReadKeyOptions {
    fn default() -> ReadKeyOptions {
        ReadKeyOptions {
            after_version: 0,
            level: ReadLevel::Linearizable,
            max_bytes: 1 << 20,
            partition: None,
            node: None,
        }
    }
}

/// A record with its version in its key's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionedRecord {
    /// The key's version after this record. A key's first record has version 1.
    pub version: u64,
    /// The record.
    pub record: ConsumedRecord,
}

/// One page of a key's records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPage {
    /// The records, with consecutive versions.
    pub records: Vec<VersionedRecord>,
    /// The key's version at the time of the read. If it is greater than that of the last record,
    /// there are more pages.
    pub version: u64,
    /// The key's partition, to which an append that expects a version must go.
    pub partition: u32,
    /// Upper bound on the replica's lag at the time of the read, if known.
    pub staleness: Option<Duration>,
    /// Id of the node that responded.
    pub served_by: u64,
}

impl KeyPage {
    /// Returns the `after_version` for the next page; `None` if this is the last.
    #[must_use]
    pub fn next_after(&self) -> Option<u64> {
        let last = self.records.last()?.version;
        (last < self.version).then_some(last)
    }
}

impl fmt::Display for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = String::from_utf8_lossy(&self.key);
        write!(f, "key {key:?} has version {}", self.version)
    }
}

impl KeyVersion {
    /// Pairs a key with a version.
    pub fn new(key: impl Into<Bytes>, version: u64) -> KeyVersion {
        KeyVersion { key: key.into(), version }
    }

    pub(crate) fn to_wire(&self) -> v1::KeyVersion {
        v1::KeyVersion { key: self.key.clone(), version: self.version }
    }
}

impl Client {
    /// Reads one page of a key's records, in order. Requires a topic with `keys=indexed`.
    ///
    /// # Errors
    /// [`ReadError::KeyGone`] if requested records were deleted or [erased](Self::erased_version);
    /// `KEYS_NOT_INDEXED` if the topic does not index its keys.
    pub async fn read_key(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        options: ReadKeyOptions,
    ) -> Result<KeyPage, ReadError> {
        let (target, request) = self.key_request(topic, key.into(), &options).await?;
        let policy = self.shared.call_policy(true);
        if self.shared.near.is_some() {
            let read = |node| {
                let (level, max_lag_ms) = ReadLevel::Linearizable.to_wire();
                let request =
                    v1::ReadKeyRequest { level: level.into(), max_lag_ms, ..request.clone() };
                self.read_key_from(Target::Node(node), CallPolicy { once: true, ..policy }, request)
            };
            if let Some(page) =
                Box::pin(self.shared.read_near(&target, policy.deadline, read)).await
            {
                return Ok(page);
            }
        }
        self.read_key_from(target, policy, request).await
    }

    async fn read_key_from(
        &self,
        target: Target,
        policy: CallPolicy,
        request: v1::ReadKeyRequest,
    ) -> Result<KeyPage, ReadError> {
        let response = self
            .shared
            .call(&target, policy, |connection| connection.read(Read::ReadKey(request.clone())))
            .await
            .map_err(gone_or)?;
        match response {
            ReadResult::Key(response) => page(&request, response),
            _ => Err(CallError::wrong_response_kind().into()),
        }
    }

    /// Reads all records of one key after `options.after_version`, page by page. From version 0 it
    /// reads an erased key as a new one: the records after the erasure, with their versions.
    ///
    /// # Errors
    /// As [`Client::read_key`].
    pub async fn read_whole_key(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        mut options: ReadKeyOptions,
    ) -> Result<KeyPage, ReadError> {
        let (key, is_from_start) = (key.into(), options.after_version == 0);
        loop {
            match self.read_pages(topic, &key, options.clone()).await {
                Err(ReadError::KeyGone { version }) if is_from_start => {
                    let erased = Box::pin(self.erased_version(topic, key.clone(), options.clone()));
                    options.after_version = erased.await?;
                    if options.after_version < version {
                        return Err(ReadError::KeyGone { version });
                    }
                }
                whole => return whole,
            }
        }
    }

    /// Returns the partition that a producer chooses for this key, using the topic's partitioner.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or a failure to reach the cluster.
    pub async fn partition_of_key(&self, topic: &str, key: &[u8]) -> Result<u32, CallError> {
        // This refreshes the topic's metadata if it is stale.
        self.partition_count(topic).await?;
        Ok(self.shared.topic_metadata(topic, self.shared.deadline()).await?.partition_of(key))
    }

    async fn read_pages(
        &self,
        topic: &str,
        key: &Bytes,
        mut options: ReadKeyOptions,
    ) -> Result<KeyPage, ReadError> {
        let mut whole = self.read_key(topic, key.clone(), options.clone()).await?;
        while let Some(after_version) = whole.next_after() {
            options.after_version = after_version;
            let next = self.read_key(topic, key.clone(), options.clone()).await?;
            if next.records.is_empty() {
                // This replica lags behind the one that served the previous page.
                break;
            }
            whole.records.extend(next.records);
            whole.version = next.version;
        }
        Ok(whole)
    }

    async fn key_request(
        &self,
        topic: &str,
        key: Bytes,
        options: &ReadKeyOptions,
    ) -> Result<(Target, v1::ReadKeyRequest), CallError> {
        let partition = match options.partition {
            Some(partition) => partition,
            None => self.partition_of_key(topic, &key).await?,
        };
        let (level, max_lag_ms) = options.level.to_wire();
        let request = v1::ReadKeyRequest {
            topic: topic.to_owned(),
            partition,
            key,
            after_version: options.after_version,
            max_bytes: options.max_bytes,
            level: level.into(),
            max_lag_ms,
        };
        let target = match options.node {
            Some(node) => Target::Node(node),
            None => Target::Leader(topic.to_owned(), partition),
        };
        Ok((target, request))
    }
}

fn gone_or(error: CallError) -> ReadError {
    let gone = error.detail.as_ref().and_then(|detail| detail.key_version.as_ref());
    match gone.map(|gone| gone.version) {
        Some(version) if error.is(ErrorCode::OffsetOutOfRange) => ReadError::KeyGone { version },
        _ => ReadError::Call(error),
    }
}

fn page(request: &v1::ReadKeyRequest, response: v1::ReadKeyResponse) -> Result<KeyPage, ReadError> {
    let first = response.offsets.first().copied().unwrap_or(response.high_watermark);
    let corrupt = |reason: String| ReadError::Corrupt { offset: first, reason };
    let records = if response.record_set.is_empty() {
        Vec::new()
    } else {
        quipu_batch::decode(response.record_set).map_err(|error| corrupt(error.to_string()))?
    };
    if records.len() != response.offsets.len() {
        let records = records.len();
        let offsets = response.offsets.len();
        return Err(corrupt(format!("{records} records came with {offsets} offsets")));
    }
    if !response.offsets.is_sorted_by(|one, next| one < next) {
        return Err(corrupt("its records are not in order".to_owned()));
    }
    let mut versioned = Vec::with_capacity(records.len());
    for (record, offset) in records.into_iter().zip(response.offsets) {
        let record = record.record;
        if record.key.as_ref() != Some(&request.key) {
            return Err(corrupt(format!("the record at offset {offset} has another key")));
        }
        let record = ConsumedRecord {
            topic: request.topic.clone(),
            partition: request.partition,
            offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key,
            value: record.value,
            headers: record.headers,
            leader_epoch: 0,
        };
        let before =
            versioned.last().map_or(request.after_version, |last: &VersionedRecord| last.version);
        versioned.push(VersionedRecord { version: before + 1, record });
    }
    Ok(KeyPage {
        records: versioned,
        version: response.version,
        partition: request.partition,
        staleness: response.staleness_ms.map(|ms| Duration::from_millis(ms.into())),
        served_by: response.served_by,
    })
}
