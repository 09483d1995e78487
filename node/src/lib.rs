//! One node of a Quipu cluster: a library, so that a simulation can run the very code of `quipud`.
//!
//! The way of an append: `edge` (gRPC) → `service` (limits, checks) → `partition` (waits, becomes
//! part of an entry) → `raft` (order, majority) → `storage` (one fsync for all groups) →
//! `node_core` (apply).
//! docs/ARCHITECTURE.md leads along it, file by file.

mod node;

pub use node::{Node, StartError};
pub use node_replica::{harness, probe};
pub use node_runtime::{config, env, http, limits, metrics, signals, telemetry, version};
pub use node_storage as storage;

#[cfg(test)]
mod cluster_tests;
