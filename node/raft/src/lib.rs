//! Consensus. The only folder that names openraft.
//!
//! [`RaftGroup`] is one replica of one group in our own words; `serve.rs` is what other replicas
//! ask of it, `election` calls for a new leader, `handover` passes a leadership on under load,
//! `reign` tells of its end, `confirm` proves that it goes on, `rounds` lets readers share a proof.
//! Behind it: `log_store` (entries and votes through the one log writer), `machine` (what applies
//! entries), `network` (the way to the other replicas), `wire` (sent and stored forms), `runtime`
//! (tokio, with the environment's randomness), `types` (the one type configuration), `unanswered`
//! (when a pipelined append counts as sent).

#[cfg(test)]
mod bare_machine;
mod confirm;
mod election;
mod fallen;
mod group;
mod handover;
pub mod harness;
mod log_store;
mod machine;
mod network;
mod notices;
mod open;
pub mod peer;
#[cfg(quipu_zoo)]
mod planted;
pub mod probe;
mod reign;
mod rounds;
mod runtime;
mod serve;
mod state_machine;
mod tail;
mod types;
mod unanswered;
mod wire;

pub use group::{GroupStatus, RaftGroup, RaftGroupError, RaftSummary, ReplicaAddr, Role};
pub use log_store::{EntrySource, GroupLog, LogCommandBytes, Unrepaired};
pub use open::{GroupContext, OpenLog, RaftTiming, open_group, open_log};
pub use serve::{ServeError, entry_for_repair, serve_stored_entry};
pub use state_machine::{AppliedRows, StateMachine, StateSnapshot};
pub use types::{Applied, ReplicaNode};
