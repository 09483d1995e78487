//! One key's records, of a topic that indexes its keys: how an event-sourced aggregate is loaded.
//!
//! The answer is checked as a fetch is: the checksum of what came, that every record has the key,
//! and that versions follow each other without a gap.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quipu_proto::v1;
use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as Answered;

use crate::calls::Target;
use crate::client::Client;
use crate::error::{CallError, ErrorCode, ReadError};
use crate::read::ReadLevel;
use crate::record::ConsumedRecord;

/// A key and how many records it ever had in its partition. 0: it was never written.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyVersion {
    /// The key.
    pub key: Bytes,
    /// Its version.
    pub version: u64,
}

/// How to read by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadKeyOptions {
    /// Only records after this version, as that of a state that is known already. Default: 0, all.
    pub after_version: u64,
    /// Default: linearizable.
    pub level: ReadLevel,
    /// At most so many bytes of records, but always at least one record. Default: 1 MiB.
    pub max_bytes: u32,
    /// Where the key's records are. Default: the partition that a producer chooses by the key.
    pub partition: Option<u32>,
    /// Read at the replica of the node with this label. Default: at the leader.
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

/// A record with its place among those of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionedRecord {
    /// The key's version with this record; the first of a key has 1.
    pub version: u64,
    /// The record.
    pub record: ConsumedRecord,
}

/// One page of a key's records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPage {
    /// In the order of their versions, without a gap.
    pub records: Vec<VersionedRecord>,
    /// The key's version when it was read. There are more pages while it is greater than that of
    /// the last record.
    pub version: u64,
    /// Where the key's records are: an append that expects a version goes there.
    pub partition: u32,
    /// How far the replica may have lagged, where it can know.
    pub staleness: Option<Duration>,
    /// Label of the node that answered.
    pub served_by: u64,
}

impl KeyPage {
    /// Where the next page begins; `None`: this is the last.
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
    /// `key` at `version`.
    pub fn new(key: impl Into<Bytes>, version: u64) -> KeyVersion {
        KeyVersion { key: key.into(), version }
    }

    pub(crate) fn to_wire(&self) -> v1::KeyVersion {
        v1::KeyVersion { key: self.key.clone(), version: self.version }
    }
}

impl Client {
    /// Reads records of one key, in their order, without those of others between them. The topic
    /// was made with `keys=indexed`.
    ///
    /// # Errors
    /// [`ReadError::KeyGone`] where retention has taken records that were asked for;
    /// `KEYS_NOT_INDEXED` where the topic does not index its keys.
    pub async fn read_key(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        options: ReadKeyOptions,
    ) -> Result<KeyPage, ReadError> {
        let key = key.into();
        let partition = match options.partition {
            Some(partition) => partition,
            None => self.partition_of_key(topic, &key).await?,
        };
        let (level, max_lag_ms) = options.level.to_wire();
        let request = v1::ReadKeyRequest {
            topic: topic.to_owned(),
            partition,
            key: key.clone(),
            after_version: options.after_version,
            max_bytes: options.max_bytes,
            level: level.into(),
            max_lag_ms,
        };
        let target = match options.node {
            Some(node) => Target::Node(node),
            None => Target::Leader(topic.to_owned(), partition),
        };
        let answer = self
            .shared
            .call(&target, self.shared.patience(true), |connection| {
                connection.read(Read::ReadKey(request.clone()))
            })
            .await
            .map_err(gone_or)?;
        match answer {
            Answered::Key(answer) => page(&request, answer),
            _ => Err(CallError::other_question().into()),
        }
    }

    /// Reads all records of one key after `options.after_version`, page by page.
    ///
    /// # Errors
    /// As [`Client::read_key`].
    pub async fn read_whole_key(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        mut options: ReadKeyOptions,
    ) -> Result<KeyPage, ReadError> {
        let key = key.into();
        let mut whole = self.read_key(topic, key.clone(), options.clone()).await?;
        while let Some(after_version) = whole.next_after() {
            options.after_version = after_version;
            let next = self.read_key(topic, key.clone(), options.clone()).await?;
            if next.records.is_empty() {
                // A replica that lags behind the one that answered before.
                break;
            }
            whole.records.extend(next.records);
            whole.version = next.version;
        }
        Ok(whole)
    }

    /// The partition that a producer chooses by this key, with the topic's partitioner.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or what prevents asking.
    pub async fn partition_of_key(&self, topic: &str, key: &[u8]) -> Result<u32, CallError> {
        // This renews what is known of the topic.
        self.partition_count(topic).await?;
        Ok(self.shared.shape(topic, self.shared.deadline()).await?.partition_of(key))
    }
}

fn gone_or(error: CallError) -> ReadError {
    let gone = error.detail.as_ref().and_then(|detail| detail.key_version.as_ref());
    match gone.map(|gone| gone.version) {
        Some(version) if error.is(ErrorCode::OffsetOutOfRange) => ReadError::KeyGone { version },
        _ => ReadError::Call(error),
    }
}

fn page(request: &v1::ReadKeyRequest, answer: v1::ReadKeyResponse) -> Result<KeyPage, ReadError> {
    let first = answer.offsets.first().copied().unwrap_or(answer.high_watermark);
    let corrupt = |reason: String| ReadError::Corrupt { offset: first, reason };
    let records = match answer.record_set.is_empty() {
        true => Vec::new(),
        false => quipu_batch::decode(answer.record_set).map_err(|it| corrupt(it.to_string()))?,
    };
    if records.len() != answer.offsets.len() {
        let (records, offsets) = (records.len(), answer.offsets.len());
        return Err(corrupt(format!("{records} records came with {offsets} offsets")));
    }
    if !answer.offsets.is_sorted_by(|one, next| one < next) {
        return Err(corrupt("its records are not in order".to_owned()));
    }
    let mut versioned = Vec::with_capacity(records.len());
    for (record, offset) in records.into_iter().zip(answer.offsets) {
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
            versioned.last().map_or(request.after_version, |it: &VersionedRecord| it.version);
        versioned.push(VersionedRecord { version: before + 1, record });
    }
    Ok(KeyPage {
        records: versioned,
        version: answer.version,
        partition: request.partition,
        staleness: answer.staleness_ms.map(|ms| Duration::from_millis(ms.into())),
        served_by: answer.served_by,
    })
}
