//! The CreatePartitions, DeleteRecords and OffsetDelete requests.

use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use node::version::Release;
use quipu_proto::v1::{self, ErrorCode};

use crate::kafka::groups;
use crate::kafka::protocol::batch;
use crate::kit::kafka::{Client, node_with_topic, single_node, topic_name};
use crate::kit::{TOPIC, TestNode};

/// Creates the topic over gRPC. Retries, because right after the bootstrap the metadata has no
/// leader.
pub(crate) async fn make_topic(node: &TestNode, partitions: u32, configs: &[(&str, &str)]) {
    let request = v1::CreateTopicRequest {
        topic: TOPIC.to_owned(),
        partitions,
        configs: configs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        ..v1::CreateTopicRequest::default()
    };
    for _ in 0..20 {
        let created = node.admin().create_topic(request.clone()).await;
        let code = |status| quipu_proto::error_of_status(&status).unwrap().code();
        if matches!(created.map_err(code), Ok(_) | Err(ErrorCode::TopicExists)) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the topic is not made");
}

fn more(count: i32) -> CreatePartitionsTopic {
    CreatePartitionsTopic::default()
        .with_name(topic_name())
        .with_count(count)
        .with_assignments(None)
}

async fn create(client: &mut Client, topic: CreatePartitionsTopic, validate_only: bool) -> i16 {
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000)
        .with_validate_only(validate_only);
    let response = client.call(3, &request).await;
    let result = &response.results[0];
    assert_eq!(result.error_code == 0, result.error_message.is_none(), "{result:?}");
    result.error_code
}

async fn partition_count(client: &mut Client) -> usize {
    let all = MetadataRequest::default().with_topics(None);
    client.call(12, &all).await.topics[0].partitions.len()
}

fn delete(partition: i32, offset: i64) -> DeleteRecordsRequest {
    let partition =
        DeleteRecordsPartition::default().with_partition_index(partition).with_offset(offset);
    let topic = DeleteRecordsTopic::default().with_name(topic_name());
    let topic = topic.with_partitions(vec![partition]);
    DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000)
}

async fn delete_records(client: &mut Client, partition: i32, offset: i64) -> (i64, i16) {
    let response = client.call(2, &delete(partition, offset)).await;
    let result = &response.topics[0].partitions[0];
    (result.low_watermark, result.error_code)
}

fn offset_delete(partitions: &[i32]) -> OffsetDeleteRequest {
    let partition = |number| OffsetDeleteRequestPartition::default().with_partition_index(number);
    let topic = OffsetDeleteRequestTopic::default().with_name(topic_name());
    let topic = topic.with_partitions(partitions.iter().copied().map(partition).collect());
    OffsetDeleteRequest::default().with_group_id(groups::group()).with_topics(vec![topic])
}

/// Sends one of these APIs in one version. The test client rejects a response of another version.
pub(crate) async fn check_api(client: &mut Client, key: ApiKey, version: i16) {
    match key {
        ApiKey::CreatePartitions => {
            let request = CreatePartitionsRequest::default().with_topics(vec![more(1)]);
            let response = client.call(version, &request).await;
            let refused = ResponseError::InvalidPartitions.code();
            assert_eq!(response.results[0].error_code, refused, "it has as many already");
        }
        ApiKey::DeleteRecords => {
            let response = client.call(version, &delete(0, 0)).await;
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
        }
        ApiKey::OffsetDelete => {
            let response = client.call(version, &offset_delete(&[0])).await;
            assert_eq!(response.error_code, ResponseError::GroupIdNotFound.code());
        }
        other => panic!("{other:?} is answered and not asked here"),
    }
}

#[tokio::test]
async fn new_partitions_have_leaders_when_create_partitions_returns() {
    let (node, mut client) = node_with_topic().await;
    assert_eq!(create(&mut client, more(4), true).await, 0);
    assert_eq!(partition_count(&mut client).await, 1, "it was only checked");
    assert_eq!(create(&mut client, more(4), false).await, 0);
    assert_eq!(partition_count(&mut client).await, 4);
    assert_eq!(delete_records(&mut client, 3, -1).await, (0, 0), "its leader answers");

    let invalid = ResponseError::InvalidPartitions.code();
    for count in [4, 3, 0, -1, 4_097] {
        assert_eq!(create(&mut client, more(count), false).await, invalid, "{count}");
        assert_eq!(create(&mut client, more(count), true).await, invalid, "{count}");
    }
    let placed = CreatePartitionsAssignment::default().with_broker_ids(vec![BrokerId(1)]);
    let too_few = more(6).with_assignments(Some(vec![placed]));
    let refused = create(&mut client, too_few, false).await;
    assert_eq!(refused, ResponseError::InvalidReplicaAssignment.code());
    let nothing = more(5).with_name(TopicName(StrBytes::from_static_str("nothing")));
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    assert_eq!(create(&mut client, nothing, false).await, unknown);
    assert_eq!(partition_count(&mut client).await, 4);
    node.stop_and_close().await;
}

