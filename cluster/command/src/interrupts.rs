//! Handles SIGINT, SIGTERM and SIGHUP for commands that need to clean up.
//!
//! Other commands keep the default handlers and exit immediately. These get a short grace period; a
//! second signal or the end of that period exits the process, whatever it is waiting for.

use std::time::Duration;

use anyhow::Context as _;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::failure::INTERRUPTED;

/// The grace period, after which the process exits.
const GRACE_PERIOD: Duration = Duration::from_millis(1_800);

/// The part of the grace period that may be spent waiting for the cluster.
pub const FINAL_REQUEST_TIMEOUT: Duration = Duration::from_millis(1_200);
const _: () = assert!(FINAL_REQUEST_TIMEOUT.as_millis() < GRACE_PERIOD.as_millis());

/// Notifies a command of the first termination signal.
pub struct Interrupts(watch::Receiver<bool>);

impl Interrupts {
    /// Installs the signal handlers for the whole process.
    pub fn listen() -> anyhow::Result<Interrupts> {
        Interrupts::with_grace_period(GRACE_PERIOD)
    }

    /// Like [`Interrupts::listen`], for a command that waits for the user's own work.
    pub fn with_grace_period(grace_period: Duration) -> anyhow::Result<Interrupts> {
        let listen = |kind| signal(kind).context("can't listen for signals");
        let mut signals = [
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ];
        let (received, interrupts) = watch::channel(false);
        tokio::spawn(async move {
            next(&mut signals).await;
            received.send_replace(true);
            tokio::select! {
                () = next(&mut signals) => {}
                () = sleep(grace_period) => {}
            }
            std::process::exit(INTERRUPTED.into());
        });
        Ok(Interrupts(interrupts))
    }

    /// Whether a signal has arrived.
    pub fn has_arrived(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits for the first signal, or returns immediately if it has already arrived.
    pub async fn next(&mut self) {
        if self.0.wait_for(|received| *received).await.is_err() {
            // The signal task is gone, so the runtime is shutting down.
            std::future::pending::<()>().await;
        }
    }
}

async fn next([interrupt, terminate, hangup]: &mut [Signal; 3]) {
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}
