//! The library's errors, with one enum for each kind of operation.
//!
//! Every error has a [`Code`] (what happened), an [`Outcome`] (whether the call may have taken
//! effect) and a `retriable` flag (whether the same call may succeed later). The library has
//! already retried within its timeouts before it returns an error.
//!
//! `status` converts a gRPC status into a [`CallError`].

use std::fmt;
use std::time::Duration;

use quipu_batch::PushError;
use quipu_proto::v1;

pub use quipu_proto::v1::ErrorCode;

use crate::key::KeyVersion;

/// Whether a failed call may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// The call had no effect, and never will.
    Definite,
    /// The call may have taken effect, or may still do so.
    Unknown,
}

/// The kind of an error, as reported by a node or detected by this library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Code {
    /// A node rejected the call. docs/errors.md lists these codes.
    Server(ErrorCode),
    /// No connection could be made, so nothing was sent.
    Unreachable,
    /// The connection broke before the response arrived.
    ConnectionLost,
    /// The response did not arrive in time.
    DeadlinePassed,
    /// The producer or consumer was closed.
    Closed,
    /// The caller's input is invalid and was not sent.
    InvalidInput,
    /// A node's response is malformed or fails its checksum.
    BadAnswer,
}

/// A call that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallError {
    /// The kind of error.
    pub code: Code,
    /// Whether any attempt of the call may have taken effect.
    pub outcome: Outcome,
    /// Whether the same call may succeed later.
    pub retriable: bool,
    /// The minimum delay before a retry, if the node requested one.
    pub retry_after: Option<Duration>,
    /// A human-readable description, with advice on what to do.
    pub message: String,
    /// The node's original error, if the error came from a node.
    pub detail: Option<Box<v1::Error>>,
}

/// Why a client, producer or consumer could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The configuration is inconsistent or out of bounds.
    #[error("invalid configuration: {0}")]
    InvalidConfig(String),
    /// No node responded in time, or none accepted the login.
    #[error("no node {}: {}", failure_verb(.tried), join_tried(.tried))]
    Unreachable {
        /// Each address that was tried, with its last error.
        tried: Vec<(String, CallError)>,
    },
}

/// Why a one-shot append failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The partition's end offset is not the one expected; nothing was appended.
    #[error("the end offset is {end_offset}, not {expected}")]
    EndOffsetConflict {
        /// The end offset that the caller expected.
        expected: u64,
        /// The actual end offset.
        end_offset: u64,
    },
    /// A key's version is not the one expected; nothing was appended.
    #[error("{actual}, not the expected version")]
    VersionConflict {
        /// The first conflicting key, with its actual version.
        actual: KeyVersion,
    },
    /// The records cannot be encoded as a batch.
    #[error("invalid records: {0}")]
    InvalidRecords(String),
    /// Any other failure of the call.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Why a record was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProduceError {
    /// The record is too large for a batch or for the producer's buffer.
    #[error("invalid record: {0}")]
    InvalidRecord(String),
    /// The topic has no such partition.
    #[error("topic {topic} has {partition_count} partitions, no partition {partition}")]
    UnknownPartition {
        /// The requested topic.
        topic: String,
        /// The requested partition.
        partition: u32,
        /// The topic's partition count.
        partition_count: u32,
    },
    /// The producer was closed before it accepted the record, or stopped before it was
    /// acknowledged.
    #[error("the producer is closed")]
    Closed {
        /// `Unknown` if the record had been sent.
        outcome: Outcome,
    },
    /// The record was not acknowledged within `delivery_timeout`.
    #[error("not acknowledged within {after:?}; last failure: {last}")]
    Expired {
        /// The producer's `delivery_timeout`.
        after: Duration,
        /// `Unknown` if the record was sent and no response showed whether it was appended.
        outcome: Outcome,
        /// The error of the last attempt, or what the record was waiting for.
        last: String,
    },
    /// This record was in flight behind an earlier record of the partition that failed with an
    /// unknown outcome, so its own outcome is unknown too.
    #[error("sent behind a record whose outcome is unknown: {cause}")]
    BehindUnknown {
        /// The error of the earlier record.
        cause: String,
    },
    /// A node rejected the record permanently.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Why a fetch, a read by key or an offset lookup failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The requested offset is outside the partition's range.
    #[error("offset {offset} is outside {log_start_offset}..={high_watermark}")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: u64,
        /// The first offset that is still retained.
        log_start_offset: u64,
        /// The end offset (exclusive) of the readable records.
        high_watermark: u64,
    },
    /// Retention has deleted some of the key's requested records.
    #[error("the records of the key up to version {version} are gone")]
    KeyGone {
        /// The last deleted version. Read after it to get the remaining records.
        version: u64,
    },
    /// The received data fails its checksum or is not a valid record batch.
    #[error("what was read at offset {offset} is damaged: {reason}")]
    Corrupt {
        /// The requested offset.
        offset: u64,
        /// What is wrong with the data.
        reason: String,
    },
    /// The response does not start at the expected offset. Records are never skipped silently.
    #[error("records {expected}..{found} are missing")]
    Gap {
        /// The offset that was expected next.
        expected: u64,
        /// The offset that was received.
        found: u64,
    },
    /// Any other failure of the call.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Why a consumer operation on a partition failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsumeError {
    /// Reading failed.
    #[error("topic {topic}, partition {partition}: {source}")]
    Read {
        /// The topic name.
        topic: String,
        /// The partition number.
        partition: u32,
        /// If true, the consumer delivers nothing more from this partition until the next seek. If
        /// false, it keeps retrying.
        stopped: bool,
        /// The underlying error.
        source: ReadError,
    },
    /// The partition is not assigned to this consumer.
    #[error("topic {topic}, partition {partition} is not assigned")]
    NotAssigned {
        /// The topic name.
        topic: String,
        /// The partition number.
        partition: u32,
    },
}

