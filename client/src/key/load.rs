//! A command with one round trip to a majority: the load skips its own, and the append makes up for
//! it. [`crate::Repository::execute_speculatively`] is built on this.

use std::fmt;

use bytes::Bytes;
use quipu_proto::v1;

use super::{KeyPage, ReadKeyOptions, gone_or, page};
use crate::append::{AppendOptions, conflict_or};
use crate::calls::Target;
use crate::client::Client;
use crate::error::{AppendError, CallError, ReadError};
use crate::read::ReadLevel;
use crate::record::AppendRecord;

/// Names the leader that has served a load without confirming its leadership. Its text is opaque.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadToken(String);

impl From<String> for LoadToken {
    fn from(text: String) -> LoadToken {
        LoadToken(text)
    }
}

impl fmt::Display for LoadToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Client {
    /// Like a linearizable [`Client::read_key`], whatever `options.level` says, but faster. A page
    /// that comes with a token may be stale: pass the token to [`Client::append_after_load`], and
    /// before any other use of the page compare it with that of [`Client::read_key`].
    ///
    /// # Errors
    /// As [`Client::read_key`].
    pub async fn load_key(
        &self,
        topic: &str,
        key: impl Into<Bytes>,
        options: ReadKeyOptions,
    ) -> Result<(KeyPage, Option<LoadToken>), ReadError> {
        let options = ReadKeyOptions { level: ReadLevel::Linearizable, ..options };
        let (target, request) = self.key_request(topic, key.into(), &options).await?;
        let policy = self.shared.call_policy(true);
        let loaded = self.shared.call(&target, policy, |connection| connection.load(&request));
        let v1::LoadResponse { page: found, load_token } = loaded.await.map_err(gone_or)?;
        let token = (!load_token.is_empty()).then_some(LoadToken(load_token));
        Ok((page(&request, found.ok_or_else(CallError::wrong_response_kind)?)?, token))
    }

    /// Like [`Client::append_raw`] with an expected version. With the token of a load, its success
    /// also proves that the load was linearizable, unless `ids=unique` has left out every record.
    ///
    /// # Errors
    /// As [`Client::append`]. With a token, [`AppendError::VersionConflict`] also means that the
    /// leader has changed, or that the topic was created again: read the whole key again.
    pub async fn append_after_load(
        &self,
        topic: &str,
        partition: u32,
        records: Vec<AppendRecord>,
        options: AppendOptions,
        token: Option<LoadToken>,
    ) -> Result<v1::AppendResponse, AppendError> {
        let Some(LoadToken(load_token)) = token else {
            return Box::pin(self.append_raw(topic, partition, records, options)).await;
        };
        let append = Some(self.append_request(topic, partition, records, &options)?);
        let request = v1::AppendAfterLoadRequest { load_token, append };
        let target = Target::Leader(topic.to_owned(), partition);
        let policy = self.shared.call_policy(options.identity.is_some());
        self.shared
            .call(&target, policy, |connection| connection.append_after_load(&request))
            .await
            .map_err(|error| conflict_or(error, options.expect_end_offset))
    }
}
