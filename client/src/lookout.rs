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
const CALM: Duration = Duration::from_secs(30);
/// The first interval after a connection has closed. It doubles until it is back to normal.
const TROUBLED: Duration = Duration::from_secs(1);

/// Runs until the client is dropped.
pub(crate) async fn look_out(shared: Weak<Shared>, trouble: Arc<Notify>) {
    let mut pause = CALM;
    loop {
        let is_calm = tokio::select! {
            biased;
            () = trouble.notified() => false,
            () = sleep(pause) => true,
        };
        if is_calm {
            pause = (pause * 2).min(CALM);
        } else {
            // Sleep first, so that a flapping connection cannot increase the refresh rate.
            sleep(TROUBLED).await;
            pause = TROUBLED;
        }
        let Some(shared) = shared.upgrade() else { return };
        shared.look_for_nodes().await;
    }
}
