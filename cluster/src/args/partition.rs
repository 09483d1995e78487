//! Arguments of `quipu partition`.

use clap::Subcommand;

/// The exclusive end of the records that `trim` deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Before {
    Offset(u64),
    End,
}

fn parse_before(text: &str) -> Result<Before, String> {
    match (text, text.parse()) {
        ("end", _) => Ok(Before::End),
        (_, Ok(offset)) => Ok(Before::Offset(offset)),
        (_, Err(_)) => Err("expected an offset or `end`".to_owned()),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// Show the state of all replicas, and compare their contents
    Describe {
        /// Name of the topic
        topic: String,
        /// Number of the partition
        partition: u32,
    },
    /// Delete the first records of a partition
    Trim {
        /// Name of the topic
        topic: String,
        /// Number of the partition
        partition: u32,
        /// Delete all records before this offset; `end`: all records
        #[arg(long, value_name = "OFFSET", value_parser = parse_before)]
        before: Before,
        /// Don't ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Move a partition's replicas to other nodes
    Move(MoveArgs),
    /// Undo the unfinished move of a partition's replicas
    CancelMove {
        /// Name of the topic
        topic: String,
        /// Number of the partition
        partition: u32,
    },
    /// List the partitions whose replicas are being moved
    Moves,
    /// Make another replica the leader
    MoveLeader {
        /// Name of the topic
        topic: String,
        /// Number of the partition
        partition: u32,
        /// Number of the node that becomes the leader
        #[arg(long, value_name = "NODE")]
        to: u64,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// Name of the topic
    pub(crate) topic: String,
    /// Number of the partition
    pub(crate) partition: u32,
    /// Numbers of the nodes that will have its replicas, the preferred leader first: as many as
    /// now, or 3 or 5 if that is more
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', required = true)]
    pub(crate) to: Vec<u64>,
    /// Don't wait until it is done
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// How long to wait, in seconds; the move continues after that
    #[arg(long, value_name = "SECONDS", default_value = "3600",
        value_parser = clap::value_parser!(u64).range(1..=604_800))]
    pub(crate) within: u64,
}
