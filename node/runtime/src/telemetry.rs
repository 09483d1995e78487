//! The log of the process: `tracing` events on standard error, as text or as JSON.
//!
//! `main` installs the subscriber once; tests and simulations install their own. Also here: the
//! panic hook, which aborts the process. If only the task died, the node could keep responding to
//! its peers without making progress, which is worse than a crash.

mod rate_limit;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write as _};
use std::panic::{self, PanicHookInfo};
use std::process;

use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::TryInitError;

use self::rate_limit::RateLimit;
use crate::config::{LogConfig, LogFilterError, LogFormat, log_filter};
use crate::limits;

/// Why the log can't be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// See [`log_filter`].
    #[error("log-level: {0}")]
    Level(#[from] LogFilterError),
    /// A subscriber is already installed.
    #[error(transparent)]
    Installed(#[from] TryInitError),
    #[error("can't start a thread for the log: {0}")]
    Thread(#[from] io::Error),
}

/// Sends all events of this process to standard error.
pub fn install(config: &LogConfig) -> Result<(), TelemetryError> {
    use tracing_subscriber::util::SubscriberInitExt;

    let lines = tracing_subscriber::fmt()
        .with_env_filter(log_filter(&config.level)?)
        // The fallback prints, and printing to a closed standard error panics.
        .log_internal_errors(false)
        .with_writer(io::stderr);
    let limit = RateLimit::default();
    match config.format {
        LogFormat::Text => {
            lines.with_ansi(io::stderr().is_terminal()).finish().with(limit.clone()).try_init()?
        }
        LogFormat::Json => {
            lines.json().flatten_event(true).finish().with(limit.clone()).try_init()?
        }
    }
    std::thread::Builder::new().name("quipu-log-limit".to_owned()).spawn(move || {
        loop {
            std::thread::park_timeout(limits::LOG_INTERVAL);
            limit.next_interval();
        }
    })?;
    Ok(())
}

/// Logs why the process exits. If the log filter hides errors, prints the reason to standard error
/// instead.
pub fn log_fatal(words: &str) {
    if tracing::enabled!(target: "quipud", tracing::Level::ERROR) {
        tracing::error!(target: "quipud", "{words}");
    } else {
        // Ignore errors: standard error may be closed.
        let _ = writeln!(io::stderr(), "quipud: {words}");
    }
}

/// Makes a panic in any task or thread log its message and abort the process.
pub fn abort_on_panic() {
    panic::set_hook(Box::new(|panic| {
        if quipu_cel::catches_panics() {
            return tracing::debug!(%panic, "a filter has failed");
        }
        log_panic(panic);
        process::abort();
    }));
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let message = panic.payload_as_str().unwrap_or("(no message)");
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let backtrace = Backtrace::capture();
    if !tracing::enabled!(tracing::Level::ERROR) {
        let _ = writeln!(io::stderr(), "quipud: panic in {thread} at {location}: {message}");
    }
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(thread, location, %backtrace, "panic: {message}");
    } else {
        tracing::error!(thread, location, "panic: {message}");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Captures the log output.
    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl Log {
        fn text(&self) -> String {
            String::from_utf8(self.0.lock().expect("whole").clone()).expect("text")
        }
    }

    impl io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("whole").extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_statement_that_repeats_is_counted_and_hides_no_other() {
        let (log, limit) = (Log::default(), RateLimit::default());
        let writer = log.clone();
        let lines = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
        tracing::subscriber::with_default(lines.finish().with(limit.clone()), || {
            for _ in 0..2 {
                (0..10_020).for_each(|group| tracing::warn!(group, "no leader"));
                tracing::error!("the disk is full");
                limit.next_interval();
            }
        });
        let count = |part| log.text().matches(part).count();
        assert_eq!(["no leader", "the disk is full", "dropped=10000"].map(count), [40, 2, 2]);
    }

    #[test]
    fn errors_that_openraft_also_returns_are_not_logged() {
        let log = Log::default();
        let lines = tracing_subscriber::fmt()
            .with_env_filter(log_filter("info").expect("well-formed"))
            .with_writer({
                let log = log.clone();
                move || log.clone()
            })
            .finish();
        tracing::subscriber::with_default(lines, || {
            tracing::error!(target: "openraft::raft::raft_inner", "a closed replica");
            tracing::warn!(target: "openraft::core::heartbeat::worker", "a heartbeat");
            tracing::error!(target: "openraft::core::raft_core", "a storage error");
        });
        let text = log.text();
        assert!(text.contains("storage error"), "{text}");
        assert!(!text.contains("a closed replica") && !text.contains("a heartbeat"), "{text}");
    }
}
