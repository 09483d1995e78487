//! Arguments of `quipu consume`.

use std::time::Duration;

use quipu_client::ResetPolicy;
use quipu_command::args::values;
use quipu_query::position::{self, Position};

use super::OnGap;
use crate::output::template::{self, Template};

/// Read topics as a member of a consumer group
///
/// Start it in several shells: each partition belongs to one of them at a time. Printed records are
/// committed. After a crash the next owner prints again what was not committed yet. Ctrl-C commits
/// and leaves the group, and the others get the partitions at once.
#[derive(Debug, clap::Args)]
pub(crate) struct ConsumeArgs {
    /// Names of the topics
    #[arg(required = true)]
    pub(crate) topics: Vec<String>,
    /// Name of the group
    #[arg(short, long, value_name = "G")]
    pub(crate) group: String,
    #[arg(short = 'w', long = "where", value_name = "FILTER", value_parser = super::events::filter,
        help = super::events::FILTER_HELP)]
    pub(crate) filter: Option<String>,
    /// Leave after N records
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Leave after this time without a record
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    pub(crate) idle_exit: Option<Duration>,
    /// Where to start in a partition without a committed offset: earliest, latest, @TIME,
    /// event@TIME, or none (an error)
    #[arg(long, value_name = "POSITION", default_value = "earliest", value_parser = parse_from)]
    pub(crate) from: ResetPolicy,
    /// What to do if retention has deleted records that the group had not read
    #[arg(long, value_name = "WHAT", default_value = "start")]
    pub(crate) on_gap: OnGap,
    /// Report and skip malformed batches, which older releases accepted, instead of ending there
    #[arg(long)]
    pub(crate) skip_malformed: bool,
    /// Name that this consumer keeps when it restarts, so that no partition moves if it is back
    /// within --session
    #[arg(long, value_name = "NAME")]
    pub(crate) instance: Option<String>,
    /// How long this consumer may be silent before others get its partitions
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = values::duration)]
    pub(crate) session: Duration,
    /// Don't report on stderr which partitions come and go
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Format of a printed record [default: %t/%p:%o %k %s\n]
    #[arg(short, long, value_name = "FORMAT", long_help = format!(
        "Format of a printed record: {} [default: {}]", template::GRAMMAR, super::DEFAULT_FORMAT))]
    pub(crate) format: Option<Template>,
    #[command(flatten)]
    pub(crate) exec: super::ExecArgs,
}

fn parse_from(text: &str) -> Result<ResetPolicy, String> {
    if text == "none" {
        return Ok(ResetPolicy::None);
    }
    match position::parse_now(text).map_err(|error| error.to_string())? {
        Position::Earliest => Ok(ResetPolicy::Earliest),
        Position::Latest => Ok(ResetPolicy::Latest),
        Position::EntryTime(time) => {
            Ok(ResetPolicy::EntryTime(u64::try_from(time.as_millisecond()).unwrap_or(0)))
        }
        Position::EventTime(time) => Ok(ResetPolicy::EventTime(time.as_millisecond())),
        Position::Offset(_) | Position::BeforeEnd(_) => {
            Err("expected earliest, latest, @TIME, event@TIME or none; \
                 `quipu group seek` moves a group to an offset"
                .to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_starts_at_a_position_that_all_partitions_have() {
        assert_eq!(parse_from("earliest"), Ok(ResetPolicy::Earliest));
        assert_eq!(parse_from("none"), Ok(ResetPolicy::None));
        assert_eq!(
            parse_from("@2013-01-05T10:00:00Z"),
            Ok(ResetPolicy::EntryTime(1_357_380_000_000))
        );
        assert!(parse_from("17").unwrap_err().contains("quipu group seek"));
        assert!(parse_from("-5").is_err() && parse_from("soon").is_err());
    }
}