/// Why an operation on group offsets failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The offset is below the committed one, which requires `reset`. Nothing was committed.
    #[error("the group has committed offset {committed_offset}; use reset to go back")]
    OffsetRegression {
        /// The group's committed offset.
        committed_offset: u64,
    },
    /// The offset is beyond the end of the partition. Nothing was committed.
    #[error("{message}")]
    OffsetBeyondEnd {
        /// The partition's end offset (exclusive).
        end_offset: u64,
        /// A description that names the offset and the partition.
        message: String,
    },
    /// Any other failure of the call.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Why an administrative call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// A topic with this name already exists.
    #[error("topic {topic} exists")]
    TopicExists {
        /// The topic name.
        topic: String,
    },
    /// There is no such topic.
    #[error("there is no topic {topic}")]
    UnknownTopic {
        /// The requested topic.
        topic: String,
    },
    /// The cluster has no node with this id.
    #[error("the cluster has no node {node}")]
    UnknownNode {
        /// The requested node id.
        node: u64,
    },
    /// Any other failure of the call.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// An error's code, its outcome, and whether it is retriable.
type ErrorTraits = (Code, Outcome, bool);

macro_rules! impl_accessors {
    ($($error:ty),+ $(,)?) => {$(
        impl $error {
            /// Returns the kind of error.
            #[must_use]
            pub fn code(&self) -> Code {
                self.traits().0
            }

            /// Returns whether the call may have taken effect.
            #[must_use]
            pub fn outcome(&self) -> Outcome {
                self.traits().1
            }

            /// Whether the same call may succeed later.
            #[must_use]
            pub fn retriable(&self) -> bool {
                self.traits().2
            }
        }
    )+};
}

impl_accessors!(
    CallError,
    ConnectError,
    AppendError,
    ProduceError,
    ReadError,
    ConsumeError,
    GroupError,
    AdminError,
);

const fn refused(code: ErrorCode) -> ErrorTraits {
    (Code::Server(code), Outcome::Definite, false)
}

impl CallError {
    fn traits(&self) -> ErrorTraits {
        (self.code, self.outcome, self.retriable)
    }

    /// Whether the error has this server error code.
    #[must_use]
    pub fn is(&self, code: ErrorCode) -> bool {
        self.code == Code::Server(code)
    }
}

impl ConnectError {
    fn traits(&self) -> ErrorTraits {
        match self {
            ConnectError::InvalidConfig(_) => (Code::InvalidInput, Outcome::Definite, false),
            ConnectError::Unreachable { .. } => (Code::Unreachable, Outcome::Definite, true),
        }
    }
}

