//! Arguments of `quipu group`.

use std::time::Duration;

use clap::Subcommand;
use quipu_command::args::values;
use quipu_query::position::{self, Position};

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups
    Ls,
    /// Show a group's members, offsets and lag
    Describe {
        /// Name of the group
        group: String,
    },
    /// Show a group's lag: how many records are left, and how long the first has been waiting
    Lag(LagArgs),
    /// Show a group's members and their partitions
    Members {
        /// Name of the group
        group: String,
    },
    /// Commit an offset for a group, as a consumer would
    Commit(CommitArgs),
    /// Move a group's offsets to a position, forwards or back
    Seek(SeekArgs),
    /// Delete a group and its offsets
    Rm {
        /// Name of the group
        group: String,
        /// Don't ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Show a group's lag: how many records are left, and how long the first has been waiting
#[derive(Debug, clap::Args)]
pub(crate) struct LagArgs {
    /// Name of the group
    pub(crate) group: String,
    /// Repeat until interrupted, at this interval [default: 1s]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "1s",
        value_parser = values::duration)]
    pub(crate) watch: Option<Duration>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CommitArgs {
    /// Name of the group
    pub(crate) group: String,
    /// Name of the topic
    #[arg(long, value_name = "T")]
    pub(crate) topic: String,
    /// Number of the partition
    #[arg(short, long, value_name = "P")]
    pub(crate) partition: u32,
    /// Offset of the next record to read
    #[arg(long, value_name = "OFFSET")]
    pub(crate) offset: u64,
    /// Text to store with the offset, at most 4 KiB
    #[arg(long, value_name = "TEXT")]
    pub(crate) metadata: Option<String>,
}

/// Move a group's offsets to a position, forwards or back
#[derive(Debug, clap::Args)]
pub(crate) struct SeekArgs {
    /// Name of the group
    pub(crate) group: String,
    /// Name of the topic
    #[arg(long, value_name = "T")]
    pub(crate) topic: String,
    /// Move only this partition; may be repeated
    #[arg(short, long = "partition", value_name = "P")]
    pub(crate) partitions: Vec<u32>,
    /// Where the group continues
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true,
        value_parser = position::parse_now, long_help = format!(
            "Where the group continues: {}", position::GRAMMAR))]
    pub(crate) to: Position,
    /// Show the changes without making them
    #[arg(long)]
    pub(crate) dry_run: bool,
}
