//! How much of what clients ask is under way at once, over all listeners. Who finds no room is told
//! OVERLOADED and never waits.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ApiError;

/// Room for so many of something.
#[derive(Debug, Clone)]
pub struct ConcurrencyLimit {
    free: Arc<Semaphore>,
    /// What is said when there is none.
    full: &'static str,
}

/// Room for one, until it is dropped.
#[derive(Debug)]
pub struct Permit {
    _permit: OwnedSemaphorePermit,
}

impl ConcurrencyLimit {
    pub fn new(count: usize, full: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), full }
    }

    pub fn take(&self) -> Result<Permit, ApiError> {
        match self.free.clone().try_acquire_owned() {
            Ok(permit) => Ok(Permit { _permit: permit }),
            Err(_) => Err(ApiError::overloaded(self.full)),
        }
    }
}
