//! Opens the replicas of this node, each in a task of its own, until it is open or not wanted.
//!
//! A replica whose stored state is damaged is repaired with the entries of others. While it can't
//! be, it stays closed and is tried again later and later; no other replica waits for it. If what
//! its disk has can't be trusted (a vote, applied state, an entry that nobody gives), and a leader
//! proves that a majority does without it, it gets a new replica id: what it voted for and what it
//! had is given up, and it comes back as a learner that the others catch up. Without that proof it
//! may hold the only copy of something, so it stays closed, loudly.

use std::sync::Arc;
use std::time::Duration;

use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use node_core::metadata::{MetadataCommand, MetadataOutcome};
use quipu_proto::peer::v1 as pb;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::Instant;

use super::Member;
use super::local_replica::{LocalReplica, ReplicaKind};
use super::registry::ToOpen;
use super::replica::{OpenError, Replica};
use node_raft::peer::{PeerError, UNREADABLE};
use node_raft::{RaftGroup, Role, Unrepaired};
use node_runtime::limits;

/// How many replicas are opened at once.
pub(super) struct Lanes {
    /// By what the disk has.
    first: Semaphore,
    /// With what other nodes have.
    again: Semaphore,
}

/// What was tried so far.
struct Tried {
    /// Attempts that failed.
    attempts: u32,
    failure: OpenError,
    /// The replica is closed since then.
    since: Instant,
}

/// What came of replacing a replica that is lost.
enum Replaced {
    /// Its node shall have this one now.
    By(LocalReplica),
    /// The metadata has another one for this node, which `reconcile` will make.
    ByAnother,
    NotYet,
}

impl Default for Lanes {
    fn default() -> Self {
        let first = Semaphore::new(limits::OPENINGS_MAX);
        Self { first, again: Semaphore::new(limits::REPAIRING_OPENINGS_MAX) }
    }
}

impl Member {
    /// Begins to open a replica; an open one of the group is closed before. The answer ends when
    /// it is open, or has failed to with what others have of it.
    pub(super) async fn begin_opening(
        self: &Arc<Self>,
        local_replica: LocalReplica,
    ) -> oneshot::Receiver<()> {
        self.open_later(local_replica, None).await
    }

    async fn open_later(
        self: &Arc<Self>,
        local_replica: LocalReplica,
        tried: Option<Tried>,
    ) -> oneshot::Receiver<()> {
        let (opened, answer) = oneshot::channel();
        if let Some(to_open) = self.registry.to_open(local_replica).await {
            let (member, ended) = (self.clone(), to_open.ended.clone().drop_guard());
            let given_up = to_open.given_up.clone();
            self.spawn(async move {
                let _ended = ended;
                tokio::select! {
                    biased;
                    () = given_up.cancelled() => {}
                    () = member.keep_opening(to_open, tried, opened) => {}
                }
            });
        }
        answer
    }

    /// Opens again what has ended by itself, because it could not read what it needed.
    pub(super) async fn reopen_what_stopped(self: &Arc<Self>) {
        for replica in self.registry.all() {
            let stopped = replica.raft().summary().role == Role::Stopped;
            if !stopped || self.node_ctx.writer.failure().is_some() {
                continue;
            }
            let tried = tried_by(&replica);
            let group = replica.local_replica().group;
            tracing::warn!(%group, failure = %tried.failure, "a replica has ended; opened again");
            drop(self.open_later(replica.local_replica().clone(), Some(tried)).await);
        }
    }

