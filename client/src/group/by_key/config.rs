//! The settings and errors of [`GroupConsumer::process_by_key`](crate::GroupConsumer).

use std::fmt;
use std::time::Duration;

use crate::{Backoff, DeadLetterError, GroupConsumeError};

/// Configuration of [`GroupConsumer::process_by_key`](crate::GroupConsumer::process_by_key).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandlerConfig {
    /// How many calls of the handler run at the same time. Default: 16.
    pub at_once: usize,
    /// How often the handler may fail on a record before it becomes a dead letter. Default: 5.
    pub attempts: u32,
    /// The pauses between attempts. Each is twice the last, less up to a quarter at random.
    /// Default: from 500 ms up to 1 min.
    pub backoff: Backoff,
    /// What happens to the later records of a dead letter's key. Default: they wait.
    pub after_failure: AfterFailure,
}

/// What happens to the later records of a dead letter's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterFailure {
    /// They become dead letters too, and are handled in order once it is handled or dropped.
    Wait,
    /// They are handled as usual, and so before any retry of the dead letter.
    Continue,
}

/// Why a handler has not handled a record. Anything that can be displayed converts to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandlerError(pub(super) Failure);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    Retriable(String),
    Permanent(String),
    Postponed(Duration),
}

/// Why [`GroupConsumer::process_by_key`](crate::GroupConsumer::process_by_key) ended early.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessByKeyError {
    /// The coordinator rejected a request, or a partition cannot be read.
    #[error(transparent)]
    Consume(#[from] GroupConsumeError),
    /// The dead letters can't be read or written.
    #[error("the group's topic of dead letters: {0}")]
    DeadLetters(#[from] DeadLetterError),
}

impl Default for HandlerConfig {
    fn default() -> HandlerConfig {
        HandlerConfig {
            at_once: 16,
            attempts: 5,
            backoff: Backoff { initial: Duration::from_millis(500), max: Duration::from_secs(60) },
            after_failure: AfterFailure::Wait,
        }
    }
}

impl HandlerError {
    /// No further attempt can succeed, so the record becomes a dead letter at once.
    pub fn permanent(error: impl fmt::Display) -> HandlerError {
        HandlerError(Failure::Permanent(format!("{error:#}")))
    }

    /// The handler is called again after `pause`, and this call does not count as an attempt. Use
    /// it while a service is down for all records.
    #[must_use]
    pub fn postponed(pause: Duration) -> HandlerError {
        HandlerError(Failure::Postponed(pause))
    }
}

impl<E: fmt::Display> From<E> for HandlerError {
    fn from(error: E) -> HandlerError {
        HandlerError(Failure::Retriable(format!("{error:#}")))
    }
}
