//! Waits for changes of a replica's Raft state, above all the loss of leadership. Thousands of
//! requests may be waiting on a node, and none has to poll whether it is still on the leader.

use node_core::ids::{NodeUuid, ReplicaId};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, timeout_at};

use super::group::{RaftGroup, ReplicaAddr};

impl RaftGroup {
    /// Waits until `holds` is true, checking it whenever the Raft metrics change. Returns `false`
    /// if the deadline passes or the core stops first.
    pub(super) async fn until(&self, deadline: Instant, holds: impl Fn() -> bool) -> bool {
        let mut metrics = self.raft().metrics();
        while !holds() {
            if !matches!(timeout_at(deadline, metrics.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }

    /// The elected leader that this replica knows, and its term. Cheaper than [`Self::status`].
    pub fn leader(&self) -> Option<(ReplicaAddr, u64)> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let replica = metrics.current_leader.filter(|_| metrics.vote.committed)?;
        let node = NodeUuid(metrics.membership_config.membership().get_node(&replica)?.uuid);
        Some((ReplicaAddr { replica: ReplicaId(replica), node }, metrics.current_term))
    }

    /// Resolves when this replica is not the leader or has stopped. By then [`RaftGroup::summary`]
    /// reflects that too.
    pub async fn deposed(&self) {
        // The server metrics change only with leadership and membership, not with each entry.
        let mut server = self.raft().server_metrics();
        while server.borrow_watched().state == ServerState::Leader {
            if server.changed().await.is_err() {
                return;
            }
        }
        // The full metrics, which `summary` reads, are updated a moment later.
        let mut all = self.raft().metrics();
        while all.borrow_watched().state == ServerState::Leader {
            if all.changed().await.is_err() {
                return;
            }
        }
    }
}
