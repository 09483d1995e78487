//! Kafka requests that exceed a limit are rejected, and the node keeps serving.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use crate::kafka::groups::{group, text};
use crate::kit::TOPIC;
use crate::kit::kafka::{node_with_topic, produce};

#[tokio::test]
async fn a_member_with_too_many_topics_is_refused() {
    let (node, mut client) = node_with_topic().await;
    let name = |number| TopicName(StrBytes::from_string(format!("t{number}")));
    let joining = |topics: i32| {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group())
            .with_member_id(text("a"))
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some((0..topics).map(name).collect()))
            .with_topic_partitions(Some(Vec::new()))
    };
    let refused = client.call(1, &joining(1_001)).await;
    assert_eq!(refused.error_code, ResponseError::InvalidRequest.code(), "{refused:?}");
    assert!(refused.error_message.is_some_and(|message| message.contains("1000")));
    // The pattern matches one topic more than a member may have. The member gets the named topics.
    let both = joining(1_000).with_subscribed_topic_regex(Some(text("ord.*")));
    assert_eq!(client.call(1, &both).await.error_code, 0);
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_setting_that_is_named_twice_is_refused() {
    let (node, mut client) = node_with_topic().await;
    let setting = AlterableConfig::default().with_name(text("retention.ms"));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(TOPIC))
        .with_configs(vec![setting.with_value(Some(text("5"))); 101]);
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let refused = client.call(2, &request).await.responses.remove(0);
    assert_eq!(refused.error_code, ResponseError::InvalidRequest.code(), "{refused:?}");
    assert_eq!(client.fetch(0).await.error_code, 0);
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_rejected_produce_with_acks_0_closes_the_connection() {
    let (node, mut client) = node_with_topic().await;
    let refused = produce("no batch".into()).with_acks(0);
    assert!(client.try_call(9, &refused).await.is_none());
    node.stop_and_close().await;
}
