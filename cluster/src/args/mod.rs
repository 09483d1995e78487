//! Command-line definitions. Everything that can be validated without a cluster is validated here,
//! so commands get typed values and never parse strings again.
//!
//! The doc comments of the clap types are the help texts.

mod access;
mod append;
mod backup;
mod cluster;
mod consume;
mod demo;
mod events;
mod group;
mod integrity;
mod node;
mod partition;
mod read;
mod rebalance;
mod rules;
mod tags;
mod topic;
mod transaction;
mod upgrade;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use quipu_bench::{BenchCommand, PlanArgs};
use quipu_command::args::GlobalArgs;

pub(crate) use access::{
    AclCommand, CertificateArgs, ContextCommand, QuotaCommand, RuleArgs, SignInArgs, TokenCommand,
    UserCommand,
};
pub(crate) use append::{AppendArgs, CsvArgs, InputArg, Quoting, TimePathArgs};
pub(crate) use backup::{BackupCommand, RestoreArgs};
pub(crate) use cluster::{ClusterCommand, DownArgs, UpArgs};
pub(crate) use consume::ConsumeArgs;
pub(crate) use demo::DemoArgs;
pub(crate) use events::{FoldArgs, GetArgs, SearchArgs, SpanArgs, StateArgs, TraceArgs};
pub(crate) use group::{CommitArgs, GroupCommand, LagArgs, SeekArgs};
pub(crate) use integrity::{EraseArgs, ProofCommand};
pub(crate) use node::{NodeCommand, WaitArgs};
pub(crate) use partition::{Before, MoveArgs, PartitionCommand};
pub(crate) use read::{DEFAULT_FORMAT, KEY_FORMAT, KeysArgs, OnGap, POSITIONS_FORMAT, ReadArgs};
pub(crate) use rebalance::{ApplyArgs, RebalanceCommand};
pub(crate) use rules::{AfterFailureArg, DeadLettersCommand, ExecArgs, LettersArgs, RulesArgs};
pub(crate) use tags::{AppendTagArgs, ItemsArg, QueryArgs};
pub(crate) use topic::{CreateArgs, TopicCommand};
pub(crate) use transaction::{AtomicArgs, TransactionCommand};
pub(crate) use upgrade::{PaceArgs, RollbackArgs, RunArgs, UpgradeCommand};

use crate::first_steps;

/// Work with Quipu, a replicated event log: start clusters, append and read records
///
/// A topic has partitions, and a partition is a log of records in one order. An append is
/// acknowledged when a majority of its replicas has it on disk.
#[derive(Debug, Parser)]
#[command(name = "quipu", version, max_term_width = 100, after_help = after_help())]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

