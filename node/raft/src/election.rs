//! Calling elections: for want of a leader, or over one that is dead.

use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};

use super::group::RaftGroup;
use node_runtime::limits;

impl RaftGroup {
    /// Calls an election, unless others would see no reason for one (pre-vote).
    pub async fn elect(&self) {
        drop(self.raft().trigger().elect(true).await);
    }

    /// Whether a replica with a shorter log has stood to follow the leader of `term`. This one then
    /// has no reason to wait for its turn.
    pub fn outranks_a_successor_of(&self, term: u64) -> bool {
        self.outranked.load(Ordering::Relaxed) > term
    }

    /// Calls an election over a leader that is known to be dead, although its lease may not have
    /// run out. Voters take it as a transfer of leadership. Safe, since reads never trust leases;
    /// needless elections are what it must be used sparingly for.
    pub async fn take_over(&self) {
        let request = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow_watched();
            let is_voter =
                metrics.membership_config.voter_ids().any(|voter| voter == self.replica().0);
            if metrics.state == ServerState::Leader || !is_voter {
                return;
            }
            let vote = metrics.vote;
            vote.committed.then(|| TransferLeaderRequest::new(vote, self.replica().0, None))
        };
        let handed = match request {
            Some(request) => self.raft().handle_transfer_leader(request).await,
            // An attempt came to nothing. Whoever asks first burns no term by asking again: a
            // replica with the shorter log would else keep the term from the one that can win.
            None => return self.elect().await,
        };
        match handed {
            Ok(Ok(())) => self.elect_if_undecided().await,
            Ok(Err(refused @ TransferLeaderError::LogNotFlushed { .. })) => {
                tracing::info!(group = %self.group(), %refused, "takes over by an election");
                drop(self.raft().trigger().elect(false).await);
            }
            // Somebody else was elected meanwhile, or is about to be: ask before disturbing it.
            Ok(Err(TransferLeaderError::VoteChanged { .. })) => self.elect().await,
            Err(fatal) => tracing::warn!(group = %self.group(), %fatal, "can't take over"),
        }
    }

    /// The first to stand may have the shorter log. Then it has lost, and with it went the term in
    /// which the next to stand could have won. That one asks for another at once, not in its turn.
    async fn elect_if_undecided(&self) {
        tokio::time::sleep(limits::ELECTION_DECIDED_WITHIN).await;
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
