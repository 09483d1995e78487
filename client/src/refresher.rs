//! Refreshes the node list in the background, so that a long-running client finds nodes that have
//! moved even while it is idle.
//!
//! The list is refreshed periodically, and soon after a connection closes. A moving node leaves its
//! old address before it is known at the new one, so the first refreshes after that are frequent.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use crate::client::Shared;

/// The refresh interval while no connection closes.
const INTERVAL_IDLE: Duration = Duration::from_secs(30);
/// The first interval after a connection has closed. It doubles until it is back to normal.
const INTERVAL_AFTER_CLOSE: Duration = Duration::from_secs(1);

/// Runs until the client is dropped.
pub(crate) async fn refresh_periodically(shared: Weak<Shared>, connection_closed: Arc<Notify>) {
    let mut pause = INTERVAL_IDLE;
    loop {
        let timed_out = tokio::select! {
            biased;
            () = connection_closed.notified() => false,
            () = sleep(pause) => true,
        };
        if timed_out {
            pause = (pause * 2).min(INTERVAL_IDLE);
        } else {
            // Sleep first, so that a flapping connection cannot increase the refresh rate.
            sleep(INTERVAL_AFTER_CLOSE).await;
            pause = INTERVAL_AFTER_CLOSE;
        }
        let Some(shared) = shared.upgrade() else { return };
        shared.refresh_nodes().await;
    }
}
