//! Signal handling: some signals shut the node down gracefully, and the others are ignored.
//!
//! By default most signals would kill the process, and its groups would have no leader until the
//! peers detect the crash. docs/operating/configuration.md has the table for operators.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Signals that request a shutdown.
const TERMINATING: [(Signal, &str); 5] = [
    (Signal::TERM, "SIGTERM"),
    (Signal::INT, "SIGINT"),
    (Signal::QUIT, "SIGQUIT"),
    // The power is about to fail; also how LXC stops a container.
    (Signal::POWER, "SIGPWR"),
    // The process has reached its CPU time limit.
    (Signal::XCPU, "SIGXCPU"),
];

/// Signals from log rotation, closed terminals, timers and profilers. A write beyond the file size
/// limit (SIGXFSZ) also returns an error, which is handled. Rust programs ignore SIGPIPE anyway.
const IGNORED: [(Signal, &str); 9] = [
    (Signal::HUP, "SIGHUP"),
    (Signal::USR1, "SIGUSR1"),
    (Signal::USR2, "SIGUSR2"),
    (Signal::ALARM, "SIGALRM"),
    (Signal::VTALARM, "SIGVTALRM"),
    (Signal::PROF, "SIGPROF"),
    (Signal::IO, "SIGIO"),
    (Signal::STKFLT, "SIGSTKFLT"),
    (Signal::XFSZ, "SIGXFSZ"),
];

/// Installs the handlers, and returns the names of the shutdown signals as they arrive. A capacity
/// of two is enough: the second signal ends the process at once.
pub fn listen() -> io::Result<mpsc::Receiver<&'static str>> {
    let (sender, receiver) = mpsc::channel(2);
    for (kind, name) in TERMINATING {
        let mut arrived = signal(SignalKind::from_raw(kind.as_raw()))?;
        let sender = sender.clone();
        drop(tokio::spawn(async move {
            while arrived.recv().await.is_some() && sender.send(name).await.is_ok() {}
        }));
    }
    for (kind, name) in IGNORED {
        let mut arrived = signal(SignalKind::from_raw(kind.as_raw()))?;
        drop(tokio::spawn(async move {
            while arrived.recv().await.is_some() {
                tracing::info!(signal = name, "does nothing here");
            }
        }));
    }
    Ok(receiver)
}
