//! A transactional producer of either of Kafka's protocols, and a `read_committed` fetch.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{self as m, GroupId, ProducerId, TopicName, TransactionalId};
use kafka_protocol::protocol::{Request, StrBytes};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use quipu_batch::ProducerIdentity;
use tokio::time::sleep;

use super::brokers::RETRY_BACKOFF;
use super::page::check;
use super::{Brokers, Isolation, KafkaError, fetch_page};

const ATTEMPTS_MAX: u32 = 8;
const TIMEOUT_MS: i32 = 8_000;
const LATE_REQUESTS_MAX: usize = 6;
/// The byte of a batch that has this attribute, and its mask.
const TRANSACTIONAL_BIT: (usize, u8) = (22, 0x10);

/// Writes to the topic of its brokers. Its group has the name of its transactional id.
pub struct TransactionalProducer {
    brokers: Brokers,
    name: StrBytes,
    /// Uses the second part of KIP-890. Otherwise it repeats no request, because a late copy could
    /// then tear a transaction, as in Kafka.
    has_part_2: bool,
    session: (ProducerId, i16),
    /// The next one of each partition.
    sequences: BTreeMap<i32, u32>,
    coordinators: BTreeMap<i8, String>,
    /// Recent requests, also of earlier sessions.
    sent: Vec<Write>,
}

#[derive(Clone)]
enum Write {
    Produce(i32, m::ProduceRequest),
    Offsets(m::TxnOffsetCommitRequest),
    End(m::EndTxnRequest),
}

#[derive(Clone, Copy)]
enum Target {
    Leader(i32),
    /// By FindCoordinator's key type.
    Coordinator(i8),
}

const GROUP: Target = Target::Coordinator(0);
const TRANSACTION: Target = Target::Coordinator(1);

impl TransactionalProducer {
    pub fn new(brokers: Brokers, name: String, has_part_2: bool) -> Self {
        let (sequences, coordinators, sent) = Default::default();
        Self {
            brokers,
            name: name.into(),
            has_part_2,
            session: (ProducerId(-1), -1),
            sequences,
            coordinators,
            sent,
        }
    }

    pub async fn init(&mut self) -> Result<(), KafkaError> {
        let request = m::InitProducerIdRequest::default()
            .with_transactional_id(Some(self.id()))
            .with_transaction_timeout_ms(TIMEOUT_MS);
        let response = self.call(TRANSACTION, 4, &request, |it| it.error_code).await?;
        self.session = (response.producer_id, response.producer_epoch);
        self.sequences.clear();
        Ok(())
    }

    /// The group's only offset, once it is stable.
    pub async fn position(&mut self) -> Result<u64, KafkaError> {
        let request = m::OffsetFetchRequest::default()
            .with_group_id(GroupId(self.name.clone()))
            .with_topics(None)
            .with_require_stable(true);
        let code = |it: &m::OffsetFetchResponse| {
            it.topics.first().map_or(it.error_code, |topic| topic.partitions[0].error_code)
        };
        let response = self.call(GROUP, 7, &request, code).await?;
        Ok(response
            .topics
            .first()
            .map_or(0, |topic| topic.partitions[0].committed_offset.cast_unsigned()))
    }

    pub async fn send(&mut self, partition: i32, value: Bytes) -> Result<(), KafkaError> {
        let sequence = self.identity(partition).sequence_first.cast_signed();
        self.add_and_produce(partition, batch(self.session, sequence, value)).await.map(drop)
    }

    /// The producer fields of the partition's next batch.
    pub fn identity(&self, partition: i32) -> ProducerIdentity {
        let (id, epoch) = (self.session.0.0.cast_unsigned(), self.session.1.cast_unsigned());
        let sequence_first = self.sequences.get(&partition).copied().unwrap_or(0);
        ProducerIdentity { id, epoch, sequence_first }
    }

    /// Sends a batch that has [`Self::identity`]. Returns its offset, if the answer has one.
    pub async fn send_batch(
        &mut self,
        partition: i32,
        batch: &[u8],
    ) -> Result<Option<u64>, KafkaError> {
        let header = quipu_batch::verify(batch).expect("this client has made it");
        let mut batch = batch.to_vec();
        batch[TRANSACTIONAL_BIT.0] |= TRANSACTIONAL_BIT.1;
        // This renews the checksum.
        let batch = quipu_batch::with_max_timestamp(&batch, header.max_timestamp_ms);
        self.add_and_produce(partition, batch).await
    }

    async fn add_and_produce(
        &mut self,
        partition: i32,
        batch: Bytes,
    ) -> Result<Option<u64>, KafkaError> {
        let topic = self.brokers.topic.clone();
        if !self.has_part_2 {
            let topic = m::add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
                .with_name(topic.clone())
                .with_partitions(vec![partition]);
            let request = m::AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(self.id())
                .with_v3_and_below_producer_id(self.session.0)
                .with_v3_and_below_producer_epoch(self.session.1)
                .with_v3_and_below_topics(vec![topic]);
            self.call(TRANSACTION, 3, &request, |it| {
                it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })
            .await?;
        }
        let count = quipu_batch::verify(&batch).expect("this client has made it").record_count;
        *self.sequences.entry(partition).or_default() += count;
        let request =
            self.brokers.produce_request(partition, batch).with_transactional_id(Some(self.id()));
        self.remember(Write::Produce(partition, request.clone()));
        self.produce(partition, &request).await
    }