    async fn keep_opening(
        &self,
        to_open: ToOpen,
        mut tried: Option<Tried>,
        opened: oneshot::Sender<()>,
    ) {
        let mut opened = Some(opened);
        let mut local_replica = to_open.local_replica;
        if let Some(after) = to_open.after {
            after.cancelled().await;
        }
        let mut comebacks = self.liveness.comebacks();
        loop {
            if let Some(before) = &tried {
                if before.attempts >= 2 {
                    opened = None;
                }
                match Box::pin(self.replace_if_lost(&local_replica, before)).await {
                    Replaced::By(new) => {
                        if !self.registry.becomes(&local_replica, &new) {
                            return;
                        }
                        self.node_ctx.metrics.opening.replaced.inc();
                        (local_replica, tried) = (new, None);
                        continue;
                    }
                    // Opened now it would be one too many on this node.
                    Replaced::ByAnother => return std::future::pending().await,
                    Replaced::NotYet => {}
                }
                let longest = pause_after(before.attempts, node_runtime::env::random_u64());
                pause(longest, &mut comebacks).await;
            }
            let attempts = tried.as_ref().map_or(0, |tried| tried.attempts).saturating_add(1);
            let Err(failure) = self.try_to_open(&local_replica, attempts).await else { break };
            if matches!(failure, OpenError::NotWanted) {
                self.registry.drop_closed(&local_replica);
                return;
            }
            self.note_failure(&local_replica, attempts, &failure);
            let since = tried.map_or_else(Instant::now, |tried| tried.since);
            tried = Some(Tried { attempts, failure, since });
        }
        drop(opened);
        // Founders elect their leaders without waiting for the next round.
        self.reconcile_now.notify_one();
    }

    /// The first attempt asks no other node, so that what is whole does not wait for what is not.
    async fn try_to_open(
        &self,
        local_replica: &LocalReplica,
        attempt: u32,
    ) -> Result<(), OpenError> {
        let repairs = attempt > 1;
        let lane = if repairs { &self.lanes.again } else { &self.lanes.first };
        let _turn = lane.acquire().await;
        self.node_ctx.metrics.opening.attempts.inc();
        let opening = async {
            let local_replica = self.registry.prepare(local_replica.clone()).await?;
            self.registry.open(local_replica, attempt, repairs).await
        };
        // Boxed: it is large, and a thousand tasks may wait for their turn.
        let opened = tokio::time::timeout(limits::OPEN_ATTEMPT_MAX, Box::pin(opening)).await;
        let late = |_| Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into());
        opened.unwrap_or_else(late).inspect(|()| {
            let (group, replica) = (local_replica.group, local_replica.replica);
            tracing::info!(%group, %replica, attempt, "a replica is open");
        })
    }

    fn note_failure(&self, local_replica: &LocalReplica, attempt: u32, failure: &OpenError) {
        self.node_ctx.metrics.opening.failures.inc();
        self.registry.note_failure(local_replica, attempt, failure);
        let (group, replica) = (local_replica.group, local_replica.replica);
        tracing::warn!(%group, %replica, attempt, %failure, "a replica did not open");
    }

    /// Gives up a replica that can't be trusted, where its group does without it.
    async fn replace_if_lost(&self, local_replica: &LocalReplica, tried: &Tried) -> Replaced {
        if tried.attempts < limits::OPEN_ATTEMPTS_MIN || !tried.failure.is_damage() {
            return Replaced::NotYet;
        }
        let (group, lost, node) = (local_replica.group, local_replica.replica, self.node_ctx.me);
        let failure = &tried.failure;
        if !self.majority_is_proven(group).await {
            stays_closed(
                local_replica,
                tried,
                "no leader of its group proves that a majority does without it, so it may hold \
                 the only copy of something",
            );
            return Replaced::NotYet;
        }
        if let OpenError::Damaged(Unrepaired { index, .. }) = failure
            && self.leader_lost_it_too(group, *index).await
        {
            stays_closed(
                local_replica,
                tried,
                "its leader's copy of the entry is damaged too, and of others this one may have \
                 the only whole copy",
            );
            return Replaced::NotYet;
        }
        let command = MetadataCommand::ReplaceReplica { group, lost, node };
        match self.propose(command, Instant::now() + limits::PROPOSAL_MAX).await {
            Ok(MetadataOutcome::ReplicaReplaced { new }) => {
                tracing::warn!(
                    %group, replica = %lost, %new, %failure,
                    "a damaged replica is given up; a new one is caught up by the others"
                );
                self.reconcile_now.notify_one();
                // The metadata that would say so is the very thing that is lost.
                match local_replica.kind {
                    ReplicaKind::Metadata => Replaced::By(LocalReplica {
                        replica: new,
                        founders: Vec::new(),
                        ..local_replica.clone()
                    }),
                    ReplicaKind::Coordinator | ReplicaKind::Partition { .. } => Replaced::ByAnother,
                }
            }
            other => {
                tracing::warn!(%group, replica = %lost, ?other, "a damaged replica is kept");
                Replaced::NotYet
            }
        }
    }

    /// The group's leader has a majority at this moment. This node's replica is closed, so it is
    /// not one of them.
    async fn majority_is_proven(&self, group: GroupId) -> bool {
        let Some((leader, _)) = self.leader_of(group) else { return false };
        let Some(link) = self.node_ctx.peers.get(leader.node) else { return false };
        let target = RaftGroup::target(self.cluster_id.0, group, leader.replica);
        let request = pb::ReadIndexRequest { target: Some(target) };
        link.read_index(request, limits::READ_INDEX_MAX).await.is_ok()
    }

    /// Then a new replica could not be caught up.
    async fn leader_lost_it_too(&self, group: GroupId, index: u64) -> bool {
        let leader =
            self.leader_of(group).and_then(|(place, _)| self.node_ctx.peers.get(place.node));
        let Some(link) = leader else { return true };
        // The node knows which replica it has.
        let target = RaftGroup::target(self.cluster_id.0, group, ReplicaId(0));
        let request = pb::ReadEntryRequest { target: Some(target), index, term: 0 };
        match link.read_entry(request, limits::READ_INDEX_MAX).await {
            Ok(_) => false,
            Err(PeerError::Refused { code, .. }) => code == UNREADABLE,
            Err(PeerError::Unreachable { .. } | PeerError::TimedOut { .. }) => true,
        }
    }

    /// The nodes that a closed replica knows: those who may have its entries.
    pub(super) fn know_founders(&self, local_replica: &LocalReplica) {
        for (_, node) in &local_replica.founders {
            let uuid = NodeUuid(node.uuid);
            if uuid != self.node_ctx.me {
                drop(self.node_ctx.peers.link(uuid, &node.address));
            }
        }
    }
}

