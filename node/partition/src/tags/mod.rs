//! Queries by types and tags, and appends under the condition that such a query finds nothing new
//! (docs/adr/0031-tags.md).
//!
//! - `terms`: queries and batches as the hashes that the event index has.
//! - `join`: finds the offsets at which the terms of a query meet; `query`: reads those events.
//! - `condition`: the leader's check; `latches`: orders it with the appends in flight.

mod condition;
mod join;
mod latches;
mod query;
mod terms;

pub(crate) use self::condition::Turn;
pub use self::condition::{TagCondition, TagConflict};
pub(crate) use self::join::{Candidates, Join};
pub(crate) use self::latches::{Latch, Latches};
pub use self::query::{TagPage, TagRead};
pub use self::terms::BatchTerms;
