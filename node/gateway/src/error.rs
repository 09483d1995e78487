//! Converts the client library's errors back into the node's, keeping code and outcome.

use quipu_client::{
    AdminError, AppendError, CallError, Code, ConnectError, DeadLetterError, ErrorCode, GroupError,
    ReadError, RepositoryError,
};
use quipu_query::position::PositionError;
use quipu_query::state::StateError;

use node_service::ApiResult;
use node_service::error::{ApiError, Detail, Outcome};

/// An error that a caller of the gateway can get.
pub trait IntoApiError {
    fn into_api_error(self) -> ApiError;
}

pub(crate) trait Converted<T> {
    fn converted(self) -> ApiResult<T>;
}

impl<T, E: IntoApiError> Converted<T> for Result<T, E> {
    fn converted(self) -> ApiResult<T> {
        self.map_err(E::into_api_error)
    }
}

impl IntoApiError for ApiError {
    fn into_api_error(self) -> ApiError {
        self
    }
}

impl IntoApiError for CallError {
    fn into_api_error(self) -> ApiError {
        let outcome = match self.outcome {
            quipu_client::Outcome::Definite => Outcome::Definite,
            quipu_client::Outcome::Unknown => Outcome::Unknown,
        };
        let key = self.detail.and_then(|detail| detail.key_version);
        let detail =
            key.map_or(Detail::None, |it| Detail::KeyVersion { key: it.key, version: it.version });
        ApiError { outcome, detail, ..error(self.code, &self.message) }
    }
}

impl IntoApiError for AppendError {
    fn into_api_error(self) -> ApiError {
        let plain = error(self.code(), &self);
        match self {
            AppendError::Call(call) => call.into_api_error(),
            AppendError::VersionConflict { actual } => {
                let detail = Detail::KeyVersion { key: actual.key, version: actual.version };
                ApiError { detail, ..plain }
            }
            AppendError::EndOffsetConflict { .. } | AppendError::InvalidRecords(_) => plain,
        }
    }
}

impl IntoApiError for ReadError {
    fn into_api_error(self) -> ApiError {
        let detail = match self {
            ReadError::Call(call) => return call.into_api_error(),
            ReadError::KeyGone { version } => Detail::KeyVersion { key: "".into(), version },
            _ => Detail::None,
        };
        ApiError { detail, ..error(self.code(), &self) }
    }
}

impl IntoApiError for GroupError {
    fn into_api_error(self) -> ApiError {
        match self {
            GroupError::Call(call) => call.into_api_error(),
            GroupError::OffsetBeyondEnd { ref message, .. } => {
                let prefix = format!("{}: ", self.code());
                error(self.code(), &message.strip_prefix(&prefix).unwrap_or(message))
            }
            _ => error(self.code(), &self),
        }
    }
}

impl IntoApiError for AdminError {
    fn into_api_error(self) -> ApiError {
        match self {
            AdminError::Call(call) => call.into_api_error(),
            _ => error(self.code(), &self),
        }
    }
}

impl IntoApiError for DeadLetterError {
    fn into_api_error(self) -> ApiError {
        match self {
            DeadLetterError::Create(error) => error.into_api_error(),
            DeadLetterError::Read(error) => error.into_api_error(),
            DeadLetterError::Append(error) => error.into_api_error(),
            _ => ApiError::invalid(self.to_string()),
        }
    }
}

impl IntoApiError for ConnectError {
    fn into_api_error(self) -> ApiError {
        error(self.code(), &self)
    }
}

impl IntoApiError for StateError {
    fn into_api_error(self) -> ApiError {
        match self {
            StateError::Load(RepositoryError::Read(read)) => read.into_api_error(),
            _ => ApiError::invalid(self.to_string()),
        }
    }
}

impl IntoApiError for PositionError {
    fn into_api_error(self) -> ApiError {
        ApiError::invalid(self.to_string())
    }
}

fn error(code: Code, message: &impl ToString) -> ApiError {
    let code = match code {
        Code::Server(ErrorCode::NotLeader) | Code::Unreachable => ErrorCode::LeaderUnknown,
        Code::Server(code) => code,
        Code::ConnectionLost => ErrorCode::LeadershipLost,
        Code::DeadlinePassed => ErrorCode::TimedOut,
        Code::Closed => ErrorCode::Stopping,
        Code::InvalidInput => ErrorCode::InvalidArgument,
        Code::BadAnswer => ErrorCode::Internal,
    };
    ApiError::new(code, message.to_string())
}
