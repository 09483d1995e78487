//! What programs need that run `quipud` processes on this machine: the command `quipu`, and the
//! fault tests of `jepsen-style-tests`.
//!
//! - `quipud`: where the program is; `ports`: which ports are free; `authority`: certificates;
//! - `health`: asks one node whether it is well;
//! - `http`: asks it for its metrics, and whether it is ready;
//! - `usage`: processor time, memory and disk writes of a process.
//!
//! How nodes are started, and what ends them, is up to each program: those of `quipu` outlive it,
//! those of a test must not.

pub mod authority;
pub mod health;
pub mod http;
pub mod ports;
pub mod quipud;
pub mod usage;
