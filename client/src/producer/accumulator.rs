//! The state that a producer's handles share with its sender task.

use std::sync::{Mutex, MutexGuard};

use tokio::sync::{Notify, Semaphore, watch};

use crate::producer::batcher::Batcher;
use crate::producer::config::ProducerConfig;

/// The batcher, the buffer limit, and the signals between `send` and the sender task.
#[derive(Debug)]
pub(crate) struct Accumulator {
    batcher: Mutex<Batcher>,
    /// One permit for each free byte of the buffer. Closed when the producer is closed.
    pub(crate) buffer_permits: Semaphore,
    /// Wakes the sender task.
    pub(crate) wake: Notify,
    /// Every batch with a lower number is acknowledged or failed.
    pub(crate) settled_below: watch::Sender<u64>,
}

impl Accumulator {
    pub(crate) fn new(config: &ProducerConfig) -> Accumulator {
        Accumulator {
            batcher: Mutex::new(Batcher::new(config.batcher())),
            buffer_permits: Semaphore::new(config.buffer_bytes),
            wake: Notify::new(),
            settled_below: watch::Sender::new(0),
        }
    }

    pub(crate) fn batcher(&self) -> MutexGuard<'_, Batcher> {
        self.batcher.lock().expect("no panic while the lock is held")
    }
}
