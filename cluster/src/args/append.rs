//! Arguments of `quipu append`.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use jiff::tz::TimeZone;
use quipu_batch::Header;
use quipu_command::args::CompressionArg;
use quipu_command::args::values;
use quipu_event::Path;
use quipu_query::cloudevents::is_reserved_header;

use crate::output::template;

/// Append records from stdin or a file
///
/// At the end it prints how many records were acknowledged, their offsets, the speed and the
/// latency. A record that can't be appended is reported at once, with its line, and the others are
/// appended all the same. At a line that is not a record the command stops; the records before it
/// are appended.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("keyed").args(["key", "key_path", "key_delimiter"])))]
pub(crate) struct AppendArgs {
    /// Name of the topic
    pub(crate) topic: String,
    /// Format of the input [default: lines, or array if the first line only opens one]
    #[arg(short, long, value_name = "FORM")]
    pub(crate) input: Option<InputArg>,
    #[command(flatten)]
    pub(crate) csv: Box<CsvArgs>,
    /// The same as -i cloudevents
    #[arg(long, conflicts_with = "input")]
    pub(crate) cloudevents: bool,
    /// Read this file instead of stdin
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Skip the first N records, because an earlier run has appended them
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) skip: u64,
    /// Key of all records
    #[arg(short, long, value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// Path of the key in each JSON line, such as .subject or .data.id
    #[arg(long, value_name = "PATH", conflicts_with = "key")]
    pub(crate) key_path: Option<Path>,
    /// Text between key and value on each line; \t is a tab
    #[arg(short = 'K', long, value_name = "TEXT",
        conflicts_with_all = ["key", "key_path", "time_path"])]
    pub(crate) key_delimiter: Option<Delimiter>,
    /// Header of all records, NAME=VALUE or "NAME: VALUE"; may be repeated
    #[arg(short = 'H', long = "header", value_name = "HEADER")]
    pub(crate) headers: Vec<HeaderArg>,
    /// Leave out the input's headers of this name, in any case; may be repeated
    #[arg(long = "drop-header", value_name = "NAME")]
    pub(crate) dropped_headers: Vec<String>,
    /// Path of the timestamp in each JSON line: RFC 3339, or seconds, milliseconds or microseconds
    /// since 1970
    #[arg(long, value_name = "PATH")]
    pub(crate) time_path: Option<Path>,
    #[command(flatten)]
    pub(crate) time: Box<TimePathArgs>,
    /// Store null instead of an empty value
    #[arg(short = 'Z', long)]
    pub(crate) empty_as_null: bool,
    /// Compression of batches. Some Kafka clients need an extra package for lz4 and zstd
    #[arg(long, value_name = "CODEC", default_value = "none")]
    pub(crate) compression: CompressionArg,
    /// Partition of all records, whatever their keys are
    #[arg(short, long, value_name = "P")]
    pub(crate) partition: Option<u32>,
    /// With -i json: choose each record's partition by its key, not by its `partition`
    #[arg(long, conflicts_with = "partition")]
    pub(crate) repartition: bool,
    /// Append all records as one atomic batch, only if the partition ends at this offset
    #[arg(long, value_name = "OFFSET", requires = "partition")]
    pub(crate) expect_end: Option<u64>,
    /// Append all records as one atomic batch, only if their key has this version (0: never
    /// written). The topic needs keys=indexed
    #[arg(long, value_name = "VERSION", requires = "keyed")]
    pub(crate) expect_version: Option<u64>,
    #[command(flatten)]
    pub(crate) tagging: Box<super::AppendTagArgs>,
    /// How long to try to append a record, up to 24h, or `unlimited`. If given, also how long to
    /// wait for the cluster [default: 2m; 30s with --atomic or a condition]
    #[arg(long, value_name = "TIME", value_parser = values::delivery_timeout)]
    pub(crate) delivery_timeout: Option<Duration>,
    /// How long to wait for a batch to fill, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 5,
        value_parser = clap::value_parser!(u64).range(0..=60_000))]
    pub(crate) linger_ms: u64,
    /// Unacknowledged batches of one partition at the same time
    #[arg(long, value_name = "N", default_value_t = 5,
        value_parser = clap::value_parser!(u16).range(1..=32))]
    pub(crate) in_flight: u16,
    #[command(flatten)]
    pub(crate) atomic: Box<super::AtomicArgs>,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct CsvArgs {
    /// With -i csv: the character between cells, if it is not to be detected; \t is a tab
    #[arg(long, value_name = "CHARACTER")]
    pub(crate) separator: Option<Delimiter>,
    /// With -i csv: the line of the header, if it is not to be detected; those above are left out
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) header_line: Option<u64>,
    /// With -i csv: whether quotes enclose cells [default: on, but a doubtful quote is refused]
    #[arg(long, value_name = "WHETHER")]
    pub(crate) quoting: Option<Quoting>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Quoting {
    On,
    Off,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TimePathArgs {
    /// Zone of the times at --time-path that have none, such as UTC, Europe/Berlin or +01:00
    #[arg(long, value_name = "ZONE", requires = "time_path", allow_hyphen_values = true,
        value_parser = values::time_zone)]
    pub(crate) time_zone: Option<TimeZone>,
    /// Format of the times at --time-path, such as '%d/%m/%Y %H:%M', or `epoch` for numbers
    #[arg(long, value_name = "FORMAT", requires = "time_path")]
    pub(crate) time_format: Option<String>,
}

