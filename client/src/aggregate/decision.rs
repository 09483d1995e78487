//! Runs a command that loads several aggregates, and appends only if all of them are unchanged.
//!
//! The loads are at different moments. A successful atomic append proves that their states were
//! all current at once. A refusal, or a result without events, needs another read for that.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::future::try_join_all;

use super::command::{Retries, correlate, with_key};
use super::snapshot::version_of;
use super::{Aggregate, Moment, Repository, RepositoryError};
use crate::{
    AppendError, AppendRecord, AtomicAppend, Client, KeyVersion, LoadToken, ProduceRecord,
};

/// What a command of [`Client::decide`] has loaded, and wants to append. `E` is the error of all
/// its aggregates.
#[derive(Debug)]
pub struct Decision<E> {
    /// `None` once the command has returned.
    changes: Arc<Mutex<Option<Changes>>>,
    error: PhantomData<fn() -> E>,
}

/// Each item begins with its topic.
#[derive(Debug, Default)]
struct Changes {
    /// A key that was loaded twice is here twice.
    loads: Vec<(String, KeyVersion)>,
    /// Of each load, from before it.
    tokens: Vec<Option<LoadToken>>,
    records: Vec<(String, AppendRecord)>,
}

impl Client {
    /// Calls `command`, appends its events atomically, and returns its result. If an aggregate
    /// that it has loaded changes meanwhile, `command` is called again, until the client's
    /// `retry_timeout` expires. So it should do nothing but load, decide and append.
    ///
    /// ```no_run
    /// # use quipu_client::{Aggregate, Client, NewEvent, Repository, RepositoryError};
    /// # async fn example<A: Aggregate>(client: Client, courses: Repository<A>,
    /// #     students: Repository<A>, book: fn(A, A) -> Result<NewEvent, A::Error>,
    /// # ) -> Result<(), RepositoryError<A::Error>> {
    /// let command = async |decision: quipu_client::Decision<_>| {
    ///     let course = decision.load(&courses, "rust").await?;
    ///     let student = decision.load(&students, "ada").await?;
    ///     let booked = book(course, student).map_err(RepositoryError::Refused)?;
    ///     decision.append(&courses, "rust", [booked]);
    ///     Ok(())
    /// };
    /// client.decide(command).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// That of `command`, after which nothing is appended; [`AppendError::VersionConflict`] if the
    /// aggregates kept changing; any other of [`Client::append_atomic`].
    pub async fn decide<T, E, F>(
        &self,
        mut command: impl FnMut(Decision<E>) -> F,
    ) -> Result<T, RepositoryError<E>>
    where
        F: Future<Output = Result<T, RepositoryError<E>>>,
    {
        let mut retries = Retries::new(self);
        loop {
            let shared = Arc::new(Mutex::new(Some(Changes::default())));
            let result = command(Decision { changes: shared.clone(), error: PhantomData }).await;
            let changes = lock(&shared).take().expect("only this takes them");
            let confirmed = match result {
                Ok(_) if !changes.records.is_empty() => Box::pin(changes.store(self)).await,
                Ok(_) | Err(RepositoryError::Refused(_)) => Box::pin(changes.confirm(self)).await,
                Err(error) => return Err(error),
            };
            match confirmed {
                Err(RepositoryError::Append(AppendError::VersionConflict { .. }))
                    if retries.has_time() => {}
                confirmed => return confirmed.and(result),
            }
            retries.pause().await;
        }
    }
}

impl<E> Decision<E> {
    /// Returns an aggregate's state. The decision counts only if that stays as it is. The
    /// repository must be of the same cluster.
    ///
    /// # Errors
    /// As [`Repository::load`], and if the decision has appended to this key: the state would lack
    /// those events.
    ///
    /// # Panics
    /// If the command has returned.
    pub async fn load<A: Aggregate<Error = E>>(
        &self,
        repository: &Repository<A>,
        key: impl Into<Bytes>,
    ) -> Result<A, RepositoryError<E>> {
        let (topic, key) = (repository.topic.clone(), key.into());
        let is_of_key = |(of, record): &(String, AppendRecord)| {
            *of == topic && record.key.as_ref() == Some(&key)
        };
        if self.with(|changes| changes.records.iter().any(is_of_key)) {
            let reason =
                format!("load {:?} before you append to it", String::from_utf8_lossy(&key));
            return Err(AppendError::InvalidRecords(reason).into());
        }
        let token = repository.client.token_for(&topic, &key).await?;
        let loaded = Box::pin(repository.load(key.clone(), Moment::Now)).await?;
        self.with(|changes| {
            changes.loads.push((topic, KeyVersion::new(key, loaded.version)));
            changes.tokens.push(token);
        });
        Ok(loaded.state)
    }