#[tokio::test]
async fn neither_protocol_adds_partitions_to_a_topic_with_indexed_keys() {
    let node = single_node(Release::default()).await;
    make_topic(&node, 2, &[("keys", "indexed")]).await;
    let invalid = ResponseError::InvalidPartitions.code();
    assert_eq!(create(&mut node.client().await, more(3), false).await, invalid);
    let request = v1::AddPartitionsRequest { topic: TOPIC.to_owned(), partitions: 3 };
    let refused = node.admin().add_partitions(request).await.unwrap_err();
    assert!(refused.message().contains("keys=indexed"), "{refused}");
    node.stop_and_close().await;
}

#[tokio::test]
async fn below_feature_level_3_partitions_stay_as_they_are() {
    let node = single_node(Release::acting_as("0.2").unwrap()).await;
    make_topic(&node, 1, &[]).await;
    let topic = TOPIC.to_owned();
    let request = v1::AddPartitionsRequest { topic: topic.clone(), partitions: 2 };
    let grown = node.admin().add_partitions(request).await.map(drop);
    let request = v1::TrimPartitionRequest { topic, partition: 0, before_offset: None };
    let trimmed = node.admin().trim_partition(request).await.map(drop);
    for refused in [grown, trimmed] {
        let message = refused.unwrap_err().message().to_owned();
        assert!(message.contains("feature level 3"), "{message}");
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn deleted_records_can_not_be_read_by_anybody() {
    let (node, mut client) = node_with_topic().await;
    for _ in 0..5 {
        client.produce(batch()).await;
    }
    assert_eq!(delete_records(&mut client, 0, 2).await, (2, 0));
    assert_eq!(delete_records(&mut client, 0, 1).await, (2, 0), "never back");
    let beyond = ResponseError::OffsetOutOfRange.code();
    assert_eq!(delete_records(&mut client, 0, 6).await, (-1, beyond));
    assert_eq!(delete_records(&mut client, 0, -2).await, (-1, beyond));
    assert_eq!(client.fetch(1).await.error_code, beyond);
    let fetched = client.fetch(2).await;
    assert_eq!((fetched.error_code, fetched.log_start_offset), (0, 2));
    assert!(!fetched.records.unwrap().is_empty());

    // A trim over gRPC has the same effect.
    let trim = |before_offset| v1::TrimPartitionRequest {
        topic: TOPIC.to_owned(),
        partition: 0,
        before_offset,
    };
    let trimmed = node.admin().trim_partition(trim(Some(4))).await.unwrap().into_inner();
    assert_eq!(trimmed.log_start_offset, 4);
    assert_eq!(client.fetch(3).await.error_code, beyond);
    assert!(node.admin().trim_partition(trim(Some(6))).await.is_err());
    assert_eq!(delete_records(&mut client, 0, -1).await, (5, 0));
    client.produce(batch()).await;
    assert!(!client.fetch(5).await.records.unwrap().is_empty(), "it goes on behind them");
    node.stop_and_close().await;
}

#[tokio::test]
async fn offsets_are_deleted_unless_a_member_consumes_the_topic() {
    let (node, mut client) = node_with_topic().await;
    let delete = async |client: &mut Client, partitions: &[i32]| {
        let response = client.call(0, &offset_delete(partitions)).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        let codes = response.topics[0].partitions.iter().map(|partition| partition.error_code);
        codes.collect::<Vec<_>>()
    };
    for _ in 0..3 {
        client.produce(batch()).await;
    }
    let member = groups::consume(&mut client, 3).await;
    let subscribed = ResponseError::GroupSubscribedToTopic.code();
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    assert_eq!(delete(&mut client, &[0, 7]).await, [subscribed, unknown]);
    assert_eq!(groups::committed(&mut client).await.0, 3);
    groups::leave(&mut client, member).await;
    assert_eq!(delete(&mut client, &[0]).await, [0]);
    assert_eq!(groups::committed(&mut client).await.0, -1);
    node.stop_and_close().await;
}
