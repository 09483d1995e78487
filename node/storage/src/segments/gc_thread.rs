//! The background thread that runs the steps of `gc` and paces them.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::time::Instant;

use node_core::cause::Cause;

use super::gc::Step;
use super::{Store, u64_of};
use crate::StorageError;

const PAUSE_WHEN_IDLE: Duration = Duration::from_millis(250);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(10);

const REVIEW_INTERVAL: Duration = Duration::from_secs(60);

/// The pause for each copied byte, which limits copying to 100 MB/s.
const PAUSE_NANOS_PER_BYTE: u64 = 10;

/// See [`crate::Engine::pace_rewriting`].
#[derive(Default)]
pub(super) struct Pace {
    pub(super) share: Option<f64>,
    pub(super) copied_for: Duration,
}

/// Owns the thread. Dropping it stops the thread and waits for the current step.
pub(super) struct GcThread {
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl GcThread {
    pub(super) fn start(store: Arc<Store>) -> Result<Self, StorageError> {
        let (stop, stopped) = mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name("quipu-segments".to_owned());
        let thread = thread.spawn(move || run(&store, &stopped)).map_err(|error| {
            let what = format!("starting the thread of the segments: {error}");
            StorageError::Io { what, source: Some(Cause::new(error)) }
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for GcThread {
    fn drop(&mut self) {
        // Both calls fail only after a panic, which was already printed.
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn run(store: &Store, stopped: &Receiver<()>) {
    let mut pause = PAUSE_WHEN_IDLE;
    let mut reviewed = Instant::now();
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        let began = Instant::now();
        if began >= reviewed + REVIEW_INTERVAL {
            store.gc.lock().review();
            reviewed = began;
        }
        pause = match store.gc_step() {
            Ok(Step::Idle) => PAUSE_WHEN_IDLE,
            Ok(Step::Worked) => Duration::ZERO,
            Ok(Step::Copied { bytes, is_behind }) => {
                let pause = Duration::from_nanos(u64_of(bytes) * PAUSE_NANOS_PER_BYTE);
                let (took, mut pace) = (began.elapsed(), store.gc_pace.lock());
                pace.copied_for += took;
                // A copy competes with appends, so leave them the disk for at least as long again.
                let share = pace.share.unwrap_or(0.5).clamp(0.01, 0.5);
                if is_behind { pause } else { pause.max(took.div_f64(share) - took) }
            }
            Err(error) => {
                tracing::error!(%error, "could not give back the space of deleted entries");
                PAUSE_AFTER_ERROR
            }
        };
    }
    // This includes the buffered rows, so a start after a clean stop needs no frame for replay.
    if let Err(error) = store.rows.flush() {
        tracing::warn!(%error, "the newest rows are left to the next start, which replays them");
    }
}
