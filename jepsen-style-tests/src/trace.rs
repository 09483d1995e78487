//! A running hash of everything observable in a run.
//!
//! It covers the bytes that arrive at sockets, history events, log lines and faults, each with its
//! simulated time and host. Two runs of one seed must have the same hash. Otherwise some code reads
//! a real clock, uses real randomness or depends on a thread, and the text traces show the first
//! divergence.

use std::cell::Cell;
use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::Xxh3;

/// A run's trace. Clones share it.
#[derive(Clone)]
pub struct Trace {
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    hash: Xxh3,
    events: u64,
    /// The text trace, if one was requested.
    text: Option<BufWriter<File>>,
    /// A buffer that is reused between events.
    line: String,
}

thread_local! {
    /// The simulated time for code that runs outside of a host.
    static OUTSIDE_NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

impl Trace {
    /// An empty trace that is only hashed.
    pub fn new() -> Self {
        Self::with_text(None)
    }

    /// Creates a trace that is also written to `path` as text.
    pub fn to_file(path: &Path) -> io::Result<Self> {
        Ok(Self::with_text(Some(BufWriter::new(File::create(path)?))))
    }

    fn with_text(text: Option<BufWriter<File>>) -> Self {
        let inner = Inner { hash: Xxh3::new(), events: 0, text, line: String::new() };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Simulated time since the start of the run.
    pub fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| OUTSIDE_NOW.get())
    }

    /// Sets the simulated time for code that runs outside of a host.
    pub fn set_outside_now(&self, now: Duration) {
        OUTSIDE_NOW.set(now);
    }

    /// Adds an event.
    pub fn record(&self, kind: &str, what: fmt::Arguments<'_>) {
        let now = self.now();
        let mut guard = self.inner();
        let inner = &mut *guard;
        inner.events += 1;
        inner.line.clear();
        let seconds = now.as_secs();
        let micros = now.subsec_micros();
        writeln!(inner.line, "{seconds}.{micros:06} #{} {kind} {what}", inner.events)
            .expect("a string takes all");
        inner.hash.update(inner.line.as_bytes());
        if let Some(text) = &mut inner.text
            && text.write_all(inner.line.as_bytes()).is_err()
        {
            // Stop the text trace, because a full real disk must not change the run.
            inner.text = None;
        }
    }

    /// The hash of all events so far, and their number.
    pub fn hash(&self) -> (u128, u64) {
        let mut inner = self.inner();
        if let Some(text) = &mut inner.text {
            // A write error affects only the text trace, not the hash.
            drop(text.flush());
        }
        (inner.hash.digest128(), inner.events)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Default for Trace {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(lines: &[&str]) -> u128 {
        let trace = Trace::new();
        for line in lines {
            trace.record("test", format_args!("{line}"));
        }
        trace.hash().0
    }

    #[test]
    fn the_same_events_give_the_same_hash_and_another_order_another() {
        assert_eq!(hash_of(&["a", "b"]), hash_of(&["a", "b"]));
        assert_ne!(hash_of(&["a", "b"]), hash_of(&["b", "a"]));
        assert_ne!(hash_of(&["ab"]), hash_of(&["a", "b"]));
    }

    #[test]
    fn the_same_event_at_another_time_gives_another_hash() {
        let early = Trace::new();
        let late = Trace::new();
        early.set_outside_now(Duration::from_millis(1));
        early.record("test", format_args!("x"));
        late.set_outside_now(Duration::from_millis(2));
        late.record("test", format_args!("x"));
        assert_ne!(early.hash().0, late.hash().0);
    }
}
