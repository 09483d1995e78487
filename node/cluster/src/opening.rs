//! Opens the local replicas, each in its own task that retries until the replica is open or
//! unassigned.
//!
//! A damaged replica is repaired with entries from its peers. Until that succeeds it stays closed
//! and is retried with backoff, without delaying other replicas.
//!
//! If its stored state cannot be trusted (its vote, its applied state, or an entry that no peer
//! provides) and the leader proves that it has a majority without it, the replica is replaced: it
//! discards its vote and log, gets a new replica id, and catches up as a learner. Without that
//! proof it may hold the only copy of an entry, so it stays closed and the node logs why.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use node_core::metadata::{MetadataCommand, MetadataOutcome};
use quipu_proto::peer::v1 as pb;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::Instant;

use super::ReplicaHost;
use super::local_replica::{LocalReplica, ReplicaKind};
use super::registry::OpenTask;
use super::replica::{OpenError, Replica};
use node_raft::peer::{PeerError, UNREADABLE};
use node_raft::{RaftGroup, Role, UnrepairedError};
use node_runtime::limits;

/// Limits how many replicas are opened concurrently.
pub(super) struct OpenPermits {
    /// For first attempts, which use only the local disk.
    first: Semaphore,
    /// For retries, which may fetch entries from peers.
    again: Semaphore,
}

/// The failed attempts to open one replica.
struct FailedAttempts {
    attempts: u32,
    failure: OpenError,
    /// When the replica was first found closed.
    since: Instant,
    /// A failed proof of a majority is repeated until then, before the next attempt.
    prove_until: Instant,
}

impl FailedAttempts {
    fn new(attempts: u32, failure: OpenError) -> Self {
        Self { attempts, failure, since: Instant::now(), prove_until: Instant::now() }
    }
}

/// Fills the first replicas of restored partitions from a backup, before they open.
pub trait Seeder: Send + Sync {
    /// Does nothing for any other replica. The error says why it must be tried again.
    fn seed(self: Arc<Self>, replica: &mut LocalReplica) -> BoxFuture<'_, Result<(), String>>;

    /// Whether a replica is being filled now.
    fn is_seeding(&self) -> bool;
}

/// The outcome of trying to replace a damaged replica.
enum Replacement {
    /// Open this new replica instead.
    By(LocalReplica),
    /// The metadata assigns a new replica to this node, which `reconcile` will create.
    ByAnother,
    NotYet,
}

impl Default for OpenPermits {
    fn default() -> Self {
        let first = Semaphore::new(limits::OPENINGS_MAX);
        Self { first, again: Semaphore::new(limits::REPAIRING_OPENINGS_MAX) }
    }
}

/// Opens a host's replicas, and replaces the damaged ones.
#[derive(Clone, Copy)]
pub struct Opening<'a> {
    pub(crate) host: &'a Arc<ReplicaHost>,
}

