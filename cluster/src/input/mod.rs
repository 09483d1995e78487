//! What people append: a file or a pipe, cut into records, each with the line where it began.
//!
//! - `source`: the encoding; `lines`, `json_values`: where one record ends and the next begins;
//! - `recipe`: what of it is key, headers, time and value; `printed`: what `read -o json` prints;
//! - `placement`: the partition of such a printed record.
//!
//! Memory holds a record at a time. Whatever can't be read is an error with its line.

pub(crate) mod json_fields;
pub(crate) mod json_values;
mod lines;
mod placement;
mod printed;
mod recipe;
mod source;
pub(crate) mod text_file;

use std::fmt;

use bytes::Bytes;
use quipu_batch::BATCH_BYTES_MAX;
use quipu_client::AppendRecord;
use tokio::io::AsyncBufRead;

use self::json_values::JsonValues;
use self::lines::Lines;
use self::source::{Reading, Source};
use crate::args::{AppendArgs, InputArg};

pub(crate) use self::placement::Placement;
pub(crate) use self::recipe::record_of;

/// Bytes of a record at most: no topic takes more. What a topic takes its nodes say.
const RECORD_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// The same as JSON, in which a control character takes six bytes.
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

/// Why there is no next record.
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

/// The records of an input, as texts.
#[derive(Debug)]
pub(crate) enum Input<R> {
    Lines {
        lines: Lines<R>,
        /// Each line has to hold a key, so that a blank one is none.
        skips_blank: bool,
    },
    Json(JsonValues<R>),
    /// `None` once it is given.
    Whole(Option<Source<R>>),
}

impl<R: AsyncBufRead + Unpin> Input<R> {
    /// Cuts `input` as the command line says.
    pub(crate) fn new(input: R, args: &AppendArgs) -> Input<R> {
        let has_path = args.key_path.is_some() || args.time_path.is_some();
        let reading = match args.form() {
            InputArg::Raw => Reading::Bytes,
            InputArg::Lines if !has_path => Reading::Text,
            InputArg::Lines | InputArg::Json | InputArg::Cloudevents => {
                return Input::Json(JsonValues::new(input, JSON_BYTES_MAX));
            }
            InputArg::Whole => return Input::Whole(Some(Source::new(input, Reading::Bytes))),
        };
        let lines = Lines::new(input, reading, RECORD_BYTES_MAX);
        Input::Lines { lines, skips_blank: args.key_delimiter.is_some() }
    }

    /// The next record's text; `None` at the end. After an error there is nothing more to read.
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

/// All bytes as one record.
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
