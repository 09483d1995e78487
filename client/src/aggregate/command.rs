//! Runs a command, and checks that a topic with `ids=unique` has all its events. `speculation` has
//! the faster way to load for it.
//!
//! Such a topic leaves out each event whose id it knows, and appends the others. That is a success
//! only for a repeat of the whole command.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quipu_batch::names;
use tokio::time::{Instant, sleep};

use super::{Aggregate, Done, Moment, Repository, RepositoryError};
use crate::{
    AppendError, AppendOptions, AppendRecord, FetchOptions, KeyVersion, LoadToken, ReadError,
};

/// Longest backoff after a version conflict, in milliseconds. Without a backoff, the same writer
/// could lose the race forever.
const PAUSE_MS_MAX: u64 = 50;

impl<A: Aggregate> Repository<A> {
    /// Runs a command: loads the aggregate, calls `decide` for the new events, and appends them
    /// under the key if the aggregate has not changed meanwhile. On a conflict, `decide` is called
    /// again with the new state, until the client's `retry_timeout` expires. Returns the version
    /// that `decide` saw.
    ///
    /// With `ids=unique`, a command counts as appended if the key has all its ids. So derive each
    /// event's id from the command and the event's place in it, never from the version.
    ///
    /// # Errors
    /// See [`RepositoryError`].
    pub async fn execute<E: Into<AppendRecord>>(
        &self,
        key: impl Into<Bytes>,
        mut decide: impl FnMut(&A) -> Result<Vec<E>, A::Error>,
    ) -> Done<u64, A> {
        let key = key.into();
        let mut loaded = self.load(key.clone(), Moment::Now).await?;
        let partition = self.client.partition_of_key(&self.topic, &key).await;
        let partition = partition.map_err(ReadError::from)?;
        let deadline = self.client.shared.deadline();
        let mut pause_ms = 1;
        loop {
            let records = with_key(&key, decide(&loaded.state).map_err(RepositoryError::Refused)?);
            if records.is_empty() {
                return Ok(loaded.version);
            }
            let expected = KeyVersion::new(key.clone(), loaded.version);
            match self.append_command(partition, records, expected, None).await {
                Err(RepositoryError::Append(AppendError::VersionConflict { .. }))
                    if Instant::now() < deadline => {}
                appended => return appended.map(|()| loaded.version),
            }
            let pause = Duration::from_millis(self.client.shared.rng().u64(..pause_ms));
            sleep(pause).await;
            pause_ms = PAUSE_MS_MAX.min(2 * pause_ms);
            self.advance(&mut loaded, Moment::Now, |_, _| {}).await?;
        }
    }

    /// Appends records of the expected key.
    pub(super) async fn append_command(
        &self,
        partition: u32,
        records: Vec<AppendRecord>,
        expected: KeyVersion,
        token: Option<LoadToken>,
    ) -> Done<(), A> {
        let (event_count, key) = (records.len(), expected.key.clone());
        let only = |appended_count| RepositoryError::DuplicateIds { appended_count, event_count };
        if has_an_id_twice(&records) {
            let shared = &self.client.shared;
            let metadata = shared.topic_metadata(&self.topic, shared.deadline()).await;
            if metadata.map_err(AppendError::from)?.ids_unique {
                return Err(only(0));
            }
        }
        let options = AppendOptions { expect_versions: vec![expected], ..AppendOptions::default() };
        let response =
            self.client.append_after_load(&self.topic, partition, records, options, token).await?;
        if response.repeats.is_empty() {
            return Ok(());
        }
        let appended_count = event_count.saturating_sub(response.repeats.len());
        let first_copies = BTreeSet::from_iter(response.offsets);
        let is_repeat = appended_count == 0
            && first_copies.len() == event_count
            && Box::pin(self.are_of_key(partition, first_copies, &key)).await?;
        if is_repeat { Ok(()) } else { Err(only(appended_count)) }
    }

    /// Whether the partition has a record of the key at each of these offsets.
    async fn are_of_key(
        &self,
        partition: u32,
        mut offsets: BTreeSet<u64>,
        key: &Bytes,
    ) -> Result<bool, ReadError> {
        while let Some(&first) = offsets.first() {
            let fetch = self.client.fetch(&self.topic, partition, first, FetchOptions::default());
            let records = match fetch.await {
                Err(ReadError::OffsetOutOfRange { .. }) => return Ok(false),
                fetched => fetched?.records,
            };
            for record in records.iter().filter(|record| record.key.as_ref() == Some(key)) {
                offsets.remove(&record.offset);
            }
            if offsets.contains(&first) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

pub(super) fn with_key(key: &Bytes, events: Vec<impl Into<AppendRecord>>) -> Vec<AppendRecord> {
    let records = events.into_iter().map(Into::into);
    records.map(|record| AppendRecord { key: Some(key.clone()), ..record }).collect()
}

/// Sees only ids in headers. The node's response shows the others, after the append.
fn has_an_id_twice(records: &[AppendRecord]) -> bool {
    let mut seen = BTreeSet::new();
    records.iter().any(|record| {
        let header = |name: &str| record.headers.iter().rfind(|it| it.name == name)?.value.clone();
        header(names::ID).is_some_and(|id| !seen.insert((header(names::SOURCE), id)))
    })
}
