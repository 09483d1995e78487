//! Runs a command: loads, decides, and appends if the aggregate is unchanged.
//!
//! The first load is confirmed by the append (`crate::key::load`). Without a successful append, a
//! linearizable read must show the same events before the decision counts.
//!
//! A topic with `ids=unique` leaves out each event whose id it knows, and appends the others. That
//! is a success only for a repeat of the whole command.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quipu_batch::names;
use tokio::time::{Instant, sleep};

use super::{Aggregate, Done, Loaded, Moment, Repository, RepositoryError};
use crate::{
    AppendError, AppendOptions, AppendRecord, FetchOptions, KeyPage, KeyVersion, LoadToken,
    ReadError, ReadKeyOptions,
};

/// Longest backoff after a version conflict, in milliseconds. Without a backoff, the same writer
/// could lose the race forever.
const PAUSE_MS_MAX: u64 = 50;

/// The first page of a load, which may be stale.
struct Unconfirmed {
    page: KeyPage,
    token: LoadToken,
}

impl<A: Aggregate> Repository<A> {
    /// Runs a command: loads the aggregate, calls `decide` for the new events, and appends them
    /// under the key if the aggregate has not changed meanwhile. On a conflict, `decide` is called
    /// again with the new state, until the client's `retry_timeout` expires. Returns the version
    /// that `decide` saw.
    ///
    /// The first call of `decide` may see a stale state, and its result then has no effect. If it
    /// returns an error, it is called again once the state is known to be current.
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
        let (mut loaded, mut unconfirmed) = self.load_for_command(&key).await?;
        let partition = self.client.partition_of_key(&self.topic, &key).await;
        let partition = partition.map_err(ReadError::from)?;
        let deadline = self.client.shared.deadline();
        let mut pause_ms = 1;
        loop {
            let keyed = |event: E| AppendRecord { key: Some(key.clone()), ..event.into() };
            let records = match decide(&loaded.state) {
                Ok(events) => Some(Vec::from_iter(events.into_iter().map(keyed))),
                // The error is not kept, because this future would then need it to be `Send`.
                Err(_) if unconfirmed.is_some() => None,
                Err(error) => return Err(RepositoryError::Refused(error)),
            };
            let (was_refused, records) = (records.is_none(), records.unwrap_or_default());
            let (page, token) = unconfirmed.take().map(|load| (load.page, load.token)).unzip();
            if records.is_empty() {
                if !self.is_current(&key, page).await? {
                    loaded = Box::pin(self.load(key.clone(), Moment::Now)).await?;
                } else if !was_refused {
                    return Ok(loaded.version);
                }
                continue;
            }
            let expected = KeyVersion::new(key.clone(), loaded.version);
            match self.append_command(partition, records, expected, token).await {
                Err(RepositoryError::Append(AppendError::VersionConflict { .. }))
                    if page.is_some() || Instant::now() < deadline => {}
                appended => return appended.map(|()| loaded.version),
            }
            let pause = Duration::from_millis(self.client.shared.rng().u64(..pause_ms));
            sleep(pause).await;
            pause_ms = PAUSE_MS_MAX.min(2 * pause_ms);
            // An erasure keeps the version, so further events can't correct a stale state.
            if page.is_some() {
                loaded = Box::pin(self.load(key.clone(), Moment::Now)).await?;
            } else {
                Box::pin(self.advance(&mut loaded, Moment::Now, |_, _| {})).await?;
            }
        }
    }

    /// Snapshots, an erased key and an event that can't be applied need a linearizable load.
    async fn load_for_command(&self, key: &Bytes) -> Done<(Loaded<A>, Option<Unconfirmed>), A> {
        if self.snapshots.is_none() {
            match self.load_unconfirmed(key).await {
                Err(RepositoryError::Event { .. })
                | Err(RepositoryError::Read(ReadError::KeyGone { .. })) => {}
                loaded => return loaded,
            }
        }
        Ok((Box::pin(self.load(key.clone(), Moment::Now)).await?, None))
    }

    async fn load_unconfirmed(&self, key: &Bytes) -> Done<(Loaded<A>, Option<Unconfirmed>), A> {
        let options = ReadKeyOptions::default();
        let (page, token) = self.client.load_key(&self.topic, key.clone(), options).await?;
        let mut loaded = self.empty_at(key.clone(), 0);
        let has_more = self.apply_page(&mut loaded, &page, Moment::Now, |_, _| {}).await?;
        if has_more {
            Box::pin(self.advance(&mut loaded, Moment::Now, |_, _| {})).await?;
        }
        Ok((loaded, token.map(|token| Unconfirmed { page, token })))
    }

    /// Whether a linearizable read returns the same as an unconfirmed one; `true` without that.
    async fn is_current(&self, key: &Bytes, page: Option<KeyPage>) -> Result<bool, ReadError> {
        let Some(page) = page else { return Ok(true) };
        let read = self.client.read_key(&self.topic, key.clone(), ReadKeyOptions::default());
        match Box::pin(read).await {
            Ok(current) => Ok((current.version, current.records) == (page.version, page.records)),
            Err(ReadError::KeyGone { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Appends records of the expected key.
    async fn append_command(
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

/// Sees only ids in headers. The node's response shows the others, after the append.
fn has_an_id_twice(records: &[AppendRecord]) -> bool {
    let mut seen = BTreeSet::new();
    records.iter().any(|record| {
        let header = |name: &str| record.headers.iter().rfind(|it| it.name == name)?.value.clone();
        header(names::ID).is_some_and(|id| !seen.insert((header(names::SOURCE), id)))
    })
}
