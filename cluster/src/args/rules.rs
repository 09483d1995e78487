//! Arguments of `quipu run`, `quipu dead-letters` and `quipu consume --exec`.

use std::path::PathBuf;
use std::time::Duration;

use quipu_command::args::values;
use quipu_event::Path;

/// Run a file of rules that route, count and watch events, exactly once
///
/// Start it several times: the runners share the work, and take over from one that ends.
#[derive(Debug, clap::Args)]
pub(crate) struct RulesArgs {
    /// The rules, in TOML
    pub(crate) file: PathBuf,
    /// Print what the rules would emit for their topics' history or for --input; write nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Take a topic's events from this file of JSON, without a cluster; may be repeated
    #[arg(long, value_name = "[TOPIC=]FILE", requires = "dry_run")]
    pub(crate) input: Vec<String>,
    /// Path of the key in each event of --input [default: a CloudEvent's partitionkey or subject]
    #[arg(long, value_name = "PATH", requires = "input")]
    pub(crate) key_path: Option<Path>,
    /// Path of the time in each event of --input [default: a CloudEvent's time]
    #[arg(long, value_name = "PATH", requires = "input")]
    pub(crate) time_path: Option<Path>,
    #[command(flatten)]
    pub(crate) time: Box<super::TimePathArgs>,
    /// Draw topics and rules with rates and lag, and end; with -o json, print all their counts
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) mermaid: bool,
    /// Name that this runner keeps when it restarts, so that it gets its work back at once
    #[arg(long, value_name = "NAME")]
    pub(crate) instance: Option<String>,
    /// How long this runner may be silent before others get its work
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = values::duration)]
    pub(crate) session: Duration,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Handlers")]
pub(crate) struct ExecArgs {
    /// Run this shell command for each record, instead of printing it
    ///
    /// Its stdin is the value and a line feed, or what -f or -o say. Its environment has
    /// QUIPU_EVENT_TOPIC, _PARTITION, _OFFSET, _KEY, _ID and _TYPE. Exit code 0 means handled, 65
    /// makes the record a dead letter at once, and any other is a failed attempt.
    #[arg(long = "exec", id = "exec", value_name = "COMMAND", conflicts_with = "count")]
    pub(crate) command: Option<String>,
    /// Commands that run at the same time, for different keys
    #[arg(long, value_name = "N", default_value = "16", requires = "exec",
        value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) at_once: u16,
    /// Failures after which a record becomes a dead letter
    #[arg(long, value_name = "N", default_value = "5", requires = "exec",
        value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) attempts: u32,
    /// Pause after the first failure; it doubles, up to a minute
    #[arg(long, value_name = "TIME", default_value = "500ms", requires = "exec",
        value_parser = values::duration)]
    pub(crate) backoff: Duration,
    /// What the later records of a dead letter's key do
    #[arg(long, value_name = "WHAT", default_value = "wait", requires = "exec")]
    pub(crate) after_failure: AfterFailureArg,
    /// A command that runs longer is killed, and has failed
    #[arg(long, value_name = "TIME", default_value = "4m", requires = "exec",
        value_parser = values::duration)]
    pub(crate) exec_timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum AfterFailureArg {
    /// They become dead letters too, and are handled in order after it is retried or dropped
    Wait,
    /// They are handled as usual
    Continue,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum DeadLettersCommand {
    /// List a group's dead letters; without a group, count those of all groups
    #[command(alias = "list")]
    Ls {
        /// Name of the group
        group: Option<String>,
    },
    /// Show a dead letter with its event and its whole error
    Show {
        /// Name of the group
        group: String,
        /// Where the event came from
        #[arg(value_name = "TOPIC/PARTITION:OFFSET")]
        origin: String,
    },
    /// Have the group's members handle dead letters again
    Retry(LettersArgs),
    /// Remove dead letters unhandled; the events that wait behind them are then handled
    Drop(LettersArgs),
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("which").required(true))]
pub(crate) struct LettersArgs {
    /// Name of the group
    pub(crate) group: String,
    /// Where the events came from
    #[arg(value_name = "TOPIC/PARTITION:OFFSET", group = "which")]
    pub(crate) origins: Vec<String>,
    /// All letters of this key, also those that wait
    #[arg(long, group = "which")]
    pub(crate) key: Option<String>,
    /// All letters that have failed
    #[arg(long, group = "which")]
    pub(crate) all: bool,
}
