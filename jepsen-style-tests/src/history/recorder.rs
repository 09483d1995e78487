//! Records the history of a simulation.

use std::cell::RefCell;
use std::rc::Rc;

use super::{Answer, Call, Event, Failure, FaultResult, History, What};
use crate::log_lines::LogObserver;
use crate::trace::Trace;

/// Appends events to a history. Clones share the history.
#[derive(Clone)]
pub struct Recorder {
    history: Rc<RefCell<History>>,
    operations: Rc<RefCell<u64>>,
    trace: Trace,
    notes: LogObserver,
}

impl Recorder {
    /// An empty history; its events go into `trace` too.
    pub fn new(trace: Trace) -> Self {
        Self::with_notes(trace, LogObserver::default())
    }

    /// Like [`Self::new`], but also records a `Started` event whenever `notes` sees a node open a
    /// replica. A reopened or moved replica may return a lower end offset than before.
    pub fn with_notes(trace: Trace, notes: LogObserver) -> Self {
        Self { history: Rc::default(), operations: Rc::default(), trace, notes }
    }

    /// The information extracted from log lines.
    pub fn notes(&self) -> &LogObserver {
        &self.notes
    }

    /// Records an invocation, and returns the operation's number.
    pub fn invoke(&self, process: &str, call: Call) -> u64 {
        let op = {
            let mut operations = self.operations.borrow_mut();
            *operations += 1;
            *operations
        };
        self.push(process, What::Invoke { op, call });
        op
    }

    /// Records a successful response.
    pub fn ok(&self, process: &str, op: u64, answer: Answer) {
        self.push(process, What::Ok { op, answer });
    }

    /// Records a failure. If `unknown`, the operation may still have taken effect.
    pub fn failed(&self, process: &str, op: u64, unknown: bool, error: Failure) {
        let what = if unknown { What::Unknown { op, error } } else { What::Fail { op, error } };
        self.push(process, what);
    }

    /// Records an action of the nemesis.
    pub fn fault(&self, name: &str, result: FaultResult, detail: String) {
        self.push("nemesis", What::Fault { name: name.to_owned(), result, detail });
    }

    /// Records that a node started.
    pub fn started(&self, node: u64) {
        self.push("nemesis", What::Started { node });
    }

    /// A copy of the history so far.
    pub fn history(&self) -> History {
        self.history.borrow().clone()
    }

    fn push(&self, process: &str, what: What) {
        for node in self.notes.take_opened() {
            self.write("nemesis", What::Started { node });
        }
        self.write(process, what);
    }

    fn write(&self, process: &str, what: What) {
        let at_us = u64::try_from(self.trace.now().as_micros()).unwrap_or(u64::MAX);
        let event = Event { at_us, process: process.to_owned(), what };
        self.trace.record("history", format_args!("{process} {:?}", event.what));
        self.history.borrow_mut().events.push(event);
    }
}
