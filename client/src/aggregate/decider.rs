//! Runs commands whose state is built from the events of a query, instead of those of one key.

use std::sync::{Arc, Mutex, PoisonError};

use quipu_batch::{ProducerIdentity, SEQUENCE_MAX};
use quipu_event::TagQuery;

use super::command::{Retries, correlate};
use super::{Aggregate, Done, RepositoryError};
use crate::events::Parts;
use crate::{
    AppendError, AppendOptions, AppendRecord, Client, ErrorCode, Outcome, TagCondition, TagOptions,
};

/// Runs commands in a topic with `tags=indexed`. Clones share their producer ids.
#[derive(Debug, Clone)]
pub struct Decider {
    client: Client,
    topic: String,
    /// One for each command that has run at the same time, each with its next sequence.
    idle_producers: Arc<Mutex<Vec<ProducerIdentity>>>,
}

impl Client {
    /// Returns a [`Decider`]. Keep it: each one takes producer ids from the cluster.
    #[must_use]
    pub fn decider(&self, topic: impl Into<String>) -> Decider {
        Decider { client: self.clone(), topic: topic.into(), idle_producers: Arc::default() }
    }
}

impl Decider {
    /// Applies the events of `query` to `empty`, calls `decide` for new events, and appends them
    /// unless another event that matches has come meanwhile. On a conflict it does all that again,
    /// until the client's `retry_timeout` expires. Returns the offset of the first new event, if
    /// there is one and the partition still knows it.
    ///
    /// The first call of `decide` may see a stale state. Its result then has no effect, and
    /// `decide` is called again; so is a `decide` that refuses or returns no events.
    ///
    /// # Errors
    /// See [`RepositoryError`], where an event's `version` is its offset.
    pub async fn execute<A: Aggregate, E: Into<AppendRecord>>(
        &self,
        query: &TagQuery,
        empty: &A,
        mut decide: impl FnMut(&A) -> Result<Vec<E>, A::Error>,
    ) -> Done<Option<u64>, A> {
        let mut retries = Retries::new(&self.client);
        let mut is_next_speculative = true;
        loop {
            let speculative = std::mem::take(&mut is_next_speculative);
            let (state, condition) = match self.fold(query, empty.clone(), speculative).await {
                Err(RepositoryError::Event { .. }) if speculative => continue,
                folded => folded?,
            };
            let mut records = match decide(&state) {
                Ok(events) if !events.is_empty() => Vec::from_iter(events.into_iter().map(E::into)),
                _ if speculative => continue,
                Ok(_) => return Ok(None),
                Err(refusal) => return Err(RepositoryError::Refused(refusal)),
            };
            let event_count = records.len();
            let only =
                |appended_count| RepositoryError::DuplicateIds { appended_count, event_count };
            if self.client.would_drop_one_of(&self.topic, &records).await? {
                return Err(only(0));
            }
            correlate(records.iter_mut().collect());
            match self.append(records, &condition).await {
                Ok(response) if (1..event_count).contains(&response.repeats.len()) => {
                    return Err(only(event_count - response.repeats.len()));
                }
                Ok(response) => return Ok(response.base_offset),
                Err(error) if may_repeat(&error) && retries.has_time() => {}
                Err(error) => return Err(error.into()),
            }
            retries.pause().await;
        }
    }

    /// Applies the events of `query` to `state`, linearizably. Returns it with the condition that
    /// no further one has come.
    ///
    /// # Errors
    /// As [`Decider::execute`].
    pub async fn load<A: Aggregate>(
        &self,
        query: &TagQuery,
        state: A,
    ) -> Done<(A, TagCondition), A> {
        self.fold(query, state, false).await
    }

    async fn fold<A: Aggregate>(
        &self,
        query: &TagQuery,
        mut state: A,
        speculative: bool,
    ) -> Done<(A, TagCondition), A> {
        let mut condition = TagCondition { query: query.clone(), from_offset: 0, token: None };
        let parts = if state.reads_decoded_data() { Parts::All } else { Parts::Attributes };
        loop {
            let (from_offset, token) = (condition.from_offset, condition.token.clone());
            let options = TagOptions { from_offset, token, speculative, ..TagOptions::default() };
            let page = self.client.query_tags(&self.topic, query, options).await?;
            let reader = self.client.reader_of(parts, &self.topic, page.records.iter().collect());
            let reader = reader.await?;
            for record in &page.records {
                let applied = state.apply_event(record, &reader.event(record));
                applied
                    .map_err(|error| RepositoryError::Event { version: record.offset, error })?;
            }
            condition.from_offset = page.next_offset;
            condition.token.get_or_insert(page.token);
            if !page.more {
                return Ok((state, condition));
            }
        }
    }

    async fn append(
        &self,
        records: Vec<AppendRecord>,
        condition: &TagCondition,
    ) -> Result<quipu_proto::v1::AppendResponse, AppendError> {
        let idle = || self.idle_producers.lock().unwrap_or_else(PoisonError::into_inner);
        let known = idle().pop();
        let mut producer = match known {
            Some(producer) => producer,
            None => Box::pin(self.client.new_producer()).await?,
        };
        let count = u32::try_from(records.len()).unwrap_or(u32::MAX);
        let options = AppendOptions { identity: Some(producer), ..AppendOptions::default() };
        let appended = self.client.append_if(&self.topic, records, condition, options).await;
        if appended.is_ok() {
            producer.sequence_first = producer.sequence_first.saturating_add(count);
        }
        // After any other error, its next sequence may be unknown.
        let is_known = appended.as_ref().map_or_else(AppendError::is_tag_conflict, |_| true);
        if is_known && producer.sequence_first <= SEQUENCE_MAX {
            idle().push(producer);
        }
        appended
    }
}

/// Whether nothing was appended, and the command may succeed with a new state or producer id.
fn may_repeat(error: &AppendError) -> bool {
    let is_forgotten =
        matches!(error, AppendError::Call(call) if call.is(ErrorCode::UnknownProducer));
    error.is_tag_conflict() || (is_forgotten && error.outcome() == Outcome::Definite)
}
