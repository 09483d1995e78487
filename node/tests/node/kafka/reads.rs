//! Kafka reads: searches by time, repeated partitions, and clients that don't read their responses.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use node::limits::READ_MEMORY_BYTES;
use node::version::Release;
use quipu_batch::{BatchBuilder, Compression, Record};
use quipu_proto::v1::log_client::LogClient;
use quipu_proto::v1::{self, ErrorCode};
use tokio::io::AsyncReadExt as _;
use tonic::transport::Endpoint;

use crate::kafka::partitions::make_topic;
use crate::kafka::protocol::list_offsets;
use crate::kit::kafka::{Client, fetch, node_with_topic, single_node};
use crate::kit::{TOPIC, TestNode};

/// More than a socket's buffers hold.
const LARGE_BYTES: usize = 7 << 20;

fn batch(times: &[i64], value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, 8 << 20);
    for timestamp_ms in times.iter().copied() {
        let value = Some(vec![7; value_bytes].into());
        builder.push(&Record { timestamp_ms, value, ..Record::default() }).unwrap();
    }
    builder.build(None).unwrap()
}

/// Sends ListOffsets, and returns the error code, offset and timestamp.
async fn find(client: &mut Client, version: i16, timestamp: i64) -> (i16, i64, i64) {
    let found = client.call(version, &list_offsets(timestamp)).await.topics.remove(0).partitions;
    (found[0].error_code, found[0].offset, found[0].timestamp)
}

async fn with_a_large_batch() -> (TestNode, Client) {
    let node = single_node(Release::default()).await;
    make_topic(&node, 1, &[("max.batch.bytes", "8388608")]).await;
    let mut client = node.client().await;
    assert_eq!(client.produce(batch(&[1], LARGE_BYTES)).await.error_code, 0);
    (node, client)
}

#[tokio::test]
async fn a_record_from_the_future_misleads_no_search_even_when_it_is_deleted() {
    let (node, mut client) = node_with_topic().await;
    for times in [[5, 9_000_000], [10, 30], [20, 60], [50, 60]] {
        assert_eq!(client.produce(batch(&times, 10_000)).await.error_code, 0);
    }
    assert_eq!(find(&mut client, 10, 55).await, (0, 1, 9_000_000));
    assert_eq!(find(&mut client, 10, -3).await, (0, 1, 9_000_000));
    let trim =
        v1::TrimPartitionRequest { topic: TOPIC.to_owned(), partition: 0, before_offset: Some(3) };
    node.admin().trim_partition(trim).await.unwrap();
    for (timestamp, offset, time) in [(0, 3, 30), (31, 5, 60), (-3, 5, 60), (61, -1, -1)] {
        assert_eq!(find(&mut client, 10, timestamp).await, (0, offset, time), "{timestamp}");
    }
    assert_eq!(find(&mut client, 8, -4).await, (0, 3, -1), "all records are local");
    assert_eq!(find(&mut client, 9, -5).await, (0, -1, -1), "none is tiered");
    for (version, timestamp) in [(6, -3), (7, -4), (8, -5), (10, -6)] {
        let error = find(&mut client, version, timestamp).await.0;
        assert_eq!(error, ResponseError::UnsupportedVersion.code(), "{timestamp}");
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_repeated_partition_is_answered_once() {
    let (node, mut client) = node_with_topic().await;
    client.produce(batch(&[1], 10)).await;
    let mut repeated = fetch(1);
    repeated.topics.extend(vec![fetch(0).topics.remove(0); 1_000]);
    let response = client.call(12, &repeated).await.responses;
    assert_eq!((response.len(), response[0].partitions.len()), (1, 1));
    assert_eq!(response[0].partitions[0].records, client.fetch(0).await.records, "the last counts");

    let mut repeated = list_offsets(0);
    repeated.topics = vec![repeated.topics[0].clone(); 1_000];
    let response = client.call(7, &repeated).await.topics;
    assert_eq!((response.len(), response[0].partitions.len()), (1, 1));
    assert_eq!(response[0].partitions[0].error_code, ResponseError::InvalidRequest.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn stalled_kafka_clients_lose_their_read_memory_to_an_active_one() {
    let (node, mut client) = with_a_large_batch().await;
    let mut stalled = Vec::new();
    for _ in 0..READ_MEMORY_BYTES / LARGE_BYTES {
        let mut socket = node.socket().await;
        let mut connection = kafka_caller::Connection::new(&mut socket, "stalled");
        connection.send::<FetchRequest>(12, &fetch(0)).await.unwrap();
        let size = socket.read_u32().await.unwrap();
        stalled.push((socket, size));
    }
    assert!(client.fetch(0).await.records.unwrap().len() > LARGE_BYTES);
    let (mut first, size) = stalled.remove(0);
    let rest = first.read_exact(&mut vec![0; size.try_into().unwrap()]).await;
    assert!(rest.is_err(), "its connection was closed");
    node.stop_and_close().await;
}

#[tokio::test]
async fn stalled_read_streams_lose_their_memory_and_get_overloaded() {
    let (node, mut client) = with_a_large_batch().await;
    let mut stalled = Vec::new();
    for _ in 0..READ_MEMORY_BYTES / LARGE_BYTES {
        let channel = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
        let mut log = LogClient::new(channel.connect().await.unwrap());
        log = log.max_decoding_message_size(quipu_proto::MESSAGE_BYTES_MAX);
        let request = v1::FetchRequest { topic: TOPIC.to_owned(), ..Default::default() };
        let read = Some(v1::read_stream_request::Read::Fetch(request));
        let request = v1::ReadStreamRequest { request_id: 1, read };
        stalled.push(log.read_stream(futures::stream::iter([request])).await.unwrap().into_inner());
    }
    // The streams read in the background, so a fetch may run before the last of them has its
    // memory.
    for _ in 0..3 {
        assert!(client.fetch(0).await.records.unwrap().len() > LARGE_BYTES);
    }
    // tonic reports the cut message, and keeps the node's status in the trailers.
    assert!(stalled[0].message().await.is_err());
    let trailers = stalled[0].trailers().await.unwrap().unwrap().into_headers();
    let ended = tonic::Status::from_header_map(&trailers).unwrap();
    assert_eq!(quipu_proto::error_of_status(&ended).unwrap().code(), ErrorCode::Overloaded);
    node.stop_and_close().await;
}
