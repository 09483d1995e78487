//! Confirms leadership with a majority, for the read index (Raft dissertation, section 6.4).
//!
//! The dissertation uses a round of heartbeats. Those only prove that a majority had not voted for
//! a later leader when it responded, so this module requests just that. Replicas respond from
//! memory, and neither side's Raft core handles an append.
//!
//! Why it is safe: a leader that was elected before the read began had the votes of a majority. One
//! of those voters is in every majority that responds (the local replica counts with the vote that
//! its core holds). A vote is stored and visible here BEFORE it is granted, and votes only
//! increase, so a replica whose vote names this leader has not voted for a later one. The two
//! majorities come from overlapping configurations, because the leader must have committed an entry
//! of its own term, so no membership change can have bypassed it.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use node_core::position::RaftPosition;
use openraft::RaftState;
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use tokio::sync::oneshot;

use super::group::{RaftGroup, Role};
use super::network::Network;
use super::types::{Raft, StoredMembership, Types, Vote, term_of};
use node_runtime::limits;

/// A snapshot of the leader's state, which a majority has to confirm.
struct Claim {
    vote: Vote,
    committed: RaftPosition,
    members: Arc<StoredMembership>,
}

/// Returns the claim of the replica `own`. `None` if it is not the leader, or has committed nothing
/// in its term and so does not know the previous leader's commit index.
fn claim(own: u64, state: &RaftState<Types>) -> Option<Claim> {
    let vote = *state.vote_ref();
    let committed = state.cluster_committed()?;
    let committed = RaftPosition { term: term_of(committed), index: committed.index() };
    let leads = vote.committed && vote.leader_id.voted_for == own;
    let members = state.membership_state.effective().clone();
    (leads && committed.term == vote.leader_id.term).then_some(Claim { vote, committed, members })
}

/// Confirms that the local replica is the leader. Clones share the set of slow voters.
#[derive(Clone)]
pub(super) struct Confirmer {
    network: Network,
    /// Voters that were slow to respond to the last request, or rejected it. They are tried last.
    slow_voters: Arc<Mutex<BTreeSet<u64>>>,
}

impl Confirmer {
    pub(super) fn new(network: Network) -> Self {
        Self { network, slow_voters: Arc::default() }
    }

    /// Returns the read index if a majority confirms this leader in time. On `None`, the caller
    /// falls back to a round of heartbeats, which yields the exact error.
    pub(super) async fn read_index(&self, raft: &Raft) -> Option<RaftPosition> {
        let own = self.network.replica.0;
        let (sender, claimed) = oneshot::channel();
        // The reader may have given up by the time the core runs this.
        let report_claim = move |state: &RaftState<Types>| drop(sender.send(claim(own, state)));
        raft.external_request(report_claim).await.ok()?;
        let claim = claimed.await.ok()??;
        let configs = claim.members.get_joint_config();
        let mut others = self.others(&claim).into_iter();

        let mut confirmed = BTreeSet::from([own]);
        // The voters that have confirmed or have not responded yet.
        let mut candidates = confirmed.clone();
        let mut responses = FuturesUnordered::new();
        let mut hedge = pin!(tokio::time::sleep(limits::CONFIRMATION_HEDGE));
        let mut is_late = false;
        while !is_majority(configs, &confirmed) {
            // Contact only as many voters as a majority needs, and all others once the hedge is
            // due.
            while is_late || !is_majority(configs, &candidates) {
                let Some(voter) = others.next() else { break };
                candidates.insert(voter);
                responses.push(self.confirm_with(&claim, voter));
            }
            tokio::select! {
                biased;
                response = responses.next() => {
                    let (voter, confirms) = response?;
                    if confirms {
                        confirmed.insert(voter);
                        self.slow_voters.lock().remove(&voter);
                    } else {
                        candidates.remove(&voter);
                        self.slow_voters.lock().insert(voter);
                    }
                }
                () = &mut hedge, if !is_late => {
                    is_late = true;
                    self.slow_voters.lock().extend(candidates.difference(&confirmed));
                }
            }
        }
        Some(claim.committed)
    }

    /// The other voters, slow ones last.
    fn others(&self, claim: &Claim) -> Vec<u64> {
        let own = self.network.replica.0;
        let mut others: Vec<u64> =
            claim.members.membership().voter_ids().filter(|voter| *voter != own).collect();
        let slow_voters = self.slow_voters.lock();
        others.sort_by_key(|voter| slow_voters.contains(voter));
        others
    }

    /// Sends one confirmation request. Returns the voter and whether it confirmed.
    async fn confirm_with(&self, claim: &Claim, voter: u64) -> (u64, bool) {
        let confirms = match claim.members.get_node(&voter) {
            Some(node) => self.network.confirm(voter, node, &claim.vote).await,
            None => false,
        };
        (voter, confirms)
    }
}

/// Whether `replicas` is a majority of each of `configs`; joint consensus has several.
pub(super) fn is_majority(configs: &[BTreeSet<u64>], replicas: &BTreeSet<u64>) -> bool {
    configs.iter().all(|config| config.intersection(replicas).count() > config.len() / 2)
}

impl RaftGroup {
    /// Whether this replica's vote names the leader and term of `request`, because it voted for
    /// that leader or follows it. A stopped replica never confirms.
    pub fn confirms_leader(&self, request: &pb::ConfirmLeaderRequest) -> bool {
        let vote = self.log().vote().filter(|_| self.role() != Role::Stopped);
        let is_same = |vote: Vote| {
            vote.leader_id.term == request.term && vote.leader_id.voted_for == request.leader
        };
        vote.is_some_and(is_same)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_one_of_each_configuration() {
        let old = BTreeSet::from([1, 2, 3]);
        let new = BTreeSet::from([3, 4, 5]);
        let is = |configs: &[&BTreeSet<u64>], replicas: &[u64]| {
            let configs: Vec<_> = configs.iter().map(|config| (*config).clone()).collect();
            is_majority(&configs, &replicas.iter().copied().collect())
        };
        assert!(is(&[&old], &[1, 2]));
        assert!(!is(&[&old], &[1]));
        assert!(!is(&[&old], &[1, 4, 5]), "who does not vote does not count");
        assert!(!is(&[&old, &new], &[1, 2, 3]));
        assert!(is(&[&old, &new], &[1, 3, 4]));
        assert!(!is(&[&BTreeSet::from([1, 2, 3, 4])], &[1, 2]), "half is no majority");
    }
}
