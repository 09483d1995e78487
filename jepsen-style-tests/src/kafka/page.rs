//! One Produce or Fetch request with whole batches, for clients that keep their own positions.

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::error::ParseResponseErrorCode as _;
use kafka_protocol::messages as m;
use quipu_batch::OffsetRecord;

use super::{Brokers, KafkaError, ResponseError};

/// The position of the producer id in a batch.
const PRODUCER_ID_AT: usize = 43;

/// `isolation.level`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// What a consumer makes of one fetch.
#[derive(Debug, Default)]
pub struct Page {
    pub records: Vec<OffsetRecord>,
    /// The producer id and the offset of each.
    pub abort_markers: Vec<(u64, u64)>,
    pub next_offset: u64,
    pub log_start_offset: u64,
    pub high_watermark: u64,
}

impl Isolation {
    pub(super) fn to_wire(self) -> i8 {
        i8::from(self == Self::ReadCommitted)
    }
}

impl Brokers {
    /// Sends a batch once. Returns its offset, unless its records are not consecutive.
    pub async fn produce(
        &mut self,
        partition: i32,
        batch: Bytes,
    ) -> Result<Option<u64>, KafkaError> {
        let (address, request) =
            (self.leader_address(partition).await?, self.produce_request(partition, batch));
        let response = self.call(&address, 9, &request).await?;
        let answer = &response.responses[0].partition_responses[0];
        check(answer.error_code).map(|()| u64::try_from(answer.base_offset).ok())
    }

    pub(super) fn produce_request(&self, partition: i32, batch: Bytes) -> m::ProduceRequest {
        let data = m::produce_request::PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch));
        let topic = m::produce_request::TopicProduceData::default()
            .with_name(self.topic.clone())
            .with_partition_data(vec![data]);
        m::ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])
    }

    pub(super) async fn leader_address(&mut self, partition: i32) -> Result<String, KafkaError> {
        self.refresh().await;
        let leader = self.leader(partition).map(|leader| leader.address);
        leader.ok_or(KafkaError::Refused(ResponseError::LeaderNotAvailable))
    }
}

/// Fetches once, and drops markers and the listed aborted records as Kafka's consumers do.
pub async fn fetch_page(
    brokers: &mut Brokers,
    partition: i32,
    offset: u64,
    bytes_max: i32,
    isolation: Isolation,
) -> Result<Page, KafkaError> {
    let wanted = m::fetch_request::FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset.cast_signed())
        .with_partition_max_bytes(bytes_max);
    let topic = m::fetch_request::FetchTopic::default()
        .with_topic(brokers.topic.clone())
        .with_partitions(vec![wanted]);
    let request = m::FetchRequest::default()
        .with_isolation_level(isolation.to_wire())
        .with_topics(vec![topic]);
    let address = brokers.leader_address(partition).await?;
    let data = brokers.call(&address, 12, &request).await?.responses.remove(0).partitions.remove(0);
    check(data.error_code)?;
    let mut page = Page {
        next_offset: offset,
        log_start_offset: data.log_start_offset.cast_unsigned(),
        high_watermark: data.high_watermark.cast_unsigned(),
        ..Page::default()
    };
    let damaged = |error: quipu_batch::BatchError| KafkaError::Damaged(error.to_string());
    let (mut listed, mut aborting) =
        (data.aborted_transactions.unwrap_or_default(), BTreeSet::new());
    for batch in quipu_batch::split(data.records.unwrap_or_default()) {
        let batch = batch.map_err(damaged)?;
        let header = quipu_batch::verify(&batch).map_err(damaged)?;
        let producer =
            u64::from_be_bytes(*batch[PRODUCER_ID_AT..].first_chunk().expect("verified"));
        let last = header.last_offset();
        let begun = listed.extract_if(.., |aborted| aborted.first_offset.cast_unsigned() <= last);
        aborting.extend(begun.map(|aborted| aborted.producer_id.0.cast_unsigned()));
        page.next_offset = page.next_offset.max(last + 1);
        if header.is_control() {
            if is_abort_marker(&batch) {
                aborting.remove(&producer);
                page.abort_markers.push((producer, last));
            }
        } else if !(header.is_transactional() && aborting.contains(&producer)) {
            let records = quipu_batch::decode(batch).map_err(damaged)?;
            page.records.extend(records.into_iter().filter(|it| it.offset >= offset));
        }
    }
    Ok(page)
}

pub(super) fn check(code: i16) -> Result<(), KafkaError> {
    code.err().map_or(Ok(()), |error| Err(KafkaError::Refused(error)))
}

/// `quipu_batch` does not decode control records.
fn is_abort_marker(batch: &Bytes) -> bool {
    let decoded = kafka_protocol::records::RecordBatchDecoder::decode(&mut batch.clone());
    let records = decoded.expect("no fault damages a response").records;
    records.first().is_some_and(|record| record.key.as_deref() == Some(&[0; 4]))
}
