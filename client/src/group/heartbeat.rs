//! A member's heartbeats. They run in a separate task, so a slow application keeps its session.
//!
//! Heartbeats long-poll: the coordinator delays its response until something changes. When the
//! application releases a partition, the pending heartbeat is cancelled and a new one is sent; the
//! response to a cancelled heartbeat is never read.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::membership::{Membership, MembershipChange};
use crate::client::Client;
use crate::error::{CallError, Code};

/// The state that the consumer shares with its heartbeat task.
#[derive(Debug)]
pub(super) struct HeartbeatState {
    membership: Mutex<Membership>,
    /// Wakes the consumer when the assignment or the membership has changed.
    pub(super) changed: Notify,
    /// Wakes the heartbeat task when partitions were released.
    pub(super) report: Notify,
    /// The fatal error that stopped the heartbeats.
    ended: Mutex<Option<CallError>>,
}

impl HeartbeatState {
    pub(super) fn new(membership: Membership) -> HeartbeatState {
        HeartbeatState {
            membership: Mutex::new(membership),
            changed: Notify::new(),
            report: Notify::new(),
            ended: Mutex::new(None),
        }
    }

    pub(super) fn membership(&self) -> MutexGuard<'_, Membership> {
        // Poisoning can be ignored: every update leaves the state consistent.
        self.membership.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the error that ended the membership permanently, if any.
    pub(super) fn ended(&self) -> Option<CallError> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends heartbeats until a fatal error occurs or the task is aborted.
    pub(super) async fn run(self: Arc<Self>, client: Client) {
        let groups = client.groups();
        let mut rng = client.shared.fork_rng();
        loop {
            let request = self.membership().heartbeat();
            let response = tokio::select! {
                biased;
                response = groups.heartbeat(request) => response,
                () = self.report.notified() => continue,
            };
            let pause = match response {
                Ok(response) => {
                    let pause = Duration::from_millis(response.heartbeat_interval_ms.into());
                    if self.membership().on_response(response) != MembershipChange::None {
                        self.changed.notify_one();
                    }
                    pause
                }
                // The coordinator has no leader or is unreachable. The session is still valid for a
                // while, so retry.
                Err(error) if error.retriable() || is_transport(&error) => {
                    client.shared.backoff().max
                }
                Err(error) => {
                    // A rejected member that may rejoin does so under a new member id.
                    let id = format!("{:032x}", rng.u128(..));
                    let code = match error.code() {
                        Code::Server(code) => Some(code),
                        _ => None,
                    };
                    let changed = self.membership().on_refused(code, id);
                    if changed == MembershipChange::Ended {
                        *self.ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
                    }
                    self.changed.notify_one();
                    if changed == MembershipChange::Ended {
                        return;
                    }
                    Duration::ZERO
                }
            };
            tokio::select! {
                biased;
                () = self.report.notified() => {}
                () = sleep(pause) => {}
            }
        }
    }
}

/// Whether the error comes from the transport instead of a node.
fn is_transport(error: &CallError) -> bool {
    !matches!(error.code(), Code::Server(_) | Code::InvalidInput)
}
