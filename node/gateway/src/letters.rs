//! A group's dead letters: caches their index, and lists, retries and drops them.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt as _;
use node_core::ids::{TopicId, TopicName};
use parking_lot::Mutex;
use quipu_client::letter_index::{Index, STALE_AFTER};
use quipu_client::{Client, DeadLetter, DeadLetterStatus, DeadLetters};
use tokio::time::Instant;

use crate::error::Converted as _;
use crate::event::Event;
use crate::session::Session;
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::{ApiResult, names};

/// Limits the memory of a node's indexes, which is about a million letters, and their count. The
/// least recently used ones are dropped, and read again when they are needed.
const INDEXES_BYTES_MAX: usize = 512 << 20;
const INDEXES_MAX: usize = 1_000;

/// The indexes by the id of their topic, each with its last use.
#[derive(Default)]
pub(crate) struct LetterIndexes(Mutex<BTreeMap<TopicId, (Index, Instant)>>);

/// What an operator does with letters.
#[derive(Clone, Copy)]
pub enum LetterAction {
    Retry,
    Drop,
}

impl LetterIndexes {
    /// The index of a group's letters, refreshed with the login of `client`.
    pub(crate) async fn refreshed(
        &self,
        id: TopicId,
        topic: DeadLetters,
        client: &Client,
    ) -> ApiResult<Index> {
        let index = self.get(id, topic).with_client(client);
        let refreshed = index.refresh().boxed().await;
        self.shrink();
        refreshed.converted().map(|()| index)
    }

    fn get(&self, id: TopicId, topic: DeadLetters) -> Index {
        let mut indexes = self.0.lock();
        let new = || (Index::new(topic, INDEXES_BYTES_MAX), Instant::now());
        let (index, used_at) = indexes.entry(id).or_insert_with(new);
        *used_at = Instant::now();
        index.clone()
    }

    fn shrink(&self) {
        let mut indexes = self.0.lock();
        indexes.retain(|_, (index, used_at)| {
            used_at.elapsed() < STALE_AFTER && index.memory_bytes() <= INDEXES_BYTES_MAX
        });
        let mut bytes: usize = indexes.values().map(|(index, _)| index.memory_bytes()).sum();
        while bytes > INDEXES_BYTES_MAX || indexes.len() > INDEXES_MAX {
            let oldest = indexes.iter().min_by_key(|(_, (_, used_at))| *used_at).map(|it| *it.0);
            let Some((index, _)) = oldest.and_then(|id| indexes.remove(&id)) else { break };
            bytes = bytes.saturating_sub(index.memory_bytes());
        }
    }
}

impl Session {
    /// Checks a permission on the topic of a group's letters, and returns its name.
    pub(crate) fn allow_on_letters(
        &self,
        operation: Operation,
        group: &str,
    ) -> ApiResult<TopicName> {
        let name = names::topic(&format!("{group}{}", DeadLetters::TOPIC_SUFFIX))?;
        self.ctx.allow(operation, access::topic(&name)).map(|()| name)
    }

    /// Returns the index of a group's letters, with all that was written before this call.
    pub async fn letter_index(&self, group: &str) -> ApiResult<Index> {
        let name = self.allow_on_letters(Operation::Read, group)?;
        let topic = self.topic(Operation::Read, name.as_str()).boxed().await?;
        if topic.partition_count() > 1 {
            return Err(ApiError::invalid(format!("{name} must have one partition")));
        }
        let letters = self.node_client().dead_letters(group);
        self.gateway.letters.refreshed(topic.record().id, letters, &self.client).await
    }

    /// As [`Session::letter_index`], but a caller who may not read the letters is not refused.
    pub async fn letters_if_any(&self, group: &str) -> Option<Index> {
        let name = names::topic(&format!("{group}{}", DeadLetters::TOPIC_SUFFIX)).ok()?;
        let exists = self.ctx.local_node().ok()?.metadata().topics().contains_key(&name);
        if !exists || !self.ctx.may(Operation::Read, access::topic(&name)).ok()? {
            return None;
        }
        self.letter_index(group).await.ok()
    }

    /// Decodes the events of letters. An event of a topic that the caller may not read is `None`.
    pub async fn letter_events(
        &self,
        index: &Index,
        letters: &[DeadLetter],
    ) -> ApiResult<Vec<Option<Event>>> {
        let mut events = Vec::with_capacity(letters.len());
        let runs = letters.chunk_by(|one, next| one.record.topic == next.record.topic);
        for run in Vec::from_iter(runs) {
            let may_read = match names::topic(&run[0].record.topic) {
                Ok(origin) => self.ctx.may(Operation::Read, access::topic(&origin))?,
                Err(_) => false,
            };
            let reader = index.topic.event_reader(run).boxed().await.converted()?;
            events.extend(run.iter().map(|it| may_read.then(|| Event::of(&it.record, &reader))));
        }
        Ok(events)
    }

    /// Retries or drops the letters with these origins, or else all failed ones. Returns the
    /// origins of those that were there.
    pub async fn act_on_letters(
        &self,
        group: &str,
        action: LetterAction,
        origins: Option<Vec<String>>,
    ) -> ApiResult<Vec<String>> {
        self.allow_on_letters(Operation::Write, group)?;
        let index = self.letter_index(group).await?;
        let failed = || index.origins(Some(DeadLetterStatus::Failed), None, usize::MAX);
        let (mut origins, mut found) = (origins.or_else(failed).unwrap_or_default(), Vec::new());
        // The last first, so that no member starts on one that waits and is to be dropped.
        origins.reverse();
        let mut seen = BTreeSet::new();
        origins.retain(|origin| seen.insert(origin.clone()));
        let mut rest = &origins[..];
        while !rest.is_empty() {
            let (letters, count) = index.letters(rest).boxed().await.converted()?;
            let written = match action {
                LetterAction::Retry => index.topic.retry(&letters).boxed().await,
                LetterAction::Drop => index.topic.remove(&letters).boxed().await,
            };
            written.converted()?;
            found.extend(letters.iter().map(DeadLetter::origin));
            rest = &rest[count..];
        }
        Ok(found)
    }
}
