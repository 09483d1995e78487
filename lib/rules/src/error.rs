//! Why a file is refused, and why a runner ends.

use quipu_client::{
    AdminError, AppendError, CallError, Code, ConnectError, DeadLetterError, ErrorCode,
    GroupConsumeError, GroupError, Outcome, ProcessByKeyError, ReadError,
};

/// A file of rules is wrong, or does not fit the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct FileError {
    /// Starts at 1.
    pub line: usize,
    pub cause: String,
}

/// Why a runner can't go on.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    File(#[from] FileError),
    /// A call of the cluster has failed.
    #[error("{source}")]
    Cluster {
        source: Box<dyn std::error::Error + Send + Sync>,
        /// Starting again from what is stored may succeed.
        may_pass: bool,
    },
    #[error("topic {topic} has a record at offset {offset} that no runner of this release wrote")]
    Foreign { topic: String, offset: u64 },
    #[error("the runners need the name of topic {topic}, which is not theirs: {cause}")]
    Taken { topic: String, cause: String },
    #[error("this file gives rule {rule} other tasks, so the earlier runners must stop first")]
    EarlierRunners { rule: String },
    #[error("topic {topic} was restored, created again or given more partitions")]
    Replaced { topic: String },
    #[error(
        "it has states for {had} partitions of topic {topic}, which has only {has} now; run \
         `quipu topic partitions {topic} {had}`, or rename the rule to begin without them"
    )]
    FewerPartitions { topic: String, had: u32, has: u32 },
    #[error("rule {rule}")]
    Rule { rule: String, source: Box<RunError> },
}

impl RunError {
    pub(crate) fn may_pass(&self) -> bool {
        matches!(
            self,
            RunError::Cluster { may_pass: true, .. }
                | RunError::EarlierRunners { .. }
                | RunError::Replaced { .. }
        )
    }
}

/// Whether an append has failed because of what one of its records has.
pub(crate) fn is_refusal(error: &AppendError) -> bool {
    use ErrorCode::{BatchCorrupt, BatchTooLarge, InvalidArgument, KeysNotIndexed};
    let is_of_record = matches!(
        error.code(),
        Code::InvalidInput
            | Code::Server(InvalidArgument | BatchTooLarge | BatchCorrupt | KeysNotIndexed)
    );
    is_of_record && error.outcome() == Outcome::Definite
}

fn may_pass(code: Code, outcome: Outcome, retriable: bool) -> bool {
    match code {
        // Another runner, or an operator, has changed a task.
        Code::Server(ErrorCode::KeyVersionConflict | ErrorCode::OffsetRegression) => true,
        // The runner has started before its cluster, or while the nodes lack their volumes.
        Code::Server(ErrorCode::NotInitialized) => true,
        // A topic that the runner has found at its start was deleted, perhaps to be restored.
        Code::Server(ErrorCode::UnknownTopic | ErrorCode::UnknownPartition) => true,
        Code::Server(ErrorCode::OffsetOutOfRange | ErrorCode::OffsetBeyondEnd) => true,
        // A topic's limit was lowered, which the runner reads again within seconds.
        Code::Server(ErrorCode::BatchTooLarge) => true,
        Code::Server(ErrorCode::GroupInstanceFenced) => false,
        _ => retriable || outcome == Outcome::Unknown,
    }
}

fn group_taken(error: &dyn std::error::Error) -> RunError {
    let cause = "a consumer is in one of the runners' groups, NAME and NAME.RULE; rename its group";
    RunError::Cluster { source: format!("{cause} ({error})").into(), may_pass: false }
}

macro_rules! from_cluster {
    ($($error:ty),*) => {$(
        impl From<$error> for RunError {
            fn from(error: $error) -> RunError {
                if error.code() == Code::Server(ErrorCode::GroupNotEmpty) {
                    return group_taken(&error);
                }
                let may_pass = may_pass(error.code(), error.outcome(), error.retriable());
                RunError::Cluster { source: error.into(), may_pass }
            }
        }
    )*};
}

from_cluster!(
    AdminError,
    AppendError,
    CallError,
    ConnectError,
    GroupConsumeError,
    GroupError,
    ReadError
);

impl From<ProcessByKeyError> for RunError {
    fn from(error: ProcessByKeyError) -> RunError {
        match error {
            ProcessByKeyError::Consume(error) => error.into(),
            ProcessByKeyError::DeadLetters(ref cause) => {
                use ErrorCode::{OffsetBeyondEnd, OffsetOutOfRange, UnknownTopic};
                let code = match cause {
                    DeadLetterError::Read(cause) => cause.code(),
                    DeadLetterError::Append(cause) => cause.code(),
                    DeadLetterError::Create(cause) => cause.code(),
                    _ => Code::InvalidInput,
                };
                // The letters' topic was deleted or replaced. The next start creates and reads it.
                let may_pass =
                    matches!(code, Code::Server(UnknownTopic | OffsetOutOfRange | OffsetBeyondEnd));
                RunError::Cluster { source: error.into(), may_pass }
            }
            other => RunError::Cluster { source: other.into(), may_pass: false },
        }
    }
}
