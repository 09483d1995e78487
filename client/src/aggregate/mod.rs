//! Event-sourced aggregates: load one by key, run a command, and append its events with optimistic
//! concurrency control.
//!
//! The events are the source of truth. A `snapshot` or the `cache` only saves reading the older
//! ones. `command` changes one aggregate, and `decision` several. `decider` builds a state from
//! the events of a query by tags instead.

mod cache;
mod command;
mod decider;
mod decision;
mod snapshot;
mod speculation;

use bytes::Bytes;
use quipu_event::{Event, EventError};

use self::cache::Cache;
pub use self::decider::Decider;
pub use self::decision::Decision;
use crate::client::Client;
use crate::error::{AdminError, AppendError, Code, ErrorCode, ReadError};
use crate::events::Parts;
use crate::key::{KeyPage, ReadKeyOptions, VersionedRecord};
use crate::record::ConsumedRecord;

/// State that is built by applying the events of one key in order.
pub trait Aggregate: Clone {
    /// The error for an event that cannot be applied, or a command that is rejected.
    type Error;

    /// Applies the next event.
    ///
    /// # Errors
    /// Return an error if the event cannot be interpreted; the load then fails.
    fn apply(&mut self, event: &ConsumedRecord) -> Result<(), Self::Error>;

    /// Whether [`Aggregate::apply_event`] reads the data of events, so that a node must decode Avro
    /// and Protobuf first. Default: no.
    fn reads_decoded_data(&self) -> bool {
        false
    }

    /// Like [`Aggregate::apply`], which it calls by default, with the record read as an event.
    ///
    /// # Errors
    /// As [`Aggregate::apply`].
    fn apply_event(&mut self, record: &ConsumedRecord, _: &Event<'_>) -> Result<(), Self::Error> {
        self.apply(record)
    }

    /// Serializes the state for a snapshot. The default returns `None`, which disables snapshots.
    fn snapshot(&self) -> Option<Bytes> {
        None
    }

    /// Deserializes a snapshot; `self` is the initial state. If this returns `None`, the state is
    /// rebuilt from all events instead.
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
    cache: Option<Cache<A>>,
}

/// Snapshot settings of a [`Repository`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshots {
    /// A dedicated topic with `keys=indexed`. Its retention may be short.
    pub topic: String,
    /// Only snapshots of the same name are used. Change it when the state's meaning changes.
    pub name: String,
    /// A load that reads at least this many events after the last snapshot stores a new snapshot.
    pub every: u64,
}

/// An aggregate at one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded<A> {
    /// The state after applying the events.
    pub state: A,
    /// Number of events applied, including the erased ones before them.
    pub version: u64,
    /// Version of the last snapshot that was read or stored for this aggregate; 0 if none.
    pub snapshot_version: u64,
    /// Set if the next event has an invalid time, and was left out by its record's timestamp.
    pub invalid_time_next: Option<EventError>,
    key: Bytes,
    /// The version at which the state was empty, or one less than that of its snapshot. An erasure
    /// of any later version has reached the state.
    base_version: u64,
    /// The greatest time of the applied events.
    time_ms: i64,
    /// The partition and offset of the last applied event, if this load has read it.
    position_last: Option<(u32, u64)>,
    /// The [`cache::digest`] of that event, if the repository has a cache.
    digest_last: Option<u64>,
}

/// A point in the history of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// Includes all events that were acknowledged before the load.
    Now,
    /// Includes this many events, or all if there are fewer.
    Version(u64),
    /// Stops before the first event with a later [time](Event::time_ms), in ms since 1970.
    Time(i64),
}

/// Why an aggregate was not loaded or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RepositoryError<E> {
    /// [`Aggregate::apply`] failed.
    #[error("the event of version {version}: {error}")]
    Event {
        /// The event's version.
        version: u64,
        /// The error that the aggregate returned.
        error: E,
    },
    /// The command returned an error. Nothing was appended.
    #[error("{0}")]
    Refused(E),
    /// The topic can't be described.
    #[error("{0}")]
    Topic(#[from] AdminError),
    /// Events or snapshots can't be read.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// The append failed. Its outcome shows whether the events may have been appended.
    #[error("{0}")]
    Append(#[from] AppendError),
    /// In a topic with `ids=unique`, the command is no repeat, but some of its events have the id
    /// of another event: of this command, of an earlier one, or of another key.
    #[error(
        "{appended_count} of the command's {event_count} events were appended: \
         some have the id of another event"
    )]
    DuplicateIds {
        /// How many of the command's events were appended all the same.
        appended_count: usize,
        /// How many events the command has.
        event_count: usize,
    },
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
    /// Whether the state includes an event later than `moment`.
    pub fn is_after(&self, moment: Moment) -> bool {
        !moment.includes(self.version, self.time_ms)
    }
}

impl<A: Aggregate> Repository<A> {
    /// Creates a repository for `topic`. `empty` is the state of a key before its first event.
    pub fn new(client: &Client, topic: impl Into<String>, empty: A) -> Self {
        Self { client: client.clone(), topic: topic.into(), empty, snapshots: None, cache: None }
    }

    /// Enables snapshots.
    #[must_use]
    pub fn with_snapshots(self, snapshots: Snapshots) -> Self {
        Self { snapshots: Some(snapshots), ..self }
    }

