//! Raft groups and the connections between nodes. This is the only crate that uses openraft.
//!
//! [`open_log`] and [`open_group`] return a [`RaftGroup`], the local replica of one group, which
//! applies committed entries to the caller's [`StateMachine`].
//!
//! - API: `group` (status), `proposals`, `membership`, `serve` (requests from other replicas),
//!   `election`, `heartbeat`, `handover` (leadership transfer), `leadership` (waiting for it).
//! - Linearizable reads: `confirm` (leadership check), `rounds` (batching of readers).
//! - `closing`: a group's promise to commit no entry of an earlier order time.
//! - openraft's traits: `log_store` with its cache `tail`, `machine`, `network`, `runtime`,
//!   `types`. `wire` has the encodings.
//! - `replication`, with `commit_notices` (delays empty requests), `transfer` (snapshots in pages).
//! - [`peer`]: the gRPC connections that all groups share.
//! - [`offline`]: writes a log that is not open, for restores and recoveries.
//! - For tests and the simulator: [`harness`], [`probe`], and `planted` (planted bugs).

#[cfg(test)]
mod bare_machine;
mod closing;
mod commit_notices;
mod confirm;
mod election;
mod group;
mod handover;
pub mod harness;
mod heartbeat;
mod leadership;
mod log_store;
mod machine;
mod membership;
mod network;
pub mod offline;
mod open;
pub mod peer;
#[cfg(quipu_zoo)]
mod planted;
pub mod probe;
mod proposals;
mod readers;
mod replication;
mod rounds;
mod runtime;
mod serve;
mod state_machine;
mod tail;
mod transfer;
mod types;
mod wire;

pub use closing::closed_by_majority;
pub use election::Campaign;
pub use group::{GroupStatus, RaftGroup, RaftGroupError, RaftSummary, ReplicaAddr, Role};
pub use log_store::{EntrySource, GroupLog, LogCommandBytes, UnrepairedError};
pub use open::{GroupContext, OpenLog, RaftTiming, SharedLimits, open_group, open_log};
pub use serve::{ServeError, entry_for_repair, serve_stored_entry};
pub use state_machine::{AppliedRows, Page, SnapshotPages, Staged, StateMachine, StateSnapshot};
pub use types::{Applied, ReplicaNode};
