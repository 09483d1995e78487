//! The Kafka wire protocol: API versions, response order, and clients of other protocols.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::fetch_request::FetchTopic;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use quipu_batch::{BatchBuilder, Compression, Record};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::kit::kafka::{Client, fetch, node_with_topic, produce, topic_name};
use tokio::time::Instant;

pub(crate) fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    builder.push(&Record { timestamp_ms: 1_000, ..Record::default() }).unwrap();
    builder.build(None).unwrap()
}

pub(crate) fn list_offsets(timestamp: i64) -> ListOffsetsRequest {
    let partition =
        ListOffsetsPartition::default().with_timestamp(timestamp).with_current_leader_epoch(-1);
    let topic =
        ListOffsetsTopic::default().with_name(topic_name()).with_partitions(vec![partition]);
    ListOffsetsRequest::default().with_topics(vec![topic])
}

fn end_of_epoch(leader_epoch: i32) -> OffsetForLeaderEpochRequest {
    let partition = OffsetForLeaderPartition::default()
        .with_leader_epoch(leader_epoch)
        .with_current_leader_epoch(-1);
    let topic =
        OffsetForLeaderTopic::default().with_topic(topic_name()).with_partitions(vec![partition]);
    OffsetForLeaderEpochRequest::default().with_topics(vec![topic])
}

/// A fetch that names its topic by id, as versions from 13 on do.
async fn fetch_by_id(client: &mut Client) -> FetchRequest {
    let all = MetadataRequest::default().with_topics(None);
    let id = client.call(12, &all).await.topics[0].topic_id;
    let mut request = fetch(0);
    let by_id = |topic: FetchTopic| topic.with_topic(TopicName::default()).with_topic_id(id);
    request.topics = request.topics.into_iter().map(by_id).collect();
    request
}

