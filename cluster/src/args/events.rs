//! Arguments of `quipu get`, `trace`, `state`, `history` and `diff`, and the flag `--where`.

use std::path::PathBuf;

use jiff::Timestamp;
use quipu_client::Moment;
use quipu_query::position::{self, PositionError};

use crate::output::template::Template;

/// Help text of `--where`.
pub(super) const FILTER_HELP: &str = "Only events for which this CEL expression is true, such as \
    'type == \"order.paid\" && data.amount > 100'. It can name id, source, type, subject, tags, \
    time, key, headers, data, partition, offset and timestamp";

/// Help text of `--decode`.
pub(super) const DECODE_HELP: &str = "Print each event's data as its value, Avro and Protobuf as \
    JSON, its attributes as headers, and its time as its timestamp";

/// Where an id is looked for.
#[derive(Debug, clap::Args)]
pub(crate) struct SearchArgs {
    /// Id of the event
    pub(crate) id: String,
    /// Search only this topic; may be repeated [default: all with events=indexed]
    #[arg(short, long = "topic", value_name = "TOPIC")]
    pub(crate) topics: Vec<String>,
}

/// Find an event by its id
#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) search: SearchArgs,
    /// Format of the printed record, as for `quipu read`
    #[arg(short, long, value_name = "FORMAT")]
    pub(crate) format: Option<Template>,
    #[arg(long, help = DECODE_HELP)]
    pub(crate) decode: bool,
}

/// Show what led to an event, and what it led to
///
/// Follows causationid over all topics and partitions, and adds the events with the same
/// correlationid or W3C trace. ID may also be a correlation id or a trace id.
#[derive(Debug, clap::Args)]
pub(crate) struct TraceArgs {
    #[command(flatten)]
    pub(crate) search: SearchArgs,
    /// Print a Mermaid diagram instead of a tree
    #[arg(long, conflicts_with = "follow")]
    pub(crate) mermaid: bool,
    /// Wait for more events of the story until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
    /// Stop after N events
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10_000,
        value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) count: u32,
}

/// Which events add up to a state, and how.
#[derive(Debug, clap::Args)]
pub(crate) struct FoldArgs {
    /// Name of the topic, which needs keys=indexed
    pub(crate) topic: String,
    /// Key of the events
    #[arg(short, long, value_name = "KEY")]
    pub(crate) key: String,
    /// Rules, one a line: `NAME = EXPRESSION` or `NAME += EXPRESSION`, in CEL as for --where, with
    /// `state` [default: merge the data of the events]
    #[arg(long, value_name = "FILE")]
    pub(crate) fold: Option<PathBuf>,
    /// Use and store snapshots in this topic, which needs keys=indexed
    #[arg(long, value_name = "TOPIC")]
    pub(crate) snapshots: Option<String>,
}

/// Show the state that a key's events add up to, now or earlier
#[derive(Debug, clap::Args)]
pub(crate) struct StateArgs {
    #[command(flatten)]
    pub(crate) of: FoldArgs,
    /// Stop before the first event with a later time: RFC 3339, a date, or relative (-1h)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time)]
    pub(crate) at: Option<Moment>,
    /// Stop after N events
    #[arg(long, value_name = "N", conflicts_with = "at")]
    pub(crate) at_version: Option<u64>,
}

/// A part of a key's history.
#[derive(Debug, clap::Args)]
pub(crate) struct SpanArgs {
    #[command(flatten)]
    pub(crate) of: FoldArgs,
    /// The earlier state: a version, or a time as for `quipu state --at`
    #[arg(long, value_name = "WHEN", default_value = "0", allow_hyphen_values = true,
        value_parser = moment)]
    pub(crate) from: Moment,
    /// The later state
    #[arg(long, value_name = "WHEN", default_value = "now", allow_hyphen_values = true,
        value_parser = moment)]
    pub(crate) to: Moment,
}

/// Compiles a filter as the node will, so that mistakes become usage errors.
pub(super) fn filter(text: &str) -> Result<String, String> {
    quipu_cel::Filter::new(text).map(|_| text.to_owned()).map_err(|error| error.shown_in(text))
}

fn time(text: &str) -> Result<Moment, PositionError> {
    position::parse_moment_in_time(text, Timestamp::now())
}

fn moment(text: &str) -> Result<Moment, PositionError> {
    position::parse_moment(text, Timestamp::now())
}
