//! Orders the check of a condition with the appends that the leader has in flight.
//!
//! Every append holds a latch from before it is queued until it is applied or refused. It waits for
//! the earlier holders only, so there is no deadlock:
//!
//! - An append with a condition waits until those whose events may match it are released. The log
//!   then has every event that could precede it and match.
//! - Any append waits until those whose conditions it may match are queued, and follows them.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::terms::{BatchTerms, QueryTerms};

#[derive(Default)]
pub(crate) struct Latches(Mutex<Queue>);

/// One append's place in the queue. Dropping it releases it.
pub(crate) struct Latch {
    latches: Arc<Latches>,
    id: u64,
}

#[derive(Default)]
struct Queue {
    /// Ordered by id.
    holders: VecDeque<Holder>,
    next_id: u64,
    /// The holders that have a query. Without any, no append waits.
    query_count: usize,
}

struct Holder {
    id: u64,
    /// `None` if the topic had no tags when the batch was validated.
    batch: Option<Arc<BatchTerms>>,
    /// The condition, until its append is queued.
    query: Option<Arc<QueryTerms>>,
    /// Dropped to wake the later holders that wait for this one.
    waiters: Vec<oneshot::Sender<()>>,
}

impl Latches {
    /// Takes the next place. Call [`Latch::wait`] BEFORE a check, or before queueing the append.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        batch: Option<Arc<BatchTerms>>,
        query: Option<Arc<QueryTerms>>,
    ) -> Latch {
        let mut queue = self.0.lock();
        let id = queue.next_id;
        queue.next_id += 1;
        queue.query_count += usize::from(query.is_some());
        queue.holders.push_back(Holder { id, batch, query, waiters: Vec::new() });
        Latch { latches: self.clone(), id }
    }
}

impl Latch {
    pub(crate) async fn wait(&self) {
        while let Some(changed) = self.blocker() {
            changed.await.ok();
        }
    }

    /// Returns what to call AFTER the append, which owns the latch, is queued.
    pub(crate) fn on_queued(&self) -> impl FnOnce() + use<> {
        let (latches, id) = (self.latches.clone(), self.id);
        move || latches.0.lock().end_check(id)
    }

    /// Waits for the latest holder only, so that a release wakes one of many racing appends.
    fn blocker(&self) -> Option<oneshot::Receiver<()>> {
        let mut queue = self.latches.0.lock();
        if queue.query_count == 0 {
            return None;
        }
        let index = queue.index_of(self.id).expect("a latch has its holder");
        let sees = |checker: &Holder, writer: &Holder| {
            checker.query.as_ref().is_some_and(|query| query.may_match(writer.batch.as_deref()))
        };
        let (own, mut earlier) = (&queue.holders[index], queue.holders.range(..index));
        let blocker = earlier.rposition(|other| sees(own, other) || sees(other, own))?;
        let (sender, receiver) = oneshot::channel();
        queue.holders[blocker].waiters.push(sender);
        Some(receiver)
    }
}

impl Drop for Latch {
    fn drop(&mut self) {
        let mut queue = self.latches.0.lock();
        queue.end_check(self.id);
        let index = queue.index_of(self.id).expect("a latch has its holder");
        queue.holders.remove(index);
    }
}

impl Queue {
    fn index_of(&self, id: u64) -> Option<usize> {
        self.holders.binary_search_by_key(&id, |holder| holder.id).ok()
    }

    /// The append may be applied already, and its latch released.
    fn end_check(&mut self, id: u64) {
        let Some(index) = self.index_of(id) else { return };
        if self.holders[index].query.take().is_some() {
            self.holders[index].waiters.clear();
            self.query_count -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use node_core::event_index::{Posting, Role};
    use quipu_event::TagQuery;

    use super::*;
    use crate::EventRules;

    fn acquire(latches: &Arc<Latches>, writes: &str, unless: Option<&str>) -> Latch {
        let rules = EventRules::default();
        let batch = BatchTerms::new(&rules, vec![Posting::of(Role::Tag, writes.as_bytes())]);
        let query = unless.map(|tag| QueryTerms::new(&rules, &TagQuery::tagged([tag])).into());
        latches.acquire(Some(batch.into()), query)
    }

    #[test]
    fn a_check_waits_until_the_earlier_appends_that_may_match_are_released() {
        let latches = Arc::default();
        let (_other, first) = (acquire(&latches, "b", None), acquire(&latches, "a", Some("a")));
        let second = acquire(&latches, "c", Some("a"));
        assert!(first.blocker().is_none());
        first.on_queued()();
        let mut woken = second.blocker().expect("the first is still in flight");
        drop(first);
        assert_eq!(woken.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(second.blocker().is_none());
    }

    #[test]
    fn an_append_follows_the_earlier_checks_that_it_may_match() {
        let latches = Arc::default();
        let check = acquire(&latches, "c", Some("a"));
        let (matching, other) = (acquire(&latches, "a", None), acquire(&latches, "c", None));
        assert!(matching.blocker().is_some() && other.blocker().is_none());
        check.on_queued()();
        assert!(matching.blocker().is_none());
    }

    #[test]
    fn a_batch_without_terms_may_match_anything() {
        let latches = Arc::<Latches>::default();
        let _before_the_setting = latches.acquire(None, None);
        assert!(acquire(&latches, "a", Some("a")).blocker().is_some());
    }
}
