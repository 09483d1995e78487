//! Arguments of `quipu upgrade`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show what a new quipud brings, and the order of the nodes; changes nothing
    Plan {
        /// Path of the new quipud
        #[arg(long, value_name = "FILE")]
        to: PathBuf,
    },
    /// Check whether each node may be stopped now; exit code 0 if all may
    Check,
    /// Replace quipud on one node after the other, or continue an interrupted upgrade
    Run(RunArgs),
    /// Show how far an upgrade is
    Status,
    /// Return the upgraded nodes to the old quipud, in reverse order
    Rollback(RollbackArgs),
    /// Enable the features of the new version for good; no node can go back after this
    Finalize {
        /// Feature level to finalize [default: the highest that every node supports]
        #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u32).range(1..))]
        level: Option<u32>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Path of the new quipud [default: that of the upgrade in progress]
    #[arg(long, value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
    /// Path of the old quipud, for a rollback [default: what the local nodes run]
    #[arg(long, value_name = "FILE")]
    pub(crate) from: Option<PathBuf>,
    /// Stop after N nodes
    #[arg(long, value_name = "N", default_value = "1000")]
    pub(crate) count: usize,
    #[command(flatten)]
    pub(crate) pace: PaceArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RollbackArgs {
    /// Path of the old quipud [default: as recorded by `upgrade run`]
    #[arg(long, value_name = "FILE")]
    pub(crate) from: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) pace: PaceArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PaceArgs {
    /// For nodes on other hosts: shell command that installs the other quipud on one node and
    /// restarts it. It can use {host}, {node}, {address}, {binary} and {version}
    #[arg(long, value_name = "COMMAND")]
    pub(crate) exec: Option<String>,
    /// How long to watch each upgraded node before the next one, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "10")]
    pub(crate) soak: u64,
    /// How long a check may fail before the upgrade halts, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "120")]
    pub(crate) patience: u64,
}
