//! What clients may ask of a node, whatever protocol they speak. A listener turns its protocol's
//! messages into the types here and back, and decides nothing else.
//!
//! - `ctx`: the first thing a listener has. `ctx.calls.take()` gives room for one call; take it
//!   BEFORE the message is read into memory. `ctx.streams.take()` is room for something that stays
//!   open. Drop what they give when it is over.
//! - `access`: who calls, and whether it may. Each function here asks `ctx.allow` first.
//! - `listeners`: the addresses of nodes, as the caller's listener advertises them.
//! - `names`: topics, partitions and groups as clients write them.
//! - `append`: `take` puts a batch in its partition's line, and `answer` waits for what became of
//!   it. Take one batch after the other, and wait for their answers all at once: appends keep the
//!   order in which they were taken, and an idempotent producer relies on it. Bytes that wait are
//!   bounded for the whole node there. `new_producer` gives out producer ids; `keys` and `ids`
//!   are what an append says of its records.
//! - `validate`: the rules for records; `unacknowledged`: the order of a Kafka producer's batches.
//! - `read`: `fetch`, `find_offset`, `read_key`; `Source` is for who reads one partition for long.
//!   `read::events` has `select`, with its `filters`, and `find`.
//! - `topics`: making, listing, describing, changing, deleting them; `trim`: deleting the first
//!   records of a partition; `cluster`: the nodes.
//! - `groups`: `hear` and `leave` are their members' words; `commit`, `fetch_offsets`, `describe`,
//!   `list` and `delete`.
//! - `replicas`: moving replicas and leaderships; `large`: threads for large requests.
//! - `route`: which replica is asked, and who leads it instead of this node.
//! - `api_error`: why a call is not answered, with the codes of docs/errors.md.
//!
//! Calls are counted here, refused ones too. Each takes an [`ApiResult`], so that what a client got
//! wrong is told and counted in the same way by all listeners.

pub mod acceptor;
pub mod access;
pub mod append;
pub mod cluster;
pub mod error;
pub mod groups;
pub mod large;
pub mod listeners;
pub mod names;
pub mod read;
pub mod replicas;
pub mod route;
pub mod topics;
pub mod trim;

mod context;
mod filters;
mod ids;
mod keys;
mod room;
mod unacknowledged;
mod validate;

use std::time::Duration;

use tokio::time::Instant;

pub use context::RequestContext;
pub use keys::KeyVersion;
pub use room::{ConcurrencyLimit, Permit};

use self::error::ApiError;
use node_runtime::limits;

/// What a client asks for, or what is wrong with how it asks. That is told only AFTER the door has
/// answered: a node that stops or belongs to no cluster says so, whatever it is asked.
pub type ApiResult<T> = Result<T, ApiError>;

/// When the time is up that a client gives a call that came at `arrived`.
fn deadline(arrived: Instant, within: Duration) -> Instant {
    arrived + within.min(limits::APPEND_WITHIN_MAX)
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
