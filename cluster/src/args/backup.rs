//! Arguments of `quipu backup` and `quipu restore`.

use std::time::Duration;

use quipu_command::args::values::{Setting, address, duration};
use quipu_query::position::Position;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Give the cluster an object store, and begin its continuous backup there
    Enable {
        /// s3://BUCKET/FOLDER, gs://…, az://… or a directory that all nodes share [default: the
        /// present one, or for a local cluster objects in its folder]
        #[arg(value_parser = store)]
        store: Option<String>,
        /// Begin a new backup of what the nodes have, such as after the loss of the store
        #[arg(long)]
        anew: bool,
    },
    /// End the backup; no topic may be tiered, and the objects stay until you delete them
    Disable,
    /// Show the moments that can be restored, and each topic's bytes in the store
    Status,
    /// Wait until the backup has all that is acknowledged now
    Now {
        /// How long to wait
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
        within: Duration,
    },
    /// Stop appends and complete the backup, so that another cluster can take over without a loss
    HandOver {
        /// How long to wait for the backup
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
        within: Duration,
        /// Don't ask before appends are stopped
        #[arg(long, short)]
        yes: bool,
    },
    /// Print, as JSON, the records of this cluster that the one restored from it lacks
    Lost {
        /// Nodes of the cluster that has taken over, separated by commas
        #[arg(long, value_name = "ADDRESS", required = true)]
        #[arg(value_delimiter = ',', value_parser = address)]
        successor: Vec<String>,
        /// How far before the restored moment to look for records of transactions that were open
        #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration)]
        look_back: Duration,
    },
    /// Read and check the backups in a store, without a cluster
    Verify {
        /// The object store [default: that of the cluster]
        #[arg(value_parser = store)]
        store: Option<String>,
        /// Only the backup of the cluster whose id begins like this
        #[arg(long, value_name = "ID")]
        cluster: Option<String>,
        /// Look for the objects with records, but don't download them
        #[arg(long)]
        quick: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The object store; a cluster without one takes it as its own [default: that of the cluster]
    #[arg(long, value_name = "STORE", value_parser = store)]
    pub(crate) from: Option<String>,
    /// The moment, such as 2026-12-31T09:30:00Z or -10m [default: the newest in the backup]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = moment)]
    pub(crate) at: Option<u64>,
    /// Only this topic, which may have been deleted, with its group offsets
    #[arg(long)]
    pub(crate) topic: Option<String>,
    /// The name that this topic gets [default: its own]
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    pub(crate) new_name: Option<String>,
    /// The cluster whose backup is read, if the store has several; the start of its id is enough
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<String>,
    /// Leave a topic out of the cluster's restore (repeatable)
    #[arg(long, value_name = "TOPIC", conflicts_with = "topic")]
    pub(crate) without: Vec<String>,
    /// A setting that the restored topics get instead of their own (repeatable)
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) set: Vec<Setting>,
    /// Only read the store, and leave the cluster that it belongs to alone
    #[arg(long)]
    pub(crate) rehearse: bool,
    /// Fence the old cluster also if this one has another store
    #[arg(long, conflicts_with_all = ["rehearse", "topic"])]
    pub(crate) take_over: bool,
    /// Check the backup and say what would be restored, but change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Look for the objects with records, but don't read them before the restore
    #[arg(long)]
    pub(crate) quick: bool,
    /// End the running restore, and delete its topics
    #[arg(
        long,
        conflicts_with_all = ["from", "at", "topic", "cluster", "without", "set", "dry_run"]
    )]
    pub(crate) cancel: bool,
    /// Don't ask before the old cluster is fenced
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// A path becomes absolute, because the nodes have another working directory.
fn store(text: &str) -> Result<String, String> {
    if text.contains("://") {
        return Ok(text.to_owned());
    }
    let path = std::path::absolute(text).map_err(|error| error.to_string())?;
    let path = path.canonicalize().unwrap_or(path);
    path.into_os_string().into_string().map_err(|_| "the path is not text".to_owned())
}

/// Returns milliseconds since 1970.
fn moment(text: &str) -> Result<u64, String> {
    let position =
        Position::parse(&format!("@{}", text.trim_start_matches('@')), jiff::Timestamp::now());
    match position.map_err(|error| error.to_string())? {
        Position::EntryTime(time) => Ok(time.as_millisecond().try_into().unwrap_or(0)),
        _ => Err(format!("`{text}` is not a time")),
    }
}
