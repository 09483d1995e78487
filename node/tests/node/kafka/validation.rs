//! How a leader validates and adjusts a batch: records, keys, timestamps and producer sequences.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use node::version::Release;
use node_core::features::FeatureLevel;
use quipu_batch::{
    BATCH_BYTES_MAX, BatchBuilder, Compression, HEADER_BYTES, ProducerIdentity, Record, decode,
    verify, with_log_append_time, with_max_timestamp,
};
use quipu_proto::v1;
use quipu_proto::v1::ErrorCode;

use crate::kafka::partitions::make_topic;
use crate::kit::kafka::{Client, node_with_topic, produce, single_node, two_nodes};
use crate::kit::{TOPIC, TestNode};

const INVALID_RECORD: ResponseError = ResponseError::InvalidRecord;

/// Of four partitions, murmur2 chooses 0 for this key and CRC-32 chooses 1.
const KEY: &str = "acct-23";

pub(super) async fn start(
    release: Release,
    partitions: u32,
    configs: &[(&str, &str)],
) -> (TestNode, Client) {
    let node = single_node(release).await;
    make_topic(&node, partitions, configs).await;
    let client = node.client().await;
    (node, client)
}

fn at_level_4() -> Release {
    let mut release = Release::default();
    release.levels.max = FeatureLevel::ACCESS;
    release
}

fn record(timestamp_ms: i64, key: Option<&'static str>) -> Record {
    Record {
        timestamp_ms,
        key: key.map(Bytes::from),
        value: Some(vec![7; 200].into()),
        headers: vec![],
    }
}

pub(crate) fn build(
    codec: Compression,
    records: &[Record],
    producer: Option<ProducerIdentity>,
) -> Bytes {
    let mut builder = BatchBuilder::new(codec, BATCH_BYTES_MAX);
    records.iter().for_each(|record| builder.push(record).unwrap());
    builder.build(producer).unwrap()
}

pub(super) fn plain(records: &[Record]) -> Bytes {
    build(Compression::None, records, None)
}

/// A copy of `batch` with `bytes` written at position `at`, and a valid checksum.
fn changed(batch: &[u8], at: usize, bytes: &[u8]) -> Bytes {
    let mut batch = batch.to_vec();
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    with_max_timestamp(&batch, 1)
}

async fn produce_to(client: &mut Client, partition: i32, batch: Bytes) -> PartitionProduceResponse {
    let mut request = produce(batch);
    request.topic_data[0].partition_data[0].index = partition;
    client.call(9, &request).await.responses.remove(0).partition_responses.remove(0)
}

async fn append(node: &TestNode, partition: u32, batch: Bytes) -> Result<(), ErrorCode> {
    let topic = TOPIC.to_owned();
    let request = v1::AppendRequest { topic, partition, batch, ..v1::AppendRequest::default() };
    let appended = node.log().append(request).await;
    appended.map(drop).map_err(|status| quipu_proto::error_of_status(&status).unwrap().code())
}