/// A replica that has ended by itself counts as one more attempt, if it did not last.
fn tried_by(replica: &Replica) -> Tried {
    let failure = match replica.raft().log().unrepaired() {
        Some(damaged) => OpenError::Damaged(damaged),
        None => std::io::Error::other("it has ended by itself").into(),
    };
    let lasted = replica.activity().age() >= limits::OPEN_LASTS;
    // With repair from the start: an attempt without would end in the same way.
    let attempts = if lasted { 1 } else { replica.attempts().max(1) };
    Tried { attempts, failure, since: Instant::now() }
}

/// Asks a person to act only once it has lasted: a leader may just be missing.
fn stays_closed(local_replica: &LocalReplica, tried: &Tried, why: &str) {
    let (group, replica, failure) = (local_replica.group, local_replica.replica, &tried.failure);
    if tried.since.elapsed() < limits::OPEN_ALARM_AFTER {
        tracing::warn!(%group, %replica, %failure, why, "a damaged replica stays closed");
    } else {
        tracing::error!(%group, %replica, %failure, why, "a damaged replica stays closed");
    }
}

/// Waits before the next attempt. A node that came back since the last pause may have just what was
/// missing, so then only the least pause is kept.
async fn pause(longest: Duration, comebacks: &mut watch::Receiver<()>) {
    let least = longest.min(limits::OPEN_PAUSE_MIN);
    tokio::time::sleep(least).await;
    drop(tokio::time::timeout(longest - least, comebacks.changed()).await);
}

/// The longest pause after as many attempts failed: none before the first that asks other nodes,
/// then doubling from [`limits::OPEN_PAUSE_MIN`] to [`limits::OPEN_PAUSE_MAX`], of which `random`
/// decides the second half, so that replicas that failed together are not tried together.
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
    async fn a_closed_replica_does_not_wait_on_when_a_node_is_back() {
        const FOR_EVER: Duration = Duration::from_secs(86_400);
        let back = watch::Sender::new(());
        let mut comebacks = back.subscribe();
        let pauses = async {
            // It came during the last attempt.
            back.send_replace(());
            pause(FOR_EVER, &mut comebacks).await;
            let comes = async {
                tokio::task::yield_now().await;
                back.send_replace(());
            };
            tokio::join!(pause(FOR_EVER, &mut comebacks), comes);
        };
        let ended = tokio::time::timeout(Duration::from_secs(30), pauses).await;
        ended.expect("both pauses end");
    }
}
