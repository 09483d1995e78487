//! Errors with PostgreSQL's SQLSTATE codes, and which code each cause gets.

use datafusion::arrow::error::ArrowError;
use datafusion::common::SchemaError;
use datafusion::error::DataFusionError;
use datafusion::sql::sqlparser::parser::ParserError;
use pgwire::error::{ErrorInfo, PgWireError};
use quipu_client::{AdminError, AppendError, Code, ConnectError, ErrorCode, ReadError};

const NO_SIGNATURE: &str = "No function matches the given name and argument types";

pub type Result<T, E = SqlError> = std::result::Result<T, E>;

#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    pub state: SqlState,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SqlState(pub &'static str);

impl SqlState {
    pub const WARNING: Self = Self("01000");
    pub const PROTOCOL_VIOLATION: Self = Self("08P01");
    pub const NOT_SUPPORTED: Self = Self("0A000");
    pub const DATA_EXCEPTION: Self = Self("22000");
    pub const OUT_OF_RANGE: Self = Self("22003");
    pub const DIVISION_BY_ZERO: Self = Self("22012");
    pub const INVALID_PARAMETER: Self = Self("22023");
    pub const INVALID_TEXT: Self = Self("22P02");
    pub const READ_ONLY: Self = Self("25006");
    pub const NO_TRANSACTION: Self = Self("25P01");
    pub const FAILED_TRANSACTION: Self = Self("25P02");
    pub const UNDEFINED_STATEMENT: Self = Self("26000");
    pub const INVALID_LOGIN: Self = Self("28P01");
    pub const UNDEFINED_PORTAL: Self = Self("34000");
    pub const CONFLICT: Self = Self("40001");
    pub const INVALID_QUERY: Self = Self("42000");
    pub const PERMISSION_DENIED: Self = Self("42501");
    pub const SYNTAX: Self = Self("42601");
    pub const UNDEFINED_COLUMN: Self = Self("42703");
    pub const UNDEFINED_OBJECT: Self = Self("42704");
    pub const UNDEFINED_FUNCTION: Self = Self("42883");
    pub const UNDEFINED_TABLE: Self = Self("42P01");
    pub const DUPLICATE_CURSOR: Self = Self("42P03");
    pub const DUPLICATE_TABLE: Self = Self("42P07");
    pub const DISK_FULL: Self = Self("53100");
    pub const OUT_OF_MEMORY: Self = Self("53200");
    pub const TOO_MANY_CONNECTIONS: Self = Self("53300");
    pub const LIMIT_EXCEEDED: Self = Self("54000");
    pub const CANCELED: Self = Self("57014");
    pub const TERMINATED: Self = Self("57P01");
    pub const CLUSTER: Self = Self("58000");
    pub const IO: Self = Self("58030");
    pub const INTERNAL: Self = Self("XX000");

    pub fn error(self, message: impl ToString) -> SqlError {
        SqlError { state: self, message: message.to_string() }
    }

    fn of(code: Code) -> Self {
        match code {
            Code::Server(ErrorCode::PermissionDenied) => Self::PERMISSION_DENIED,
            Code::Server(ErrorCode::Unauthenticated) => Self::INVALID_LOGIN,
            Code::Server(ErrorCode::UnknownTopic) => Self::UNDEFINED_TABLE,
            _ => Self::CLUSTER,
        }
    }
}

pub fn not_supported(what: impl std::fmt::Display) -> SqlError {
    SqlState::NOT_SUPPORTED.error(format!("{what} is not supported"))
}

impl SqlError {
    pub fn info(&self, severity: &str) -> ErrorInfo {
        ErrorInfo::new(severity.into(), self.state.0.into(), self.message.replace('\0', ""))
    }
}

impl From<SqlError> for DataFusionError {
    fn from(error: SqlError) -> Self {
        Self::External(Box::new(error))
    }
}

impl From<DataFusionError> for SqlError {
    fn from(error: DataFusionError) -> Self {
        let root = error.find_root();
        let state = match root {
            _ if let Some((_, call)) = root.message().split_once(NO_SIGNATURE) => {
                let call = call.split('\'').nth(1).unwrap_or_default();
                return SqlState::UNDEFINED_FUNCTION
                    .error(format!("function {call} does not exist"));
            }
            // It comes as an error of I/O, which names a setting that users don't have.
            _ if root.message().contains("datafusion.runtime.max_temp_directory_size") => {
                return SqlState::DISK_FULL.error("the query spills more than --query-disk-mib");
            }
            DataFusionError::External(cause) => match cause.downcast_ref::<Self>() {
                Some(own) => return own.clone(),
                None => SqlState::DATA_EXCEPTION,
            },
            DataFusionError::ArrowError(cause, _) => match **cause {
                ArrowError::ArithmeticOverflow(_) => SqlState::OUT_OF_RANGE,
                ArrowError::CastError(ref why) if why.contains("out of range") => {
                    SqlState::OUT_OF_RANGE
                }
                ArrowError::DivideByZero => SqlState::DIVISION_BY_ZERO,
                ArrowError::CastError(_) | ArrowError::ParseError(_) => SqlState::INVALID_TEXT,
                _ => SqlState::DATA_EXCEPTION,
            },
            DataFusionError::SchemaError(cause, _) => match **cause {
                SchemaError::FieldNotFound { .. } => SqlState::UNDEFINED_COLUMN,
                _ => SqlState::INVALID_QUERY,
            },
            DataFusionError::NotImplemented(what) => {
                return SqlState::NOT_SUPPORTED.error(format!("not supported: {what:.300}"));
            }
            DataFusionError::ResourcesExhausted(what) => {
                let limits = "the query exceeds --query-memory-mib";
                return SqlState::OUT_OF_MEMORY.error(format!("{limits}: {what}"));
            }
            DataFusionError::SQL(..) => SqlState::SYNTAX,
            DataFusionError::Plan(_) => SqlState::INVALID_QUERY,
            DataFusionError::Execution(_) => SqlState::DATA_EXCEPTION,
            DataFusionError::IoError(_) => SqlState::IO,
            _ => SqlState::INTERNAL,
        };
        state.error(root.message())
    }
}

impl From<ArrowError> for SqlError {
    fn from(error: ArrowError) -> Self {
        DataFusionError::from(error).into()
    }
}

impl From<ParserError> for SqlError {
    fn from(error: ParserError) -> Self {
        SqlState::SYNTAX.error(error.to_string().replacen("sql parser", "syntax", 1))
    }
}

impl From<PgWireError> for SqlError {
    fn from(error: PgWireError) -> Self {
        SqlState::DATA_EXCEPTION.error(ErrorInfo::from(error).message)
    }
}

impl From<std::io::Error> for SqlError {
    fn from(error: std::io::Error) -> Self {
        SqlState::IO.error(error)
    }
}

impl From<ConnectError> for SqlError {
    fn from(error: ConnectError) -> Self {
        if let ConnectError::Unreachable { tried } = &error
            && let Some((_, refusal)) = tried.iter().find(|it| it.1.is(ErrorCode::Unauthenticated))
        {
            return SqlState::INVALID_LOGIN.error(&refusal.message);
        }
        SqlState::CLUSTER.error(format!("can't reach the cluster: {error}"))
    }
}

macro_rules! from_client_errors {
    ($($error:ty),+) => {$(
        impl From<$error> for SqlError {
            fn from(error: $error) -> Self {
                SqlState::of(error.code()).error(error)
            }
        }
    )+};
}

from_client_errors!(AdminError, AppendError, ReadError);
