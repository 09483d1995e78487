//! Arguments of `quipu bench mixed`.

use clap::ValueEnum;

use crate::args::{TargetArgs, TimeArgs};

/// The work that competes with the small appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum BulkArg {
    /// Producers append records of 1 KiB to another topic, as fast as they can
    Producer,
    /// Four readers read another topic from its start, again and again
    Replays,
    /// A node is added, gets its share of the replicas and is removed, again and again
    NewNode,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "The load")]
pub struct MixedBenchArgs {
    /// Kinds of bulk work, separated by commas; they run one after the other
    #[arg(long, value_name = "WORK", value_delimiter = ',')]
    #[arg(default_value = "producer,replays,new-node")]
    pub(crate) beside: Vec<BulkArg>,
    /// Small appends per second, of 100 bytes each
    #[arg(long, value_name = "N", default_value_t = 500,
        value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) rate: u64,
    /// Count the windows of 10 s in which their p99 is at most this, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 20,
        value_parser = clap::value_parser!(u32).range(1..=60_000))]
    pub(crate) target_ms: u32,
    /// Also set that target as latency.p99 of their topic
    #[arg(long)]
    pub(crate) set_target: bool,
    /// Number of bulk producers
    #[arg(long, value_name = "N", default_value_t = 16,
        value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) producers: u16,
    /// Records of 1 KiB in the bulk topic: so many are replayed, moved or retained
    #[arg(long, value_name = "N", default_value_t = 1_000_000,
        value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) records: u64,
    /// How long to measure each load alone, in seconds; --seconds is for both together
    #[arg(long, value_name = "S", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=3_600), help_heading = "The run")]
    pub(crate) alone_seconds: u64,
    #[command(flatten)]
    pub(crate) time: TimeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}