    /// Loads the aggregate as of `at`: from its newest snapshot, unless that is later than `at`,
    /// and then from the events that follow. An erased key begins anew, at its erased version.
    ///
    /// # Errors
    /// See [`RepositoryError`].
    pub async fn load(&self, key: impl Into<Bytes>, at: Moment) -> Done<Loaded<A>, A> {
        match self.cache.as_ref().filter(|_| at == Moment::Now) {
            Some(cache) => Box::pin(self.load_cached(cache, key.into())).await,
            None => self.load_uncached(key.into(), at).await,
        }
    }

    async fn load_uncached(&self, key: Bytes, at: Moment) -> Done<Loaded<A>, A> {
        let mut loaded = self.empty_at(key, 0);
        let Some(snapshots) = &self.snapshots else {
            return self.advance(&mut loaded, at, |_, _| {}).await.map(|()| loaded);
        };
        let snapshot_store = match Box::pin(self.snapshot_store(snapshots, &loaded.key)).await {
            // Another program may have added snapshots of a topic that this one may not read.
            Err(RepositoryError::Read(error))
                if error.retriable()
                    || error.code() == Code::Server(ErrorCode::PermissionDenied) =>
            {
                tracing::warn!(%error, "an aggregate is loaded without its snapshot");
                None
            }
            snapshot_store => Some(snapshot_store?),
        };
        let Some(snapshot_store) = snapshot_store else {
            return self.advance(&mut loaded, at, |_, _| {}).await.map(|()| loaded);
        };
        let newest = snapshot_store.newest(&loaded);
        let newest_version = newest.as_ref().map_or(0, |snapshot| snapshot.version);
        let mut loaded = newest.filter(|snapshot| !snapshot.is_after(at)).unwrap_or(loaded);
        self.advance(&mut loaded, at, |_, _| {}).await?;
        let stores = loaded.position_last.is_some()
            && loaded.version.saturating_sub(newest_version) >= snapshots.every.max(1);
        // A snapshot may have been stored while its events were erased.
        let has_snapshot = loaded.snapshot_version > 0;
        if (stores || has_snapshot) && self.skip_erased(&mut loaded, at).await? {
            if has_snapshot {
                Box::pin(snapshot_store.remove()).await;
            }
            self.advance(&mut loaded, at, |_, _| {}).await?;
        } else if stores {
            snapshot_store.store(&mut loaded).await;
        }
        Ok(loaded)
    }

    /// Applies further events up to the moment `to`, and calls `applied` after each. If the next
    /// event is erased, the state is empty again.
    ///
    /// # Errors
    /// See [`RepositoryError`].
    pub async fn advance(
        &self,
        loaded: &mut Loaded<A>,
        to: Moment,
        mut applied: impl FnMut(&VersionedRecord, &A),
    ) -> Done<(), A> {
        loaded.invalid_time_next = None;
        while to.includes(loaded.version + 1, loaded.time_ms) {
            let options = ReadKeyOptions { after_version: loaded.version, ..Default::default() };
            let page = match self.client.read_key(&self.topic, loaded.key.clone(), options).await {
                Err(ReadError::KeyGone { .. }) if self.skip_erased(loaded, to).await? => continue,
                page => page?,
            };
            if !self.apply_page(loaded, &page, to, &mut applied).await? {
                break;
            }
        }
        Ok(())
    }

    /// Applies the events of a page up to `to`. Returns whether the next page is needed.
    async fn apply_page(
        &self,
        loaded: &mut Loaded<A>,
        page: &KeyPage,
        to: Moment,
        mut applied: impl FnMut(&VersionedRecord, &A),
    ) -> Done<bool, A> {
        let parts = if self.empty.reads_decoded_data() { Parts::All } else { Parts::Attributes };
        let records = page.records.iter().map(|versioned| &versioned.record).collect();
        let reader = self.client.reader_of(parts, &self.topic, records).await?;
        for versioned @ VersionedRecord { version, record } in &page.records {
            // A separate reading, so that the aggregate sees only the errors of what it reads.
            let event = reader.event(record);
            let time_ms = event.time_ms();
            if !to.includes(*version, time_ms) {
                loaded.invalid_time_next =
                    event.error().filter(|_| matches!(to, Moment::Time(_))).cloned();
                return Ok(false);
            }
            let failed = |error| RepositoryError::Event { version: *version, error };
            loaded.state.apply_event(record, &reader.event(record)).map_err(failed)?;
            loaded.version = *version;
            loaded.position_last = Some((record.partition, record.offset));
            let is_cached = self.cache.is_some() && *version == page.version;
            loaded.digest_last = is_cached.then(|| cache::digest(record));
            loaded.time_ms = loaded.time_ms.max(time_ms);
            applied(versioned, &loaded.state);
        }
        Ok(page.next_after().is_some())
    }

    fn empty_at(&self, key: Bytes, version: u64) -> Loaded<A> {
        Loaded {
            state: self.empty.clone(),
            version,
            snapshot_version: 0,
            invalid_time_next: None,
            key,
            base_version: version,
            time_ms: i64::MIN,
            position_last: None,
            digest_last: None,
        }
    }

    /// Empties the state if an erasure has reached it, and returns whether one has.
    async fn skip_erased(&self, loaded: &mut Loaded<A>, to: Moment) -> Result<bool, ReadError> {
        let options = ReadKeyOptions { after_version: loaded.base_version, ..Default::default() };
        let version = self.client.erased_version(&self.topic, loaded.key.clone(), options);
        let version = Box::pin(version).await?;
        if version == 0 {
            return Ok(false);
        }
        if !to.includes(version, i64::MIN) {
            return Err(ReadError::KeyGone { version });
        }
        *loaded = self.empty_at(loaded.key.clone(), version);
        Ok(true)
    }
}