impl Opening<'_> {
    /// Starts opening a replica, after closing any open replica of the group. The receiver resolves
    /// when the replica is open, or an attempt with repair has failed.
    pub(super) async fn begin_opening(self, local_replica: LocalReplica) -> oneshot::Receiver<()> {
        self.open_later(local_replica, None).await
    }

    async fn open_later(
        self,
        local_replica: LocalReplica,
        failed: Option<FailedAttempts>,
    ) -> oneshot::Receiver<()> {
        let (opened, receiver) = oneshot::channel();
        if let Some(to_open) = self.host.registry.to_open(local_replica).await {
            let host = self.host.clone();
            let ended = to_open.ended.clone().drop_guard();
            let cancel = to_open.cancel.clone();
            self.host.jobs.spawn(async move {
                let _ended = ended;
                tokio::select! {
                    biased;
                    () = cancel.cancelled() => {}
                    () = host.opening().keep_opening(to_open, failed, opened) => {}
                }
            });
        }
        receiver
    }

    /// Reopens replicas whose Raft instance stopped, for example on an unreadable entry.
    pub(super) async fn reopen_stopped_replicas(self) {
        for replica in self.host.registry.all() {
            tokio::task::consume_budget().await;
            let stopped = replica.raft().role() == Role::Stopped
                || replica.raft().log().damaged_row().is_some();
            if !stopped || self.host.node_ctx.writer.failure().is_some() {
                continue;
            }
            let failed = attempts_after_stop(&replica);
            let group = replica.local_replica().group;
            tracing::warn!(%group, failure = %failed.failure, "a replica has ended; opened again");
            drop(self.open_later(replica.local_replica().clone(), Some(failed)).await);
        }
    }

    /// Replaces an open replica that a scrub has found damaged. It is only reopened if its group
    /// has no majority without it.
    pub async fn replace_damaged(self, replica: &Replica, failure: OpenError) {
        let status = replica.raft().status();
        let voters = status.voters.iter().filter_map(|voter| status.members.get(voter).copied());
        let mut others = voters.filter(|node| *node != self.host.me());
        let Some(other) = others.find(|node| self.host.liveness.is_alive(*node)) else { return };
        // This fails at once unless the replica leads.
        let deadline = Instant::now() + limits::CALL_WITHIN;
        drop(self.host.move_leader(replica.raft().group(), other, deadline).await);
        // Only node heartbeats name the leader of a closed replica, and they lag behind a transfer.
        // The next attempt would open the damaged replica, and keep it until the next scrub.
        let failed = FailedAttempts {
            prove_until: Instant::now() + limits::CALL_WITHIN,
            ..FailedAttempts::new(limits::OPEN_ATTEMPTS_MIN, failure)
        };
        if !replica.raft().log().is_closed() {
            drop(self.open_later(replica.local_replica().clone(), Some(failed)).await);
        }
    }

    async fn keep_opening(
        self,
        to_open: OpenTask,
        mut failed: Option<FailedAttempts>,
        opened: oneshot::Sender<()>,
    ) {
        let mut opened = Some(opened);
        let mut local_replica = to_open.local_replica;
        if let Some(after) = to_open.after {
            after.cancelled().await;
        }
        let mut node_recoveries = self.host.liveness.node_recoveries();
        loop {
            if let Some(before) = &failed {
                if before.attempts >= 2 {
                    opened = None;
                }
                match Box::pin(self.replace_if_lost(&local_replica, before)).await {
                    Replacement::By(new) => {
                        if !self.host.registry.replace_closed(&local_replica, &new) {
                            return;
                        }
                        self.host.node_ctx.metrics.opening.replaced.inc();
                        (local_replica, failed) = (new, None);
                        continue;
                    }
                    // Wait to be cancelled: opening it now would put two replicas on this node.
                    Replacement::ByAnother => return std::future::pending().await,
                    Replacement::NotYet => {}
                }
                let longest = pause_after(before.attempts, node_runtime::env::random_u64());
                pause(longest, &mut node_recoveries).await;
            }
            let attempts = failed.as_ref().map_or(0, |failed| failed.attempts).saturating_add(1);
            let Err(failure) = self.try_to_open(&mut local_replica, attempts).await else { break };
            if matches!(failure, OpenError::NotWanted) {
                self.host.registry.drop_closed(&local_replica);
                return;
            }
            self.note_failure(&local_replica, attempts, &failure);
            let since = failed.map_or_else(Instant::now, |failed| failed.since);
            failed = Some(FailedAttempts { since, ..FailedAttempts::new(attempts, failure) });
        }
        drop(opened);
        // Reconcile now, so that founders elect their first leader without delay.
        self.host.reconcile_now.notify_one();
    }

    /// The first attempt contacts no peer, so that intact replicas never wait behind damaged ones.
    async fn try_to_open(
        self,
        local_replica: &mut LocalReplica,
        attempt: u32,
    ) -> Result<(), OpenError> {
        let seeder = self.host.seeder.get().and_then(Weak::upgrade);
        let seeder = seeder.ok_or_else(|| OpenError::Restore("the node is stopping".to_owned()))?;
        seeder.seed(local_replica).await.map_err(OpenError::Restore)?;
        let repairs = attempt > 1;
        let permits =
            if repairs { &self.host.open_permits.again } else { &self.host.open_permits.first };
        let _permit = permits.acquire().await;
        self.host.node_ctx.metrics.opening.attempts.inc();
        let opening = async {
            let local_replica = self.host.registry.prepare(local_replica.clone()).await?;
            self.host.registry.open(local_replica, attempt, repairs).await
        };
        // Boxed because the future is large, and a thousand tasks may wait for a permit.
        let opened = tokio::time::timeout(limits::OPEN_ATTEMPT_MAX, Box::pin(opening)).await;
        let late = |_| Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into());
        opened.unwrap_or_else(late).inspect(|()| {
            let group = local_replica.group;
            let replica = local_replica.replica;
            tracing::info!(%group, %replica, attempt, "a replica is open");
        })
    }

    fn note_failure(self, local_replica: &LocalReplica, attempt: u32, failure: &OpenError) {
        self.host.node_ctx.metrics.opening.failures.inc();
        self.host.registry.note_failure(local_replica, attempt, failure);
        let group = local_replica.group;
        let replica = local_replica.replica;
        tracing::warn!(%group, %replica, attempt, %failure, "a replica did not open");
    }

    /// Replaces a replica whose state cannot be trusted, if its group has a majority without it.
    async fn replace_if_lost(
        self,
        local_replica: &LocalReplica,
        failed: &FailedAttempts,
    ) -> Replacement {
        if failed.attempts < limits::OPEN_ATTEMPTS_MIN || !failed.failure.is_damage() {
            return Replacement::NotYet;
        }
        let group = local_replica.group;
        let lost = local_replica.replica;
        let node = self.host.node_ctx.me;
        let failure = &failed.failure;
        while !self.majority_is_proven(group).await {
            if Instant::now() < failed.prove_until {
                tokio::time::sleep(limits::NODE_HEARTBEAT_INTERVAL).await;
                continue;
            }
            log_still_closed(
                local_replica,
                failed,
                "no leader of its group proves that a majority does without it, so it may hold \
                 the only copy of something",
            );
            return Replacement::NotYet;
        }
        if let OpenError::Damaged(UnrepairedError { index, .. }) = failure
            && self.leader_copy_is_unreadable(group, *index).await
        {
            log_still_closed(
                local_replica,
                failed,
                "its leader's copy of the entry is damaged too, and of others this one may have \
                 the only whole copy",
            );
            return Replacement::NotYet;
        }
        let command = MetadataCommand::ReplaceReplica { group, lost, node };
        match self.host.propose(command, Instant::now() + limits::PROPOSAL_TIMEOUT).await {
            Ok(MetadataOutcome::ReplicaReplaced { new }) => {
                tracing::warn!(
                    %group, replica = %lost, %new, %failure,
                    "a damaged replica is given up; a new one is caught up by the others"
                );
                self.host.reconcile_now.notify_one();
                // `reconcile` cannot create a new metadata replica: it needs the metadata to do so.
                match local_replica.kind {
                    ReplicaKind::Metadata => Replacement::By(LocalReplica {
                        replica: new,
                        founders: Vec::new(),
                        ..local_replica.clone()
                    }),
                    ReplicaKind::Coordinator | ReplicaKind::Partition { .. } => {
                        Replacement::ByAnother
                    }
                }
            }
            other => {
                tracing::warn!(%group, replica = %lost, ?other, "a damaged replica is kept");
                Replacement::NotYet
            }
        }
    }

    /// Whether the group's leader has a majority now. The local replica is closed, so it is not
    /// part of that majority.
    async fn majority_is_proven(self, group: GroupId) -> bool {
        let Some((leader, _)) = self.host.leader_of(group) else { return false };
        let Some(link) = self.host.node_ctx.peers.get(leader.node) else { return false };
        let target = RaftGroup::target(self.host.cluster_id.0, group, leader.replica);
        let request = pb::ReadIndexRequest { target: Some(target) };
        link.read_index(request, limits::READ_INDEX_TIMEOUT).await.is_ok()
    }

    /// Whether the leader cannot provide entry `index`, so that a new replica could not catch up.
    async fn leader_copy_is_unreadable(self, group: GroupId, index: u64) -> bool {
        let leader = self
            .host
            .leader_of(group)
            .and_then(|(addr, _)| self.host.node_ctx.peers.get(addr.node));
        let Some(link) = leader else { return true };
        // Replica id 0 addresses whichever replica the node has.
        let target = RaftGroup::target(self.host.cluster_id.0, group, ReplicaId(0));
        let request = pb::ReadEntryRequest { target: Some(target), index, term: 0 };
        match link.read_entry(request, limits::READ_INDEX_TIMEOUT).await {
            Ok(_) => false,
            Err(PeerError::Refused { code, .. }) => code == UNREADABLE,
            Err(PeerError::Unreachable { .. } | PeerError::TimedOut { .. }) => true,
        }
    }

    /// Creates links to a closed replica's founders, which may have the entries that it needs.
    pub(super) fn connect_to_founders(self, local_replica: &LocalReplica) {
        for (_, node) in &local_replica.founders {
            let uuid = NodeUuid(node.uuid);
            if uuid != self.host.node_ctx.me {
                drop(self.host.node_ctx.peers.link(uuid, &node.address));
            }
        }
    }
}

