//! One node of a Quipu cluster. It is a library so that the simulator runs the same code as
//! `quipud`.
//!
//! An append passes through `node_grpc` or `node_kafka` (protocol), `node_service` (limits and
//! validation), `node_partition` (batching into a Raft entry), `node_raft` (replication),
//! `node_storage` (one fsync for all groups) and `node_core` (the state machine).
//! docs/ARCHITECTURE.md follows this path file by file.

mod node;

pub use node::{Node, StartError};
pub use node_replica::{harness, probe};
pub use node_runtime::{config, env, http, limits, metrics, signals, telemetry, version};
pub use node_storage as storage;
