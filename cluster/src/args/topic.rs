//! Arguments of `quipu topic`.

use clap::Subcommand;
use quipu_command::args::values::{self, Setting};

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic
    Create(CreateArgs),
    /// List topics
    Ls,
    /// Show a topic's settings, partitions, leaders and replicas
    Describe {
        /// Name of the topic
        topic: String,
    },
    /// Change settings; an empty value restores the default
    ///
    /// For a list, NAME+=ITEMS appends and NAME-=ITEMS subtracts.
    Set {
        /// Name of the topic
        topic: String,
        /// Settings to change
        #[arg(required = true, value_name = "NAME=VALUE")]
        settings: Vec<Setting>,
    },
    /// Add partitions to a topic
    ///
    /// You can't remove them later. New records of a key may go to another partition than its older
    /// ones, so that a reader may get them in another order. Topics with keys=indexed or
    /// ids=unique keep their partitions.
    Partitions {
        /// Name of the topic
        topic: String,
        /// Number of partitions that the topic has then
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        count: u32,
    },
    /// Delete a topic and all its records
    Rm {
        /// Name of the topic
        topic: String,
        /// Don't ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Name of the topic
    pub(crate) topic: String,
    /// Number of partitions
    #[arg(short, long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) partitions: u32,
    /// Replicas of each partition: 1, 3 or 5 [default: 3 if the cluster has three nodes]
    #[arg(short, long, value_name = "N", value_parser = values::replication_factor)]
    pub(crate) replication: Option<u32>,
    /// Setting of the topic, such as retention.ms=86400000; may be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub(crate) settings: Vec<Setting>,
}