/// The attempt history for reopening a stopped replica. A replica that stopped soon after opening
/// keeps its count of attempts.
fn attempts_after_stop(replica: &Replica) -> FailedAttempts {
    let log = replica.raft().log();
    let damaged = log.unrepaired().map(OpenError::from).or(log.damaged_row().map(OpenError::from));
    let failure = damaged.unwrap_or_else(|| std::io::Error::other("it has ended by itself").into());
    let lasted = replica.activity().age() >= limits::OPEN_STABLE_AFTER;
    // At least 1, so that the next attempt repairs: without repair it would stop again.
    let attempts = if lasted { 1 } else { replica.attempts().max(1) };
    FailedAttempts::new(attempts, failure)
}

/// Logs a warning at first, because a leader may be missing only briefly, and later an error.
fn log_still_closed(local_replica: &LocalReplica, failed: &FailedAttempts, why: &str) {
    let group = local_replica.group;
    let replica = local_replica.replica;
    let failure = &failed.failure;
    if failed.since.elapsed() < limits::OPEN_ALARM_AFTER {
        tracing::warn!(%group, %replica, %failure, why, "a damaged replica stays closed");
    } else {
        tracing::error!(%group, %replica, %failure, why, "a damaged replica stays closed");
    }
}

/// Waits before the next attempt. A peer that has recovered since the last pause may have the
/// missing entry, so that shortens the pause to the minimum.
async fn pause(longest: Duration, node_recoveries: &mut watch::Receiver<()>) {
    let least = longest.min(limits::OPEN_PAUSE_MIN);
    tokio::time::sleep(least).await;
    drop(tokio::time::timeout(longest - least, node_recoveries.changed()).await);
}

