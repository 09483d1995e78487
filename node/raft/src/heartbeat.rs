//! A leader's Raft heartbeats. openraft's timers are off, because each would wake its group many
//! times a second: the failover monitor triggers heartbeats, and so does a write that needs them.

use std::time::Duration;

use node_core::ids::NodeUuid;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, timeout_at};

use super::group::{RaftGroup, RaftGroupError, RaftSummary, Role, stopped};
use node_runtime::limits;

impl RaftGroup {
    pub async fn send_heartbeats(&self) {
        drop(self.raft().trigger().heartbeat().await);
    }

    /// Every follower on a node that `counts` has acknowledged a request that is at most this old.
    pub fn acknowledged_within(&self, counts: impl Fn(NodeUuid) -> bool) -> Duration {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes();
        let followers =
            members.filter(|(id, node)| **id != self.replica().0 && counts(NodeUuid(node.uuid)));
        let sent_at = followers.map(|(id, _)| *metrics.heartbeat.as_ref()?.get(id)?);
        sent_at.map(|at| at.map_or(Duration::MAX, |at| at.elapsed())).max().unwrap_or_default()
    }

    /// Whether this replica and the voters on the nodes that `counts` are a majority, in joint
    /// consensus of each configuration.
    pub fn has_majority(&self, counts: impl Fn(NodeUuid) -> bool) -> bool {
        let metrics = self.raft().metrics();
        let members = metrics.borrow_watched().membership_config.clone();
        let is_counted = |id: &&u64| {
            **id == self.replica().0
                || members.get_node(id).is_some_and(|node| counts(NodeUuid(node.uuid)))
        };
        let mut configs = members.get_joint_config().iter();
        configs.all(|voters| voters.iter().filter(is_counted).count() > voters.len() / 2)
    }

    pub fn has_fresh_quorum(&self, summary: &RaftSummary) -> bool {
        summary.sole_voter || summary.quorum_age.is_some_and(|age| age < self.quorum_fresh)
    }

    /// Waits until this leader has a recent acknowledgement from a majority, so that one which is
    /// cut off refuses a write. A quiesced leader has none, so this triggers heartbeats.
    pub async fn ensure_writable(&self, deadline: Instant) -> Result<(), RaftGroupError> {
        self.pause.wait().await;
        let mut retry = limits::QUORUM_RETRY;
        loop {
            let summary = self.summary();
            match summary.role {
                Role::Leader => {}
                Role::Stopped => return Err(stopped("the group's core has ended")),
                Role::Follower | Role::Candidate | Role::Learner => {
                    return Err(RaftGroupError::NotLeader { leader: self.status().leader });
                }
            }
            if self.has_fresh_quorum(&summary) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(RaftGroupError::NoQuorum);
            }
            drop(Box::pin(timeout_at(deadline, self.check_quorum(&mut retry))).await);
        }
    }

    async fn check_quorum(&self, retry: &mut Duration) {
        let checks = &self.shared.quorum_checks;
        let _permit = match checks.try_acquire() {
            Ok(permit) => Ok(permit),
            Err(_) => {
                // Many groups are waking up, so a late response is no sign of a lost request.
                *retry = limits::QUORUM_RETRY_MAX;
                checks.acquire().await
            }
        };
        self.send_heartbeats().await;
        let is_decided = || {
            let summary = self.summary();
            summary.role != Role::Leader || self.has_fresh_quorum(&summary)
        };
        self.until(Instant::now() + *retry, is_decided).await;
        *retry = limits::QUORUM_RETRY_MAX.min(*retry * 2);
    }
}