    pub async fn send_offset(
        &mut self,
        topic: &'static str,
        partition: i32,
        offset: u64,
    ) -> Result<(), KafkaError> {
        let ((id, epoch), group) = (self.session, GroupId(self.name.clone()));
        if !self.has_part_2 {
            let request = m::AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.id())
                .with_producer_id(id)
                .with_producer_epoch(epoch)
                .with_group_id(group.clone());
            self.call(TRANSACTION, 3, &request, |it| it.error_code).await?;
        }
        let partition = m::txn_offset_commit_request::TxnOffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset.cast_signed());
        let topic = m::txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
            .with_name(TopicName(topic.into()))
            .with_partitions(vec![partition]);
        let request = m::TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id())
            .with_producer_id(id)
            .with_producer_epoch(epoch)
            .with_group_id(group)
            .with_topics(vec![topic]);
        self.write(Write::Offsets(request)).await.map(drop)
    }

    pub async fn end(&mut self, commits: bool) -> Result<(), KafkaError> {
        let request = m::EndTxnRequest::default()
            .with_transactional_id(self.id())
            .with_producer_id(self.session.0)
            .with_producer_epoch(self.session.1)
            .with_committed(commits);
        let next = self.write(Write::End(request)).await?;
        if self.has_part_2 && next != self.session {
            self.session = next;
            self.sequences.clear();
        }
        Ok(())
    }

    /// Delivers another copy of an earlier request, as a network that has delayed it would.
    pub async fn deliver_late(&mut self, rng: &mut fastrand::Rng) -> bool {
        let late = rng.choice(&self.sent).filter(|_| self.has_part_2).cloned();
        let Some(late) = late else { return false };
        drop(self.deliver(&late).await);
        true
    }

    async fn write(&mut self, write: Write) -> Result<(ProducerId, i16), KafkaError> {
        self.remember(write.clone());
        self.deliver(&write).await
    }

    fn remember(&mut self, write: Write) {
        self.sent.truncate(LATE_REQUESTS_MAX - 1);
        self.sent.insert(0, write);
    }

    async fn produce(
        &mut self,
        partition: i32,
        request: &m::ProduceRequest,
    ) -> Result<Option<u64>, KafkaError> {
        let version = if self.has_part_2 { 12 } else { 9 };
        let code = |it: &m::ProduceResponse| it.responses[0].partition_responses[0].error_code;
        let response = self.call(Target::Leader(partition), version, request, code).await?;
        Ok(u64::try_from(response.responses[0].partition_responses[0].base_offset).ok())
    }

    /// Returns the session that follows the request.
    async fn deliver(&mut self, write: &Write) -> Result<(ProducerId, i16), KafkaError> {
        let version = if self.has_part_2 { 5 } else { 3 };
        match write {
            Write::Produce(partition, request) => {
                self.produce(*partition, request).await?;
            }
            Write::Offsets(request) => {
                self.call(GROUP, version, request, |it| it.topics[0].partitions[0].error_code)
                    .await?;
            }
            Write::End(request) => {
                let response = self.call(TRANSACTION, version, request, |it| it.error_code).await?;
                return Ok((response.producer_id, response.producer_epoch));
            }
        }
        Ok(self.session)
    }

    async fn call<R: Request>(
        &mut self,
        target: Target,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, KafkaError> {
        let mut left = if self.has_part_2 { ATTEMPTS_MAX } else { 1 };
        loop {
            let attempt = async {
                let address = self.address_of(target).await?;
                let response = self.brokers.call(&address, version, request).await?;
                check(code(&response)).map(|()| response)
            };
            let error = match attempt.await {
                Err(KafkaError::Refused(error)) if !error.is_retriable() => {
                    return Err(KafkaError::Refused(error));
                }
                Err(error) => error,
                response => return response,
            };
            self.coordinators.clear();
            self.brokers.is_stale = true;
            sleep(RETRY_BACKOFF).await;
            left -= 1;
            if left == 0 {
                return Err(error);
            }
        }
    }

    async fn address_of(&mut self, target: Target) -> Result<String, KafkaError> {
        let key_type = match target {
            Target::Leader(partition) => return self.brokers.leader_address(partition).await,
            Target::Coordinator(key_type) => key_type,
        };
        if let Some(address) = self.coordinators.get(&key_type) {
            return Ok(address.clone());
        }
        self.brokers.rotate_broker();
        let request = m::FindCoordinatorRequest::default()
            .with_key(self.name.clone())
            .with_key_type(key_type);
        let found = self.brokers.call(&self.brokers.any_broker(), 3, &request).await?;
        check(found.error_code)?;
        Ok(self
            .coordinators
            .entry(key_type)
            .or_insert(format!("{}:{}", found.host, found.port))
            .clone())
    }

    fn id(&self) -> TransactionalId {
        TransactionalId(self.name.clone())
    }
}

/// Fetches once, and drops aborted records as Kafka's consumers do. Returns the next offset too.
pub async fn read_committed(
    brokers: &mut Brokers,
    partition: i32,
    offset: u64,
    bytes_max: i32,
) -> Result<(Vec<(u64, Option<Bytes>)>, u64), KafkaError> {
    let page = fetch_page(brokers, partition, offset, bytes_max, Isolation::ReadCommitted).await;
    let page = page.inspect_err(|it| assert!(!matches!(it, KafkaError::Damaged(_)), "{it}"))?;
    let records = page.records.into_iter().map(|it| (it.offset, it.record.value));
    Ok((records.collect(), page.next_offset))
}

fn batch((id, epoch): (ProducerId, i16), sequence: i32, value: Bytes) -> Bytes {
    let record = Record {
        transactional: true,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: id.0,
        producer_epoch: epoch,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence,
        timestamp: 0,
        key: None,
        value: Some(value),
        headers: Default::default(),
    };
    let (mut bytes, options) =
        (BytesMut::new(), RecordEncodeOptions { version: 2, compression: Compression::None });
    RecordBatchEncoder::encode(&mut bytes, [&record], &options).expect("it is well-formed");
    bytes.freeze()
}
