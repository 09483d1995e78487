//! Event-sourced aggregates: load one by its key, decide, and append if nobody was quicker.
//!
//! The events are the truth. A snapshot (`snapshot`) only saves reading the older ones.

mod snapshot;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::append::AppendOptions;
use crate::client::Client;
use crate::error::{AdminError, AppendError, ReadError};
use crate::key::{KeyVersion, ReadKeyOptions, VersionedRecord};
use crate::record::{AppendRecord, ConsumedRecord};

/// Longest pause after a lost race, in milliseconds. Without one the same writer can lose for ever.
const PAUSE_MS_MAX: u64 = 50;

/// A state that the events of one key add up to.
pub trait Aggregate: Clone {
    /// Why an event can't be applied, or a command is refused.
    type Error;

    /// Takes in the next event.
    ///
    /// # Errors
    /// If the event can't be understood. Loading then fails.
    fn apply(&mut self, event: &ConsumedRecord) -> Result<(), Self::Error>;

    /// The state as bytes. Default: it has no snapshots.
    fn snapshot(&self) -> Option<Bytes> {
        None
    }

    /// The state that a snapshot holds; `self` is that before the first event. With `None` all
    /// events are read instead.
    fn restored(&self, _snapshot: &[u8]) -> Option<Self> {
        None
    }
}

/// Loads and changes the aggregates of a topic with `keys=indexed`.
#[derive(Debug, Clone)]
pub struct Repository<A> {
    client: Client,
    topic: String,
    empty: A,
    snapshots: Option<Snapshots>,
}

/// Where a repository keeps snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshots {
    /// A topic of their own with `keys=indexed`. Its retention may be short.
    pub topic: String,
    /// Only snapshots of the same name are used. Change it when the state's meaning changes.
    pub name: String,
    /// A load that has read so many events after the last snapshot stores a new one.
    pub every: u64,
}

/// An aggregate at one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded<A> {
    /// What its events add up to.
    pub state: A,
    /// How many they are.
    pub version: u64,
    /// The version of the last snapshot that was read or stored for it; 0: none.
    pub snapshot_version: u64,
    key: Bytes,
    /// The greatest timestamp of its events.
    time_ms: i64,
}

/// A point in the history of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// With all events that were acknowledged before.
    Now,
    /// With so many events, or with all if there are fewer.
    Version(u64),
    /// Before the first event with a later timestamp; in milliseconds since 1970.
    Time(i64),
}

