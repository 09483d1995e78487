//! The replicas of a node: partitions, the metadata and the group coordinators on top of Raft, and
//! the tasks that keep them placed, led and repaired.

pub mod bootstrap;
pub mod harness;
pub mod levels;
pub mod linearize;
pub mod liveness;
pub mod member;
pub mod partition;
pub mod probe;
pub mod tables;
