//! `RaftGroup`: the local replica of one Raft group, with its read index and status.
//!
//! Other crates use consensus only through [`RaftGroup`], which hides openraft's types. They see a
//! log id as a [`RaftPosition`].

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use node_core::cause::Cause;
use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use node_core::position::RaftPosition;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::error::ForwardReason;
use openraft::error::{ForwardToLeader, InitializeError, RaftError};
use openraft::{Instant as _, ServerState};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tracing::Instrument;

use super::closing::Closing;
use super::commit_notices::CommitNotices;
use super::confirm::Confirmer;
use super::handover::ProposalPause;
use super::log_store::{GroupLog, LogStore};
use super::machine::Machine;
use super::network::Network;
use super::open::SharedLimits;
use super::readers::Readers;
use super::rounds::{ReadRounds, confirmed_index};
use super::transfer::Transfers;
use super::types::{Raft, ReplicaNode, Types, term_of};
use node_runtime::env::lazy_timeout_at;
use node_runtime::run_queue::TaskGroup;

/// Why a proposal, a read index or another operation on a group failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftGroupError {
    /// This replica is not the leader. The operation had no effect.
    #[error("this replica does not lead the group")]
    NotLeader { leader: Option<ReplicaAddr> },
    /// The leader has no recent acknowledgement from a majority. The operation had no effect.
    #[error("the leader has lost touch with the majority")]
    NoQuorum,
    /// The log writer's queue stayed full until the deadline. The operation had no effect.
    #[error("this node's disk does not keep up with what is to be written")]
    Busy,
    /// The proposal may or may not be committed: leadership was lost or the deadline passed.
    #[error("leadership was lost while the outcome was open")]
    OutcomeUnknown,
    /// This replica has stopped: it was shut down, or its storage failed.
    #[error("this replica has stopped: {0}")]
    Stopped(#[source] Cause),
}

impl RaftGroupError {
    /// A state machine's reply that does not fit the command, which is a bug.
    pub fn unexpected_reply(machine: &str, reply: impl std::fmt::Display) -> Self {
        stopped(format!("the {machine} answered {reply}"))
    }
}

/// A replica and the node it lives on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaAddr {
    pub replica: ReplicaId,
    pub node: NodeUuid,
}

/// A replica's Raft state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    Stopped,
}

/// A replica's view of its group at one moment.
#[derive(Debug, Clone)]
pub struct GroupStatus {
    pub role: Role,
    pub term: u64,
    pub leader: Option<ReplicaAddr>,
    /// The vote is for a leader that a majority elected.
    pub vote_committed: bool,
    pub last_index: Option<u64>,
    pub voters: BTreeSet<ReplicaId>,
    pub members: BTreeMap<ReplicaId, NodeUuid>,
    /// The group is in joint consensus: a membership change is in progress.
    pub joint: bool,
    /// The effective membership is committed.
    pub membership_committed: bool,
    /// On the leader: the last index each member is known to have. `None` also for a member that
    /// needs a snapshot, which may take long however few entries it lacks.
    pub matched: BTreeMap<ReplicaId, Option<u64>>,
}

/// The part of a replica's status that hot paths need. Unlike [`GroupStatus`] it does not allocate.
#[derive(Debug, Clone, Copy)]
pub struct RaftSummary {
    pub role: Role,
    pub term: u64,
    pub last_index: Option<u64>,
    pub committed_index: Option<u64>,
    /// An entry of the current term is committed. Until then a new leader does not know the
    /// previous leader's commit index.
    pub committed_in_term: bool,
    pub quorum_age: Option<Duration>,
    pub sole_voter: bool,
}

/// Everything needed to run one replica.
pub(super) struct GroupParts {
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) config: Arc<openraft::Config>,
    pub(super) log: Arc<GroupLog>,
    pub(super) machine: Machine,
    pub(super) network: Network,
    pub(super) notices: CommitNotices,
    /// The index after the last entry that is applied and visible to readers.
    pub(super) applied_end: watch::Receiver<u64>,
    /// If the last quorum acknowledgement is older than this, a write first waits for heartbeats.
    pub(super) quorum_fresh: Duration,
    pub(super) shared: Arc<SharedLimits>,
}

/// One replica of one group.
pub struct RaftGroup {
    group: GroupId,
    replica: ReplicaId,
    /// Unique on this node since its start. A replica that is opened again gets another.
    pub(super) instance: u64,
    raft: Raft,
    log: Arc<GroupLog>,
    applied_end: watch::Receiver<u64>,
    pub(super) quorum_fresh: Duration,
    pub(super) shared: Arc<SharedLimits>,
    tasks: Arc<TaskGroup>,
    pub(super) pause: ProposalPause,
    /// The term and the start of the last transfer of this replica's leadership.
    pub(super) transfer_began: parking_lot::Mutex<Option<(u64, Instant)>>,
    rounds: ReadRounds,
    confirmer: Confirmer,
    pub(super) closing: Closing,
    pub(super) notices: CommitNotices,
    pub(super) readers: Arc<Readers>,
    pub(super) transfers: Arc<Transfers>,
    /// The highest term in which this replica rejected a candidate for its shorter log.
    pub(super) outranked_term: AtomicU64,
}

