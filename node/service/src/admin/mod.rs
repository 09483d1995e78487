//! The calls of operators about nodes and replicas. Their listener checks the permission.
//!
//! - [`cluster`]: bootstrap, the list of nodes, health and latency.
//! - [`nodes`]: node status, draining and removal.
//! - [`rebalance`]: planning and starting replica moves.
//! - [`features`]: the feature level.
//! - [`inspect`]: a node's local state.
//! - [`replica`]: one replica's state, and leadership transfer.

pub mod cluster;
pub mod features;
pub mod inspect;
pub mod nodes;
pub mod rebalance;
pub mod replica;