/// What an input holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputArg {
    /// One record per line. Byte-order marks and carriage returns at line ends are removed, and
    /// UTF-16 is converted to UTF-8
    Lines,
    /// One record per line, with every byte up to the line feed
    Raw,
    /// One record for each element of a JSON array
    Array,
    /// A table with a header, as spreadsheets save it: each row becomes a JSON object
    Csv,
    /// Records as `quipu read -o json` prints them, with their partitions, keys, headers and
    /// timestamps
    Json,
    /// CloudEvents, one per line or in arrays: data becomes the value, attributes become headers
    Cloudevents,
    /// The whole input is one record
    Whole,
}

/// The separator between key and value on a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delimiter(pub(crate) Vec<u8>);

impl std::str::FromStr for Delimiter {
    type Err = String;

    fn from_str(text: &str) -> Result<Delimiter, String> {
        let bytes = template::unescaped(text).map_err(|error| error.to_string())?;
        if bytes.is_empty() || bytes.contains(&b'\n') {
            return Err(
                "expected a text that stands within a line, for example : or \\t".to_owned()
            );
        }
        Ok(Delimiter(bytes))
    }
}

/// A header as `NAME=VALUE` (kcat), `NAME: VALUE` (HTTP, rpk, nats), or `NAME` for a null value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeaderArg(pub(crate) Header);

impl std::str::FromStr for HeaderArg {
    type Err = String;

    fn from_str(text: &str) -> Result<HeaderArg, String> {
        let (name, rest) = text.split_at(text.find(['=', ':']).unwrap_or(text.len()));
        if name.is_empty() {
            return Err("expected NAME=VALUE or \"NAME: VALUE\"".to_owned());
        }
        let value = match rest.strip_prefix(':') {
            Some(value) => Some(value.trim_start_matches(' ')),
            None => rest.strip_prefix('='),
        };
        let value = value.map(|value| value.to_owned().into());
        Ok(HeaderArg(Header { name: name.to_owned().into(), value }))
    }
}

impl AppendArgs {
    /// Whether all records go into one atomic or conditional append.
    pub(crate) fn is_one_call(&self) -> bool {
        self.atomic.is_on
            || self.expect_end.is_some()
            || self.expect_version.is_some()
            || !self.tagging.unless.is_empty()
    }

    pub(crate) fn form(&self) -> InputArg {
        if self.cloudevents { InputArg::Cloudevents } else { self.input.unwrap_or(InputArg::Lines) }
    }

    /// Rejects flag combinations that depend on the input format, which clap can't express.
    ///
    /// # Errors
    /// A message that names the conflicting flags.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let form = self.form();
        let is_lines = matches!(form, InputArg::Lines | InputArg::Raw);
        let has_key = self.key.is_some() || self.key_path.is_some();
        if form == InputArg::Json && (has_key || self.time_path.is_some()) {
            return Err("with -i json each record has its own key and time");
        }
        let CsvArgs { separator, header_line, quoting } = &*self.csv;
        if form != InputArg::Csv && (header_line.is_some() || quoting.is_some()) {
            return Err("--header-line and --quoting go with -i csv");
        }
        if separator.as_ref().is_some_and(|one| form != InputArg::Csv || one.0.len() > 1) {
            return Err("--separator goes with -i csv, and is one ASCII character");
        }
        if self.repartition && form != InputArg::Json {
            return Err("--repartition goes with -i json; other inputs name no partitions");
        }
        if self.key_delimiter.is_some() && !is_lines {
            return Err(
                "-K goes with lines of text, not with -i array, csv, json, cloudevents or whole",
            );
        }
        if self.empty_as_null && !is_lines && form != InputArg::Whole {
            return Err("-Z goes with text; JSON has a null of its own");
        }
        let is_reserved = |header: &HeaderArg| is_reserved_header(&header.0.name);
        if form == InputArg::Cloudevents && self.headers.iter().any(is_reserved) {
            return Err("the attributes of an event are headers already, and -H can't change them");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_written_as_kcat_or_as_http_has_it() {
        let header = |text: &str| {
            let header: HeaderArg = text.parse().unwrap();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            (text(&header.0.name), header.0.value.as_deref().map(text))
        };
        let wanted = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        assert_eq!(header("a=b: c=d"), wanted("a", "b: c=d"));
        assert_eq!(header("a= b"), wanted("a", " b"));
        assert_eq!(header("content-type: text/plain"), wanted("content-type", "text/plain"));
        assert_eq!(header("a="), wanted("a", ""));
        assert_eq!(header("a"), ("a".to_owned(), None));
        assert!("=b".parse::<HeaderArg>().is_err());
    }

    #[test]
    fn a_delimiter_may_be_a_tab_and_no_line_end() {
        assert_eq!("\\t".parse(), Ok(Delimiter(b"\t".to_vec())));
        assert_eq!(" | ".parse(), Ok(Delimiter(b" | ".to_vec())));
        for text in ["", "\\n", "\\q"] {
            assert!(text.parse::<Delimiter>().is_err(), "{text}");
        }
    }
}
