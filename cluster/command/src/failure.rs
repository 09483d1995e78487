//! Maps errors to exit codes and messages.

use std::fmt;

use quipu_client::{
    AdminError, AppendError, CallError, Code, ConnectError, ConsumeError, GroupConsumeError,
    GroupError, Outcome, ProduceError, ReadError,
};

use crate::output::PipeClosedError;

/// The operation or the verdict failed.
const FAILED: u8 = 1;
/// The command line is invalid.
pub const USAGE: u8 = 2;
/// No node was reachable, or the outcome of the operation is unknown.
const UNKNOWN: u8 = 3;
/// Ctrl-C or SIGTERM. Shells use the same code for a process ended by SIGINT.
pub const INTERRUPTED: u8 = 130;

/// An error of the command itself, as opposed to one from the client library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandError {
    /// The command line is invalid in a way that clap can't detect.
    Usage(String),
    /// Ctrl-C or SIGTERM.
    Interrupted,
    /// The error was already printed, so only the exit code remains.
    Reported,
    /// Like `Reported`, but the outcome of the operation is unknown.
    ReportedUnknown,
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CommandError::Usage(what) => f.write_str(what),
            CommandError::Interrupted => f.write_str("interrupted"),
            CommandError::Reported | CommandError::ReportedUnknown => {
                f.write_str("failed, as told above")
            }
        }
    }
}

impl std::error::Error for CommandError {}

pub fn usage<T>(what: impl Into<String>) -> anyhow::Result<T> {
    Err(CommandError::Usage(what.into()).into())
}

/// The exit code of a command that ended in `error`.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    for cause in error.chain() {
        if cause.is::<PipeClosedError>() {
            return 0;
        }
        if let Some(failure) = cause.downcast_ref::<CommandError>() {
            return match failure {
                CommandError::Usage(_) => USAGE,
                CommandError::Interrupted => INTERRUPTED,
                CommandError::Reported => FAILED,
                CommandError::ReportedUnknown => UNKNOWN,
            };
        }
        if let Some(ErrorClass { code, outcome, .. }) = classify(cause) {
            let is_unknown = outcome == Outcome::Unknown || code == Code::Unreachable;
            return if is_unknown { UNKNOWN } else { FAILED };
        }
    }
    FAILED
}

/// Joins the messages of an error chain, omitting a cause that the text so far already ends with.
pub fn text(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Whether the same request may succeed later.
pub fn is_retriable(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| classify(cause).is_some_and(|classify| classify.retriable))
}

/// Whether the error needs no message, because it was printed already or stdout was closed.
pub fn is_reported(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let failure = cause.downcast_ref::<CommandError>();
        cause.is::<PipeClosedError>()
            || matches!(failure, Some(CommandError::Reported | CommandError::ReportedUnknown))
    })
}

/// The classification that all errors of the client library provide.
struct ErrorClass {
    code: Code,
    outcome: Outcome,
    retriable: bool,
}

fn classify(cause: &(dyn std::error::Error + 'static)) -> Option<ErrorClass> {
    macro_rules! first_of {
        ($($error:ty),+) => {
            None$(.or_else(|| cause.downcast_ref::<$error>().map(|error| ErrorClass {
                code: error.code(),
                outcome: error.outcome(),
                retriable: error.retriable(),
            })))+
        };
    }
    first_of!(
        CallError,
        ConnectError,
        AppendError,
        ProduceError,
        ReadError,
        ConsumeError,
        GroupError,
        GroupConsumeError,
        AdminError
    )
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, anyhow};

    use super::*;

    fn call_error(code: Code, outcome: Outcome) -> CallError {
        CallError {
            code,
            outcome,
            retriable: false,
            retry_after: None,
            message: String::new(),
            detail: None,
        }
    }

    #[test]
    fn an_unknown_outcome_and_an_unreachable_cluster_are_told_apart_from_a_failure() {
        let timed_out = call_error(Code::DeadlinePassed, Outcome::Unknown);
        assert_eq!(exit_code(&AppendError::Call(timed_out).into()), 3);
        let unreachable = call_error(Code::Unreachable, Outcome::Definite);
        assert_eq!(exit_code(&AdminError::Call(unreachable).into()), 3);
        let closed = call_error(Code::Closed, Outcome::Definite);
        let error = Err::<(), _>(ReadError::Call(closed)).context("reading").unwrap_err();
        assert_eq!(exit_code(&error), 1);
        assert_eq!(exit_code(&anyhow!("anything else")), 1);
    }

    #[test]
    fn a_cause_is_printed_once() {
        let closed = call_error(Code::Closed, Outcome::Definite);
        let read = ConsumeError::Read {
            topic: "t".to_owned(),
            partition: 1,
            stopped: true,
            source: ReadError::Call(closed),
        };
        let error = anyhow::Error::from(read).context("following");
        assert_eq!(text(&error), "following: topic t, partition 1: CLOSED: ");
        assert_eq!(text(&anyhow!("a").context("b")), "b: a");
    }

    #[test]
    fn usage_interrupts_and_closed_pipes_have_their_codes() {
        assert_eq!(exit_code(&usage::<()>("no").unwrap_err()), 2);
        assert_eq!(exit_code(&CommandError::Interrupted.into()), 130);
        let closed: anyhow::Error = PipeClosedError.into();
        assert_eq!(exit_code(&closed), 0);
        assert!(is_reported(&closed));
        assert!(!is_reported(&anyhow!("news")));
    }
}
