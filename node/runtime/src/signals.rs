//! What signals do to the process: some end it in order, the others do nothing.
//!
//! Left alone, most signals would kill it, which is a crash: the others take its groups over only
//! when they notice. docs/operating/configuration.md has the table for operators.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Whoever sends one of these wants the process to end.
const ENDING: [(Signal, &str); 5] = [
    (Signal::TERM, "SIGTERM"),
    (Signal::INT, "SIGINT"),
    (Signal::QUIT, "SIGQUIT"),
    // The power is about to fail; also how LXC stops a container.
    (Signal::POWER, "SIGPWR"),
    // The processor time that the process was allowed is used up.
    (Signal::XCPU, "SIGXCPU"),
];

/// Log rotation, closed terminals, timers and profilers send these. A write past the greatest size
/// of a file (SIGXFSZ) also fails, and that is heard. SIGPIPE does nothing in any Rust program.
const IDLE: [(Signal, &str); 9] = [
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

/// The name of every signal that shall end the process, from now on. Two are enough: the second one
/// ends it at once.
pub fn listen() -> io::Result<mpsc::Receiver<&'static str>> {
    let (sender, receiver) = mpsc::channel(2);
    for (kind, name) in ENDING {
        let mut arrived = signal(SignalKind::from_raw(kind.as_raw()))?;
        let sender = sender.clone();
        drop(tokio::spawn(async move {
            while arrived.recv().await.is_some() && sender.send(name).await.is_ok() {}
        }));
    }
    for (kind, name) in IDLE {
        let mut arrived = signal(SignalKind::from_raw(kind.as_raw()))?;
        drop(tokio::spawn(async move {
            while arrived.recv().await.is_some() {
                tracing::info!(signal = name, "does nothing here");
            }
        }));
    }
    Ok(receiver)
}
