//! The parts of a node that every layer above storage uses: settings, limits, metrics, logs, and
//! the environment (time, randomness, sockets and disk) that a simulation replaces.

pub mod config;
pub mod env;
pub mod http;
pub mod limits;
pub mod metrics;
pub mod signals;
pub mod telemetry;
pub mod version;
