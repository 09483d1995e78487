//! Leadership transfer under load.
//!
//! An openraft leader stops accepting writes as soon as a transfer starts and can't cancel it, so
//! the transfer must start only when the target has the whole log. Under load that never happens by
//! itself, so proposals are paused briefly until the target has caught up. Paused callers keep
//! waiting and are then redirected to the new leader.

use std::time::Duration;

use node_core::ids::ReplicaId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::group::{GroupStatus, RaftGroup, RaftGroupError, Role, stopped};

/// The time until which a group's proposals are paused, if they are.
pub(super) struct ProposalPause(watch::Sender<Option<Instant>>);

impl Default for ProposalPause {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl ProposalPause {
    /// Waits until proposals are not paused.
    pub(super) async fn wait(&self) {
        let mut held = self.0.subscribe();
        loop {
            let until = *held.borrow_and_update();
            match until {
                Some(until) if Instant::now() < until => {
                    drop(tokio::time::timeout_at(until, held.changed()).await);
                }
                Some(_) | None => return,
            }
        }
    }
}

impl RaftGroup {
    /// Transfers leadership to the voter `to`. Pauses proposals for up to `within` so that it can
    /// catch up, and for as long again until it is elected. Fails with
    /// [`RaftGroupError::NoQuorum`], without any change, if it does not catch up in time.
    pub async fn hand_over(&self, to: ReplicaId, within: Duration) -> Result<(), RaftGroupError> {
        let until = Instant::now() + within;
        self.pause.0.send_replace(Some(until));
        let has_all = |status: GroupStatus| status.role != Role::Leader || !is_behind(&status, to);
        self.until(until, || has_all(self.status())).await;
        let handed = self.transfer_leader(to).await;
        if handed.is_ok() && to != self.replica() {
            // Keep pausing, or clients would be rejected without a leader hint and back off.
            let until = Instant::now() + within;
            self.pause.0.send_replace(Some(until));
            let is_led = |status: GroupStatus| status.role != Role::Leader && status.vote_committed;
            self.until(until, || is_led(self.status())).await;
        }
        self.pause.0.send_replace(None);
        handed
    }

    /// Whether a transfer is in progress. Appends may then queue here even if this replica is no
    /// longer the leader, and are redirected once the next leader is known.
    pub fn is_handing_over(&self) -> bool {
        self.pause.0.borrow().is_some_and(|until| Instant::now() < until)
    }

    /// How long ago the leader of `term` began a transfer. If its target never hears of it, the
    /// leader takes no writes and sends no heartbeats until the next election.
    pub fn transferring_for(&self, term: u64) -> Option<Duration> {
        let began = *self.transfer_began.lock();
        began.filter(|(began_in, _)| *began_in == term).map(|(_, at)| at.elapsed())
    }

    /// Starts the transfer, but only if `to` has the whole log: openraft stops accepting writes at
    /// once, and only another election undoes that.
    async fn transfer_leader(&self, to: ReplicaId) -> Result<(), RaftGroupError> {
        let status = self.status();
        if status.role != Role::Leader {
            return Err(RaftGroupError::NotLeader { leader: status.leader });
        }
        if to == self.replica() {
            return Ok(());
        }
        if is_behind(&status, to) {
            return Err(RaftGroupError::NoQuorum);
        }
        if self.transferring_for(status.term).is_none() {
            *self.transfer_began.lock() = Some((status.term, Instant::now()));
        }
        self.raft().trigger().transfer_leader(to.0).await.map_err(stopped)
    }
}

fn is_behind(status: &GroupStatus, voter: ReplicaId) -> bool {
    status.matched.get(&voter).copied().flatten() != status.last_index
        || !status.voters.contains(&voter)
}
