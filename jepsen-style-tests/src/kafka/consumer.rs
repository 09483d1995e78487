//! A simulated Kafka consumer: tracks positions, validates them and fetches records.
//!
//! After a leader change, the consumer validates its position with OffsetForLeaderEpoch (KIP-320)
//! before it continues. If the new leader's log ends earlier, the consumer rewinds to that offset,
//! as Java's does. On OFFSET_OUT_OF_RANGE it resets to the log start
//! (`auto.offset.reset=earliest`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::error::{ParseResponseErrorCode as _, ResponseError};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest, TopicName,
};
use tokio::time::sleep;

use super::brokers::{Brokers, Leader, RETRY_BACKOFF, call};
use super::{Isolation, KafkaError};

/// `max.partition.fetch.bytes`, small so that many fetches end before the log does.
const PARTITION_BYTES_MAX: i32 = 16 << 10;
/// From this version on topics are named by id.
const BY_ID: i16 = 13;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The consumer's position in a partition.
#[derive(Debug, Clone, Copy)]
struct Position {
    next: u64,
    /// The leader epoch of the last record returned; -1 if there is none.
    epoch: i32,
    /// The leader epoch in which the position was last validated.
    valid_in: i32,
}

/// The result of a poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Polled {
    /// Records of a partition, in order, without gaps.
    Records {
        partition: i32,
        /// Offset of the first.
        base_offset: u64,
        values: Vec<Option<Bytes>>,
    },
    /// Retention deleted the next records.
    Skipped {
        partition: i32,
        /// The offset at which the consumer continues.
        offset: u64,
    },
    Nothing,
}

/// A consumer with manually assigned partitions.
pub struct Consumer {
    pub brokers: Brokers,
    /// The Fetch version, which decides whether topics are identified by name or by id.
    version: i16,
    positions: BTreeMap<i32, Position>,
    ready: VecDeque<(Polled, i32)>,
}

/// The fetch result for one partition.
#[derive(Debug)]
pub struct Fetched {
    /// The node that answered.
    pub node: u64,
    /// Consecutive records from the requested offset.
    pub values: Vec<Option<Bytes>>,
    /// End (exclusive) of what the node serves.
    pub high_watermark: u64,
    /// The leader epoch of the last record.
    epoch: i32,
}

impl Consumer {
    /// Creates a consumer without partitions. `version` is the Fetch version.
    pub fn new(brokers: Brokers, version: i16) -> Self {
        Self { brokers, version, positions: BTreeMap::new(), ready: VecDeque::new() }
    }

    /// Replaces the assignment with these (partition, next offset) pairs.
    pub fn assign(&mut self, starts: impl IntoIterator<Item = (i32, u64)>) {
        let position_at = |next| Position { next, epoch: -1, valid_in: -1 };
        self.positions =
            starts.into_iter().map(|(number, next)| (number, position_at(next))).collect();
        self.ready.clear();
    }

    /// Sets the position in a partition, and discards its buffered records.
    pub fn seek(&mut self, partition: i32, next: u64) {
        self.positions.insert(partition, Position { next, epoch: -1, valid_in: -1 });
        let is_other = |(polled, _): &(Polled, i32)| match polled {
            Polled::Records { partition: of, .. } => *of != partition,
            Polled::Skipped { .. } | Polled::Nothing => true,
        };
        self.ready.retain(is_other);
    }

    /// The next offset to return from a partition.
    pub fn position(&self, partition: i32) -> Option<u64> {
        self.positions.get(&partition).map(|position| position.next)
    }

    /// Returns the next records of any partition, waiting up to `wait` for new ones. Fails only on
    /// corrupt records; the next poll retries after any other error.
    pub async fn poll(&mut self, wait: Duration) -> Result<Polled, KafkaError> {
        if self.ready.is_empty() {
            if !self.brokers.refresh().await {
                tracing::debug!(client = self.brokers.client, "some partition has no leader");
            }
            self.validate_positions().await;
            self.fetch(wait).await?;
        }
        let Some((polled, epoch)) = self.ready.pop_front() else { return Ok(Polled::Nothing) };
        if let Polled::Records { partition, base_offset, values } = &polled
            && let Some(position) = self.positions.get_mut(partition)
        {
            let count = u64::try_from(values.len()).expect("a usize fits");
            (position.next, position.epoch) = (base_offset + count, epoch);
        }
        Ok(polled)
    }

