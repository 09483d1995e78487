//! A deterministic simulator that runs the real nodes and client library. One seed determines a
//! run.
//!
//! A run combines a world, a workload, a nemesis (fault injector) and checkers:
//!
//! - `plan`: everything that is drawn from the seed before the run starts.
//! - `world`: the hosts, network, disks and clocks, built on turmoil.
//! - `workload`: the clients. `operator` bootstraps the cluster and does the final reads.
//! - `kafka`: a simulated Kafka client.
//! - `nemesis`: injects faults. `entry_copies` limits corruption to what is recoverable.
//! - `history`: requests and responses. `observations` indexes them for the checkers.
//! - `checkers`: one guarantee per file. `violation` describes a failure.
//! - `model`: the reference model of the whole product, for the workload `everything`.
//! - `cuts`: crash-consistency tests of one node's storage.
//! - `live`: fault tests on real processes.
//! - `effects`: counts what the faults caused. `shrink` minimizes a failing plan.
//! - `sweep`: runs many seeds, each in its own process.
//! - `trace`, `log_lines`: hash everything observable, to verify that a run is deterministic.
//! - `zoo`: planted bugs that the checkers must catch.
//!
//! docs/TESTING.md describes what is and is not tested, and how to read a failure.

#[cfg(not(tokio_unstable))]
compile_error!(
    "turmoil seeds tokio only under `--cfg tokio_unstable`, which .cargo/config.toml sets; an \
     environment RUSTFLAGS (for documentation: RUSTDOCFLAGS) overrides it: unset it"
);

pub mod checkers;
pub mod cuts;
pub mod determinism;
pub mod effects;
pub mod entry_copies;
pub mod history;
pub mod kafka;
pub mod live;
pub mod live_cycle;
pub mod log_lines;
pub mod model;
pub mod nemesis;
pub mod observations;
pub mod operator;
pub mod plan;
pub mod report;
pub mod run;
pub mod shrink;
pub mod summary;
pub mod sweep;
pub mod trace;
pub mod violation;
pub mod workload;
pub mod world;
pub mod zoo;
