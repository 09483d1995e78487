//! The read index of a leader that a majority still stands by (Raft dissertation, section 6.4).
//!
//! The dissertation has the leader send a round of heartbeats. What they prove is that a majority
//! had voted for nobody later when it answered, so it is enough to ask for that: the replicas
//! answer from memory, and neither side troubles the group's core with an append.
//!
//! Why it holds: whoever was elected before the read began had the votes of a majority by then, and
//! one of them is in each majority that answers, the leader's own vote, as its core knows it,
//! included. A vote is stored, and then known here, before it is given, and votes only rise; so a
//! replica whose vote names this leader has given none to a later one. That both majorities are of
//! configurations that overlap follows from the entry of its own term that the leader must have
//! committed: none can have been changed behind it before.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use node_core::position::RaftPosition;
use openraft::RaftState;
use quipu_proto::peer::v1 as pb;
use tokio::sync::oneshot;

use super::group::{RaftGroup, Role};
use super::network::Network;
use super::types::{Raft, StoredMembership, Types, Vote, term_of};
use node_runtime::limits;

/// What a leader knows at one moment, to be proved.
struct Claim {
    vote: Vote,
    committed: RaftPosition,
    members: Arc<StoredMembership>,
}

/// The claim of the replica `own`; none if it does not lead, or has committed nothing in its term
/// yet: then it does not know how far the leader before it had come.
fn claim(own: u64, state: &RaftState<Types>) -> Option<Claim> {
    let vote = *state.vote_ref();
    let committed = state.cluster_committed()?;
    let committed = RaftPosition { term: term_of(committed), index: committed.index() };
    let leads = vote.committed && vote.leader_id.voted_for == own;
    let members = state.membership_state.effective().clone();
    (leads && committed.term == vote.leader_id.term).then_some(Claim { vote, committed, members })
}

/// Proves again and again that a replica leads. Clones share what they learn.
#[derive(Clone)]
pub(super) struct Confirmer {
    network: Network,
    /// The voters that kept the last question to them waiting, or denied it: they are asked last.
    tardy: Arc<Mutex<BTreeSet<u64>>>,
}

impl Confirmer {
    pub(super) fn new(network: Network) -> Self {
        Self { network, tardy: Arc::default() }
    }

    /// The read index, if a majority says in time that it stands by this leader. Otherwise a round
    /// of heartbeats tells what is wrong.
    pub(super) async fn read_index(&self, raft: &Raft) -> Option<RaftPosition> {
        let own = self.network.replica.0;
        let (told, claimed) = oneshot::channel();
        // Who reads may have given up before the core has time to tell.
        let tell = move |state: &RaftState<Types>| drop(told.send(claim(own, state)));
        raft.external_request(tell).await.ok()?;
        let claim = claimed.await.ok()??;
        let configs = claim.members.get_joint_config();
        let mut others = self.others(&claim).into_iter();

        let mut confirmed = BTreeSet::from([own]);
        // Those too of whom nothing is heard yet.
        let mut hoped_for = confirmed.clone();
        let mut answers = FuturesUnordered::new();
        let mut hedge = pin!(tokio::time::sleep(limits::CONFIRMATION_HEDGE));
        let mut is_late = false;
        while !is_majority(configs, &confirmed) {
            // No more than are needed, unless they keep this waiting.
            while is_late || !is_majority(configs, &hoped_for) {
                let Some(voter) = others.next() else { break };
                hoped_for.insert(voter);
                answers.push(self.ask(&claim, voter));
            }
            tokio::select! {
                biased;
                answer = answers.next() => {
                    let (voter, stands_by) = answer?;
                    if stands_by {
                        confirmed.insert(voter);
                        locked(&self.tardy).remove(&voter);
                    } else {
                        hoped_for.remove(&voter);
                        locked(&self.tardy).insert(voter);
                    }
                }
                () = &mut hedge, if !is_late => {
                    is_late = true;
                    locked(&self.tardy).extend(hoped_for.difference(&confirmed));
                }
            }
        }
        Some(claim.committed)
    }

    /// Whom to ask, in this order.
    fn others(&self, claim: &Claim) -> Vec<u64> {
        let own = self.network.replica.0;
        let mut others: Vec<u64> =
            claim.members.voter_ids().filter(|voter| *voter != own).collect();
        let tardy = locked(&self.tardy);
        others.sort_by_key(|voter| tardy.contains(voter));
        others
    }

    /// The voter, and whether it stands by the leader.
    async fn ask(&self, claim: &Claim, voter: u64) -> (u64, bool) {
        let stands_by = match claim.members.get_node(&voter) {
            Some(node) => self.network.confirm(voter, node, &claim.vote).await,
            None => false,
        };
        (voter, stands_by)
    }
}

/// Of each of the configurations that are in force.
fn is_majority(configs: &[BTreeSet<u64>], replicas: &BTreeSet<u64>) -> bool {
    configs.iter().all(|config| config.intersection(replicas).count() > config.len() / 2)
}

impl RaftGroup {
    /// Whether this replica's vote is for that leader: given to it, or taken over when it was heard
    /// of. A replica that has stopped is no part of a majority that works.
    pub fn stands_by(&self, request: &pb::ConfirmLeaderRequest) -> bool {
        let vote = self.log().vote().filter(|_| self.summary().role != Role::Stopped);
        let is_same = |vote: Vote| {
            vote.leader_id.term == request.term && vote.leader_id.voted_for == request.leader
        };
        vote.is_some_and(is_same)
    }
}

fn locked<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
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