    /// Validates the positions in partitions whose leader has changed.
    async fn validate_positions(&mut self) {
        let numbers: Vec<i32> = self.positions.keys().copied().collect();
        for number in numbers {
            let (Some(leader), Some(position)) =
                (self.brokers.leader(number), self.positions.get(&number).copied())
            else {
                continue;
            };
            if leader.epoch <= position.valid_in {
                continue;
            }
            let next = match position.epoch {
                // No record was read yet, so none can have been truncated.
                -1 => position.next,
                epoch => match self.end_of_epoch(number, &leader, epoch).await {
                    Ok(end) => position.next.min(end),
                    Err(_) => {
                        self.brokers.is_stale = true;
                        continue;
                    }
                },
            };
            if next < position.next {
                let was = position.next;
                let client = &self.brokers.client;
                tracing::debug!(client, number, was, next, "a leader does not have what was read");
            }
            self.positions.insert(number, Position { next, valid_in: leader.epoch, ..position });
        }
    }

    async fn end_of_epoch(
        &mut self,
        partition: i32,
        leader: &Leader,
        epoch: i32,
    ) -> Result<u64, KafkaError> {
        let requested = OffsetForLeaderPartition::default()
            .with_partition(partition)
            .with_current_leader_epoch(leader.epoch)
            .with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(self.brokers.topic.clone())
            .with_partitions(vec![requested]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(vec![topic]);
        let response = self.brokers.call(&leader.address, 4, &request).await?;
        let end = &response.topics[0].partitions[0];
        match end.error_code.err() {
            Some(error) => Err(KafkaError::Refused(error)),
            // A negative offset means an unknown epoch: restart from offset 0.
            None => Ok(u64::try_from(end.end_offset).unwrap_or(0)),
        }
    }

    /// Fetches from all leaders concurrently.
    async fn fetch(&mut self, wait: Duration) -> Result<(), KafkaError> {
        let mut wanted: BTreeMap<String, Vec<(i32, u64, Leader)>> = BTreeMap::new();
        for (number, position) in &self.positions {
            if let Some(leader) = self.brokers.leader(*number)
                && leader.epoch == position.valid_in
            {
                let requested = (*number, position.next, leader.clone());
                wanted.entry(leader.address).or_default().push(requested);
            }
        }
        if wanted.is_empty() {
            sleep(wait.min(RETRY_BACKOFF)).await;
            return Ok(());
        }
        let version = self.version;
        let request_timeout = self.brokers.request_timeout + wait;
        let mut calls = Vec::with_capacity(wanted.len());
        for (address, requested) in wanted {
            match self.brokers.take(&address).await {
                Ok(connection) => calls.push((address, requested, connection)),
                Err(_) => self.brokers.is_stale = true,
            }
        }
        let topic = &self.brokers.topic;
        let id = self.brokers.topic_id;
        let responses =
            join_all(calls.into_iter().map(async |(address, requested, mut connection)| {
                let request = request(version, topic, id, &requested, wait);
                let response = call(&mut connection, version, &request, request_timeout).await;
                (address, requested, response.map(|response| (response, connection)))
            }));
        for (address, requested, response) in responses.await {
            let Ok((mut response, connection)) = response else {
                self.brokers.is_stale = true;
                continue;
            };
            self.brokers.put_back(&address, connection);
            let Some(topic) = response.responses.pop() else { continue };
            for (data, (number, from, leader)) in topic.partitions.into_iter().zip(requested) {
                assert_eq!(data.partition_index, number, "partitions come as they were asked for");
                self.buffer_fetched(data, from, &leader).await?;
            }
        }
        if self.brokers.is_stale {
            // Back off, because a broker may keep rejecting requests immediately.
            sleep(RETRY_BACKOFF).await;
        }
        Ok(())
    }

    async fn buffer_fetched(
        &mut self,
        data: PartitionData,
        from: u64,
        leader: &Leader,
    ) -> Result<(), KafkaError> {
        let partition = data.partition_index;
        match fetched(data, from, leader.node) {
            Ok(Fetched { values, .. }) if values.is_empty() => {}
            Ok(Fetched { values, epoch, .. }) => {
                let records = Polled::Records { partition, base_offset: from, values };
                self.ready.push_back((records, epoch));
            }
            Err(KafkaError::Refused(ResponseError::OffsetOutOfRange)) => {
                let start = self.brokers.earliest(partition).await;
                let Ok(start) = start else { return Ok(()) };
                self.seek(partition, start);
                if start > from {
                    self.ready.push_back((Polled::Skipped { partition, offset: start }, -1));
                } else {
                    tracing::debug!(partition, from, start, "a leader has no such offset");
                }
            }
            Err(damaged @ KafkaError::Damaged(_)) => return Err(damaged),
            Err(_) => self.brokers.is_stale = true,
        }
        Ok(())
    }
}

impl Brokers {
    /// Gets a partition's end offset from its leader.
    pub async fn latest(&mut self, partition: i32) -> Result<u64, KafkaError> {
        self.end_for(partition, Isolation::ReadUncommitted).await
    }