/// Sends one API in one version. The test client rejects a response of another version.
async fn check_api(client: &mut Client, api: i16, version: i16) {
    match ApiKey::try_from(api).unwrap() {
        ApiKey::ApiVersions => {
            drop(client.call(version, &ApiVersionsRequest::default()).await);
        }
        ApiKey::Produce => {
            let response = client.call(version, &produce(batch())).await;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
        ApiKey::Fetch => {
            let request = if version >= 13 { fetch_by_id(client).await } else { fetch(0) };
            let response = client.call(version, &request).await;
            assert_eq!(response.responses[0].partitions[0].error_code, 0, "version {version}");
        }
        ApiKey::ListOffsets => {
            let response = client.call(version, &list_offsets(-1)).await;
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
        }
        ApiKey::OffsetForLeaderEpoch => {
            let response = client.call(version, &end_of_epoch(0)).await;
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
        }
        ApiKey::Metadata => {
            let topic = MetadataRequestTopic::default().with_name(Some(topic_name()));
            let response = client
                .call(version, &MetadataRequest::default().with_topics(Some(vec![topic])))
                .await;
            let partition = &response.topics[0].partitions[0];
            assert_eq!((partition.error_code, partition.leader_id), (0, BrokerId(1)));
            let broker = &response.brokers[0];
            assert_eq!((broker.node_id, &*broker.host), (BrokerId(1), "localhost"));
        }
        ApiKey::InitProducerId => {
            let response = client
                .call(version, &InitProducerIdRequest::default().with_transactional_id(None))
                .await;
            assert_eq!(response.error_code, 0);
        }
        ApiKey::CreateTopics => {
            let topic = CreatableTopic::default()
                .with_name(topic_name())
                .with_num_partitions(1)
                .with_replication_factor(1);
            let response = client
                .call(version, &CreateTopicsRequest::default().with_topics(vec![topic]))
                .await;
            assert_eq!(response.topics[0].error_code, ResponseError::TopicAlreadyExists.code());
            assert!(response.topics[0].error_message.is_some());
        }
        ApiKey::DeleteTopics => {
            let name = TopicName(StrBytes::from_static_str("nothing"));
            let request = if version >= 6 {
                let topic = DeleteTopicState::default().with_name(Some(name));
                DeleteTopicsRequest::default().with_topics(vec![topic])
            } else {
                DeleteTopicsRequest::default().with_topic_names(vec![name])
            };
            let response = client.call(version, &request).await;
            let unknown = ResponseError::UnknownTopicOrPartition.code();
            assert_eq!(response.responses[0].error_code, unknown);
        }
        ApiKey::ShareGroupHeartbeat => {
            let request = ShareGroupHeartbeatRequest::default();
            let response = client.call(version, &request).await;
            assert_eq!(response.error_code, ResponseError::UnsupportedVersion.code());
        }
        key @ (ApiKey::CreatePartitions | ApiKey::DeleteRecords | ApiKey::OffsetDelete) => {
            crate::kafka::partitions::check_api(client, key, version).await;
        }
        key if super::transactions::CHECKED_APIS.contains(&key) => {
            super::transactions::check_api(client, key, version).await
        }
        key if crate::kafka::tools::CHECKED_APIS.contains(&key) => {
            crate::kafka::tools::check_api(client, key, version).await
        }
        key if crate::kafka::admin::CHECKED_APIS.contains(&key) => {
            crate::kafka::admin::check_api(client, key, version).await
        }
        key => crate::kafka::groups::check_api(client, key, version).await,
    }
}

#[tokio::test]
async fn every_advertised_api_works_in_every_advertised_version() {
    let (node, mut client) = node_with_topic().await;
    let versions = client.call(3, &ApiVersionsRequest::default()).await;
    assert!(versions.api_keys.len() >= 19, "{versions:?}");
    for api in &versions.api_keys {
        // Produce versions 0 to 2 are advertised for old clients, but carry older record formats.
        let oldest = if api.api_key == 0 { 3 } else { api.min_version };
        for version in oldest..=api.max_version {
            check_api(&mut client, api.api_key, version).await;
            // A failed login closes the connection.
            if api.api_key == ApiKey::SaslAuthenticate as i16 {
                client = node.client().await;
            }
        }
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn list_offsets_finds_offsets_by_position_time_and_epoch() {
    let (node, mut client) = node_with_topic().await;
    let find = async |client: &mut Client, timestamp| {
        let response = client.call(7, &list_offsets(timestamp)).await;
        let found = response.topics[0].partitions[0].clone();
        assert_eq!(found.error_code, 0);
        (found.offset, found.timestamp, found.leader_epoch)
    };
    assert_eq!(find(&mut client, -3).await, (-1, -1, -1), "nothing is there yet");
    client.produce(batch()).await;
    client.produce(batch()).await;
    let (end, _, epoch) = find(&mut client, -1).await;
    assert_eq!(end, 2);
    assert_eq!(find(&mut client, -2).await.0, 0);
    assert_eq!(find(&mut client, 999).await, (0, 1_000, epoch));
    assert_eq!(find(&mut client, -3).await, (0, 1_000, epoch));
    assert_eq!(find(&mut client, 1_001).await, (-1, -1, -1), "there is no such record");
    for (requested, expected) in [(epoch, (epoch, 2)), (epoch + 1, (-1, -1)), (0, (0, 0))] {
        let response = client.call(4, &end_of_epoch(requested)).await;
        let found = &response.topics[0].partitions[0];
        assert_eq!((found.leader_epoch, found.end_offset), expected, "epoch {requested}");
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_fetch_waits_for_records_and_holds_up_the_answers_behind_it() {
    let (node, mut client) = node_with_topic().await;
    let mut producer = node.client().await;
    let begun = Instant::now();
    client.send(12, &fetch(0).with_min_bytes(1).with_max_wait_ms(20_000)).await;
    client.send(3, &ApiVersionsRequest::default()).await;
    producer.produce(batch()).await;
    let fetched = client.receive::<FetchRequest>().await;
    assert!(!fetched.responses[0].partitions[0].records.as_ref().unwrap().is_empty());
    client.receive::<ApiVersionsRequest>().await;
    assert!(begun.elapsed() < Duration::from_secs(10), "it did not wait for its time to end");
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_client_of_another_protocol_is_disconnected_and_the_node_keeps_serving() {
    let (node, mut client) = node_with_topic().await;
    let other_protocols: [&[u8]; 5] = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01],
        &[0x7f, 0xff, 0xff, 0xff],
        // A complete frame that is not a request.
        &[0, 0, 0, 2, 0, 0],
    ];
    for bytes in other_protocols {
        let mut socket = node.socket().await;
        socket.write_all(bytes).await.unwrap();
        let mut response = Vec::new();
        // The connection closes normally, or with a reset if the node left bytes unread.
        drop(socket.read_to_end(&mut response).await);
        assert!(response.is_empty(), "{response:?}");
    }
    assert_eq!(client.produce(batch()).await.error_code, 0);
    node.stop_and_close().await;
}
