//! The node's client API, independent of the wire protocol. The gRPC and Kafka listeners convert
//! their messages to the types of this crate and back; the rules are all here.
//!
//! Connections and callers:
//!
//! - [`acceptor`]: TLS and connection limits.
//! - [`RequestContext`]: the caller and the node's shared state. Take a [`Permit`] from `ctx.calls`
//!   BEFORE reading a message into memory, and one from `ctx.streams` for a long-lived stream.
//! - [`access`]: logins, permissions, quotas and the audit log.
//!
//! Operations, which check the caller's permission first unless their comment says otherwise:
//!
//! - [`append`]: appends and producer ids. `validate`, `accept`, `keys` and `ids` check the
//!   records, and `unacknowledged` tracks the order of a Kafka producer's batches.
//! - [`read`]: fetches, offset lookups, reads by key and event queries (cached in `filters`).
//! - [`order`]: closes order times and waits for records, in partitions on any node.
//! - [`topics`], [`trim`], [`admin`] and [`replicas`]: administration.
//! - [`groups`]: consumer groups.
//!
//! Shared by these:
//!
//! - [`error`]: the errors of docs/errors.md.
//! - [`names`]: parses the names of topics, partitions and groups.
//! - [`local`]: all that a listener may know of the layers below.
//! - `route` and [`listeners`]: the local replica, its leader, and the address to advertise.
//! - [`large`]: runs large requests off the runtime's worker threads.
//!
//! Metrics count requests here, failed ones included. An operation takes its request as an
//! [`ApiResult`], so that all listeners report and count an invalid request in the same way.

pub mod acceptor;
pub mod access;
pub mod admin;
pub mod append;
pub mod backup;
pub mod error;
pub mod groups;
pub mod integrity;
pub mod large;
pub mod listeners;
pub mod local;
pub mod names;
pub mod order;
pub mod read;
pub mod replicas;
pub mod system_topic;
pub mod topics;
pub mod transactions;
pub mod trim;

mod accept;
mod concurrency_limit;
mod context;
mod filters;
mod ids;
mod keys;
mod route;
mod tags;
mod unacknowledged;
mod validate;

use std::time::Duration;

use tokio::time::Instant;

pub use concurrency_limit::{ConcurrencyLimit, Permit};
pub use context::RequestContext;
pub use keys::KeyVersion;

use self::error::ApiError;
use node_runtime::limits;

/// A result with an [`ApiError`]. As an argument, it is a request or the error of converting it.
/// That error is reported only AFTER the node's state is checked, so a node that is stopping or in
/// no cluster reports that, whatever the request.
pub type ApiResult<T> = Result<T, ApiError>;

/// Returns the deadline of a request that arrived at `arrived` with the timeout `within`.
fn deadline(arrived: Instant, within: Duration) -> Instant {
    arrived + within.min(limits::APPEND_WITHIN_MAX)
}

/// Rounds up, so that staleness is never understated.
pub fn ms_rounded_up(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_time_for_a_call_has_a_bound() {
        let now = Instant::now();
        assert_eq!(deadline(now, Duration::from_millis(5)), now + Duration::from_millis(5));
        assert_eq!(deadline(now, Duration::MAX), now + limits::APPEND_WITHIN_MAX);
    }
}
