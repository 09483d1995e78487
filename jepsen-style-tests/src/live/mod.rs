//! Fault tests on real `quipud` processes: SIGKILL, SIGSTOP and power cuts. They cover what the
//! simulator replaces: the disk, the clock and the kernel.
//!
//! Each check starts a new cluster on loopback, injects faults for a bounded time, and ends with a
//! verdict line and an exit code: 0 passed, 1 failed or timed out, 2 wrong arguments, 3 the check
//! could not run. Clients record a history, which the simulator's checkers verify together with
//! every node's final log. Measurements come from the nodes' metrics and from /proc.
//!
//! The seed determines the actions and their timing, but real runs are not reproducible.
//!
//! | file | purpose |
//! |---|---|
//! | `cluster` | start, kill, pause and await processes |
//! | `loop_disks` | file systems that can lose power |
//! | `recorder`, `load`, `payload`, `final_reads` | produce the history |
//! | `bulk_load`, `agreement` | bulk appends, and the comparison of replicas |
//! | `history_check`, `timeliness`, `harness` | compute and print the verdict |
//! | `kills`, `power_cuts` | the checks that kill nodes under load |
//! | `linearizable`, `pause`, `catch_up`, `saturate`, `idle`, `upgrade` | the other checks |

mod agreement;
mod bulk_load;
mod catch_up;
mod cluster;
mod final_reads;
mod harness;
mod history_check;
mod idle;
mod kills;
mod linearizable;
mod load;
mod loop_disks;
mod pause;
mod payload;
mod power_cuts;
mod recorder;
mod saturate;
mod timeliness;
mod upgrade;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::live::harness::{Harness, Report};

/// Nodes of every cluster here.
const NODES: u64 = 3;

const EXIT_BROKEN: u8 = 1;
const EXIT_COULD_NOT_RUN: u8 = 3;

/// Fault tests on real processes.
#[derive(Debug, Parser)]
#[command(name = "quipu-live", about, version)]
pub struct LiveArgs {
    #[command(subcommand)]
    check: Check,
    /// Decides what is done and when; without it, a new one is drawn and printed
    #[arg(long, global = true)]
    seed: Option<u64>,
    /// Folder for data, logs and the history, made below it; default: the system's for temporary
    /// files. Deleted after a good verdict
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Keep the folder after a good verdict, too
    #[arg(long, global = true)]
    keep: bool,
    /// Path of quipud; default: beside this program, $QUIPUD, target/release, target/debug
    #[arg(long, global = true, value_name = "FILE")]
    quipud: Option<PathBuf>,
    /// A setting of every node, as in docs/operating/configuration.md; may be repeated
    #[arg(long, global = true, value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
}

#[derive(Debug, Subcommand)]
enum Check {
    /// Kill all nodes at once, again and again, under appends: nothing acknowledged is lost
    KillAll(kills::KillAll),
    /// Kill the nodes in turn under appends: nothing acknowledged is lost
    KillTurns(kills::KillTurns),
    /// Cut the power of all nodes under appends, on loop file systems; needs root
    PowerCuts(power_cuts::PowerCuts),
    /// Read on every node right after each acknowledged append, while leaders move
    Linearizable(linearizable::Linearizable),
    /// Lose a disk, and be away for longer than the log is kept: one checkpoint, then the log
    CatchUp(catch_up::CatchUp),
    /// Append as fast as it goes to many partitions: no leader changes
    Saturate(saturate::Saturate),
    /// Do nothing with many partitions: it costs next to nothing
    Idle(idle::Idle),
    /// Go to the new release node by node under appends, back, forward again, and finalize
    Upgrade(upgrade::Upgrade),
}

impl Check {
    /// The time after which the check fails as too slow.
    fn time_limit(&self) -> Duration {
        match self {
            Self::KillAll(check) => check.time_limit(),
            Self::KillTurns(check) => check.time_limit(),
            Self::PowerCuts(check) => check.time_limit(),
            Self::Linearizable(check) => check.time_limit(),
            Self::CatchUp(check) => check.time_limit(),
            Self::Saturate(check) => check.time_limit(),
            Self::Idle(check) => check.time_limit(),
            Self::Upgrade(check) => check.time_limit(),
        }
    }

    async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        match self {
            Self::KillAll(check) => check.run(harness).await,
            Self::KillTurns(check) => check.run(harness).await,
            Self::PowerCuts(check) => check.run(harness).await,
            Self::Linearizable(check) => check.run(harness).await,
            Self::CatchUp(check) => check.run(harness).await,
            Self::Saturate(check) => check.run(harness).await,
            Self::Idle(check) => check.run(harness).await,
            Self::Upgrade(check) => check.run(harness).await,
        }
    }
}

/// Runs the selected check, and returns the exit code.
pub fn main(args: &LiveArgs) -> ExitCode {
    if let Check::PowerCuts(check) = &args.check
        && let Err(error) = loop_disks::enter_namespace(check.file_system)
    {
        return harness::could_not_run(&error);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return harness::could_not_run(&error.into()),
    };
    // Dropping the runtime drops the remaining tasks, which kills their processes.
    runtime.block_on(run(args))
}

async fn run(args: &LiveArgs) -> ExitCode {
    let harness = match Harness::new(args) {
        Ok(harness) => harness,
        Err(error) => return harness::could_not_run(&error),
    };
    let time_limit = args.check.time_limit();
    let ended = tokio::select! {
        ended = timeout(time_limit, args.check.run(&harness)) => ended,
        // Dropping the check kills its processes.
        () = interrupted() => return harness.interrupted(),
    };
    match ended {
        Ok(Ok(report)) => harness.conclude(report, args.keep),
        Ok(Err(error)) => harness.failed(&error),
        Err(_) => harness.late(time_limit),
    }
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Returns on SIGINT or SIGTERM.
async fn interrupted() {
    let terminated = signal(SignalKind::terminate());
    let Ok(mut terminated) = terminated else { return std::future::pending().await };
    tokio::select! {
        _ = terminated.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}
