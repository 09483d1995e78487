//! Converts a gRPC status into a [`CallError`], with its code and outcome.
//!
//! A node reports both in the status details. A transport error is definite only if no connection
//! could be made. Any other is `Unknown`, because the request may have left before the connection
//! broke.

use std::error::Error as _;
use std::time::Duration;

use quipu_proto::v1;
use tonic::Status;

use crate::error::{CallError, Code, ErrorCode, Outcome};

impl CallError {
    /// Converts a status from the node at `address`, or from the transport.
    pub(crate) fn of_status(address: &str, status: &Status) -> CallError {
        match quipu_proto::error_of_status(status) {
            Some(error) => CallError::of_node(error),
            None => CallError::of_transport(address, status),
        }
    }

    /// Converts a node's error. An unspecified outcome counts as unknown.
    pub(crate) fn of_node(error: v1::Error) -> CallError {
        let outcome = match error.outcome() {
            v1::Outcome::Definite => Outcome::Definite,
            v1::Outcome::Unknown | v1::Outcome::Unspecified => Outcome::Unknown,
        };
        let wait = Duration::from_millis(error.retry_after_ms.into());
        CallError {
            code: Code::Server(error.code()),
            outcome,
            retriable: error.retriable,
            retry_after: (!wait.is_zero()).then_some(wait),
            message: error.message.clone(),
            detail: Some(Box::new(error)),
        }
    }

    fn of_transport(address: &str, status: &Status) -> CallError {
        if never_connected(status) {
            return CallError::unreachable(address, &reason(status));
        }
        let message = format!("{address}: {}", reason(status));
        match status.code() {
            tonic::Code::Unimplemented => CallError {
                code: Code::Server(ErrorCode::NotSupported),
                outcome: Outcome::Definite,
                retriable: false,
                retry_after: None,
                message: format!("{address} does not know this call: {}", reason(status)),
                detail: None,
            },
            tonic::Code::DeadlineExceeded => CallError::local(Code::DeadlinePassed, message),
            // These codes mean a message over the size limit, so a retry would fail too.
            tonic::Code::OutOfRange | tonic::Code::InvalidArgument => {
                CallError { retriable: false, ..CallError::local(Code::BadAnswer, message) }
            }
            _ => CallError::local(Code::ConnectionLost, message),
        }
    }

    /// No connection could be made; nothing was sent.
    pub(crate) fn unreachable(address: &str, reason: &str) -> CallError {
        CallError {
            outcome: Outcome::Definite,
            ..CallError::local(Code::Unreachable, format!("{address}: {reason}"))
        }
    }

    /// No answer within `wait`.
    pub(crate) fn deadline_passed(address: &str, wait: Duration) -> CallError {
        CallError::local(
            Code::DeadlinePassed,
            format!("{address}: no answer within {} ms", wait.as_millis()),
        )
    }

    /// `address` does not respond, and another node has become the leader.
    pub(crate) fn deposed(address: &str) -> CallError {
        let message = format!("{address}: no answer, and another node leads by now");
        CallError::local(Code::ConnectionLost, message)
    }

    /// The response from `address` is malformed.
    pub(crate) fn bad_response(address: &str, reason: &str) -> CallError {
        CallError {
            retriable: false,
            ..CallError::local(Code::BadAnswer, format!("{address}: {reason}"))
        }
    }

    /// `address` now belongs to a different node.
    pub(crate) fn moved(address: &str, node: u64, other: u64) -> CallError {
        let message = format!("{address} has gone from node {node} to node {other}");
        CallError { outcome: Outcome::Definite, ..CallError::local(Code::Unreachable, message) }
    }

    /// `address` belongs to cluster `theirs` instead of `ours`.
    pub(crate) fn wrong_cluster(address: &str, theirs: &str, ours: &str) -> CallError {
        let message = format!(
            "{address} belongs to cluster {theirs}, and this client works with cluster {ours}: \
             connect anew to use the other one"
        );
        CallError {
            retriable: true,
            ..CallError::rejected_locally(ErrorCode::WrongCluster, message)
        }
    }

    /// The response is of a different kind than the read request.
    pub(crate) fn wrong_response_kind() -> CallError {
        let message = "the node answers another question than it was asked".to_owned();
        CallError { retriable: false, ..CallError::local(Code::BadAnswer, message) }
    }

    /// A local rejection, with the code that a node would have returned.
    pub(crate) fn rejected_locally(code: ErrorCode, message: String) -> CallError {
        CallError {
            outcome: Outcome::Definite,
            retriable: false,
            ..CallError::local(Code::Server(code), message)
        }
    }

