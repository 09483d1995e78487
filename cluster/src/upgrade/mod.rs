//! Rolling upgrades and rollbacks.
//!
//! - `binary`: the version and feature levels of a binary;
//! - `snapshot`: collects the node reports;
//! - `precheck`: decides whether a node may be stopped now, as a pure function;
//! - `progress`: the persistent record of which node is next, in either direction;
//! - `drive`: replaces one node at a time, and halts on problems.
//!
//! No decision relies on earlier observations: the cluster is queried again before each node.
//! docs/operating/upgrading.md is the operator's guide.

pub(crate) mod binary;
pub(crate) mod drive;
pub(crate) mod precheck;
pub(crate) mod progress;
pub(crate) mod snapshot;
