//! Arguments of `quipu cluster`.

use std::path::PathBuf;

use clap::Subcommand;
use quipu_command::args::values::Setting;

/// Largest local cluster. More nodes would only compete for the same disk.
const NODES_MAX: i64 = 15;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Start a local cluster, or restart its nodes that are down
    Up(UpArgs),
    /// Show the nodes and their state
    Status,
    /// Kill a node, like a crash (SIGKILL)
    Kill {
        /// Number of the node, see `status`
        node: u64,
    },
    /// Freeze a node, like a machine that hangs (SIGSTOP)
    Pause {
        /// Number of the node
        node: u64,
    },
    /// Continue a paused node (SIGCONT)
    Resume {
        /// Number of the node
        node: u64,
    },
    /// Stop a node cleanly, and start it again
    Restart {
        /// Number of the node
        node: u64,
        /// Path of the program quipud [default: beside quipu, else $QUIPUD, else on the path]
        #[arg(long, value_name = "FILE")]
        quipud: Option<PathBuf>,
    },
    /// Stop all nodes cleanly, and keep their data
    Down(DownArgs),
    /// Form a cluster of new nodes that you have started; --nodes names up to five
    Init,
    /// List problems; exit code 0 if there are none, or only advice
    Health {
        /// Repeat every 2 seconds until interrupted
        #[arg(long)]
        watch: bool,
    },
    /// Show the settings that all nodes share
    Settings,
    /// Change such settings; an empty value restores the default
    Set {
        /// Settings to change, such as auto.create.topics.enable=false
        #[arg(required = true, value_name = "NAME=VALUE")]
        settings: Vec<Setting>,
    },
    /// Show the finalized feature level, and the levels that each node supports
    Features,
}

#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    /// Number of nodes of a new cluster [default: 3]
    #[arg(short = 'n', long, value_name = "N",
        value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    pub(crate) count: Option<u16>,
    /// Port of the first node; the others get the next ports. Metrics are 100 ports higher, the
    /// HTTP API 200, SQL 250 and Kafka 300 [default: 9400, with Kafka at 9092 and SQL at 5433]
    #[arg(long, value_name = "PORT",
        value_parser = clap::value_parser!(u16).range(1024..=65_000))]
    pub(crate) base_port: Option<u16>,
    /// Port of the first node for Kafka clients; the others get the next ports [default: by
    /// --base-port, or any free port if that is in use]
    #[arg(long, value_name = "PORT",
        value_parser = clap::value_parser!(u16).range(1024..=65_000))]
    pub(crate) kafka_port: Option<u16>,
    /// The same for the HTTP API and the console
    #[arg(long, value_name = "PORT",
        value_parser = clap::value_parser!(u16).range(1024..=65_000))]
    pub(crate) api_port: Option<u16>,
    /// A new cluster needs TLS and logins; its certificates are made in DIR/tls
    #[arg(long)]
    pub(crate) secure: bool,
    /// Also start quipu-sql for PostgreSQL's clients
    #[arg(long)]
    pub(crate) sql: bool,
    /// Its port [default: by --base-port, or any free port if that is in use]
    #[arg(long, value_name = "PORT", requires = "sql",
        value_parser = clap::value_parser!(u16).range(1024..))]
    pub(crate) sql_port: Option<u16>,
    /// Path of the program quipud [default: beside quipu, else $QUIPUD, else on the path]
    #[arg(long, value_name = "FILE")]
    pub(crate) quipud: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DownArgs {
    /// Delete the cluster's folder with all its data
    #[arg(long)]
    pub(crate) delete_data: bool,
}
