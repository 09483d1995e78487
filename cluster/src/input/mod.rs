//! Parses the input of `quipu append` into records, each with its starting line number.
//!
//! - `source`: encodings; `lines`, `json_values`: record boundaries;
//! - `record`: extracts key, headers, time and value; `printed`: parses `read -o json` output;
//! - `placement`: restores the partition of such an exported record.
//!
//! Only one record is in memory at a time. Every error names its line.

pub(crate) mod json_fields;
pub(crate) mod json_values;
mod lines;
mod placement;
mod printed;
mod record;
mod source;
pub(crate) mod text_file;

use std::fmt;

use bytes::Bytes;
use quipu_batch::BATCH_BYTES_MAX;
use quipu_client::AppendRecord;
use tokio::io::AsyncBufRead;

use self::json_values::JsonValues;
use self::lines::Lines;
use self::source::{InputKind, Source};
use crate::args::{AppendArgs, InputArg};

pub(crate) use self::placement::Placement;
pub(crate) use self::record::record_of;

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
    Json(JsonValues<R>),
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
            InputArg::Lines | InputArg::Json | InputArg::Cloudevents => {
                return Input::Json(JsonValues::new(input, JSON_BYTES_MAX));
            }
            InputArg::Whole => return Input::Whole(Some(Source::new(input, InputKind::Bytes))),
        };
        let lines = Lines::new(input, kind, RECORD_BYTES_MAX);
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
            Input::Json(values) => values.next().await,
            Input::Whole(source) => match source.take() {
                Some(source) => whole(source).await.map(Some),
                None => Ok(None),
            },
        }
    }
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
