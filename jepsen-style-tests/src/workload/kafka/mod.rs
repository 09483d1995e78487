//! Kafka clients that use the main topic alongside the native clients.
//!
//! - `produce`: an idempotent producer.
//! - `read`: fetches records and offsets from leaders.
//! - `consume`: a consumer without a group.
//! - `members`: members of classic groups.
//! - `versions`: a producer that expects versions, in the topic of `aggregates`.
//!
//! They write to the same history, so all checkers apply. The history reflects Kafka's weaker
//! guarantees: commits may lower an offset and are therefore versioned, and a leader's read may
//! lag.

pub mod consume;
pub mod members;
pub mod produce;
pub mod read;
pub mod versions;

use std::time::Duration;

use super::{Phase, TOPIC, Worker, value_of};
use crate::history::{Answer, Call, Failure};
use crate::kafka::{Brokers, KafkaError};

/// `request.timeout.ms`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The Fetch versions in use: the last with topic names, and one with topic ids.
const FETCH_VERSIONS: [i16; 2] = [12, 13];

impl Worker {
    /// Waits for bootstrap, and creates a client that knows only the bootstrap servers.
    async fn brokers(&mut self) -> Brokers {
        // This can't fail, because the sender lives as long as the world.
        let _ = self.phase.wait_for(|phase| *phase > Phase::Forming).await;
        let bootstrap = self.kafka.addresses.clone();
        Brokers::new(self.kafka.network.clone(), &self.process, bootstrap, TOPIC, REQUEST_TIMEOUT)
    }

    fn fetch_version(&mut self) -> i16 {
        FETCH_VERSIONS[self.rng.usize(..FETCH_VERSIONS.len())]
    }

    /// Records the failure of a Kafka operation.
    fn refused(&self, op: u64, unknown: bool, failure: &KafkaError) {
        let error = Failure { code: failure.code(), message: failure.to_string() };
        self.recorder.failed(&self.process, op, unknown, error);
    }

    /// Records a seek in the history.
    fn record_seek(&self, partition: u32, offset: u64) {
        let consumer = self.process.clone();
        let op = self.invoke(Call::Seek { consumer, partition, offset });
        self.ok(op, Answer::Done);
    }
}

fn values(records: &[Option<bytes::Bytes>]) -> Vec<u64> {
    records.iter().map(|value| value_of(value.as_ref())).collect()
}

/// Converts a partition number to Kafka's type.
fn wire(partition: u32) -> i32 {
    i32::try_from(partition).expect("a few")
}

/// Converts a Kafka partition number to the history's type.
fn number(partition: i32) -> u32 {
    u32::try_from(partition).expect("nodes number partitions from 0")
}
