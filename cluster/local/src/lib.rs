//! Support for programs that run `quipud` processes on this machine: the `quipu` command and the
//! tests.
//!
//! - `quipud`: finds the binary; `ports`: allocates free ports; `authority`: issues certificates;
//! - `process`: starts, awaits, stops and kills the node of a test; `cluster`: forms their cluster;
//! - `health`: checks the health of one node;
//! - `http`: fetches its metrics and readiness;
//! - `usage`: reads the CPU time, memory and disk writes of a process.

pub mod authority;
pub mod cluster;
pub mod health;
pub mod http;
pub mod ports;
pub mod process;
pub mod quipud;
pub mod usage;
