//! The demo's status line: acknowledged and read counts, leaders and p99. It is for display only;
//! the verdict never uses these counts.

use std::io::{IsTerminal as _, stderr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::{Mutex, MutexGuard};
use quipu_command::latency::Latencies;
use quipu_command::output::live::progress;
use quipu_command::output::table::grouped;
use tokio::time::Instant;

/// Shared by the tasks that count and the task that displays.
#[derive(Debug, Clone)]
pub(super) struct Progress(Arc<Counters>);

#[derive(Debug)]
struct Counters {
    events: u64,
    started: Instant,
    acked: AtomicU64,
    read: AtomicU64,
    leader: Mutex<String>,
    latencies: Mutex<Latencies>,
    bar: ProgressBar,
}

impl Progress {
    pub(super) fn begin(events: usize) -> Progress {
        Progress(Arc::new(Counters {
            events: u64::try_from(events).unwrap_or(u64::MAX),
            started: Instant::now(),
            acked: AtomicU64::new(0),
            read: AtomicU64::new(0),
            leader: Mutex::new(String::new()),
            latencies: Mutex::new(Latencies::default()),
            bar: progress(None),
        }))
    }

    pub(super) fn acked(&self, latency: Duration) {
        self.0.acked.fetch_add(1, Ordering::Relaxed);
        self.latencies().record(latency);
    }

    pub(super) fn read(&self, count: usize) {
        self.0.read.fetch_add(u64::try_from(count).unwrap_or(0), Ordering::Relaxed);
    }

    /// Sets the text about the partitions' leaders.
    pub(super) fn leader(&self, what: String) {
        *self.0.leader.lock() = what;
    }

    /// Prints a permanent line with the elapsed time.
    #[allow(clippy::print_stderr, reason = "what happens is told beside the verdict")]
    pub(super) fn log(&self, what: &str) {
        let line = format!("{:>5.1} s  {what}", self.0.started.elapsed().as_secs_f64());
        if stderr().is_terminal() {
            self.0.bar.println(line);
        } else {
            eprintln!("{line}");
        }
    }

    /// Redraws the status line on a terminal; elsewhere prints it only if `is_line` is set. The p99
    /// covers the records acknowledged since the last call with `is_line`.
    pub(super) fn show(&self, is_line: bool) {
        let leader = self.0.leader.lock().clone();
        let mut latencies = self.latencies();
        let line = format!(
            "acked {} of {}, read {}, {leader}, p99 {} ms",
            grouped(self.0.acked.load(Ordering::Relaxed)),
            grouped(self.0.events),
            grouped(self.0.read.load(Ordering::Relaxed)),
            latencies.percentile_ms(0.99)
        );
        if is_line {
            latencies.clear();
        }
        drop(latencies);
        if stderr().is_terminal() {
            self.0.bar.set_message(line);
        } else if is_line {
            self.log(&line);
        }
    }

    /// Clears the status line.
    pub(super) fn end(&self) {
        self.0.bar.finish_and_clear();
    }

    fn latencies(&self) -> MutexGuard<'_, Latencies> {
        self.0.latencies.lock()
    }
}
