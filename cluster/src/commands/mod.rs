//! Dispatches the parsed command line, and connects to the cluster. Each command has its own
//! module.

mod access;
mod append;
mod backup;
mod cluster;
mod completions;
mod confirm;
mod consume;
mod context;
mod dead_letters;
mod erase;
mod exec;
mod group;
mod keys;
mod latency;
mod man;
mod node;
mod offsets;
mod partition;
mod printer;
mod proof;
mod query;
mod read;
mod read_in_order;
mod rebalance;
mod restore;
mod rules;
mod sql;
mod state;
mod switch;
mod topic;
mod trace;
mod transaction;
mod upgrade;
mod verify;

use anyhow::Context as _;
use quipu_client::{Client, ClientConfig, ConnectError, ErrorCode};
use quipu_command::args::{GlobalArgs, OutputForm};
use quipu_command::failure::usage;
use quipu_command::local::layout::{ClusterDir, DIR_DEFAULT};
use quipu_command::local::ports::BASE_PORT;
use quipu_command::output::PipeClosedError;

use crate::args::{AclCommand, Cli, Command, PartitionCommand, TokenCommand, UserCommand};
use crate::demo;
use crate::output::reader::PipeReader;

pub(crate) async fn run(cli: Cli) -> anyhow::Result<()> {
    let Cli { mut global, command } = cli;
    if !matches!(command, Command::Context(_) | Command::Login(_)) {
        context::apply(&mut global).await?;
    }
    let prints_records = matches!(
        command,
        Command::Read(_)
            | Command::Consume(_)
            | Command::Get(_)
            | Command::Query(_)
            | Command::Run(_)
    );
    if global.output == OutputForm::Cloudevents && !prints_records {
        return usage(
            "-o cloudevents is only for `quipu read`, `consume`, `get`, `query` and `run`",
        );
    }
    let is_removal = matches!(
        command,
        Command::User(UserCommand::Rm { .. })
            | Command::Token(TokenCommand::Rm { .. })
            | Command::Acl(AclCommand::Rm { .. })
            | Command::Partition(PartitionCommand::Trim { .. })
    );
    dispatch(&global, command).await?;
    if is_removal {
        Box::pin(backup::note_if_behind(&global)).await;
    }
    Ok(())
}

async fn dispatch(global: &GlobalArgs, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Cluster(command) => Box::pin(cluster::run(global, command)).await,
        Command::Upgrade(command) => Box::pin(upgrade::run(global, command)).await,
        Command::Topic(command) => Box::pin(topic::run(global, command)).await,
        Command::Append(args) => Box::pin(append::run(global, args)).await,
        Command::Read(args) => until_pipe_closed(Box::pin(read::run(global, args))).await,
        Command::Get(args) => Box::pin(trace::get(global, args)).await,
        Command::Trace(args) => until_pipe_closed(Box::pin(trace::trace(global, args))).await,
        Command::State(args) => Box::pin(state::state(global, args)).await,
        Command::Query(args) => Box::pin(query::run(global, args)).await,
        Command::Keys(args) => Box::pin(keys::list(global, args)).await,
        Command::History(args) => Box::pin(state::history(global, args)).await,
        Command::Diff(args) => Box::pin(state::diff(global, args)).await,
        Command::Sql { sql } => Box::pin(sql::run(global, &sql)).await,
        Command::Consume(args) => Box::pin(consume::run(global, args)).await,
        Command::DeadLetters(command) => Box::pin(dead_letters::run(global, command)).await,
        Command::Run(args) => Box::pin(rules::run(global, args)).await,
        Command::Group(command) => Box::pin(group::run(global, command)).await,
        Command::Transaction(command) => Box::pin(transaction::run(global, command)).await,
        Command::Partition(command) => Box::pin(partition::run(global, command)).await,
        Command::Node(command) => Box::pin(node::run(global, command)).await,
        Command::Rebalance(command) => Box::pin(rebalance::run(global, command)).await,
        Command::Latency => Box::pin(latency::run(global)).await,
        Command::Backup(command) => Box::pin(backup::run(global, command)).await,
        Command::Restore(args) => Box::pin(restore::run(global, args)).await,
        Command::Erase(args) => Box::pin(erase::erase(global, args)).await,
        Command::Erasures => Box::pin(erase::list(global)).await,
        Command::Verify { topic } => Box::pin(verify::run(global, topic)).await,
        Command::Proof(command) => Box::pin(proof::run(global, command)).await,
        Command::User(command) => Box::pin(access::user(global, command)).await,
        Command::Token(command) => Box::pin(access::token(global, command)).await,
        Command::Acl(command) => Box::pin(access::acl(global, command)).await,
        Command::Quota(command) => Box::pin(access::quota(global, command)).await,
        Command::Context(command) => Box::pin(context::run(global, command)).await,
        Command::Login(args) => Box::pin(context::sign_in(global, args)).await,
        Command::Certificate(args) => access::certificate(global, args),
        Command::Bench(command) => Box::pin(quipu_bench::run(global, command)).await,
        Command::Plan(args) => Box::pin(quipu_bench::plan(global, args)).await,
        Command::Demo(args) => Box::pin(demo::run(global, args)).await,
        Command::Completions { shell } => completions::run(shell),
        Command::Man { folder } => man::run(&folder),
    }
}