/// The backoff after `attempts` failures: none before the first attempt with repair, then doubling
/// from [`limits::OPEN_PAUSE_MIN`] to [`limits::OPEN_PAUSE_MAX`]. Half of it is random jitter, so
/// that replicas that failed together are not retried together.
fn pause_after(attempts: u32, random: u64) -> Duration {
    let Some(doublings) = attempts.checked_sub(2) else { return Duration::ZERO };
    let longest = limits::OPEN_PAUSE_MIN
        .saturating_mul(1_u32.checked_shl(doublings).unwrap_or(u32::MAX))
        .min(limits::OPEN_PAUSE_MAX);
    let half_ms = u64::try_from(longest.as_millis() / 2).unwrap_or(u64::MAX);
    longest / 2 + Duration::from_millis(random % half_ms.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_from_a_second_to_a_minute_and_differ() {
        let longest = |attempts| {
            (0..1_000).map(|random| pause_after(attempts, random * 7_919)).max().expect("some")
        };
        let seconds = |attempts| longest(attempts).as_secs_f64().ceil();
        assert_eq!((0..=1).map(seconds).collect::<Vec<_>>(), [0.0, 0.0]);
        let doubling: Vec<f64> = (2..=10).map(seconds).collect();
        assert_eq!(doubling, [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0, 60.0]);
        assert!(pause_after(u32::MAX, u64::MAX) <= limits::OPEN_PAUSE_MAX);
        assert!(pause_after(2, 0) >= limits::OPEN_PAUSE_MIN / 2);
        assert_ne!(pause_after(5, 1), pause_after(5, 2));
    }

    #[tokio::test]
    async fn a_recovered_peer_shortens_the_backoff() {
        const FOR_EVER: Duration = Duration::from_secs(86_400);
        let recovered = watch::Sender::new(());
        let mut node_recoveries = recovered.subscribe();
        let pauses = async {
            // A peer recovered during the last attempt.
            recovered.send_replace(());
            pause(FOR_EVER, &mut node_recoveries).await;
            let comes = async {
                tokio::task::yield_now().await;
                recovered.send_replace(());
            };
            tokio::join!(pause(FOR_EVER, &mut node_recoveries), comes);
        };
        let ended = tokio::time::timeout(Duration::from_secs(30), pauses).await;
        ended.expect("both pauses end");
    }
}