    /// Gets the offset up to which a consumer of this level may read.
    pub async fn end_for(
        &mut self,
        partition: i32,
        isolation: Isolation,
    ) -> Result<u64, KafkaError> {
        self.list_offset(partition, LATEST, isolation).await
    }

    /// Gets a partition's log start offset from its leader.
    pub async fn earliest(&mut self, partition: i32) -> Result<u64, KafkaError> {
        self.list_offset(partition, EARLIEST, Isolation::ReadUncommitted).await
    }

    async fn list_offset(
        &mut self,
        partition: i32,
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<u64, KafkaError> {
        self.refresh().await;
        let leader = self.leader_or_stale(partition)?;
        let requested = ListOffsetsPartition::default()
            .with_partition_index(partition)
            .with_current_leader_epoch(leader.epoch)
            .with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default()
            .with_name(self.topic.clone())
            .with_partitions(vec![requested]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(isolation.to_wire())
            .with_topics(vec![topic]);
        let response = self.call(&leader.address, 7, &request).await;
        let response = response.inspect_err(|_| self.is_stale = true)?;
        let found = &response.topics[0].partitions[0];
        if let Some(error) = found.error_code.err() {
            self.is_stale = true;
            return Err(KafkaError::Refused(error));
        }
        Ok(u64::try_from(found.offset).expect("every partition has a beginning and an end"))
    }

    /// Fetches once from the partition's leader, without tracking a position.
    pub async fn read(
        &mut self,
        version: i16,
        partition: i32,
        from: u64,
    ) -> Result<Fetched, KafkaError> {
        let leader = self.leader_or_stale(partition)?;
        let address = leader.address.clone();
        let node = leader.node;
        let requested = [(partition, from, leader)];
        let request = request(version, &self.topic, self.topic_id, &requested, Duration::ZERO);
        let response = self.call(&address, version, &request).await;
        let mut response = response.inspect_err(|_| self.is_stale = true)?;
        let data = response.responses.remove(0).partitions.remove(0);
        fetched(data, from, node).inspect_err(|_| self.is_stale = true)
    }

    fn leader_or_stale(&mut self, partition: i32) -> Result<Leader, KafkaError> {
        let leader = self.leader(partition);
        self.is_stale |= leader.is_none();
        leader.ok_or(KafkaError::Refused(ResponseError::LeaderNotAvailable))
    }
}

fn request(
    version: i16,
    name: &TopicName,
    id: uuid::Uuid,
    requested: &[(i32, u64, Leader)],
    wait: Duration,
) -> FetchRequest {
    let partitions = requested.iter().map(|(number, from, leader)| {
        FetchPartition::default()
            .with_partition(*number)
            .with_current_leader_epoch(leader.epoch)
            .with_fetch_offset(i64::try_from(*from).expect("offsets have 63 bits"))
            .with_partition_max_bytes(PARTITION_BYTES_MAX)
    });
    let topic = FetchTopic::default().with_partitions(partitions.collect());
    let topic =
        if version >= BY_ID { topic.with_topic_id(id) } else { topic.with_topic(name.clone()) };
    FetchRequest::default()
        .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
        .with_min_bytes(1)
        .with_topics(vec![topic])
}

/// Decodes and validates one partition of a fetch response.
fn fetched(data: PartitionData, from: u64, node: u64) -> Result<Fetched, KafkaError> {
    if let Some(error) = data.error_code.err() {
        return Err(KafkaError::Refused(error));
    }
    let damaged = |what: &dyn std::fmt::Display| KafkaError::Damaged(what.to_string());
    let high_watermark = u64::try_from(data.high_watermark).map_err(|error| damaged(&error))?;
    let mut fetched = Fetched { node, values: Vec::new(), high_watermark, epoch: -1 };
    let mut next = from;
    for batch in quipu_batch::split(data.records.unwrap_or_default()) {
        let batch = batch.map_err(|error| damaged(&error))?;
        let records = quipu_batch::records(batch).map_err(|error| damaged(&error))?;
        fetched.epoch = records.header().partition_leader_epoch;
        for record in records {
            let record = record.map_err(|error| damaged(&error))?;
            // The first batch may begin before the requested offset.
            if record.offset < from {
                continue;
            }
            if record.offset != next {
                return Err(damaged(&format!(
                    "offset {} stands where {next} should",
                    record.offset
                )));
            }
            next += 1;
            fetched.values.push(record.record.value);
        }
    }
    Ok(fetched)
}
