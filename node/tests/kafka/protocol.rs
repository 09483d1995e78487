//! The protocol itself: versions, order, and those who speak another one.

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

use crate::running::{Client, Running, fetch, produce, topic_name};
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

/// Names its topic by id, as newer versions do.
async fn fetch_by_id(client: &mut Client) -> FetchRequest {
    let all = MetadataRequest::default().with_topics(None);
    let id = client.call(12, &all).await.topics[0].topic_id;
    let mut request = fetch(0);
    let by_id = |topic: FetchTopic| topic.with_topic(TopicName::default()).with_topic_id(id);
    request.topics = request.topics.into_iter().map(by_id).collect();
    request
}

/// Asks in one version; the client of the tests refuses an answer that is not one of that version.
async fn ask(client: &mut Client, api: i16, version: i16) {
    match ApiKey::try_from(api).unwrap() {
        ApiKey::ApiVersions => {
            drop(client.call(version, &ApiVersionsRequest::default()).await);
        }
        ApiKey::Produce => {
            let answer = client.call(version, &produce(batch())).await;
            assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
        }
        ApiKey::Fetch => {
            let request = if version >= 13 { fetch_by_id(client).await } else { fetch(0) };
            let answer = client.call(version, &request).await;
            assert_eq!(answer.responses[0].partitions[0].error_code, 0, "version {version}");
        }
        ApiKey::ListOffsets => {
            let answer = client.call(version, &list_offsets(-1)).await;
            assert_eq!(answer.topics[0].partitions[0].error_code, 0);
        }
        ApiKey::OffsetForLeaderEpoch => {
            let answer = client.call(version, &end_of_epoch(0)).await;
            assert_eq!(answer.topics[0].partitions[0].error_code, 0);
        }
        ApiKey::Metadata => {
            let topic = MetadataRequestTopic::default().with_name(Some(topic_name()));
            let answer = client
                .call(version, &MetadataRequest::default().with_topics(Some(vec![topic])))
                .await;
            let partition = &answer.topics[0].partitions[0];
            assert_eq!((partition.error_code, partition.leader_id), (0, BrokerId(1)));
            let broker = &answer.brokers[0];
            assert_eq!((broker.node_id, &*broker.host), (BrokerId(1), "localhost"));
        }
        ApiKey::InitProducerId => {
            let answer = client
                .call(version, &InitProducerIdRequest::default().with_transactional_id(None))
                .await;
            assert_eq!(answer.error_code, 0);
        }
        ApiKey::CreateTopics => {
            let topic = CreatableTopic::default()
                .with_name(topic_name())
                .with_num_partitions(1)
                .with_replication_factor(1);
            let answer = client
                .call(version, &CreateTopicsRequest::default().with_topics(vec![topic]))
                .await;
            assert_eq!(answer.topics[0].error_code, ResponseError::TopicAlreadyExists.code());
            assert!(answer.topics[0].error_message.is_some());
        }
        ApiKey::DeleteTopics => {
            let name = TopicName(StrBytes::from_static_str("nothing"));
            let request = match version >= 6 {
                true => {
                    let topic = DeleteTopicState::default().with_name(Some(name));
                    DeleteTopicsRequest::default().with_topics(vec![topic])
                }
                false => DeleteTopicsRequest::default().with_topic_names(vec![name]),
            };
            let answer = client.call(version, &request).await;
            let unknown = ResponseError::UnknownTopicOrPartition.code();
            assert_eq!(answer.responses[0].error_code, unknown);
        }
        key @ (ApiKey::CreatePartitions | ApiKey::DeleteRecords | ApiKey::OffsetDelete) => {
            crate::partitions::ask(client, key, version).await;
        }
        key if crate::tools::ASKED.contains(&key) => crate::tools::ask(client, key, version).await,
        key if crate::admin::ASKED.contains(&key) => crate::admin::ask(client, key, version).await,
        key => crate::groups::ask(client, key, version).await,
    }
}

#[tokio::test]
async fn every_request_is_answered_in_every_version_that_clients_are_told() {
    let (node, mut client) = Running::with_topic().await;
    let told = client.call(3, &ApiVersionsRequest::default()).await;
    assert!(told.api_keys.len() >= 19, "{told:?}");
    for api in &told.api_keys {
        // Versions 0 to 2 of Produce are told for old clients, and carry older formats.
        let oldest = if api.api_key == 0 { 3 } else { api.min_version };
        for version in oldest..=api.max_version {
            ask(&mut client, api.api_key, version).await;
            // A failed login ends its connection.
            if api.api_key == ApiKey::SaslAuthenticate as i16 {
                client = node.client().await;
            }
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn offsets_are_found_by_place_time_and_epoch() {
    let (node, mut client) = Running::with_topic().await;
    let find = async |client: &mut Client, timestamp| {
        let answer = client.call(7, &list_offsets(timestamp)).await;
        let found = answer.topics[0].partitions[0].clone();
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
    for (asked, answered) in [(epoch, (epoch, 2)), (epoch + 1, (-1, -1)), (0, (0, 0))] {
        let answer = client.call(4, &end_of_epoch(asked)).await;
        let found = &answer.topics[0].partitions[0];
        assert_eq!((found.leader_epoch, found.end_offset), answered, "epoch {asked}");
    }
    node.stop().await;
}

#[tokio::test]
async fn a_fetch_waits_for_records_and_holds_up_the_answers_behind_it() {
    let (node, mut client) = Running::with_topic().await;
    let mut producer = node.client().await;
    let begun = Instant::now();
    client.send(12, &fetch(0).with_min_bytes(1).with_max_wait_ms(20_000)).await;
    client.send(3, &ApiVersionsRequest::default()).await;
    producer.produce(batch()).await;
    let fetched = client.answer::<FetchRequest>().await;
    assert!(!fetched.responses[0].partitions[0].records.as_ref().unwrap().is_empty());
    client.answer::<ApiVersionsRequest>().await;
    assert!(begun.elapsed() < Duration::from_secs(10), "it did not wait for its time to end");
    node.stop().await;
}

#[tokio::test]
async fn who_speaks_another_protocol_is_cut_off_and_the_node_goes_on() {
    let (node, mut client) = Running::with_topic().await;
    let strangers: [&[u8]; 5] = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01],
        &[0x7f, 0xff, 0xff, 0xff],
        // A whole frame that is no request.
        &[0, 0, 0, 2, 0, 0],
    ];
    for bytes in strangers {
        let mut socket = node.socket().await;
        socket.write_all(bytes).await.unwrap();
        let mut answer = Vec::new();
        // It ends in order, or by a reset where bytes were left unread.
        drop(socket.read_to_end(&mut answer).await);
        assert!(answer.is_empty(), "{answer:?}");
    }
    assert_eq!(client.produce(batch()).await.error_code, 0);
    node.stop().await;
}
