//! Records written by one protocol are read by the other byte for byte, in every codec.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{FetchRequest, InitProducerIdRequest, ProduceRequest};
use node::version::Release;
use quipu_batch::{
    BatchBuilder, Compression, Header, ProducerIdentity, Record, content, decode, split,
};
use quipu_proto::v1;
use quipu_proto::v1::ErrorCode;
use tonic::Status;

use crate::kafka::partitions::make_topic;
use crate::kit::TOPIC;
use crate::kit::kafka::{fetch, node_with_topic, produce, single_node};

const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// Records with the edge cases of the format: repeated header names, and nulls.
fn records() -> Vec<Record> {
    let text = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
    let null = Header { name: Bytes::from_static(b"tag"), value: None };
    let headers = vec![Header::new("tag", "a"), Header::new("tag", "b"), null];
    let words = text("the same words again and again, the same words again and again");
    vec![
        Record { timestamp_ms: 1_000, key: text("order-7"), value: words, headers },
        Record { timestamp_ms: 1_001, key: text("order-7"), value: None, headers: Vec::new() },
        Record { timestamp_ms: 1_002, key: None, value: text(""), headers: Vec::new() },
    ]
}

fn batch(codec: Compression, producer: Option<ProducerIdentity>) -> Bytes {
    let mut builder = BatchBuilder::new(codec, 1 << 20);
    for record in records() {
        builder.push(&record).unwrap();
    }
    let batch = builder.build(producer).unwrap();
    assert_eq!(quipu_batch::verify(&batch).unwrap().compression, codec);
    batch
}

fn append(batch: Bytes) -> v1::AppendRequest {
    v1::AppendRequest { topic: TOPIC.to_owned(), batch, ..v1::AppendRequest::default() }
}

fn contents(record_set: Bytes) -> Vec<Vec<u8>> {
    split(record_set).map(|batch| content(&batch.unwrap()).concat()).collect()
}

#[tokio::test]
async fn what_is_written_by_one_protocol_is_read_by_the_other_byte_for_byte() {
    let (node, mut client) = node_with_topic().await;
    let mut sent = Vec::new();
    for codec in CODECS {
        let base = i64::try_from(3 * sent.len()).unwrap();
        let produced = client.produce(batch(codec, None)).await;
        assert_eq!((produced.error_code, produced.base_offset), (0, base), "{codec}");
        let appended = node.log().append(append(batch(codec, None))).await.unwrap().into_inner();
        assert_eq!(appended.base_offset, Some(u64::try_from(base).unwrap() + 3));
        sent.extend([content(&batch(codec, None)).concat(), content(&batch(codec, None)).concat()]);
    }

    let fetched = client.fetch(0).await;
    assert_eq!((fetched.error_code, fetched.high_watermark), (0, 30));
    let record_set = fetched.records.unwrap();
    assert_eq!(contents(record_set.clone()), sent);
    let request = v1::FetchRequest { topic: TOPIC.to_owned(), ..v1::FetchRequest::default() };
    let read = node.log().fetch(request).await.unwrap().into_inner();
    assert_eq!(contents(read.record_set), sent);

    let mut expected = (0..).zip(records().into_iter().cycle());
    for batch in split(record_set) {
        for found in decode(batch.unwrap()).unwrap() {
            assert_eq!(Some((found.offset, found.record)), expected.next());
        }
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_retry_is_written_once_and_gets_the_offset_of_the_first_copy() {
    let (node, mut client) = node_with_topic().await;
    let given = client.call(4, &InitProducerIdRequest::default().with_transactional_id(None)).await;
    let id = u64::try_from(given.producer_id.0).unwrap();
    let identity = |sequence_first| Some(ProducerIdentity { id, epoch: 0, sequence_first });
    let first = batch(Compression::Gzip, identity(0));
    for _ in 0..3 {
        let produced = client.produce(first.clone()).await;
        assert_eq!((produced.error_code, produced.base_offset), (0, 0));
    }
    let gap = client.produce(batch(Compression::None, identity(9))).await;
    assert_eq!(gap.error_code, ResponseError::OutOfOrderSequenceNumber.code());
    assert_eq!(gap.log_start_offset, 0);
    let fetched = client.fetch(0).await;
    assert_eq!(contents(fetched.records.unwrap()), [content(&first).concat()]);
    node.stop_and_close().await;
}

/// Nodes of the previous release could not read these codecs.
#[tokio::test]
async fn gzip_and_snappy_are_refused_until_their_feature_level_is_finalized() {
    let node = single_node(Release::acting_as("0.2").unwrap()).await;
    make_topic(&node, 1, &[]).await;
    let code = |status: Status| quipu_proto::error_of_status(&status).unwrap().code();
    for codec in CODECS {
        let response = node.log().append(append(batch(codec, None))).await;
        let code = response.err().map(code);
        let is_new = matches!(codec, Compression::Gzip | Compression::Snappy);
        assert_eq!(code, is_new.then_some(ErrorCode::NotSupported), "{codec}");
    }
    node.stop_and_close().await;
}

/// The node prefetches for a sequential consumer, and must not serve that data for another offset.
#[tokio::test]
async fn a_fetch_returns_the_requested_offset_whether_it_is_sequential_or_a_seek() {
    let (node, mut client) = node_with_topic().await;
    for _ in 0..8 {
        assert_eq!(client.produce(crate::kafka::protocol::batch()).await.error_code, 0);
    }
    let mut one = fetch(0);
    one.topics[0].partitions[0].partition_max_bytes = 1;
    for offset in [0, 1, 2, 3, 2, 3, 4, 5, 0, 1, 2, 6, 7] {
        one.topics[0].partitions[0].fetch_offset = offset;
        let mut response = client.call(12, &one).await;
        let data = response.responses.remove(0).partitions.remove(0);
        let records = quipu_batch::records(data.records.unwrap()).unwrap();
        let found: Vec<u64> = records.map(|record| record.unwrap().offset).collect();
        assert_eq!((data.error_code, data.high_watermark), (0, 8));
        assert_eq!(found, [u64::try_from(offset).unwrap()]);
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn pipelined_appends_are_answered_in_order_before_a_later_fetch_waits() {
    let (node, mut client) = node_with_topic().await;
    for _ in 0..600 {
        client.send(9, &produce(batch(Compression::None, None))).await;
    }
    client.send(12, &fetch(1_800).with_min_bytes(1).with_max_wait_ms(600_000)).await;
    for sent in 0..600 {
        let response = client.receive::<ProduceRequest>().await;
        assert_eq!(response.responses[0].partition_responses[0].base_offset, 3 * sent);
    }
    // Had the last responses waited for the fetch, it would have ended empty.
    node.log().append(append(batch(Compression::None, None))).await.unwrap();
    let mut fetched = client.receive::<FetchRequest>().await;
    assert_eq!(contents(fetched.responses[0].partitions.remove(0).records.unwrap()).len(), 1);
}