pub(super) fn error_of(forward: ForwardToLeader<Types>) -> RaftGroupError {
    match forward.reason {
        ForwardReason::LeaseExpired => RaftGroupError::NoQuorum,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            let leader = forward.leader_id.zip(forward.leader_node);
            let leader = leader.map(|(replica, node)| ReplicaAddr {
                replica: ReplicaId(replica),
                node: NodeUuid(node.uuid),
            });
            RaftGroupError::NotLeader { leader }
        }
    }
}

pub(super) fn stopped(
    error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> RaftGroupError {
    RaftGroupError::Stopped(Cause::new(error))
}

impl RaftGroup {
    pub(super) async fn open(parts: GroupParts) -> Result<Self, RaftGroupError> {
        let GroupParts {
            group,
            replica,
            config,
            log,
            machine,
            network,
            notices,
            applied_end,
            quorum_fresh,
            shared,
        } = parts;

        let store = LogStore(log.clone());
        // A root span, because the group outlives the request that created it.
        let span = tracing::info_span!(parent: None, "raft", %group, %replica);
        let tasks = network.tasks.clone();
        let raft = Raft::new(replica.0, config, network.clone(), store, machine).instrument(span);
        let raft = tasks.scope(Box::pin(raft)).await.map_err(stopped)?;
        let pause = ProposalPause::default();
        let rounds = ReadRounds::new(tasks.clone());
        let transfers = network.transfers.clone();
        let readers = network.readers.clone();
        let closing = Closing::new(&network);
        let confirmer = Confirmer::new(network);
        Ok(Self {
            group,
            replica,
            instance: shared.instances.fetch_add(1, Ordering::Relaxed),
            raft,
            log,
            applied_end,
            quorum_fresh,
            shared,
            tasks,
            pause,
            rounds,
            confirmer,
            closing,
            notices,
            readers,
            transfers,
            transfer_began: parking_lot::Mutex::default(),
            outranked_term: AtomicU64::new(0),
        })
    }

    /// Builds the address of a replica for requests to its node.
    pub fn target(
        cluster_id: uuid::Uuid,
        group: GroupId,
        replica: ReplicaId,
    ) -> quipu_proto::peer::v1::Target {
        super::wire::target(cluster_id, group, replica)
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn log(&self) -> &Arc<GroupLog> {
        &self.log
    }

    /// Sets the initial members of a new group. It is idempotent, so every founder may call it.
    pub async fn initialize(
        &self,
        founders: BTreeMap<ReplicaId, ReplicaNode>,
    ) -> Result<(), RaftGroupError> {
        let founders: BTreeMap<u64, ReplicaNode> =
            founders.into_iter().map(|(replica, node)| (replica.0, node)).collect();
        match self.raft.initialize(founders).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(stopped(error)),
        }
    }

    /// Whether the group has members yet, as far as this replica knows.
    pub async fn is_initialized(&self) -> bool {
        let has_members = {
            let metrics = self.raft.metrics();
            metrics.borrow_watched().membership_config.nodes().next().is_some()
        };
        if has_members {
            return true;
        }
        // Not `Raft::is_initialized`: it logs an error if it is cancelled, as a vote can be.
        let (sender, receiver) = oneshot::channel();
        let request = self.raft.external_request(|state| {
            sender.send(state.log_ids.last().is_some() || state.vote_ref().leader_id.term > 0).ok();
        });
        request.await.is_err() || receiver.await.unwrap_or(true)
    }

    /// Returns the position that a replica must have applied for a read to see every write that was
    /// acknowledged before this call. Call it on the leader, which confirms its leadership first.
    pub async fn read_index(&self) -> Result<RaftPosition, RaftGroupError> {
        #[cfg(quipu_zoo)]
        if let Some(planted) = self.planted_read_index().await {
            return planted;
        }
        let confirmed = || {
            let raft = self.raft.clone();
            let confirmer = self.confirmer.clone();
            // Without a recent quorum, as in a quiesced group, use heartbeats. They also save the
            // next append a round trip and send the commit index to the followers.
            let is_fresh = self.has_fresh_quorum(&self.summary());
            async move {
                let confirmed = if is_fresh { confirmer.read_index(&raft).await } else { None };
                match confirmed {
                    Some(position) => Ok(position),
                    None => confirmed_index(raft).await,
                }
            }
        };
        self.rounds.join(None, confirmed).await
    }

    /// Gets the read index from the remote `leader` through `fetch`. Readers that arrive during one
    /// request share the next.
    pub async fn read_index_of<A>(
        &self,
        leader: ReplicaAddr,
        fetch: impl FnOnce() -> A,
    ) -> Result<RaftPosition, RaftGroupError>
    where
        A: Future<Output = Result<RaftPosition, RaftGroupError>> + Send + 'static,
    {
        self.rounds.join(Some(leader), fetch).await
    }

    /// Waits until this replica has applied all entries through `position`.
    pub async fn wait_applied(
        &self,
        position: RaftPosition,
        deadline: Instant,
    ) -> Result<(), RaftGroupError> {
        let mut applied_end = self.applied_end.clone();
        let reached = async { applied_end.wait_for(|end| *end > position.index).await.map(drop) };
        match lazy_timeout_at(deadline, pin!(reached)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(stopped("the group's machine has ended")),
            Err(_) => Err(RaftGroupError::NoQuorum),
        }
    }

    /// Watches the index after the last applied entry.
    pub fn applied_end(&self) -> watch::Receiver<u64> {
        self.applied_end.clone()
    }

    /// The nodes of the members, with the addresses they had when they became members.
    pub fn member_nodes(&self) -> Vec<ReplicaNode> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(_, node)| node.clone()).collect()
    }

    pub fn role(&self) -> Role {
        role_of(&self.raft.metrics().borrow_watched())
    }

    pub fn summary(&self) -> RaftSummary {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // Not `voter_ids`, which allocates.
        let mut voters = metrics.membership_config.get_joint_config().iter().flatten();
        let first_voter = voters.next();
        RaftSummary {
            role: role_of(&metrics),
            term: metrics.current_term,
            last_index: metrics.last_log_index,
            committed_index: metrics.local_committed.map(|id| id.index()),
            committed_in_term: metrics
                .local_committed
                .is_some_and(|id| term_of(&id) == metrics.current_term),
            quorum_age: metrics.last_quorum_acked.map(|at| at.elapsed()),
            sole_voter: voters.all(|voter| Some(voter) == first_voter),
        }
    }

    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let role = role_of(&metrics);
        let membership = metrics.membership_config.membership();
        let members: BTreeMap<ReplicaId, NodeUuid> = membership
            .nodes()
            .map(|(replica, node)| (ReplicaId(*replica), NodeUuid(node.uuid)))
            .collect();
        let leader = metrics.current_leader.map(ReplicaId);
        let leader = leader.and_then(|replica| {
            members.get(&replica).map(|node| ReplicaAddr { replica, node: *node })
        });
        let replication = metrics.replication.iter().flatten();
        let purged = metrics.purged.map_or(0, |id| id.index());
        let matched = replication
            .map(|(replica, at)| (ReplicaId(*replica), at.as_ref().map(|id| id.index())))
            .map(|(replica, index)| (replica, index.filter(|index| *index >= purged)))
            .collect();
        let committed_members = metrics.committed_membership_config.log_id();
        GroupStatus {
            role,
            term: metrics.current_term,
            leader,
            vote_committed: metrics.vote.committed,
            last_index: metrics.last_log_index,
            voters: membership.voter_ids().map(ReplicaId).collect(),
            joint: membership.get_joint_config().len() > 1,
            membership_committed: committed_members == metrics.membership_config.log_id(),
            members,
            matched,
        }
    }

    /// The group's tasks. Those of an urgent group run first, and its entries have a connection of
    /// their own.
    pub fn tasks(&self) -> &Arc<TaskGroup> {
        &self.tasks
    }

    /// Triggers a snapshot of the state machine, after which openraft purges the log up to it.
    pub async fn snapshot(&self) {
        drop(self.raft.trigger().snapshot().await);
    }

    /// The snapshot that a new replica would get.
    pub async fn current_snapshot(&self) -> Result<Option<Bytes>, RaftGroupError> {
        Ok(self.raft.get_snapshot().await.map_err(stopped)?.map(|snapshot| snapshot.snapshot))
    }

    /// Purges the log up to the snapshot. openraft omits that for one that it finds at startup, and
    /// for a purge that a leader has put off before it was deposed.
    pub async fn purge(&self) {
        // It ignores an index that it has scheduled already, and lowers this one to the snapshot's.
        drop(self.raft.trigger().purge_log(u64::MAX).await);
    }

    /// Purges the entries below `end`, as far as a finished snapshot has them.
    pub async fn purge_below(&self, end: u64) {
        if let Some(last) = end.checked_sub(1) {
            drop(self.raft.trigger().purge_log(last).await);
        }
    }

    /// Stops this replica's tasks. Its data stays, and nothing more is written to it.
    pub async fn shutdown(&self) {
        drop(self.raft.shutdown().await);
        // The task that applies entries may still be running.
        self.log.close();
    }
}

pub(super) fn role_of(metrics: &openraft::RaftMetrics<Types>) -> Role {
    match (&metrics.running_state, metrics.state) {
        (Err(_), _) | (_, ServerState::Shutdown) => Role::Stopped,
        (_, ServerState::Leader) => Role::Leader,
        (_, ServerState::Follower) => Role::Follower,
        (_, ServerState::Candidate) => Role::Candidate,
        (_, ServerState::Learner) => Role::Learner,
    }
}