fn record_errors(response: &PartitionProduceResponse) -> (i16, Vec<i32>) {
    (response.error_code, response.record_errors.iter().map(|error| error.batch_index).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_batch_is_refused_and_only_damage_is_worth_a_retry() {
    let (node, mut client) = node_with_topic().await;
    let two = [record(1, None), record(1, None)];
    let good = plain(&two);
    let packed = build(Compression::Gzip, &two, None);
    let counting = |batch, count: i32| {
        changed(&changed(batch, 23, &(count - 1).to_be_bytes()), 57, &count.to_be_bytes())
    };
    let malformed = [
        counting(&good, 3),
        counting(&packed, 3),
        counting(&packed, 1),
        counting(&good, 0),
        changed(&good, HEADER_BYTES, &[0xfe, 0x7f]),
        changed(&packed, HEADER_BYTES, b"no gzip"),
        [&good[..], &good[..]].concat().into(),
        Bytes::new(),
    ];
    for (number, batch) in malformed.into_iter().enumerate() {
        let refused = client.produce(batch.clone()).await;
        assert_eq!(refused.error_code, INVALID_RECORD.code(), "{number}");
        assert_eq!(append(&node, 0, batch).await, Err(ErrorCode::BatchCorrupt), "{number}");
    }
    let damaged = client.produce([&good[..good.len() - 1], &[9]].concat().into()).await;
    assert_eq!(damaged.error_code, ResponseError::CorruptMessage.code());
    assert_eq!(client.produce(good).await.base_offset, 0);
    node.stop_and_close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_whose_batches_expand_too_far_is_taken_in_part() {
    let (node, mut client) = node_with_topic().await;
    let zeros = Record { value: Some(vec![0; 30 << 20].into()), ..Record::default() };
    let batch = build(Compression::Zstd, &[zeros], None);
    let mut request = produce(batch.clone()).with_timeout_ms(60_000);
    let batches = &mut request.topic_data[0].partition_data;
    batches.resize(11, batches[0].clone());
    let responses = client.call(9, &request).await.responses.remove(0).partition_responses;
    let offsets = Vec::from_iter(responses.iter().map(|response| response.base_offset));
    assert_eq!(offsets, [0, 1, 2, 3, 4, 5, 6, 7, 8, -1, -1]);
    assert_eq!(responses[9].error_code, ResponseError::RequestTimedOut.code());

    // Three frames in one batch: 90 MiB.
    let thrice = [&batch[..], &batch[HEADER_BYTES..], &batch[HEADER_BYTES..]].concat();
    let length = u32::try_from(thrice.len() - 12).unwrap();
    let refused = client.produce(changed(&thrice, 8, &length.to_be_bytes())).await;
    assert_eq!(refused.error_code, ResponseError::MessageTooLarge.code());
    assert_eq!(client.produce(batch).await.base_offset, 9);
    node.stop_and_close().await;
}

#[tokio::test]
async fn records_without_a_key_or_out_of_time_are_named_in_the_refusal() {
    let configs = [("cleanup.policy", "compact"), ("message.timestamp.after.max.ms", "3600000")];
    let (node, mut client) = start(Release::default(), 1, &configs).await;
    let keyless = plain(&[record(1, None), record(1, Some("")), record(1, None)]);
    let refused = client.produce(keyless.clone()).await;
    assert_eq!(record_errors(&refused), (INVALID_RECORD.code(), vec![0, 2]));
    assert_eq!(append(&node, 0, keyless).await, Err(ErrorCode::InvalidArgument));

    let in_microseconds = plain(&[record(1, Some(KEY)), record(1_700_000_000_000_000, Some(KEY))]);
    let refused = client.produce(in_microseconds.clone()).await;
    assert_eq!(record_errors(&refused), (ResponseError::InvalidTimestamp.code(), vec![1]));
    assert_eq!(append(&node, 0, in_microseconds).await, Err(ErrorCode::InvalidArgument));
    node.stop_and_close().await;
}

#[tokio::test]
async fn the_stored_greatest_timestamp_is_that_of_the_records() {
    let (node, mut client) = node_with_topic().await;
    let right = build(Compression::Lz4, &[record(5, None), record(9, None), record(7, None)], None);
    for (offset, claimed) in [(0, -1), (3, i64::MAX)] {
        let produced = client.produce(with_max_timestamp(&right, claimed)).await;
        assert_eq!((produced.base_offset, produced.log_append_time_ms), (offset, -1));
        let stored = client.fetch(offset).await.records.unwrap();
        assert_eq!(quipu_batch::content(&stored), quipu_batch::content(&right));
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn log_append_time_is_in_the_answer_in_that_of_a_retry_and_in_every_record() {
    let configs = [("message.timestamp.type", "LogAppendTime")];
    let (node, mut client) = start(Release::default(), 1, &configs).await;
    let producer = Some(ProducerIdentity { id: 1, epoch: 0, sequence_first: 0 });
    let batch = build(Compression::Lz4, &[record(5, None), record(9, None)], producer);
    let time_ms = client.produce(batch.clone()).await.log_append_time_ms;
    assert!(time_ms > 1_700_000_000_000, "{time_ms}");
    assert_eq!(client.produce(batch.clone()).await.log_append_time_ms, time_ms);
    let stored = client.fetch(0).await.records.unwrap();
    assert!(verify(&stored).unwrap().log_append_time);
    let times = Vec::from_iter(decode(stored).unwrap().iter().map(|read| read.record.timestamp_ms));
    assert_eq!(times, [time_ms; 2]);
    let found = client.call(7, &crate::kafka::protocol::list_offsets(10)).await;
    let found = &found.topics[0].partitions[0];
    assert_eq!((found.offset, found.timestamp), (0, time_ms));
    let forged = client.produce(with_log_append_time(&batch, 1)).await;
    assert_eq!(forged.error_code, ResponseError::InvalidTimestamp.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_key_in_the_wrong_partition_is_refused_with_the_setting_that_helps() {
    let batch = plain(&[record(1, None), record(1, Some(KEY))]);
    let murmur2 = (&[("keys", "indexed")][..], [0, 1], "partitioner=murmur2_random", Ok(()));
    let crc32 = &[("keys", "indexed"), ("partitioner", "crc32")][..];
    let crc32 = (crc32, [1, 0], "partitioner=consistent", Err(ErrorCode::InvalidArgument));
    for (configs, [right, wrong], setting, by_grpc) in [murmur2, crc32] {
        let (node, mut client) = start(Release::default(), 4, configs).await;
        assert_eq!(produce_to(&mut client, right, batch.clone()).await.error_code, 0);
        let refused = produce_to(&mut client, wrong, batch.clone()).await;
        assert_eq!(refused.error_code, INVALID_RECORD.code());
        assert!(refused.error_message.is_some_and(|message| message.contains(setting)));
        assert_eq!(append(&node, wrong.try_into().unwrap(), batch.clone()).await, by_grpc);
        node.stop_and_close().await;
    }
}

#[tokio::test]
async fn before_level_5_keys_and_forgotten_producers_are_treated_as_released() {
    let configs = [("keys", "indexed"), ("cleanup.policy", "compact")];
    let (node, mut client) = start(at_level_4(), 4, &configs).await;
    let batch = plain(&[record(1, None), record(1, Some(KEY))]);
    for (partition, is_reported) in [(0, false), (1, true)] {
        assert_eq!(produce_to(&mut client, partition, batch.clone()).await.error_code, 0);
        let health =
            node.admin().health(v1::HealthRequest { all_nodes: true }).await.unwrap().into_inner();
        let found = health.findings.iter().find(|finding| finding.trouble == "misplaced_keys");
        assert_eq!(found.is_some_and(|finding| finding.what.contains(TOPIC)), is_reported);
        assert!(health.problems.iter().all(|problem| !problem.contains("wrong partition")));
    }
    let forgotten = Some(ProducerIdentity { id: 1, epoch: 0, sequence_first: 40 });
    let refused = client.produce(build(Compression::None, &[record(1, None)], forgotten)).await;
    assert_eq!(refused.error_code, ResponseError::UnknownProducerId.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn an_unknown_producer_goes_on_at_any_sequence_but_overtakes_no_earlier_batch() {
    let node = single_node(Release::default()).await;
    let mut client = node.client().await;
    let batch = |id, sequence_first| {
        let producer = ProducerIdentity { id, epoch: 0, sequence_first };
        build(Compression::None, &[record(1, None)], Some(producer))
    };
    let too_early = client.produce(batch(1, 0)).await;
    assert_eq!(too_early.error_code, ResponseError::UnknownTopicOrPartition.code());
    make_topic(&node, 1, &[]).await;
    let overtaking = client.produce(batch(1, 1)).await;
    assert_eq!(overtaking.error_code, ResponseError::RequestTimedOut.code());
    for (id, sequence, offset) in [(1, 0, 0), (1, 1, 1), (2, 40, 2), (2, 40, 2), (2, 41, 3)] {
        assert_eq!(client.produce(batch(id, sequence)).await.base_offset, offset);
    }
    // gRPC clients get an error instead, so that Quipu's client library knows what may be
    // duplicated.
    assert_eq!(append(&node, 0, batch(3, 40)).await, Err(ErrorCode::UnknownProducer));
    node.stop_and_close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_of_32_mib_is_replicated_and_read() {
    let nodes = two_nodes().await;
    make_topic(&nodes[0], 1, &[("max.batch.bytes", "33554432")]).await;
    let value = Some(Bytes::from(vec![7; (32 << 20) - 74]));
    let batch = plain(&[Record { value, ..Record::default() }]);
    assert_eq!(batch.len(), BATCH_BYTES_MAX);
    let mut taken = 0;
    for node in &nodes {
        let mut client = node.client().await;
        let request = produce(batch.clone()).with_timeout_ms(30_000);
        if client.call(9, &request).await.responses[0].partition_responses[0].error_code == 0 {
            let stored = client.fetch(0).await.records.unwrap();
            assert!(quipu_batch::content(&stored) == quipu_batch::content(&batch));
            taken += 1;
        }
    }
    assert_eq!(taken, 1, "by the leader");
    for node in nodes {
        node.stop_and_close().await;
    }
}
