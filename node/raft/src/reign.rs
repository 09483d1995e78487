//! Knowing at once when a replica stops leading. Thousands of calls may wait at a node for
//! something to happen; none of them has to wake up only to ask whether it is still the right one.

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, timeout_at};

use super::group::RaftGroup;

impl RaftGroup {
    /// Waits until `holds`, which is asked whenever the core has news, and says whether it does.
    pub(super) async fn until(&self, deadline: Instant, holds: impl Fn() -> bool) -> bool {
        let mut news = self.raft().metrics();
        while !holds() {
            if !matches!(timeout_at(deadline, news.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }

    /// Resolves when this replica does not lead, or has ended; [`RaftGroup::summary`] says so, too,
    /// by then.
    pub async fn deposed(&self) {
        // Changes only with leadership and members, and not with each entry.
        let mut server = self.raft().server_metrics();
        while server.borrow_watched().state == ServerState::Leader {
            if server.changed().await.is_err() {
                return;
            }
        }
        // Told a moment later.
        let mut all = self.raft().metrics();
        while all.borrow_watched().state == ServerState::Leader {
            if all.changed().await.is_err() {
                return;
            }
        }
    }
}
