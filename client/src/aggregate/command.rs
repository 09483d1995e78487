//! Runs a command, and checks that a topic with `ids=unique` has all its events. `speculation` has
//! the faster way to load for it.
//!
//! Such a topic leaves out each event whose id it knows, and appends the others. That is a success
//! only for a repeat of the whole command.

use std::collections::BTreeSet;
use std::mem::replace;
use std::time::Duration;

use bytes::Bytes;
use quipu_batch::{Header, RecordView, names};
use tokio::time::{Instant, sleep};

use super::{Aggregate, Done, Loaded, Moment, Repository, RepositoryError};
use crate::{
    AppendError, AppendOptions, AppendRecord, Client, FetchOptions, KeyVersion, LoadToken,
    ReadError, ReadKeyOptions,
};

/// Longest backoff after a version conflict, in milliseconds. Without a backoff, the same writer
/// could lose the race forever.
const PAUSE_MS_MAX: u64 = 50;

/// The retries of a command after version conflicts, until the client's `retry_timeout`.
pub(super) struct Retries<'a> {
    client: &'a Client,
    deadline: Instant,
    pause_ms: u64,
}

impl<'a> Retries<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { client, deadline: client.shared.deadline(), pause_ms: 1 }
    }

    pub(super) fn has_time(&self) -> bool {
        Instant::now() < self.deadline
    }

    pub(super) async fn pause(&mut self) {
        let pause = Duration::from_millis(self.client.shared.rng().u64(..self.pause_ms));
        self.pause_ms = PAUSE_MS_MAX.min(2 * self.pause_ms);
        sleep(pause).await;
    }
}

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
        let mut token = self.client.token_for(&self.topic, &key).await?;
        let mut loaded = self.load(key.clone(), Moment::Now).await?;
        let mut retries = Retries::new(&self.client);
        loop {
            let records = with_key(&key, decide(&loaded.state).map_err(RepositoryError::Refused)?);
            if records.is_empty() {
                return Ok(loaded.version);
            }
            let expected = KeyVersion::new(key.clone(), loaded.version);
            let partition = self.client.partition_of_key(&self.topic, &key).await;
            let partition = partition.map_err(ReadError::from)?;
            match self.append_command(partition, records, expected, token.clone()).await {
                Err(RepositoryError::Append(AppendError::VersionConflict { .. }))
                    if retries.has_time() => {}
                appended => return appended.map(|()| loaded.version),
            }
            retries.pause().await;
            let before = replace(&mut token, self.client.token_for(&self.topic, &key).await?);
            if token == before {
                Box::pin(self.catch_up(&mut loaded)).await?;
            } else {
                loaded = Box::pin(self.load(key.clone(), Moment::Now)).await?;
            }
        }
    }

    /// Applies the events since a load. It reads the last known one too: if an erasure has ended
    /// there, the later ones would not show it.
    async fn catch_up(&self, loaded: &mut Loaded<A>) -> Done<(), A> {
        if loaded.version > loaded.base_version {
            let options =
                ReadKeyOptions { after_version: loaded.version - 1, ..Default::default() };
            match self.client.read_key(&self.topic, loaded.key.clone(), options).await {
                Err(ReadError::KeyGone { .. }) => {
                    self.skip_erased(loaded, Moment::Now).await?;
                }
                page => {
                    let mut page = page?;
                    page.records.retain(|it| it.version > loaded.version);
                    self.apply_page(loaded, &page, Moment::Now, |_, _| {}).await?;
                    if loaded.version >= page.version {
                        return Ok(());
                    }
                }
            }
        }
        self.advance(loaded, Moment::Now, |_, _| {}).await
    }

    /// Appends records of the expected key.
    pub(super) async fn append_command(
        &self,
        partition: u32,
        mut records: Vec<AppendRecord>,
        expected: KeyVersion,
        token: Option<LoadToken>,
    ) -> Done<(), A> {
        let (event_count, key) = (records.len(), expected.key.clone());
        let only = |appended_count| RepositoryError::DuplicateIds { appended_count, event_count };
        if self.client.would_drop_one_of(&self.topic, &records).await? {
            return Err(only(0));
        }
        correlate(records.iter_mut().collect());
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
            && Box::pin(self.client.are_of_key(&self.topic, partition, first_copies, &key)).await?;
        if is_repeat { Ok(()) } else { Err(only(appended_count)) }
    }
}

impl Client {
    /// Names the key's leader. Call it BEFORE a load: while the token stays the same, the topic
    /// was not created again, which the key's version does not show.
    pub(super) async fn token_for(
        &self,
        topic: &str,
        key: &Bytes,
    ) -> Result<Option<LoadToken>, ReadError> {
        let none = ReadKeyOptions { after_version: u64::MAX, ..ReadKeyOptions::default() };
        Ok(Box::pin(self.load_key(topic, key.clone(), none)).await?.1)
    }

    /// Whether two of the records have the same id, in a topic with `ids=unique`.
    pub(super) async fn would_drop_one_of(
        &self,
        topic: &str,
        records: &[AppendRecord],
    ) -> Result<bool, AppendError> {
        let metadata = || Box::pin(self.shared.topic_metadata(topic, self.shared.deadline()));
        Ok(has_an_id_twice(records) && metadata().await?.ids_unique)
    }

    /// Whether the partition has a record of the key at each of these offsets.
    pub(super) async fn are_of_key(
        &self,
        topic: &str,
        partition: u32,
        mut offsets: BTreeSet<u64>,
        key: &Bytes,
    ) -> Result<bool, ReadError> {
        while let Some(&first) = offsets.first() {
            let fetch = self.fetch(topic, partition, first, FetchOptions::default());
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

/// Gives the events of one command the correlation id of the first, or else its id. Events that
/// have a correlation id or a trace keep that.
pub(super) fn correlate(records: Vec<&mut AppendRecord>) {
    let header = |record: &AppendRecord, name| {
        let view = RecordView { headers: record.headers[..].into(), ..Default::default() };
        view.headers.get(name).map(Bytes::copy_from_slice)
    };
    let [first, _, ..] = &records[..] else { return };
    let Some(id) = header(first, names::CORRELATION).or_else(|| header(first, names::ID)) else {
        return;
    };
    for record in records {
        let has = |name| header(record, name).is_some();
        if has(names::ID) && !has(names::CORRELATION) && !has(names::TRACE_PARENT) {
            record.headers.push(Header::new(names::CORRELATION, id.clone()));
        }
    }
}

/// Sees only ids in headers. The node's response shows the others, after the append.
fn has_an_id_twice(records: &[AppendRecord]) -> bool {
    let mut seen = BTreeSet::new();
    records.iter().any(|record| {
        let header = |name: &str| record.headers.iter().rfind(|it| it.name == name)?.value.clone();
        header(names::ID).is_some_and(|id| !seen.insert((header(names::SOURCE), id)))
    })
}
