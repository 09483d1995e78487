//! Sends one append with the library's single-call API, and records it in the history.

use quipu_client::{AppendError, AppendOptions, AppendRecord, Client, Outcome, ProducerIdentity};

use super::{Destination, Worker};
use crate::history::{Answer, Call, ProducerStamp};

/// An append that can be sent, possibly more than once.
#[derive(Debug, Clone)]
pub(super) struct PreparedAppend {
    pub destination: Destination,
    pub values: Vec<u64>,
    pub records: Vec<AppendRecord>,
    pub identity: Option<ProducerIdentity>,
    pub expects: Option<u64>,
}

/// The outcome of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// Written at this base offset; `None` for a very old retry.
    At(Option<u64>),
    /// The condition failed; this is the actual end offset.
    Conflict(u64),
    /// The attempt definitely had no effect.
    Refused,
    Unknown,
}

impl PreparedAppend {
    /// An append of `count` new records.
    pub(super) fn new(worker: &mut Worker, destination: Destination, count: u64) -> Self {
        let values = worker.take_values(usize::try_from(count).unwrap_or(1));
        let records = values.iter().map(|value| AppendRecord::new(worker.payload(*value)));
        Self { destination, records: records.collect(), values, identity: None, expects: None }
    }

    /// Sends the append, and records the attempt in the history.
    pub(super) async fn send(&self, worker: &Worker, client: &Client) -> Sent {
        let op = worker.invoke(self.call());
        let options = AppendOptions {
            expect_end_offset: self.expects,
            identity: self.identity,
            ..AppendOptions::default()
        };
        let topic = &self.destination.topic;
        let partition = self.destination.partition;
        match client.append(topic, partition, self.records.clone(), options).await {
            Ok(appended) => {
                worker.ok(op, Answer::Appended { base_offset: appended.base_offset });
                Sent::At(appended.base_offset)
            }
            Err(AppendError::EndOffsetConflict { end_offset, .. }) => {
                worker.ok(op, Answer::Conflict { end_offset });
                Sent::Conflict(end_offset)
            }
            Err(error) => {
                worker.failed(op, error.code(), error.outcome(), &error);
                match error.outcome() {
                    Outcome::Definite => Sent::Refused,
                    Outcome::Unknown => Sent::Unknown,
                }
            }
        }
    }

    fn call(&self) -> Call {
        let partition = self.destination.number;
        let values = self.values.clone();
        if self.identity.is_none() && self.expects.is_none() {
            return Call::Append { partition, values };
        }
        let producer = self.identity.map(|identity| ProducerStamp {
            id: identity.id,
            epoch: u32::from(identity.epoch),
            sequence_first: identity.sequence_first,
        });
        Call::AppendWith { partition, values, expect_end_offset: self.expects, producer }
    }
}
