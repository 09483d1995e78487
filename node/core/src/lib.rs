//! Quipu's replicated state machines: the partition log, the consumer groups and the cluster
//! metadata. Every replica must compute them identically.
//!
//! This crate has no I/O, clock, randomness or async, and no order that depends on a hash seed.
//! Time is an argument, and state changes only in `apply`. The same commands in the same order give
//! the same bytes on every replica.
//!
//! Code map:
//!
//! - [`ids`], [`time`], [`position`]: basic types.
//! - [`cause`]: the source of an error that is cloned.
//! - [`codec`]: the bounded binary codec of every stored or sent format.
//! - [`limits`]: every bound, with its unit and reason.
//! - [`features`]: the feature levels that a build supports, and what each adds.
//! - [`partition`]: one partition's log: offsets, idempotence, conditions, index, checkpoints.
//! - [`time_ranges`]: a cache for searches by timestamp.
//! - [`event_index`]: the format of the index of event ids.
//! - [`groups`]: consumer groups and their committed offsets.
//! - [`transactions`]: the transaction coordinator.
//! - [`metadata`]: nodes, topics and replica placement.
//! - [`access`]: users, tokens, permissions and quotas, which are part of the metadata.
//! - [`topic_config`]: the settings of a topic.
//! - [`settings`]: settings under Kafka's names, and those of the cluster.
//! - [`cluster_report`]: health checks and node status, from the reports of all nodes.
//! - [`liveness`]: the failure detector.
//! - [`zoo`]: planted bugs, compiled only into special test builds.

pub mod access;
pub mod blocks;
pub mod cause;
pub mod cluster_report;
pub mod codec;
pub mod event_index;
pub mod features;
pub mod groups;
pub mod ids;
pub mod limits;
pub mod liveness;
pub mod metadata;
pub mod partition;
pub mod position;
pub mod settings;
pub mod stamp;
pub mod time;
pub mod time_ranges;
pub mod topic_config;
pub mod transactions;
pub mod zoo;
