//! Converts an [`ApiError`] to a quipu.v1 error, in a response field or in a call's status.
//!
//! `node_service::error` chooses the error code, and `quipu_proto` maps it to a gRPC status code.

use quipu_proto::v1;
use tonic::{Response, Status};

use super::convert::generation_out;
use node_service::error::{ApiError, Detail, Outcome};

/// The two forms of an [`ApiError`] in gRPC.
pub(crate) trait IntoGrpc {
    /// The error as a field of a response.
    fn into_error(self) -> v1::Error;

    /// The error as the status that ends a call.
    fn into_status(self) -> Status;
}

impl IntoGrpc for ApiError {
    fn into_error(self) -> v1::Error {
        let retry_after_ms = u32::try_from(self.retry_after().as_millis()).unwrap_or(u32::MAX);
        let mut error = v1::Error {
            code: self.code.into(),
            outcome: match self.outcome {
                Outcome::Definite => v1::Outcome::Definite,
                Outcome::Unknown => v1::Outcome::Unknown,
            }
            .into(),
            retriable: self.retriable(),
            retry_after_ms,
            message: self.message,
            ..v1::Error::default()
        };
        match self.detail {
            Detail::None
            | Detail::Denied(_)
            | Detail::Refused(_)
            | Detail::MustAbort
            | Detail::InvalidRecords(_)
            | Detail::InvalidTimestamps(_) => {}
            Detail::Leader { address } => error.leader_address = address,
            Detail::Range { log_start, high_watermark } => {
                error.log_start_offset = Some(log_start);
                error.high_watermark = Some(high_watermark);
            }
            Detail::EndOffset(offset) => error.end_offset = Some(offset),
            Detail::BatchBytesMax(bytes) => error.batch_bytes_max = Some(bytes),
            Detail::ProducerEpoch(epoch) => error.producer_epoch = Some(epoch.into()),
            Detail::SequenceExpected(sequence) => error.sequence_expected = Some(sequence),
            Detail::KeyVersion { key, version } | Detail::RecordVersion { key, version, .. } => {
                error.key_version = Some(v1::KeyVersion { key, version });
            }
            Detail::CommittedOffset(offset) => error.committed_offset = Some(offset),
            Detail::Generation(current) => error.generation = Some(generation_out(current)),
        }
        error
    }

    fn into_status(self) -> Status {
        tracing::debug!(code = self.code.as_str_name(), message = self.message, "refused");
        quipu_proto::status_of_error(&self.into_error())
    }
}

/// Converts a result to the type that tonic's handlers return.
pub(super) fn answer<T>(result: Result<T, ApiError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(ApiError::into_status)
}

#[cfg(test)]
mod tests {
    use quipu_proto::v1::ErrorCode;

    use super::*;

    #[test]
    fn a_grpc_error_has_all_fields_of_the_api_error() {
        let error = ApiError::not_leader("t/0", Some("a:1".to_owned())).into_error();
        assert_eq!((error.code(), error.outcome()), (ErrorCode::NotLeader, v1::Outcome::Definite));
        assert_eq!((error.retriable, error.retry_after_ms), (true, 0));
        assert_eq!(error.leader_address, "a:1");
        assert!(error.message.contains("does not lead t/0"), "{}", error.message);
        let open = ApiError::outcome_unknown("the append", false).into_error();
        assert_eq!((open.code(), open.outcome()), (ErrorCode::TimedOut, v1::Outcome::Unknown));
        let later = ApiError::overloaded("later").into_error();
        assert_eq!((later.retriable, later.retry_after_ms), (true, 100));
    }

    #[test]
    fn each_detail_is_in_its_own_field() {
        let error = |detail| {
            let api_error = ApiError { detail, ..ApiError::invalid("it") };
            v1::Error { message: String::new(), ..api_error.into_error() }
        };
        let plain = error(Detail::None);
        let with = |set: fn(&mut v1::Error)| {
            let mut error = plain.clone();
            set(&mut error);
            error
        };
        assert_eq!(error(Detail::EndOffset(7)), with(|error| error.end_offset = Some(7)));
        assert_eq!(error(Detail::BatchBytesMax(7)), with(|error| error.batch_bytes_max = Some(7)));
        assert_eq!(error(Detail::ProducerEpoch(7)), with(|error| error.producer_epoch = Some(7)));
        assert_eq!(
            error(Detail::SequenceExpected(7)),
            with(|error| error.sequence_expected = Some(7))
        );
        assert_eq!(
            error(Detail::CommittedOffset(7)),
            with(|error| error.committed_offset = Some(7))
        );
        let generation = Detail::Generation(node_core::ids::Generation(7));
        assert_eq!(error(generation), with(|error| error.generation = Some(7)));
        let range = Detail::Range { log_start: 2, high_watermark: 7 };
        let expected =
            with(|error| (error.log_start_offset, error.high_watermark) = (Some(2), Some(7)));
        assert_eq!(error(range), expected);
        let version = Detail::KeyVersion { key: "a".into(), version: 7 };
        let expected = with(|error| {
            error.key_version = Some(v1::KeyVersion { key: "a".into(), version: 7 });
        });
        assert_eq!(error(version), expected);
    }
}
