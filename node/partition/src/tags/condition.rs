//! The leader's check that no event matches a query from some offset up to an append.
//!
//! An event before the append is in one of three places, and none is missed:
//!
//! - In an earlier term: the leader applies those first, and proposes only in its check's term.
//! - Applied in this term: the query finds it.
//! - In flight: its latch makes the check wait until it is applied or refused.

use std::pin::pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use node_core::cause::Cause;
use node_core::partition::AppendBatch;
use node_core::zoo::{self, Bug};
use quipu_batch::BatchHeader;
use quipu_event::TagQuery;
use tokio::time::Instant;

use super::join::Join;
use super::query::Search;
use super::{BatchTerms, Latch};
use crate::{AppendError, Level, LoadToken, Partition, ReadMemory};
use node_raft::Role;
use node_runtime::env::lazy_timeout_at;
use node_runtime::limits;

/// No event from `from_offset` on may match `query`.
#[derive(Debug, Clone)]
pub struct TagCondition {
    pub query: Arc<TagQuery>,
    pub from_offset: u64,
    /// That of the read which has returned `from_offset`.
    pub token: Option<LoadToken>,
    /// Pays for the events that the check reads.
    pub memory: ReadMemory,
}

/// Why a condition does not hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TagConflict {
    #[error("the event at offset {offset} matches the condition")]
    Event { offset: u64 },
    #[error("the topic was created again or restored, or the read was served by an earlier leader")]
    Token,
    #[error("the condition's events before offset {log_start} are deleted")]
    Deleted { log_start: u64 },
}

/// What an append needs to be queued in the right order with conditions.
#[derive(Default)]
pub(crate) struct Turn {
    /// To be kept until the append is applied or refused.
    pub(crate) latch: Option<Latch>,
    /// The term in which its condition holds.
    pub(crate) checked_in: Option<u64>,
    /// Its condition does not hold, so it succeeds only as a retry.
    pub(crate) conflict: Option<TagConflict>,
}

enum Checked {
    Holds { latch: Latch, term: u64 },
    Fails(TagConflict),
}

impl Partition {
    /// Checks an append's condition, if it has one, and waits for the checks that it must follow.
    pub(crate) async fn take_turn(
        &self,
        append: &mut AppendBatch,
        terms: Option<Arc<BatchTerms>>,
        condition: Option<Box<TagCondition>>,
        deadline: Instant,
    ) -> Result<Turn, AppendError> {
        let Some(condition) = condition else {
            let latch = self.latches.acquire(terms, None);
            let waited = lazy_timeout_at(deadline, pin!(latch.wait())).await;
            waited.map_err(|_| AppendError::Overloaded)?;
            return Ok(Turn { latch: Some(latch), ..Turn::default() });
        };
        let has_producer =
            || BatchHeader::parse(&append.bytes).is_ok_and(|it| it.producer().is_some());
        match self.check_condition(*condition, terms, deadline).await? {
            Checked::Holds { latch, term } => {
                Ok(Turn { latch: Some(latch), checked_in: Some(term), conflict: None })
            }
            // Only apply can tell a retry of a stored batch, which must succeed.
            Checked::Fails(conflict) if append.ids.is_some() || has_producer() => {
                append.expect_end_offset = Some(u64::MAX);
                Ok(Turn { conflict: Some(conflict), ..Turn::default() })
            }
            Checked::Fails(conflict) => Err(AppendError::TagConflict(conflict)),
        }
    }

    fn check_condition(
        &self,
        condition: TagCondition,
        batch: Option<Arc<BatchTerms>>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Checked, AppendError>> {
        Box::pin(self.check_until_latched(condition, batch, deadline))
    }

    async fn check_until_latched(
        &self,
        condition: TagCondition,
        batch: Option<Arc<BatchTerms>>,
        deadline: Instant,
    ) -> Result<Checked, AppendError> {
        // The refusal must arrive BEFORE the deadline, when the caller reports an unknown outcome.
        let now = Instant::now();
        let deadline = now + (deadline.saturating_duration_since(now) / 2).min(limits::CALL_WITHIN);
        let TagCondition { query, from_offset, token, memory } = condition;
        let leader = self.caught_up_leader(deadline).await?;
        if token.is_some_and(|token| !token.is_valid_at(leader)) {
            return Ok(Checked::Fails(TagConflict::Token));
        }
        let high_watermark = self.offsets().1;
        if from_offset > high_watermark {
            return Err(AppendError::ConditionBeyondEnd { offset: from_offset, high_watermark });
        }
        let mut search = Search::of(query, self.event_rules(), from_offset..high_watermark);
        let mut memory = memory.reservation(deadline - now);
        let too_late = || AppendError::ConditionUnchecked(Cause::new("the check takes too long"));
        loop {
            // Without a latch, because it can wait for the disk, the index or a transaction.
            self.events().search(&mut search, deadline, &mut memory).await?;
            if let Some(event) = search.picking.records.first() {
                return Ok(Checked::Fails(TagConflict::Event { offset: event.offset }));
            }
            if Instant::now() >= deadline {
                return Err(too_late());
            }
            if !search.rest.is_empty() {
                continue;
            }
            let latch = self.latches.acquire(batch.clone(), Some(search.terms.clone()));
            if !zoo::is(Bug::TagsInFlightIgnored) {
                let waited = lazy_timeout_at(deadline, pin!(latch.wait())).await;
                waited.map_err(|_| too_late())?;
            }
            let range = search.rest.end..self.offsets().1;
            search.rest = range.clone();
            let query = &search.terms;
            let join = Join { query, range, is_backward: false, count_max: 1, untyped_max: 0 };
            let new = self.events().join(join, search.rules(), deadline).await?;
            // AFTER the last lookup. From 0, the condition is about the events that exist.
            let log_start = self.offsets().0;
            if (1..log_start).contains(&from_offset) {
                return Ok(Checked::Fails(TagConflict::Deleted { log_start }));
            }
            if new.offsets.is_empty() && new.rest.is_empty() {
                return Ok(Checked::Holds { latch, term: leader.term });
            }
        }
    }

    /// Waits until this leader has applied the entries of all earlier terms.
    async fn caught_up_leader(&self, deadline: Instant) -> Result<LoadToken, AppendError> {
        if let Some(leader) = self.unconfirmed_barrier(deadline).await {
            return Ok(leader);
        }
        Box::pin(self.raft.ensure_writable(deadline)).await?;
        // BEFORE the barrier, which then covers the first entry of this term or of a later one.
        let summary = self.raft.summary();
        if summary.role != Role::Leader {
            return Err(AppendError::NotLeader { leader: self.raft.status().leader });
        }
        Box::pin(self.barrier(Level::Linearizable, deadline)).await?;
        Ok(LoadToken { group: self.group(), term: summary.term })
    }
}
