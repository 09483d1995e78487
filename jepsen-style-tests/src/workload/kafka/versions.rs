//! A Kafka producer whose records expect versions of their key, for the clients in `aggregates`.

use kafka_protocol::error::{ParseResponseErrorCode as _, ResponseError};
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use quipu_batch::{BATCH_BYTES_MAX, BatchBuilder, Compression, Header, Record};

use super::super::Worker;
use super::super::aggregates::{NAME, NUMBERS_FROM, PARTITIONS, name_of};
use super::{REQUEST_TIMEOUT, wire};
use crate::history::{Answer, Call};
use crate::kafka::{Brokers, KafkaError};

/// Sends each batch once: without idempotence, a retry could conflict with its own first copy.
pub struct ConditionalProducer {
    brokers: Brokers,
}

impl ConditionalProducer {
    pub fn new(worker: &Worker) -> Self {
        let network = worker.kafka.network.clone();
        let bootstrap = worker.kafka.addresses.clone();
        Self { brokers: Brokers::new(network, &worker.process, bootstrap, NAME, REQUEST_TIMEOUT) }
    }

    /// Appends if the key is at `version`. Returns the key's version, if the response has it.
    pub async fn append(&mut self, worker: &mut Worker, key: u32, version: u64) -> Option<u64> {
        let partition = wire(quipu_batch::partition_of_key(name_of(key).as_bytes(), PARTITIONS));
        self.brokers.is_stale |= self.brokers.leader(partition).is_none();
        self.brokers.refresh().await;
        let leader = self.brokers.leader(partition)?;
        let count = worker.rng.u8(1..=4);
        let values = worker.take_values(count.into());
        let mut batch = BatchBuilder::new(Compression::None, BATCH_BYTES_MAX);
        for (expected, value) in (version..).zip(&values) {
            let record = Record {
                key: Some(name_of(key).into()),
                value: Some(worker.payload(*value)),
                headers: vec![Header::new("quipu-expected-version", expected.to_string())],
                ..Record::default()
            };
            batch.push(&record).expect("a few records fit");
        }
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(batch.build(None).ok());
        let topic = TopicProduceData::default()
            .with_name(self.brokers.topic.clone())
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        let op = worker.invoke(Call::AppendWith {
            partition: NUMBERS_FROM + key,
            values,
            expect_end_offset: Some(version),
            producer: None,
        });
        let response = self.brokers.call(&leader.address, 9, &request).await;
        match response.and_then(|response| conflict(&response.responses[0].partition_responses[0]))
        {
            Ok(None) => {
                worker.ok(op, Answer::Appended { base_offset: Some(version) });
                Some(version + u64::from(count))
            }
            Ok(Some(actual)) => {
                worker.ok(op, Answer::Conflict { end_offset: actual });
                Some(actual)
            }
            Err(error) => {
                self.brokers.is_stale = true;
                let is_definite =
                    matches!(error, KafkaError::Refused(ResponseError::PolicyViolation));
                worker.refused(op, !is_definite, &error);
                None
            }
        }
    }
}

/// The key's actual version if the batch conflicts; `None` if it was appended.
fn conflict(response: &PartitionProduceResponse) -> Result<Option<u64>, KafkaError> {
    match response.error_code.err() {
        None => Ok(None),
        Some(ResponseError::InvalidRecord) => {
            let message = response.error_message.as_deref().unwrap_or_default();
            let rest = message.split_once("the actual version is ").map(|(_, rest)| rest);
            let version = rest.and_then(|rest| rest.split(' ').next()?.parse().ok());
            assert!(version.is_some(), "a conflict without a version: {message}");
            Ok(version)
        }
        Some(error) => Err(KafkaError::Refused(error)),
    }
}
