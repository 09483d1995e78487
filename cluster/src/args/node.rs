//! Arguments of `quipu node`.

use clap::Subcommand;

/// Default number of seconds to wait for a drain or a removal.
const WITHIN_S: &str = "600";

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes
    Ls,
    /// Show what a node holds, what it waits for, and whether it may be stopped
    Status {
        /// Number of the node
        node: u64,
    },
    /// Move a node's leaderships to other nodes, for example before you stop it
    Drain(WaitArgs),
    /// Let a drained node lead again
    Resume {
        /// Number of the node
        node: u64,
    },
    /// Move a node's replicas to other nodes, and remove it from the cluster
    Remove {
        #[command(flatten)]
        wait: WaitArgs,
        /// Show what would be moved, without moving it
        #[arg(long)]
        dry_run: bool,
    },
    /// Stop a removal: finished moves stay, the others are undone
    Cancel {
        /// Number of the node
        node: u64,
    },
    /// Explain how to add a node
    Add,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct WaitArgs {
    /// Number of the node
    pub(crate) node: u64,
    /// Don't wait until it is done
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// How long to wait, in seconds; the work continues after that
    #[arg(long, value_name = "SECONDS", default_value = WITHIN_S,
        value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) within: u64,
}
