//! Clusters of `quipud` processes on this machine.
//!
//! - `layout`: the cluster's directory and the file that records its nodes;
//! - `processes`: starts, identifies and signals processes;
//! - `ports`, `client_port`: choose and check the nodes' ports;
//! - `start`: brings a layout up as a healthy cluster; `sql_server`: its server of SQL.
//!
//! The parts shared with other programs are in the package `local-nodes`.
//!
//! **Invariant:** signals go only to processes that this module started, verified by their start
//! time at the moment of sending.

pub mod client_port;
pub mod layout;
pub mod ports;
pub mod processes;
pub mod sql_server;
pub mod start;