    /// Adds events of a key, which are stored when the command returns. If the command does not
    /// load the key, they are stored whatever its version is.
    ///
    /// # Panics
    /// If the command has returned.
    pub fn append<A>(
        &self,
        repository: &Repository<A>,
        key: impl Into<Bytes>,
        events: impl IntoIterator<Item: Into<AppendRecord>>,
    ) {
        let records = with_key(&key.into(), Vec::from_iter(events));
        let records = records.into_iter().map(|record| (repository.topic.clone(), record));
        self.with(|changes| changes.records.extend(records));
    }

    fn with<T>(&self, change: impl FnOnce(&mut Changes) -> T) -> T {
        change(lock(&self.changes).as_mut().expect("the command of this decision has returned"))
    }
}

impl Changes {
    /// Checks that there was a moment at which all aggregates were as they were loaded.
    async fn confirm<E>(self, client: &Client) -> Result<(), RepositoryError<E>> {
        if self.loads.len() < 2 {
            return Ok(());
        }
        self.check_topics(client).await?;
        let reads = self.loads.iter().map(|(topic, it)| version_of(client, topic, &it.key));
        let versions = try_join_all(Vec::from_iter(reads)).await?;
        match self.loads.into_iter().zip(versions).find(|((_, it), now)| it.version != *now) {
            Some(((_, loaded), version)) => {
                Err(AppendError::VersionConflict { actual: KeyVersion { version, ..loaded } }
                    .into())
            }
            None => Ok(()),
        }
    }

    /// Fails with a conflict if a topic may have been created again since its load.
    async fn check_topics<E>(&self, client: &Client) -> Result<(), RepositoryError<E>> {
        let reads = self.loads.iter().map(|(topic, it)| client.token_for(topic, &it.key));
        let tokens = try_join_all(Vec::from_iter(reads)).await?;
        match tokens.iter().zip(&self.tokens).position(|(now, before)| now != before) {
            Some(at) => {
                Err(AppendError::VersionConflict { actual: self.loads[at].1.clone() }.into())
            }
            None => Ok(()),
        }
    }

    async fn store<E>(mut self, client: &Client) -> Result<(), RepositoryError<E>> {
        // The append checks the tokens, if there are any.
        if self.tokens.contains(&None) {
            self.check_topics(client).await?;
        }
        let event_count = self.records.len();
        let duplicate_ids = || RepositoryError::DuplicateIds { appended_count: 0, event_count };
        for topic in BTreeSet::from_iter(self.records.iter().map(|(topic, _)| topic)) {
            let of_topic = self.records.iter().filter(|(of, _)| of == topic);
            let of_topic = Vec::from_iter(of_topic.map(|(_, record)| record.clone()));
            if client.would_drop_one_of(topic, &of_topic).await? {
                return Err(duplicate_ids());
            }
        }
        correlate(self.records.iter_mut().map(|(_, record)| record).collect());
        // Of a key that was loaded twice, the older version counts.
        let mut loads = Vec::from_iter(self.loads.into_iter().zip(self.tokens));
        loads.sort_by(|(a, _), (b, _)| a.cmp(b));
        loads.dedup_by(|(later, _), (first, _)| {
            (&later.0, &later.1.key) == (&first.0, &first.1.key)
        });
        let mut append = AtomicAppend::new();
        for ((topic, KeyVersion { key, version }), token) in loads {
            append = append.expect_after_load(topic, key, version, token);
        }
        for (topic, AppendRecord { key, value, headers, timestamp_ms }) in self.records.clone() {
            let partition = None;
            append = append.record(ProduceRecord {
                topic,
                partition,
                key,
                value,
                headers,
                timestamp_ms,
            });
        }
        let appended = client.append_atomic(append).await?;
        if !appended.duplicate {
            return Ok(());
        }
        // With `ids=unique`, the events that have these ids may be those of other keys.
        for ((topic, record), (partition, offset)) in self.records.into_iter().zip(appended.records)
        {
            let key = record.key.unwrap_or_default();
            if !client.are_of_key(&topic, partition, offset.into_iter().collect(), &key).await? {
                return Err(duplicate_ids());
            }
        }
        Ok(())
    }
}

fn lock(changes: &Mutex<Option<Changes>>) -> MutexGuard<'_, Option<Changes>> {
    changes.lock().unwrap_or_else(PoisonError::into_inner)
}