/// Why an aggregate was not loaded or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RepositoryError<E> {
    /// [`Aggregate::apply`] failed.
    #[error("the event of version {version}: {error}")]
    Event {
        /// Of the event.
        version: u64,
        /// What the aggregate said.
        error: E,
    },
    /// The command said no. Nothing was appended.
    #[error("{0}")]
    Refused(E),
    /// The topic can't be described.
    #[error("{0}")]
    Topic(#[from] AdminError),
    /// Events or snapshots can't be read.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// Its outcome says whether the events may have been appended.
    #[error("{0}")]
    Append(#[from] AppendError),
}

type Done<T, A> = Result<T, RepositoryError<<A as Aggregate>::Error>>;

impl Moment {
    fn includes(self, version: u64, time_ms: i64) -> bool {
        match self {
            Moment::Now => true,
            Moment::Version(last) => version <= last,
            Moment::Time(last_ms) => time_ms <= last_ms,
        }
    }
}

impl<A> Loaded<A> {
    /// Whether it has an event that is later than a moment.
    pub fn is_after(&self, moment: Moment) -> bool {
        !moment.includes(self.version, self.time_ms)
    }
}

impl<A: Aggregate> Repository<A> {
    /// `empty` is the state of a key before its first event.
    pub fn new(client: &Client, topic: impl Into<String>, empty: A) -> Self {
        Self { client: client.clone(), topic: topic.into(), empty, snapshots: None }
    }

    /// The same with snapshots.
    #[must_use]
    pub fn with_snapshots(self, snapshots: Snapshots) -> Self {
        Self { snapshots: Some(snapshots), ..self }
    }

    /// The aggregate at a moment: its newest snapshot if that is not later, then the events after.
    ///
    /// # Errors
    /// See [`RepositoryError`].
    pub async fn load(&self, key: impl Into<Bytes>, at: Moment) -> Done<Loaded<A>, A> {
        let (state, key) = (self.empty.clone(), key.into());
        let mut loaded = Loaded { state, version: 0, snapshot_version: 0, key, time_ms: i64::MIN };
        let Some(snapshots) = &self.snapshots else {
            return self.advance(&mut loaded, at, |_, _| {}).await.map(|()| loaded);
        };
        let shelf = match Box::pin(self.shelf(snapshots, &loaded.key)).await {
            Err(RepositoryError::Read(error)) if error.retriable() => {
                tracing::warn!(%error, "an aggregate is loaded without its snapshot");
                None
            }
            shelf => Some(shelf?),
        };
        let Some(shelf) = shelf else {
            return self.advance(&mut loaded, at, |_, _| {}).await.map(|()| loaded);
        };
        let newest = shelf.newest(&loaded);
        let newest_version = newest.as_ref().map_or(0, |it| it.version);
        let mut loaded = newest.filter(|it| !it.is_after(at)).unwrap_or(loaded);
        self.advance(&mut loaded, at, |_, _| {}).await?;
        if loaded.version.saturating_sub(newest_version) >= snapshots.every.max(1) {
            shelf.store(&mut loaded).await;
        }
        Ok(loaded)
    }

    /// Applies the later events up to a moment, and calls `applied` after each.
    ///
    /// # Errors
    /// See [`RepositoryError`].
    pub async fn advance(
        &self,
        loaded: &mut Loaded<A>,
        to: Moment,
        mut applied: impl FnMut(&VersionedRecord, &A),
    ) -> Done<(), A> {
        while to.includes(loaded.version + 1, loaded.time_ms) {
            let options = ReadKeyOptions { after_version: loaded.version, ..Default::default() };
            let page = self.client.read_key(&self.topic, loaded.key.clone(), options).await?;
            for event @ VersionedRecord { version, record } in &page.records {
                if !to.includes(*version, record.timestamp_ms) {
                    return Ok(());
                }
                let failed = |error| RepositoryError::Event { version: *version, error };
                loaded.state.apply(record).map_err(failed)?;
                loaded.version = *version;
                loaded.time_ms = loaded.time_ms.max(record.timestamp_ms);
                applied(event, &loaded.state);
            }
            if page.next_after().is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Runs a command: loads the aggregate, asks `decide` which events follow, and appends them
    /// under its key if it has not changed meanwhile. Else `decide` is asked again with the new
    /// state, until the client's `retry_timeout` is over. Answers the version that `decide` saw.
    ///
    /// With `ids=unique`, events whose ids are all known count as appended. So make an id from
    /// the command, never from the version.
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
        let (deadline, mut pause_ms) = (self.client.shared.deadline(), 1);
        loop {
            let events = decide(&loaded.state).map_err(RepositoryError::Refused)?;
            let keyed = |event: E| AppendRecord { key: Some(key.clone()), ..event.into() };
            let records = Vec::from_iter(events.into_iter().map(keyed));
            if records.is_empty() {
                return Ok(loaded.version);
            }
            let expect_versions = vec![KeyVersion::new(key.clone(), loaded.version)];
            let options = AppendOptions { expect_versions, ..AppendOptions::default() };
            match self.client.append(&self.topic, partition, records, options).await {
                Ok(_) => return Ok(loaded.version),
                Err(AppendError::VersionConflict { .. }) if Instant::now() < deadline => {}
                Err(error) => return Err(error.into()),
            }
            let pause = Duration::from_millis(self.client.shared.rng().u64(..pause_ms));
            sleep(pause).await;
            pause_ms = PAUSE_MS_MAX.min(2 * pause_ms);
            self.advance(&mut loaded, Moment::Now, |_, _| {}).await?;
        }
    }
}
