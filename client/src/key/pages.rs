//! Reads a key backwards and lists a partition's keys, page by page, and finds erased versions.

use bytes::Bytes;
use quipu_proto::v1::keys_client::KeysClient;
use quipu_proto::{MESSAGE_BYTES_MAX, v1};

use super::{KeyVersion, ReadKeyOptions, VersionedRecord, gone_or, page};
use crate::calls::Target;
use crate::client::Client;
use crate::connections::{Channel, Connection};
use crate::error::{CallError, ErrorCode, ReadError};
use crate::read::out_of_range_or;

/// One page of [`Client::read_key_backward`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackwardPage {
    /// The records, newest first, with consecutive versions.
    pub records: Vec<VersionedRecord>,
    /// The key's version at the time of the read.
    pub version: u64,
    /// Where the next page begins; `None` if this is the last.
    pub next: Option<v1::KeyPosition>,
}

/// One page of [`Client::list_keys`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyList {
    /// May be empty although more pages follow.
    pub keys: Vec<KeyVersion>,
    /// Where the next page begins; `None` if this is the last.
    pub next: Option<v1::KeyListCursor>,
}

impl Client {
    /// Reads up to `max_records` of a key's newest records, or those `before` an earlier page. The
    /// pages end at `options.after_version`. A page has at most 4,096 records; 0 asks for that.
    ///
    /// # Errors
    /// As [`Client::read_key`].
    pub async fn read_key_backward(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        before: Option<v1::KeyPosition>,
        max_records: u32,
        options: ReadKeyOptions,
    ) -> Result<BackwardPage, ReadError> {
        let (target, read) = self.key_request(topic, key.into(), &options).await?;
        let response = self.shared.call(&target, self.shared.call_policy(true), |connection| {
            let request =
                v1::ReadKeyBackwardRequest { read: Some(read.clone()), before, max_records };
            async move { keys_client(connection).read_key_backward(request).await }
        });
        let response = response.await.map_err(gone_or)?;
        let read = v1::ReadKeyRequest { after_version: response.after_version, ..read };
        let mut page = page(&read, response.page.ok_or_else(CallError::wrong_response_kind)?)?;
        page.records.reverse();
        Ok(BackwardPage { records: page.records, version: page.version, next: response.next })
    }

    /// Returns a key's last erased version, after which its history begins anew. It is 0 unless
    /// that is above `options.after_version`, and also if retention, a trim or compaction could
    /// have removed that record.
    ///
    /// # Errors
    /// `KEYS_NOT_INDEXED` if the topic does not index its keys.
    pub async fn erased_version(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        options: ReadKeyOptions,
    ) -> Result<u64, ReadError> {
        let (target, request) = self.key_request(topic, key.into(), &options).await?;
        let response = self.shared.call(&target, self.shared.call_policy(true), |connection| {
            let request = request.clone();
            async move { keys_client(connection).read_erased_version(request).await }
        });
        match response.await {
            Err(error) if error.is(ErrorCode::NotSupported) => Ok(0),
            response => Ok(response?.version),
        }
    }

    /// Lists up to `max_keys` of a partition's keys that have a retained record, in the order of
    /// their first such record. A page is linearizable and has at most 4,096 keys; 0 asks for that.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] if retention has passed the cursor; `KEYS_NOT_INDEXED` if
    /// the topic does not index its keys.
    pub async fn list_keys(
        &self,
        topic: &str,
        partition: u32,
        cursor: Option<v1::KeyListCursor>,
        max_keys: u32,
    ) -> Result<KeyList, ReadError> {
        let target = Target::Leader(topic.to_owned(), partition);
        let response = self.shared.call(&target, self.shared.call_policy(true), |connection| {
            let request = v1::ListKeysRequest {
                topic: topic.to_owned(),
                partition,
                cursor,
                max_keys,
                level: v1::ReadLevel::Linearizable.into(),
                max_lag_ms: 0,
            };
            async move { keys_client(connection).list_keys(request).await }
        });
        let offset = cursor.map_or(0, |cursor| cursor.next_offset);
        let response = response.await.map_err(|error| out_of_range_or(error, offset))?;
        let keys = response.keys.into_iter().map(|key| KeyVersion::new(key.key, key.version));
        Ok(KeyList { keys: keys.collect(), next: response.next })
    }
}

fn keys_client(connection: Connection) -> KeysClient<Channel> {
    KeysClient::new(connection.channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
