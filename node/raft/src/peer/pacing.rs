//! What all groups share about one other node, so that together they don't overload it or this one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use node_runtime::limits;

/// Outlives a link: it stays when the node's address changes.
pub struct Pacing {
    is_down: watch::Sender<bool>,
    is_older_release: AtomicBool,
    /// The payload of the appends that wait for a connection.
    pub(super) queued_bytes: Arc<AtomicUsize>,
    catch_ups: Arc<Semaphore>,
}

impl Default for Pacing {
    fn default() -> Self {
        Self {
            is_down: watch::Sender::new(false),
            is_older_release: AtomicBool::new(false),
            queued_bytes: Arc::default(),
            catch_ups: Arc::new(Semaphore::new(limits::CATCH_UP_APPENDS_MAX)),
        }
    }
}

impl Pacing {
    /// While a node is down, only node heartbeats try to reach it; the groups wait.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.send_replace(is_down);
    }

    pub(crate) fn is_down(&self) -> bool {
        *self.is_down.borrow()
    }

    pub(crate) async fn up(&self) {
        drop(self.is_down.subscribe().wait_for(|is_down| !is_down).await);
    }

    /// Whether the node lacks the shared Raft stream. It may then reorder appends, and its replicas
    /// start elections unless every active group sends them heartbeats.
    pub fn is_older_release(&self) -> bool {
        self.is_older_release.load(Ordering::Relaxed)
    }

    pub(super) fn set_older_release(&self, is_older: bool) {
        self.is_older_release.store(is_older, Ordering::Relaxed);
    }

    /// Whether the node takes appends more slowly than the groups send them.
    pub(crate) fn is_congested(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) > limits::PEER_QUEUE_BYTES_MAX
    }

    /// Waits until a group that is catching up may send its next append.
    pub(crate) async fn catch_up_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.catch_ups.clone().acquire_owned().await.ok()
    }
}
