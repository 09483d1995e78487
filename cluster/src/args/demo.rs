//! Arguments of `quipu demo`.

use std::path::PathBuf;

/// Start three nodes, kill the leader, and check that no event is lost
///
/// Appends flight events to three nodes in a temporary folder. Meanwhile a consumer and a group of
/// three consumers read them, and the leader of the busiest partition and one member of the group
/// are killed. Then every acknowledged event is looked for: by a new client, on all replicas, and
/// in what the group printed. At the end the nodes are stopped and their data is deleted.
#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// CloudEvents to append, one per line [default: 12,134 built-in flight events]
    #[arg(long, value_name = "FILE")]
    pub(crate) data: Option<PathBuf>,
    /// Only print the built-in events, to try other commands with them
    #[arg(long, conflicts_with = "data")]
    pub(crate) print_events: bool,
    /// Leave the cluster running, with the killed node down, and print the console's address
    #[arg(long, conflicts_with = "print_events")]
    pub(crate) keep: bool,
    /// How long to append, in seconds
    #[arg(long, value_name = "S", default_value_t = 12,
        value_parser = clap::value_parser!(u64).range(3..=3_600))]
    pub(crate) seconds: u64,
    /// Path of the program quipud [default: beside quipu, else $QUIPUD, else on the path]
    #[arg(long, value_name = "FILE")]
    pub(crate) quipud: Option<PathBuf>,
}
