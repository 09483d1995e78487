//! Errors as RFC 9457 problems. Only this file chooses HTTP statuses for error codes.

use axum::Extension;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quipu_client::ErrorCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::extract::{Json, etag};
use node_gateway::IntoApiError;
use node_service::error::{ApiError, Detail, Outcome};

pub(crate) const MEDIA_TYPE: &str = "application/problem+json";

pub(crate) const EVENT_STREAM: &str = "text/event-stream; charset=utf-8";

pub(crate) type Reply<T> = Result<T, Problem>;

/// An error (RFC 9457).
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct Problem {
    status: u16,
    title: &'static str,
    /// What happened and what to do, for people.
    detail: String,
    /// A code of docs/errors.md, `NOT_FOUND` or `TAG_CONFLICT`.
    code: &'static str,
    /// `definite`: the call had no effect. `unknown`: it may have had one.
    outcome: &'static str,
    /// Whether the same call may succeed later.
    retriable: bool,
    /// With status 412, the key's actual version. With 410, its last version that was deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The key that has this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Box<str>>,
    /// With 410: the key was erased up to `version`, and begins anew after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    erased: Option<bool>,
}

impl Problem {
    pub(crate) fn invalid(detail: impl Into<String>) -> Problem {
        ApiError::invalid(detail).into()
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Problem {
        Problem { code: "NOT_FOUND", ..Problem::invalid(detail) }.with_status(StatusCode::NOT_FOUND)
    }

    pub(crate) fn too_large(detail: String) -> Problem {
        ApiError::new(ErrorCode::BatchTooLarge, detail).into()
    }

    pub(crate) fn erased(version: u64) -> Problem {
        let detail = format!("the key was erased up to version {version}; read after that version");
        let problem = Problem::from(ApiError::new(ErrorCode::OffsetOutOfRange, detail));
        Problem { version: Some(version), erased: Some(true), ..problem }
    }

    /// gRPC has no code of its own for a conflict of tags.
    pub(crate) fn of_tag_append(error: ApiError) -> Problem {
        let is_conflict = error.code == ErrorCode::EndOffsetConflict;
        let problem = Problem::from(error);
        if is_conflict { Problem { code: "TAG_CONFLICT", ..problem } } else { problem }
    }

    pub(crate) fn unsupported_media(detail: impl Into<String>) -> Problem {
        Problem::invalid(detail).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
    }

    /// The server-sent event that ends a stream.
    pub(crate) fn to_message(&self) -> String {
        format!("event: problem\ndata: {}\n\n", serde_json::json!(self))
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Problem {
        Problem { status: status.as_u16(), title: status.canonical_reason().unwrap_or(""), ..self }
    }
}

impl<E: IntoApiError> From<E> for Problem {
    fn from(error: E) -> Problem {
        let error = error.into_api_error();
        let status = status_of(error.code);
        Problem {
            status: status.as_u16(),
            title: status.canonical_reason().unwrap_or(""),
            code: error.code.as_str_name(),
            outcome: if error.outcome == Outcome::Definite { "definite" } else { "unknown" },
            retriable: error.retriable(),
            key: match &error.detail {
                Detail::KeyVersion { key, .. } if !key.is_empty() => {
                    Some(String::from_utf8_lossy(key).into())
                }
                _ => None,
            },
            version: match error.detail {
                Detail::KeyVersion { version, .. } => Some(version),
                _ => None,
            },
            erased: None,
            detail: error.message,
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).expect("it was made from one");
        let actual = self.version.filter(|_| status == StatusCode::PRECONDITION_FAILED).map(etag);
        let retry = self.retriable.then_some([(header::RETRY_AFTER, "1")]);
        (
            status,
            [(header::CONTENT_TYPE, MEDIA_TYPE)],
            actual,
            retry,
            Extension(self.clone()),
            Json(self),
        )
            .into_response()
    }
}

/// Turns an error that may pass into a stream that ends at once. An `EventSource` then reconnects,
/// whereas it gives up for good at any status but 200.
pub(crate) fn for_event_source(response: Response) -> Response {
    match response.extensions().get::<Problem>().filter(|problem| problem.retriable) {
        Some(problem) => {
            ([(header::CONTENT_TYPE, EVENT_STREAM)], problem.to_message()).into_response()
        }
        None => response,
    }
}

fn status_of(code: ErrorCode) -> StatusCode {
    use ErrorCode::*;
    match code {
        InvalidArgument | InvalidConfig | InvalidReplication | BatchCorrupt | BatchUnsupported => {
            StatusCode::BAD_REQUEST
        }
        Unauthenticated => StatusCode::UNAUTHORIZED,
        PermissionDenied => StatusCode::FORBIDDEN,
        UnknownTopic | UnknownPartition | UnknownGroup => StatusCode::NOT_FOUND,
        TopicExists | AlreadyInitialized | OffsetRegression | OffsetBeyondEnd | UnknownMember
        | GroupMemberFenced | GroupInstanceFenced | GroupNotEmpty | GroupFull
        | PartitionNotOwned | ProducerFenced | SequenceOutOfOrder | UnknownProducer
        | KeysNotIndexed | TooManyKeys => StatusCode::CONFLICT,
        OffsetOutOfRange => StatusCode::GONE,
        KeyVersionConflict | EndOffsetConflict => StatusCode::PRECONDITION_FAILED,
        BatchTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Overloaded => StatusCode::TOO_MANY_REQUESTS,
        Internal | Unspecified => StatusCode::INTERNAL_SERVER_ERROR,
        NotSupported => StatusCode::NOT_IMPLEMENTED,
        NotLeader | LeaderUnknown | StaleReplica | LeadershipLost | Stopping | NotInitialized
        | WrongCluster | CorruptEntry => StatusCode::SERVICE_UNAVAILABLE,
        TimedOut => StatusCode::GATEWAY_TIMEOUT,
        DiskFull => StatusCode::INSUFFICIENT_STORAGE,
    }
}
