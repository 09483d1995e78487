//! The replicas of a node: partitions, the cluster metadata and the group coordinators, each a Raft
//! group, and the tasks that keep them placed, led and repaired.
//!
//! - [`bootstrap`]: forms or joins a cluster, and then opens the node's
//!   [`cluster_node::ClusterNode`].
//! - [`cluster_node`]: owns the local replicas, reconciles them with the metadata, and coordinates
//!   consumer groups.
//! - [`tables`]: the state machines of the metadata and the coordinators.
//! - [`levels`]: feature levels. [`recovery`]: a cluster from one stopped node.
//! - [`harness`], [`probe`]: entry points for the simulator only.
//!
//! One partition's replica is in `node_partition`, and failure detection in `node_liveness`. The
//! deterministic state machines are in `node_core`, and Raft itself is in `node_raft`.

pub mod bootstrap;
pub mod cluster_node;
pub mod harness;
pub mod levels;
pub mod probe;
pub mod recovery;
pub mod tables;
