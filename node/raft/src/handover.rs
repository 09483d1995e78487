//! Handing a leadership over while appends go on.
//!
//! openraft's leader stops taking writes when it is told to hand over, and has no way back, so it
//! is told only when the next leader has everything. Under load that is never so by itself:
//! therefore nothing new is proposed for a moment, until what is under way has arrived. Who waits
//! to propose waits on, and is then sent to the new leader.

use std::time::Duration;

use node_core::ids::ReplicaId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::group::{GroupStatus, RaftGroup, RaftGroupError, Role, stopped};

/// Holds proposals of one group back for a moment.
pub(super) struct Hold(watch::Sender<Option<Instant>>);

impl Default for Hold {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl Hold {
    /// Resolves when nothing is held back, or not any longer.
    pub(super) async fn passed(&self) {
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
    /// Hands leadership to the voter `to` as soon as it has everything, which is made sure of by
    /// holding proposals back, at most for `within`. Fails with [`RaftGroupError::NoQuorum`] where it
    /// does not catch up by then; nothing is changed in that case. Its election is waited for as
    /// long again.
    pub async fn hand_over(&self, to: ReplicaId, within: Duration) -> Result<(), RaftGroupError> {
        let until = Instant::now() + within;
        self.hold.0.send_replace(Some(until));
        let has_all = |status: GroupStatus| status.role != Role::Leader || !is_behind(&status, to);
        self.until(until, || has_all(self.status())).await;
        let handed = self.transfer_leader(to).await;
        if handed.is_ok() && to != self.replica() {
            // A client that comes before the next leader is elected is refused, and backs off.
            let until = Instant::now() + within;
            self.hold.0.send_replace(Some(until));
            let is_led = |status: GroupStatus| status.role != Role::Leader && status.vote_committed;
            self.until(until, || is_led(self.status())).await;
        }
        self.hold.0.send_replace(None);
        handed
    }

    /// Whether appends may line up here although this replica may lead no longer. They are told
    /// the next leader as soon as there is one.
    pub fn is_handing_over(&self) -> bool {
        self.hold.0.borrow().is_some_and(|until| Instant::now() < until)
    }

    /// Hands leadership to `to`, which must have everything: openraft stops taking writes at once
    /// and has no way back but another election.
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
        self.raft().trigger().transfer_leader(to.0).await.map_err(stopped)
    }
}

fn is_behind(status: &GroupStatus, voter: ReplicaId) -> bool {
    status.matched.get(&voter).copied().flatten() != status.last_index
        || !status.voters.contains(&voter)
}
