//! Command output: tables for people, JSON lines for scripts, and progress.
//!
//! A write to a closed pipe (`quipu read t | head`) becomes [`PipeClosedError`], which ends the
//! command quietly.

pub mod live;
pub mod table;

use std::fmt;
use std::io::{self, ErrorKind, Write as _};

use anyhow::Context as _;
use serde::Serialize;

/// The reader of stdout closed the pipe. The command exits with code 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PipeClosedError;

impl fmt::Display for PipeClosedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stdout was closed")
    }
}

impl std::error::Error for PipeClosedError {}

/// Writes to stdout and flushes it.
pub fn print(bytes: &[u8]) -> anyhow::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(PipeClosedError.into()),
        Err(error) => Err(error).context("can't write to stdout"),
    }
}

/// Prints an informational line to stderr.
#[allow(clippy::print_stderr, reason = "it is no part of the result")]
pub fn note(text: &str) {
    eprintln!("# {text}");
}

/// Prints an error message to stderr.
#[allow(clippy::print_stderr, reason = "errors go to stderr")]
pub fn print_error(text: &str) {
    eprintln!("error: {text}");
}

/// Prints a line for people.
pub fn print_line(line: &str) -> anyhow::Result<()> {
    print(format!("{line}\n").as_bytes())
}

/// Prints one object of JSON on a line of its own.
pub fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(value).context("can't encode the answer as JSON")?;
    line.push(b'\n');
    print(&line)
}
