//! Limits concurrent client requests over all listeners. A request over the limit gets OVERLOADED
//! instead of waiting.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ApiError;

/// A semaphore that rejects instead of waiting.
#[derive(Debug, Clone)]
pub struct ConcurrencyLimit {
    free: Arc<Semaphore>,
    /// The error message when no permit is free.
    full: &'static str,
}

/// One slot of a [`ConcurrencyLimit`], released on drop.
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
