//! Starts elections, when a group has no leader or its leader is known to be dead.

use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};
use tokio::time::{Instant, timeout_at};

use super::group::RaftGroup;
use super::types::Vote;
use node_runtime::limits;

/// How a replica starts an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Campaign {
    /// See [`RaftGroup::elect`].
    PreVote,
    /// See [`RaftGroup::take_over`].
    TakeOver,
}

impl RaftGroup {
    /// Campaigns when the node has room for another election, if `is_needed` still holds by then.
    pub async fn campaign(&self, how: Campaign, is_needed: impl FnOnce() -> bool) {
        let _permit = self.shared.elections.acquire().await;
        if !is_needed() {
            return;
        }
        let term = self.summary().term;
        let deadline = Instant::now() + limits::ELECTION_COUNTED_FOR;
        match how {
            Campaign::PreVote => self.elect().await,
            Campaign::TakeOver => drop(timeout_at(deadline, self.take_over()).await),
        }
        self.until(deadline, || self.is_led_after(term)).await;
    }

    fn is_led_after(&self, term: u64) -> bool {
        let summary = self.summary();
        summary.term > term && summary.committed_in_term
    }

    /// Starts an election with a pre-vote, so that it does not disturb a working leader.
    pub async fn elect(&self) {
        drop(self.raft().trigger().elect(true).await);
    }

    /// Whether this replica has rejected a candidate after `term` for its shorter log. If so, it
    /// need not wait for its turn to campaign.
    pub fn outranks_a_successor_of(&self, term: u64) -> bool {
        self.outranked_term.load(Ordering::Relaxed) > term
    }

    /// Starts an election against a leader that is known to be dead, although its lease may not
    /// have expired. Voters treat it as a leadership transfer. That is safe because reads never
    /// rely on leases, but each needless call costs an election.
    pub async fn take_over(&self) {
        let term = self.summary().term;
        let request = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow_watched();
            let is_voter =
                metrics.membership_config.voter_ids().any(|voter| voter == self.replica().0);
            if metrics.state == ServerState::Leader || !is_voter {
                return;
            }
            let (vote, me) = (metrics.vote, self.replica().0);
            is_for_another_leader(vote, me).then(|| TransferLeaderRequest::new(vote, me, None))
        };
        let handed = match request {
            Some(request) => self.raft().handle_transfer_leader(request).await,
            // An earlier election failed. Use a pre-vote, which consumes no term: otherwise a
            // replica with a shorter log could keep taking the term from the one that can win.
            None => return self.elect().await,
        };
        match handed {
            Ok(Ok(())) => self.elect_if_undecided(term).await,
            Ok(Err(refused @ TransferLeaderError::LogNotFlushed { .. })) => {
                tracing::info!(group = %self.group(), %refused, "takes over by an election");
                drop(self.raft().trigger().elect(false).await);
            }
            // Another replica was or is being elected; a pre-vote does not disturb it.
            Ok(Err(TransferLeaderError::VoteChanged { .. })) => self.elect().await,
            Err(fatal) => tracing::warn!(group = %self.group(), %fatal, "can't take over"),
        }
    }

    /// Campaigns again if this replica is still a candidate after a short wait. An earlier
    /// candidate with a shorter log may have used up the term in which this one would have won, and
    /// waiting for the next turn would delay failover.
    async fn elect_if_undecided(&self, term: u64) {
        // Among many elections, a slow one is no sign of a split vote.
        let is_crowded =
            || self.shared.elections.available_permits() < limits::ELECTIONS_AT_ONCE / 2;
        let deadline = Instant::now() + limits::ELECTION_DECIDED_WITHIN;
        if self.until(deadline, || self.is_led_after(term)).await || is_crowded() {
            return;
        }
        let own_vote = {
            let metrics = self.raft().metrics();
            let vote = metrics.borrow_watched().vote;
            !vote.committed && vote.leader_id.voted_for == self.replica().0
        };
        if own_vote {
            self.elect().await;
        }
    }
}

/// Whether a stored vote names a leader to take over from. A leader that has restarted still has
/// its own vote stored as committed, but openraft ignores a transfer from that.
fn is_for_another_leader(vote: Vote, me: u64) -> bool {
    vote.committed && vote.leader_id.voted_for != me
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_leader_does_not_take_over_from_itself() {
        let votes = [Vote::new_committed(7, 5), Vote::new_committed(7, 6), Vote::new(7, 5)];
        assert_eq!(votes.map(|vote| is_for_another_leader(vote, 6)), [true, false, false]);
    }
}
