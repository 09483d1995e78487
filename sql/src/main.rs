//! `quipu-sql`: SQL about a cluster's topics (docs/sql.md). It is a client, and keeps only a cache.
//!
//! `server` (PostgreSQL's protocol) and `command` (`quipu sql`) each run statements in a `session`.
//! There `dialect` rewrites a statement for DataFusion, `catalog` finds its tables, `engine` runs
//! it with `functions` and `json`, `topic` reads the events, and `rows` and `spelling` format the
//! result. `memory` and `operators` limit it.

mod catalog;
mod command;
mod dialect;
mod engine;
mod error;
mod export;
mod functions;
mod json;
mod limits;
mod memory;
mod operators;
mod rows;
mod server;
mod session;
mod settings;
mod spelling;
mod topic;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use quipu_client::{Client, ClientConfig, ConnectOptions};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::engine::Engine;
use crate::error::{SqlError, SqlState};
use crate::session::Session;
use crate::settings::Settings;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Answer SQL about the topics of a Quipu cluster
#[derive(Parser)]
#[command(version)]
struct Args {
    #[command(flatten)]
    cluster: Cluster,
    #[command(flatten)]
    limits: limits::QueryLimits,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, clap::Args)]
struct Cluster {
    /// Addresses of some nodes, separated by commas
    #[arg(long, global = true, env = "QUIPU_NODES", value_name = "HOST:PORT")]
    #[arg(value_delimiter = ',', default_value = "127.0.0.1:9400")]
    nodes: Vec<String>,
    /// The authority of the nodes' certificates; with it, each user of the server must log in
    #[arg(long, global = true, env = "QUIPU_TLS_AUTHORITY", value_name = "FILE")]
    tls_authority: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Serve PostgreSQL's protocol
    Serve(server::ServeArgs),
    /// Run statements; `quipu sql` calls this with its cluster and login
    Query(QueryArgs),
}

#[derive(clap::Args)]
struct QueryArgs {
    sql: String,
    /// Print one JSON object for each row
    #[arg(long)]
    json: bool,
    /// Log in with $QUIPU_SQL_SECRET as this user's password; without a user it is a token
    #[arg(long)]
    user: Option<String>,
    /// Log in with a certificate
    #[arg(long, num_args = 2, value_names = ["CERTIFICATE", "KEY"])]
    certificate: Vec<PathBuf>,
}

impl Cluster {
    async fn connect(&self, mut login: ConnectOptions) -> error::Result<Client> {
        if let Some(authority) = &self.tls_authority {
            login = login.tls(authority);
        }
        Ok(Client::connect_with(
            ClientConfig::new(self.nodes.clone()),
            login.client_id("quipu-sql"),
        )
        .await?)
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let filter =
        EnvFilter::try_from_env("QUIPU_SQL_LOG").unwrap_or_else(|_| "quipu_sql=info".into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .init();
    until_signal(args).unwrap_or_else(|error| {
        if error
            .downcast_ref::<std::io::Error>()
            .is_some_and(|it| it.kind() == ErrorKind::BrokenPipe)
        {
            return ExitCode::SUCCESS;
        }
        eprintln!("error: {error:#}");
        let is_unanswered =
            error.downcast_ref::<SqlError>().is_some_and(|it| it.state == SqlState::CLUSTER);
        ExitCode::from(if is_unanswered { 3 } else { 1 })
    })
}

fn until_signal(args: Args) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_stack_size(limits::STACK_BYTES)
        // Each session takes one.
        .max_blocking_threads(2 * usize::from(u16::MAX))
        .enable_all()
        .build()?;
    let stopped = ExitCode::from(if matches!(args.command, Command::Serve(_)) { 0 } else { 130 });
    let ended = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            // Only the workers have the large stack.
            ended = tokio::spawn(run(args)) => ended?.map(|()| ExitCode::SUCCESS),
            _ = tokio::signal::ctrl_c() => Ok(stopped),
            _ = terminate.recv() => Ok(stopped),
        }
    });
    // This drops the queries, which delete their temporary files.
    runtime.shutdown_timeout(std::time::Duration::from_secs(2));
    ended
}

async fn run(Args { cluster, mut limits, command }: Args) -> anyhow::Result<()> {
    match command {
        Command::Serve(args) => {
            limits.query_seconds.get_or_insert(300);
            server::serve(args, cluster, Arc::new(Engine::new(limits)?)).await
        }
        Command::Query(QueryArgs { sql, json, user, certificate }) => {
            let mut login = match (&user, std::env::var("QUIPU_SQL_SECRET")) {
                (Some(user), secret) => {
                    ConnectOptions::default().password(user, secret.unwrap_or_default())
                }
                (None, Ok(token)) => ConnectOptions::default().token(token),
                (None, Err(_)) => ConnectOptions::default(),
            };
            if let [certificate, key] = &certificate[..] {
                login = login.certificate(certificate, key);
            }
            let (client, mut settings) = (cluster.connect(login).await?, Settings::default());
            settings.user = user.unwrap_or_default();
            command::run(Session::new(Arc::new(Engine::new(limits)?), client, settings), &sql, json)
                .await
        }
    }
}
