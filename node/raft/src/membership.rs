//! Membership changes of a group: adding and removing learners, and changing the voters.

use std::collections::BTreeSet;

use node_core::ids::ReplicaId;
use node_runtime::limits;
use openraft::error::{ClientWriteError, RaftError};
use tokio::time::{Instant, timeout_at};

use super::group::{RaftGroup, RaftGroupError, Role, error_of, stopped};
use super::types::{ReplicaNode, Types};

impl RaftGroup {
    /// Adds a member that does not vote yet.
    pub async fn add_learner(
        &self,
        replica: ReplicaId,
        node: ReplicaNode,
    ) -> Result<(), RaftGroupError> {
        self.change_members(self.raft().add_learner(replica.0, node, false)).await
    }

    /// Makes `voters` the voters. Former voters become learners if `retain` is set, and leave
    /// otherwise.
    pub async fn set_voters(
        &self,
        voters: BTreeSet<ReplicaId>,
        retain: bool,
    ) -> Result<(), RaftGroupError> {
        let voters: BTreeSet<u64> = voters.into_iter().map(|replica| replica.0).collect();
        let change = self.change_members(self.raft().change_membership(voters.clone(), retain));
        Box::pin(self.keeping_promises(&voters, change)).await
    }

    /// Removes members that do not vote.
    pub async fn remove_learners(
        &self,
        learners: BTreeSet<ReplicaId>,
    ) -> Result<(), RaftGroupError> {
        let learners: BTreeSet<u64> = learners.into_iter().map(|replica| replica.0).collect();
        let change = openraft::impls::ChangeMembers::RemoveNodes(learners);
        self.change_members(self.raft().change_membership(change, true)).await
    }

    /// Runs a membership change, with a timeout. Without a majority it would never finish, and the
    /// caller has other groups to reconcile; a later round finishes an incomplete change.
    async fn change_members<T>(
        &self,
        change: impl Future<Output = Result<T, RaftError<Types, ClientWriteError<Types>>>>,
    ) -> Result<(), RaftGroupError> {
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        // A new leader must first commit an entry, or it and its predecessor could each leave a
        // joint consensus for another configuration. Until then openraft refuses the change.
        let may_change = || {
            let summary = self.summary();
            summary.role != Role::Leader || summary.committed_in_term
        };
        if !self.until(deadline, may_change).await {
            return Err(RaftGroupError::NoQuorum);
        }
        match timeout_at(deadline, change).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                Err(error_of(forward))
            }
            Ok(Err(error)) => Err(stopped(error)),
            Err(_) => Err(RaftGroupError::OutcomeUnknown),
        }
    }
}