/// Runs a command, but stops it when stdout's reader closes the pipe, even if it prints nothing.
async fn until_pipe_closed(
    command: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let reader = PipeReader::of_stdout();
    tokio::select! {
        biased;
        ended = command => ended,
        () = reader.gone() => Err(PipeClosedError.into()),
    }
}

/// The folder of the local cluster.
fn cluster_dir(global: &GlobalArgs) -> ClusterDir {
    ClusterDir::new(global.dir.clone().unwrap_or_else(|| DIR_DEFAULT.into()))
}

/// Connects to the cluster that the global options select, adding a hint to common errors.
async fn connect(global: &GlobalArgs) -> anyhow::Result<Client> {
    connect_with(global, ClientConfig::new(nodes(global)?)).await
}

async fn connect_with(global: &GlobalArgs, config: ClientConfig) -> anyhow::Result<Client> {
    let connected =
        Client::connect_with(config, quipu_command::login::options(global).await?).await;
    if matches!(connected, Err(ConnectError::InvalidConfig(_))) {
        return Ok(connected?);
    }
    if let Err(ConnectError::Unreachable { tried }) = &connected {
        if let Some((_, error)) =
            tried.iter().find(|(_, error)| error.is(ErrorCode::Unauthenticated))
        {
            return Err(error.clone().into());
        }
        if tried.iter().any(|(_, error)| error.message.contains("certificate")) {
            return connected.context("can't use TLS with the cluster");
        }
        let hung_up = |error: &quipu_client::CallError| {
            error.code == quipu_client::Code::ConnectionLost || error.message.ends_with("has ended")
        };
        if tried.iter().all(|(_, error)| hung_up(error)) {
            return connected.context(
                "can't reach the cluster; does it need TLS and a login? See `quipu --help`",
            );
        }
    }
    connected.context(
        "can't reach the cluster; name its nodes with --nodes or QUIPU_NODES, or start a local one \
         with `quipu cluster up`",
    )
}

/// Returns the bootstrap addresses: `--nodes`, else the local cluster's, else the default.
fn nodes(global: &GlobalArgs) -> anyhow::Result<Vec<String>> {
    if !global.nodes.is_empty() {
        return Ok(global.nodes.clone());
    }
    let dir = cluster_dir(global);
    // An explicit `--dir` must hold a cluster; the default directory may be missing.
    let layout = if global.dir.is_some() { Some(dir.load_existing()?) } else { dir.load()? };
    match layout {
        Some(layout) => Ok(layout.addresses()),
        None => Ok(vec![format!("127.0.0.1:{BASE_PORT}")]),
    }
}

fn is_json(global: &GlobalArgs) -> bool {
    global.output == OutputForm::Json
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_command::local::layout::Layout;
    use quipu_command::local::ports::NodePorts;

    fn global(nodes: &[&str], dir: Option<&std::path::Path>) -> GlobalArgs {
        GlobalArgs {
            context: None,
            login: Default::default(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            dir: dir.map(Into::into),
            output: OutputForm::Table,
        }
    }

    #[test]
    fn named_nodes_come_before_the_local_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(&[NodePorts { listen: 9700, http: 9800 }]);
        ClusterDir::new(folder.path()).save(&layout).unwrap();
        assert_eq!(nodes(&global(&["a:1"], Some(folder.path()))).unwrap(), ["a:1"]);
        assert_eq!(nodes(&global(&[], Some(folder.path()))).unwrap(), ["127.0.0.1:9700"]);
    }

    #[test]
    fn a_named_folder_without_a_cluster_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let error = nodes(&global(&[], Some(folder.path()))).unwrap_err().to_string();
        assert!(error.starts_with("there is no local cluster in "), "{error}");
    }
}
