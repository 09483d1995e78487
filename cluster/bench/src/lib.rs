//! `quipu bench`: measures the throughput, latency and resource use of a local or remote cluster.
//! docs/benchmarks.md explains the figures.
//!
//! - `args`: the flags;
//! - `target`: the cluster under test, by default a temporary one;
//! - `load`, `steady`, `pace`, `chunk`, `payload`: load generation;
//! - `meter`: throughput and latency; `sample`: resource use;
//! - `append`, `read`, `failover`, `groups`, `operate`, `idle`, `disk`, `events`, `keys`,
//!   `aggregates`, `conditional`, `mixed`, `order`, `tags`: the benchmarks;
//! - `plan`: `quipu plan`, which sizes a cluster; `calibration`: its measurement;
//! - `figure`, `report`, `plot`: output.

mod aggregates;
mod aggregates_http;
mod append;
mod args;
mod calibration;
mod chunk;
mod conditional;
mod disk;
mod events;
mod failover;
mod figure;
mod groups;
mod handlers;
mod idle;
mod keys;
mod load;
mod meter;
mod mixed;
mod operate;
mod order;
mod pace;
mod payload;
mod plan;
mod plot;
mod read;
mod report;
mod sample;
mod steady;
mod tags;
mod target;
mod topic;

use quipu_command::args::GlobalArgs;
use quipu_command::failure::CommandError;
use quipu_command::interrupts::Interrupts;
use tokio::time::sleep_until;

pub use self::args::BenchCommand;
pub use self::figure::list as list_of_figures;
use self::meter::Window;
pub use self::plan::{PlanArgs, run as plan};
use self::sample::{Cost, Sample};
use self::target::Target;

/// Runs a benchmark. However it ends, a cluster that it started is stopped and its data deleted.
pub async fn run(global: &GlobalArgs, command: BenchCommand) -> anyhow::Result<()> {
    let mut interrupts = Interrupts::listen()?;
    tokio::select! {
        ended = Box::pin(run_one(global, command)) => ended,
        () = interrupts.next() => Err(CommandError::Interrupted.into()),
    }
}

async fn run_one(global: &GlobalArgs, command: BenchCommand) -> anyhow::Result<()> {
    match command {
        BenchCommand::Append(args) => append::run(global, &args).await,
        BenchCommand::Latency(args) => append::run_latency(global, &args).await,
        BenchCommand::Read(args) => read::run(global, &args).await,
        BenchCommand::Failover(args) => failover::run(global, &args).await,
        BenchCommand::Events(args) => events::run(global, &args).await,
        BenchCommand::Keys(args) => keys::run(global, &args).await,
        BenchCommand::Tags(args) => tags::run(global, &args).await,
        BenchCommand::Aggregates(args) => aggregates::run(global, &args).await,
        BenchCommand::Conditional(args) => conditional::run(global, &args).await,
        BenchCommand::Handlers(args) => handlers::run(global, &args).await,
        BenchCommand::Order(args) => order::run(global, &args).await,
        BenchCommand::Mixed(args) => mixed::run(global, &args).await,
        BenchCommand::Idle(args) => idle::run(global, &args).await,
        BenchCommand::Disk(args) => disk::run(global, &args).await,
        BenchCommand::Groups(args) => groups::run(global, &args).await,
        BenchCommand::Operate(args) => operate::run(global, &args).await,
    }
}

/// Measures the resource use of the nodes and of this process during `window`.
async fn measure_cost(target: &Target, window: Window) -> anyhow::Result<Cost> {
    sleep_until(window.start).await;
    let before = Sample::take(target).await?;
    sleep_until(window.end).await;
    Ok(Sample::take(target).await?.since(&before))
}
