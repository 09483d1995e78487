//! A node as a member of a cluster: how it becomes one, and the parts that it then runs.
//!
//! - [`bootstrap`]: forms or joins a cluster, and then opens the [`cluster_node::ClusterNode`].
//! - [`levels`]: feature levels. [`recovery`]: a cluster from one stopped node.
//! - [`harness`], [`probe`]: entry points for the simulator only.
//!
//! The parts are `node_cluster` (the replicas and the metadata), `node_coordinator` (consumer
//! groups and transactions), `node_lifecycle` (compaction, erasure, scrubs) and `node_archive`
//! (backup and restore).

pub mod bootstrap;
pub mod cluster_node;
pub mod harness;
pub mod levels;
pub mod probe;
pub mod recovery;

pub use node_cluster::tables;
