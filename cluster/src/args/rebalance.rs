//! Arguments of `quipu rebalance`.

use clap::Subcommand;
use quipu_command::args::values;

#[derive(Debug, Subcommand)]
pub(crate) enum RebalanceCommand {
    /// Show what would be moved, without moving it
    Plan {
        /// Also give everything at least this many replicas: 3 or 5
        #[arg(short = 'r', long, value_name = "N", value_parser = values::replication_factor)]
        replication: Option<u32>,
    },
    /// Move replicas and leaders until the nodes have equal shares
    Apply(ApplyArgs),
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct ApplyArgs {
    /// Also give everything at least this many replicas: 3 or 5
    #[arg(short = 'r', long, value_name = "N", value_parser = values::replication_factor)]
    pub(crate) replication: Option<u32>,
    /// How long to continue, in seconds; moves in progress finish after that
    #[arg(long, value_name = "SECONDS", default_value = "3600",
        value_parser = clap::value_parser!(u64).range(1..=604_800))]
    pub(crate) within: u64,
}