impl AppendError {
    fn traits(&self) -> ErrorTraits {
        match self {
            AppendError::EndOffsetConflict { .. } => refused(ErrorCode::EndOffsetConflict),
            AppendError::VersionConflict { .. } => refused(ErrorCode::KeyVersionConflict),
            AppendError::InvalidRecords(_) => (Code::InvalidInput, Outcome::Definite, false),
            AppendError::Call(error) => error.traits(),
        }
    }
}

impl ProduceError {
    fn traits(&self) -> ErrorTraits {
        match self {
            ProduceError::InvalidRecord(_) => (Code::InvalidInput, Outcome::Definite, false),
            ProduceError::UnknownPartition { .. } => refused(ErrorCode::UnknownPartition),
            ProduceError::Closed { outcome } => (Code::Closed, *outcome, false),
            ProduceError::Expired { outcome, .. } => (Code::DeadlinePassed, *outcome, true),
            ProduceError::BehindUnknown { .. } => (Code::DeadlinePassed, Outcome::Unknown, true),
            ProduceError::Call(error) => error.traits(),
        }
    }
}

impl ReadError {
    fn traits(&self) -> ErrorTraits {
        match self {
            ReadError::OffsetOutOfRange { .. } | ReadError::KeyGone { .. } => {
                refused(ErrorCode::OffsetOutOfRange)
            }
            ReadError::Corrupt { .. } | ReadError::Gap { .. } => {
                (Code::BadAnswer, Outcome::Definite, false)
            }
            ReadError::Call(error) => error.traits(),
        }
    }
}

impl ConsumeError {
    fn traits(&self) -> ErrorTraits {
        match self {
            ConsumeError::Read { source, .. } => source.traits(),
            ConsumeError::NotAssigned { .. } => (Code::InvalidInput, Outcome::Definite, false),
        }
    }
}

impl GroupError {
    fn traits(&self) -> ErrorTraits {
        match self {
            GroupError::OffsetRegression { .. } => refused(ErrorCode::OffsetRegression),
            GroupError::OffsetBeyondEnd { .. } => refused(ErrorCode::OffsetBeyondEnd),
            GroupError::Call(error) => error.traits(),
        }
    }
}

impl AdminError {
    fn traits(&self) -> ErrorTraits {
        match self {
            AdminError::TopicExists { .. } => refused(ErrorCode::TopicExists),
            AdminError::UnknownTopic { .. } => refused(ErrorCode::UnknownTopic),
            AdminError::UnknownNode { .. } => (Code::InvalidInput, Outcome::Definite, false),
            AdminError::Call(error) => error.traits(),
        }
    }
}

impl From<PushError> for ProduceError {
    fn from(error: PushError) -> ProduceError {
        ProduceError::InvalidRecord(error.to_string())
    }
}

impl Code {
    /// Returns the code's upper-case name, as in docs/errors.md and docs/client.md.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Code::Server(code) => code.as_str_name(),
            Code::Unreachable => "UNREACHABLE",
            Code::ConnectionLost => "CONNECTION_LOST",
            Code::DeadlinePassed => "DEADLINE_PASSED",
            Code::Closed => "CLOSED",
            Code::InvalidInput => "INVALID_INPUT",
            Code::BadAnswer => "BAD_ANSWER",
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outcome::Definite => "definite",
            Outcome::Unknown => "unknown",
        })
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)?;
        match self.outcome {
            Outcome::Definite => Ok(()),
            Outcome::Unknown => f.write_str(" (it may have happened)"),
        }
    }
}

impl std::error::Error for CallError {}

/// Completes the message "no node …", depending on whether a login was rejected.
fn failure_verb(tried: &[(String, CallError)]) -> &'static str {
    let is_refused = tried.iter().any(|(_, error)| error.is(ErrorCode::Unauthenticated));
    if is_refused { "let this client in" } else { "answered" }
}

fn join_tried(tried: &[(String, CallError)]) -> String {
    let describe = |(address, error): &(String, CallError)| {
        if error.message.starts_with(address) {
            error.to_string()
        } else {
            format!("{address}: {error}")
        }
    };
    let each: Vec<String> = tried.iter().map(describe).collect();
    each.join(", ")
}
