//! A simulated Kafka client for one topic, which follows the rules of the Java client.
//!
//! - `brokers`: cluster metadata and connections.
//! - `batch_queue`: the idempotent producer's state for one partition.
//! - `producer`: sends the batches of all partitions, with pipelined requests.
//! - `consumer`: positions, and their validation after a leader change.
//! - `page`: single requests to produce and to fetch.
//! - `member`: a classic group member, with joins, heartbeats and commits.
//!
//! `workload/kafka` records the client's operations in the history.

mod batch_queue;
mod brokers;
mod consumer;
mod member;
mod page;
mod producer;
mod transactional;

pub use kafka_protocol::error::ResponseError;

pub use brokers::{Brokers, Leader};
pub use consumer::{Consumer, Fetched, Polled};
pub use member::{
    Identity, Member, MemberConfig, MemberState, OffsetToCommit, commit_as, is_definite,
};
pub use page::{Isolation, Page, fetch_page};
pub use producer::{Delivery, Outcome, OutgoingBatch, Producer};
pub use transactional::{TransactionalProducer, read_committed};

/// The error of a Kafka request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KafkaError {
    /// No response arrived, so the request may have succeeded.
    #[error("no answer: {0}")]
    NoAnswer(String),
    /// The broker returned an error code.
    #[error("{0:?}")]
    Refused(ResponseError),
    /// The response has corrupt records.
    #[error("damaged records: {0}")]
    Damaged(String),
}

impl KafkaError {
    /// The error's code in the history.
    pub fn code(&self) -> String {
        match self {
            Self::NoAnswer(_) => "NO_ANSWER".to_owned(),
            Self::Refused(error) => format!("{error:?}"),
            Self::Damaged(_) => "Corrupt".to_owned(),
        }
    }
}
