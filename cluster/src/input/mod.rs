//! Parses the input of `quipu append` into records, each with its starting line number.
//!
//! - `lines`, `json_values`, `csv`: record boundaries;
//! - `record`: extracts key, headers, time and value; `printed`: parses `read -o json` output;
//! - `times`: reads the time at a path;
//! - `placement`: restores the partition of such an exported record;
//! - `events`: the files of `quipu run --dry-run`.
//!
//! Only one record is in memory at a time. Every error names its line.

mod csv;
pub(crate) mod events;
pub(crate) mod json_values;
mod lines;
mod placement;
mod printed;
mod record;
mod times;

use std::fmt;

use bytes::Bytes;
use quipu_batch::BATCH_BYTES_MAX;
use quipu_client::AppendRecord;
use quipu_command::output::note;
use quipu_command::source::{InputKind, Source};
use serde::de::IgnoredAny;
use tokio::io::AsyncBufRead;

use self::csv::CsvRows;
use self::json_values::JsonValues;
use self::lines::Lines;
use crate::args::{AppendArgs, InputArg};

pub(crate) use self::placement::Placement;
pub(crate) use self::record::{record_of, scalar_at};

/// Upper bound of a record's size for any topic. The nodes enforce each topic's own limit.
const RECORD_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// The same bound for JSON, where an escaped control character takes six bytes.
pub(crate) const JSON_BYTES_MAX: usize = 6 * RECORD_BYTES_MAX;

/// The text of one record, and the line where it began, counted from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) line: u64,
    pub(crate) bytes: Bytes,
}

/// A record of the input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Parsed {
    pub(crate) record: AppendRecord,
    /// The partition that it was exported from, if the input says so.
    pub(crate) partition: Option<u32>,
    /// What --topic-path has found.
    pub(crate) topic: Option<String>,
}

/// An error in the input, with its line number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InputError {
    pub(crate) line: u64,
    cause: String,
}

impl InputError {
    pub(crate) fn new(line: u64, cause: impl Into<String>) -> InputError {
        InputError { line, cause: cause.into() }
    }
}

impl fmt::Display for InputError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.cause)
    }
}

impl std::error::Error for InputError {}

/// Splits an input into the raw text of each record.
#[derive(Debug)]
pub(crate) enum Input<R> {
    Lines {
        lines: Lines<R>,
        /// Set if each line must contain a key, so that a blank line can't be a record.
        skips_blank: bool,
    },
    /// No format was chosen, and the first line will show whether the input is a JSON array. `None`
    /// only while that line is read.
    Undecided(Option<Lines<R>>),
    Json(JsonValues<R>),
    Csv(Box<CsvRows<R>>),
    /// `None` once the single record was returned.
    Whole(Option<Source<R>>),
}

impl<R: AsyncBufRead + Unpin> Input<R> {
    /// Selects the splitter that the flags call for.
    pub(crate) fn new(input: R, args: &AppendArgs) -> Input<R> {
        let has_path = args.key_path.is_some() || args.time_path.is_some();
        let kind = match args.form() {
            InputArg::Raw => InputKind::Bytes,
            InputArg::Lines if !has_path => InputKind::Text,
            InputArg::Csv => {
                let mut rows = CsvRows::new(input, args.csv.clone(), RECORD_BYTES_MAX);
                rows.key_path.clone_from(&args.key_path);
                return Input::Csv(rows.into());
            }
            InputArg::Lines | InputArg::Array | InputArg::Json | InputArg::Cloudevents => {
                return Input::Json(JsonValues::new(input, JSON_BYTES_MAX));
            }
            InputArg::Whole => return Input::Whole(Some(Source::new(input, InputKind::Bytes))),
        };
        let lines = Lines::new(input, kind, RECORD_BYTES_MAX);
        if args.input.is_none() && args.key_delimiter.is_none() {
            return Input::Undecided(Some(lines));
        }
        Input::Lines { lines, skips_blank: args.key_delimiter.is_some() }
    }

    /// Returns the next record's text, or `None` at the end. Must not be called again after an
    /// error.
    pub(crate) async fn next(&mut self) -> Result<Option<Item>, InputError> {
        match self {
            Input::Lines { lines, skips_blank } => loop {
                let next = lines.next().await?;
                if !*skips_blank || next.as_ref().is_none_or(|item| !is_blank(&item.bytes)) {
                    return Ok(next);
                }
            },
            Input::Undecided(lines) => {
                let Some(mut lines) = lines.take() else { return Ok(None) };
                let first = lines.next().await?;
                if first.as_ref().is_some_and(|first| first.bytes.trim_ascii() == b"{") {
                    note(
                        "each line becomes a record; -i array appends indented JSON objects whole",
                    );
                }
                let is_no_data = |first: &Item| {
                    ["```", "//", "/*", "# "]
                        .iter()
                        .any(|it| first.bytes.starts_with(it.as_bytes()))
                };
                if first.as_ref().is_some_and(is_no_data) {
                    note("each line becomes a record, also line 1, a comment or a fence");
                }
                let Some(start) = first.as_ref().filter(|first| begins_array(&first.bytes)) else {
                    *self = Input::Lines { lines, skips_blank: false };
                    return Ok(first);
                };
                let mut values = JsonValues::of_source(lines.into_source(start), JSON_BYTES_MAX);
                let first = values.next().await;
                *self = Input::Json(values);
                first
            }
            Input::Json(values) => values.next().await,
            Input::Csv(rows) => rows.next().await,
            Input::Whole(source) => match source.take() {
                Some(source) => whole(source).await.map(Some),
                None => Ok(None),
            },
        }
    }
}

/// Whether a first line opens a JSON array that goes on in later lines. A whole array stays one
/// record, since each line of the input may be one.
fn begins_array(line: &[u8]) -> bool {
    let Some(rest) = line.trim_ascii().strip_prefix(b"[") else { return false };
    if !matches!(rest.trim_ascii_start(), [] | [b'{', ..]) {
        return false;
    }
    let parsed = serde_json::from_slice::<IgnoredAny>(line);
    if parsed.is_ok() {
        note("line 1 is a JSON array and becomes one record; -i array appends its elements");
    }
    parsed.is_err_and(|error| error.is_eof())
}

fn is_blank(line: &[u8]) -> bool {
    line.iter().all(u8::is_ascii_whitespace)
}

/// Reads the whole input as one record.
async fn whole<R: AsyncBufRead + Unpin>(mut source: Source<R>) -> Result<Item, InputError> {
    let mut bytes = Vec::new();
    loop {
        let available = source.available().await.map_err(|cause| InputError::new(1, cause))?;
        if available.is_empty() {
            return Ok(Item { line: 1, bytes: Bytes::from(bytes) });
        }
        if bytes.len() + available.len() > RECORD_BYTES_MAX {
            let cause =
                format!("the input is longer than a record may be, {RECORD_BYTES_MAX} bytes");
            return Err(InputError::new(1, cause));
        }
        let count = available.len();
        bytes.extend_from_slice(available);
        source.consume(count);
    }
}
