//! The replicas of a node: partitions, the cluster metadata and the group coordinators, each a Raft
//! group, and the tasks that keep them placed, led and repaired.
//!
//! - [`bootstrap`]: forms or joins a cluster, and then opens the node's
//!   [`cluster_node::ClusterNode`].
//! - [`cluster_node`]: owns the local replicas, reconciles them with the metadata, and coordinates
//!   consumer groups.
//! - [`partition`]: appends to and reads from one partition replica.
//! - [`tables`]: the state machines of the metadata and the coordinators.
//! - [`liveness`]: node heartbeats, quiescing of idle groups, and failover.
//! - [`linearize`]: the read index protocol. [`levels`]: feature levels.
//! - `archive`: the object store. [`recovery`]: a cluster from one stopped node.
//! - [`harness`], [`probe`]: entry points for the simulator only.
//!
//! The deterministic state machines are in `node_core`, and Raft itself is in `node_raft`.

mod archive;
pub mod bootstrap;
pub mod cluster_node;
pub mod findings;
pub mod harness;
pub mod levels;
pub mod linearize;
pub mod liveness;
pub mod partition;
pub mod probe;
pub mod recovery;
pub mod tables;