    /// The caller's input cannot be sent.
    pub(crate) fn invalid_input(message: impl Into<String>) -> CallError {
        CallError {
            outcome: Outcome::Definite,
            retriable: false,
            ..CallError::local(Code::InvalidInput, message.into())
        }
    }

    /// A failure that the client detected after sending: retriable, with an unknown outcome.
    pub(crate) fn local(code: Code, message: String) -> CallError {
        CallError {
            code,
            outcome: Outcome::Unknown,
            retriable: true,
            retry_after: None,
            message,
            detail: None,
        }
    }

    /// Returns the leader's address, if the node included it.
    pub(crate) fn leader_address(&self) -> Option<&str> {
        let address = self.detail.as_ref()?.leader_address.as_str();
        (!address.is_empty()).then_some(address)
    }

    /// Returns the topic's batch size limit, if the node included it.
    pub(crate) fn batch_bytes_max(&self) -> Option<usize> {
        let limit = self.detail.as_ref()?.batch_bytes_max?;
        usize::try_from(limit).ok()
    }

    /// Whether the node is healthy but not the leader.
    pub(crate) fn is_about_leadership(&self) -> bool {
        use ErrorCode::{LeaderUnknown, LeadershipLost, NotLeader};
        [NotLeader, LeaderUnknown, LeadershipLost].iter().any(|code| self.is(*code))
    }

    /// Whether the node does not know the topic or the partition.
    pub(crate) fn is_about_existence(&self) -> bool {
        self.is(ErrorCode::UnknownTopic) || self.is(ErrorCode::UnknownPartition)
    }

    /// Makes "unknown topic or partition" from a presumed leader retriable. The node may have lost
    /// its replica or not have it yet, so only a metadata refresh can settle the question.
    pub(crate) fn retry_if_unknown_topic(mut self) -> CallError {
        self.retriable |= self.is_about_existence();
        self
    }

    /// Whether the connection is unusable, or the node is stuck or stopping.
    pub(crate) fn is_about_the_connection(&self) -> bool {
        matches!(self.code, Code::Unreachable | Code::ConnectionLost | Code::DeadlinePassed)
            || self.is(ErrorCode::Stopping)
            || self.is(ErrorCode::WrongCluster)
    }
}

fn never_connected(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Returns the innermost cause, because the outer errors are generic.
fn reason(status: &Status) -> String {
    let mut reason = status.message().to_owned();
    let mut cause = status.source();
    while let Some(error) = cause {
        reason = error.to_string();
        cause = error.source();
    }
    if reason.is_empty() { status.code().to_string() } else { reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_s_error_keeps_its_fields() {
        let node_error = v1::Error {
            code: ErrorCode::Overloaded.into(),
            outcome: v1::Outcome::Definite.into(),
            retriable: true,
            retry_after_ms: 250,
            message: "too many appends wait".to_owned(),
            ..v1::Error::default()
        };
        let error = CallError::of_status("a:1", &quipu_proto::status_of_error(&node_error));
        assert_eq!(error.code, Code::Server(ErrorCode::Overloaded));
        assert_eq!(error.outcome, Outcome::Definite);
        assert_eq!(error.retry_after, Some(Duration::from_millis(250)));
        assert!(error.retriable);
    }

    #[test]
    fn an_outcome_left_open_is_unknown() {
        let node_error = v1::Error { code: ErrorCode::Internal.into(), ..v1::Error::default() };
        assert_eq!(CallError::of_node(node_error).outcome, Outcome::Unknown);
    }

    #[test]
    fn a_refused_connection_is_definite() {
        let refused = tonic::ConnectError("connection refused".into());
        let status = Status::from_error(Box::new(refused));
        let error = CallError::of_status("a:1", &status);
        assert_eq!(error.code, Code::Unreachable);
        assert_eq!(error.outcome, Outcome::Definite);
    }

    #[test]
    fn a_broken_connection_is_unknown() {
        for status in [Status::unavailable("reset"), Status::cancelled(""), Status::unknown("")] {
            let error = CallError::of_status("a:1", &status);
            assert_eq!(error.code, Code::ConnectionLost);
            assert_eq!(error.outcome, Outcome::Unknown);
        }
    }

    #[test]
    fn a_call_that_the_node_does_not_know_is_not_supported() {
        let error = CallError::of_status("a:1", &Status::unimplemented(""));
        assert!(error.is(ErrorCode::NotSupported));
        assert_eq!((error.outcome, error.retriable), (Outcome::Definite, false));
    }
}
