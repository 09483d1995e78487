//! Records the history of real clients that run on several threads.
//!
//! One lock orders all events. An invocation is recorded before the request is sent, and a
//! completion after the response arrives. An operation can thus only appear longer than it was, so
//! every violation is real. Events are written to the file as they happen, so a killed harness
//! leaves a partial history.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quipu_client::{Code, Outcome, ReadError};
use tokio::time::Instant;

use crate::history::{Answer, Call, Event, Failure, FaultResult, History, What};

/// Appends events to a history. Clones share the history.
#[derive(Debug, Clone)]
pub(super) struct Recorder {
    inner: Arc<Mutex<Inner>>,
    started: Instant,
}

#[derive(Debug)]
struct Inner {
    history: History,
    operations: u64,
    file: BufWriter<File>,
    /// The first error in writing the file.
    failed: Option<io::Error>,
}

impl Recorder {
    /// Creates an empty history that is also written to `path`.
    pub(super) fn to_file(path: &Path) -> io::Result<Self> {
        let file = BufWriter::new(File::create(path)?);
        let inner = Inner { history: History::default(), operations: 0, file, failed: None };
        Ok(Self { inner: Arc::new(Mutex::new(inner)), started: Instant::now() })
    }

    /// Records an invocation, and returns the operation's number.
    pub(super) fn invoke(&self, process: &str, call: Call) -> u64 {
        let mut inner = self.inner();
        inner.operations += 1;
        let op = inner.operations;
        inner.push(self.event(process, What::Invoke { op, call }));
        op
    }

    /// Records a successful response.
    pub(super) fn ok(&self, process: &str, op: u64, answer: Answer) {
        self.inner().push(self.event(process, What::Ok { op, answer }));
    }

    /// Records a failure.
    pub(super) fn failed(&self, process: &str, op: u64, outcome: Outcome, error: Failure) {
        let what = match outcome {
            Outcome::Definite => What::Fail { op, error },
            Outcome::Unknown => What::Unknown { op, error },
        };
        self.inner().push(self.event(process, what));
    }

    /// Records that a fault was injected or healed.
    pub(super) fn fault(&self, name: &str, result: FaultResult, detail: String) {
        let what = What::Fault { name: name.to_owned(), result, detail };
        self.inner().push(self.event("nemesis", what));
    }

    /// Flushes the file and takes the history. Fails if any write to the file failed.
    pub(super) fn finish(&self) -> io::Result<History> {
        let mut inner = self.inner();
        inner.file.flush()?;
        match inner.failed.take() {
            Some(error) => Err(error),
            None => Ok(std::mem::take(&mut inner.history)),
        }
    }

    /// Must be called with the lock held, so that timestamps follow the order of events.
    fn event(&self, process: &str, what: What) -> Event {
        let at_us = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        Event { at_us, process: process.to_owned(), what }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn push(&mut self, event: Event) {
        let written = serde_json::to_writer(&mut self.file, &event).map_err(io::Error::from);
        if let Err(error) = written.and_then(|()| self.file.write_all(b"\n")) {
            self.failed.get_or_insert(error);
        }
        self.history.events.push(event);
    }
}

/// Converts a client error for the history.
pub(super) fn failure(code: Code, message: impl ToString) -> Failure {
    Failure { code: code.name().to_owned(), message: message.to_string() }
}

/// Converts a read error. Corruption that the library detected gets its own codes, which the
/// checkers treat as violations.
pub(super) fn read_failure(error: &ReadError) -> Failure {
    let code = match error {
        ReadError::Corrupt { .. } => "Corrupt",
        ReadError::Gap { .. } => "Gap",
        ReadError::OffsetOutOfRange { .. } | ReadError::KeyGone { .. } | ReadError::Call(_) => {
            error.code().name()
        }
    };
    Failure { code: code.to_owned(), message: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_holds_the_recorded_events() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.jsonl");
        let recorder = Recorder::to_file(&path).unwrap();
        let op = recorder.invoke("a", Call::Append { partition: 0, values: vec![1] });
        recorder.ok("a", op, Answer::Appended { base_offset: Some(0) });
        recorder.fault("kill", FaultResult::Installed, "node 1".to_owned());
        let history = recorder.finish().unwrap();
        assert_eq!(history.events.len(), 3);
        assert_eq!(History::parse(&std::fs::read_to_string(path).unwrap()).unwrap(), history);
    }

    #[test]
    fn corruption_has_its_own_error_code() {
        let gap = ReadError::Gap { expected: 1, found: 3 };
        assert_eq!(read_failure(&gap).code, "Gap");
        let outside =
            ReadError::OffsetOutOfRange { offset: 9, log_start_offset: 0, high_watermark: 3 };
        assert_eq!(read_failure(&outside).code, "OFFSET_OUT_OF_RANGE");
    }
}