fn after_help() -> String {
    format!(
        "First steps:\n{}\n\n\
         Exit codes: 0 success, 1 the operation failed or the verdict is bad, 2 invalid command \
         line, 3 no node answered or the outcome is unknown, 130 interrupted.",
        first_steps::COMMANDS
    )
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start, stop and check clusters
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Replace quipud on one node after the other, and go back if needed
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Create, list, describe, change and delete topics
    #[command(subcommand)]
    Topic(TopicCommand),
    Append(AppendArgs),
    Read(ReadArgs),
    Keys(KeysArgs),
    Query(QueryArgs),
    Consume(ConsumeArgs),
    /// List, retry or drop the events that a group's handlers gave up on
    #[command(subcommand)]
    DeadLetters(DeadLettersCommand),
    Run(RulesArgs),
    Get(GetArgs),
    Trace(TraceArgs),
    State(StateArgs),
    /// List the versions of a key, and what each event changed
    History(SpanArgs),
    /// Show what changed in a key's state between two moments, and by which event
    Diff(SpanArgs),
    /// Query topics in SQL, or export them as Parquet or CSV
    Sql {
        /// Statements in PostgreSQL's dialect, such as "SELECT count(*) FROM orders"
        sql: String,
    },
    /// Show and change consumer groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Show or abort open transactions
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Show or move a partition's replicas and leader, or delete its first records
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// List, drain and remove nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Spread replicas and leaders evenly over the nodes
    #[command(subcommand)]
    Rebalance(RebalanceCommand),
    /// Show what the latency targets reach, and what is held back for them
    Latency,
    /// Keep a continuous backup in an object store, and check it
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Bring back a topic or a whole cluster as it was at a moment; run it again to resume
    Restore(RestoreArgs),
    /// Erase all events of a key or tag, from every read and from the files of every node
    Erase(EraseArgs),
    /// List the erasures, and what each still waits for
    Erasures,
    /// Check and repair all replicas of a topic now; without a topic, show the last scrubs
    Verify {
        /// Name of the topic
        topic: Option<String>,
    },
    /// Get and check proofs that events are in the log, and that it was not rewritten
    #[command(subcommand)]
    Proof(ProofCommand),
    /// Add, list and remove users
    #[command(subcommand)]
    User(UserCommand),
    /// Make, list and revoke tokens for programs
    #[command(subcommand)]
    Token(TokenCommand),
    /// Say who may do what
    #[command(subcommand)]
    Acl(AclCommand),
    /// Limit the bytes and requests of users and programs
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Keep a cluster's addresses and a login under a name
    #[command(subcommand)]
    Context(ContextCommand),
    Login(SignInArgs),
    Certificate(CertificateArgs),
    /// Measure a cluster or its disk
    #[command(subcommand, after_long_help = quipu_bench::list_of_figures())]
    Bench(BenchCommand),
    /// Size a cluster for a load, from a measurement of this machine
    Plan(PlanArgs),
    Demo(DemoArgs),
    /// Print completions for a shell
    Completions {
        /// Name of the shell
        shell: clap_complete::Shell,
    },
    /// Write manual pages, one for each command
    #[command(hide = true)]
    Man {
        /// Where to, such as ~/.local/share/man/man1
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use expect_test::expect_file;
    use quipu_command::args::OutputForm;

    use super::*;

    fn help(path: &[&str]) -> String {
        let mut command = Cli::command();
        command.build();
        let mut found = &mut command;
        for name in path {
            found = found.find_subcommand_mut(name).expect("the command is there");
        }
        found.clone().term_width(100).render_long_help().to_string()
    }

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn the_definitions_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_help_reads_well() {
        expect_file!["expected/quipu.txt"].assert_eq(&help(&[]));
        expect_file!["expected/append.txt"].assert_eq(&help(&["append"]));
        expect_file!["expected/read.txt"].assert_eq(&help(&["read"]));
        expect_file!["expected/consume.txt"].assert_eq(&help(&["consume"]));
        expect_file!["expected/cluster.txt"].assert_eq(&help(&["cluster"]));
    }

    #[test]
    fn positions_may_begin_with_a_hyphen() {
        let cli = parse("quipu read flights --from -5 --to end").unwrap();
        let Command::Read(read) = cli.command else { panic!("not read") };
        assert_eq!(read.from.to_string(), "-5");
        let cli = parse("quipu group seek g --topic t --to @-1h --dry-run").unwrap();
        assert!(matches!(cli.command, Command::Group(GroupCommand::Seek(_))));
    }

    #[test]
    fn flags_that_contradict_each_other_are_usage_errors() {
        for line in [
            "quipu append t --key k --key-path .subject",
            "quipu append t --expect-end 3",
            "quipu append t -i json --cloudevents",
            "quipu append t -K : --key k",
            "quipu append t --delivery-timeout 25h",
            "quipu consume t",
            "quipu consume --group g",
            "quipu consume t --group g --idle-exit 5",
            "quipu consume t --group g --from 17",
            "quipu read t -f %s -o",
            "quipu read t --follow --to 5",
            "quipu append t --expect-version 3",
            "quipu read t --key k --follow",
            "quipu read t --key k --from 5",
            "quipu read t --after-version 3",
            "quipu read t --level bounded",
            "quipu read t --level weak",
            "quipu topic create t -p 0",
            "quipu topic create t --set retention.ms",
            "quipu topic create t -r 2",
            "quipu cluster up -n 0",
            "quipu --nodes nowhere topic ls",
            "quipu bench append t --record-bytes 0",
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn global_flags_may_stand_before_or_after_the_command() {
        for line in
            ["quipu -o json --nodes a:1,b:2 topic ls", "quipu topic ls --nodes a:1,b:2 -o json"]
        {
            let cli = parse(line).unwrap();
            assert_eq!(cli.global.nodes, ["a:1", "b:2"]);
            assert_eq!(cli.global.output, OutputForm::Json);
        }
    }
}
