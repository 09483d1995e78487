//! The planted bugs that need more than a line of code; see `node_core::zoo`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use node_core::position::RaftPosition;
use node_core::zoo::{self, Bug};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ReadPolicy};
use parking_lot::Mutex;

use super::group::{RaftGroup, RaftGroupError};
use super::log_store::GroupLog;
use super::types::{LogId, Types, log_id, term_of};
use super::wire;

impl RaftGroup {
    /// [`Bug::TimerInEachGroup`].
    pub fn planted_timers(&self, is_node_dead: bool) {
        if zoo::is(Bug::TimerInEachGroup) {
            self.raft().runtime_config().tick(is_node_dead);
            self.raft().runtime_config().elect(is_node_dead);
        }
    }

    /// The wrong read index of [`Bug::ReadWithoutQuorum`], [`Bug::LongLease`] and
    /// [`Bug::ReadBeforeOwnTerm`].
    pub(super) async fn planted_read_index(&self) -> Option<Result<RaftPosition, RaftGroupError>> {
        let known = self.committed_position();
        let heard_within =
            |lease: Duration| self.summary().quorum_age.is_some_and(|age| age < lease);
        if zoo::is(Bug::ReadWithoutQuorum)
            || zoo::is(Bug::LongLease) && heard_within(Duration::from_secs(5))
        {
            return Some(Ok(known));
        }
        if zoo::is(Bug::ReadBeforeOwnTerm) {
            let confirmed = self.raft().get_read_linearizer(ReadPolicy::ReadIndex).await;
            return Some(confirmed.map(|_| known).map_err(|_| RaftGroupError::NoQuorum));
        }
        None
    }

    /// The last position that this replica knows to be committed.
    fn committed_position(&self) -> RaftPosition {
        let metrics = self.raft().metrics();
        let committed = metrics.borrow_watched().local_committed;
        committed.map_or(RaftPosition { term: 0, index: 0 }, |at| RaftPosition {
            term: term_of(&at),
            index: at.index(),
        })
    }
}

/// [`Bug::TermsUncompared`]: treats local entries as matching an append whatever their terms.
pub(super) fn trusting_the_index(
    log: &GroupLog,
    mut request: AppendEntriesRequest<Types>,
) -> AppendEntriesRequest<Types> {
    if !zoo::is(Bug::TermsUncompared) {
        return request;
    }
    let own = |index: u64| log.read_whole(index).ok().flatten();
    if let Some(prev) = request.prev_log_id.as_mut()
        && let Some(own) = own(prev.index())
    {
        *prev = log_id(own.term, prev.index());
    }
    for entry in &mut request.entries {
        let index = entry.log_id.index();
        if let Some(Ok(own)) = own(index).map(|own| wire::entry_from_stored(index, own)) {
            *entry = own;
        }
    }
    request
}

/// [`Bug::ConflictCounted`]: tracks the requests to one follower, to count conflicts as matches.
#[derive(Clone, Default)]
pub(super) struct Sent(Arc<Mutex<VecDeque<Option<LogId>>>>);

impl Sent {
    /// Records an outgoing request.
    pub(super) fn note(&self, request: &AppendEntriesRequest<Types>) {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.0.lock().push_back(last);
    }

    /// Handles the response to the oldest outstanding request.
    pub(super) fn count(&self, response: AppendResult<Types>) -> AppendResult<Types> {
        let last = self.0.lock().pop_front().flatten();
        match response {
            Err(AppendError::Conflict { .. }) if zoo::is(Bug::ConflictCounted) => Ok(last),
            response => response,
        }
    }
}
