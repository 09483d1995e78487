//! Support for programs that run `quipud` processes on this machine: the `quipu` command and the
//! fault tests in `jepsen-style-tests`.
//!
//! - `quipud`: finds the binary; `ports`: allocates free ports; `authority`: issues certificates;
//! - `health`: checks the health of one node;
//! - `http`: fetches its metrics and readiness;
//! - `usage`: reads the CPU time, memory and disk writes of a process.
//!
//! Starting and stopping nodes is left to each program, because nodes of `quipu` outlive the
//! command and nodes of a test must not.

pub mod authority;
pub mod health;
pub mod http;
pub mod ports;
pub mod quipud;
pub mod usage;
