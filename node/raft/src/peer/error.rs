//! Why a call to another node failed, as far as the caller can act on it.

use std::time::Duration;

use node_core::cluster_report::Occupant;
use tonic::Code;

/// The code with which a node says that it does not lead the group asked for.
pub const NOT_LEADER: Code = Code::FailedPrecondition;

/// The code with which a node says that its own copy of an entry is damaged.
pub const UNREADABLE: Code = Code::DataLoss;

/// The code with which a node says that it let go of an entry with the log's beginning.
pub const PURGED: Code = Code::OutOfRange;

/// The code with which a node refuses a join because another data directory keeps the node id.
pub const LABEL_HELD: Code = Code::AlreadyExists;

/// The reason of a call that reached another node than it was meant for.
pub(super) const OTHER_NODE: &str = "another node answers there";

/// The same where that node belongs to no cluster.
pub(super) const EMPTY_NODE: &str = "a node with an empty data directory answers there";

/// A failed call to another node.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerError {
    /// Nobody listens there, or the connection broke: the process is probably gone.
    #[error("{address} can't be reached: {reason}")]
    Unreachable { address: String, reason: String },
    /// No answer in time: the node may be gone, or slow, or the network is.
    #[error("{address} did not answer within {after:?}")]
    TimedOut { address: String, after: Duration },
    /// The node answered that it will not.
    #[error("{address} refused: {reason}")]
    Refused { address: String, reason: String, code: Code },
}

impl PeerError {
    /// What happened, for a message that names the address itself.
    pub fn reason(&self) -> String {
        match self {
            Self::Unreachable { reason, .. } | Self::Refused { reason, .. } => reason.clone(),
            Self::TimedOut { after, .. } => format!("no answer within {after:?}"),
        }
    }

    /// Who has answered instead of the node that was called, if anyone.
    pub fn occupant(&self) -> Option<Occupant> {
        match self {
            Self::Unreachable { reason, .. } if reason.contains(EMPTY_NODE) => {
                Some(Occupant::EmptyNode)
            }
            Self::Unreachable { reason, .. } if reason.contains(OTHER_NODE) => {
                Some(Occupant::OtherNode)
            }
            _ => None,
        }
    }

    /// The answer of a node that belongs to no cluster or to another one, to a beat.
    pub fn is_from_outside_the_cluster(&self) -> bool {
        matches!(self, Self::Refused { code: Code::Aborted, .. })
    }

    pub(super) fn of_status(address: &str, status: &tonic::Status) -> Self {
        let address = address.to_owned();
        let reason = status.message().to_owned();
        match status.code() {
            // The transport's own codes for a connection that failed or broke.
            Code::Unavailable | Code::Unknown | Code::Cancelled => {
                Self::Unreachable { address, reason }
            }
            code => Self::Refused { address, reason, code },
        }
    }
}
