//! KIP-848 consumers (`group.protocol=consumer`), whose partitions the coordinator assigns. The
//! rules are tested in `node/core/tests/core/group_members/kafka.rs`.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use quipu_proto::v1;
use uuid::Uuid;

use crate::kafka::groups::{GROUP, group, join, join_as, text};
use crate::kit::kafka::{Client, single_node};

/// The client-side state of a group member.
#[derive(Debug, Clone)]
struct Consumer {
    id: StrBytes,
    epoch: i32,
    /// The assigned partitions, by topic id.
    assignment: Vec<(Uuid, Vec<i32>)>,
}

fn topic(name: &'static str) -> TopicName {
    TopicName(text(name))
}

fn join_request(id: &'static str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group())
        .with_member_id(text(id))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic("shared")]))
        .with_topic_partitions(Some(Vec::new()))
}

impl Consumer {
    async fn join(client: &mut Client, request: &ConsumerGroupHeartbeatRequest) -> Consumer {
        let response = client.call(1, request).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        let mut consumer =
            Consumer { id: response.member_id.clone().unwrap(), epoch: 0, assignment: Vec::new() };
        consumer.apply(response);
        consumer
    }

    /// Adopts the epoch and assignment of a heartbeat response immediately.
    fn apply(&mut self, response: ConsumerGroupHeartbeatResponse) {
        assert_eq!(response.error_code, 0, "{response:?}");
        self.epoch = response.member_epoch;
        if let Some(assigned) = response.assignment {
            let topics = assigned.topic_partitions.into_iter();
            self.assignment = topics.map(|topic| (topic.topic_id, topic.partitions)).collect();
        }
    }

    fn heartbeat_request(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group())
            .with_member_id(self.id.clone())
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(-1)
            .with_subscribed_topic_names(None)
            .with_topic_partitions(None)
    }

    /// Sends a heartbeat, and then a second one that acknowledges the assignment.
    async fn heartbeat(&mut self, client: &mut Client) {
        let response = client.call(1, &self.heartbeat_request()).await;
        self.apply(response);
        let assignment = self.assignment.iter().map(|(topic, partitions)| {
            TopicPartitions::default().with_topic_id(*topic).with_partitions(partitions.clone())
        });
        let request = self.heartbeat_request().with_topic_partitions(Some(assignment.collect()));
        let response = client.call(1, &request).await;
        self.apply(response);
    }

    fn count(&self) -> usize {
        self.assignment.iter().map(|(_, partitions)| partitions.len()).sum()
    }

    async fn commit(&self, client: &mut Client, partition: i32, offset: i64) -> i16 {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_leader_epoch(1)
            .with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_name(topic("shared"));
        let request = OffsetCommitRequest::default()
            .with_group_id(group())
            .with_generation_id_or_member_epoch(self.epoch)
            .with_member_id(self.id.clone())
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        client.call(9, &request).await.topics[0].partitions[0].error_code
    }

    /// Sends OffsetFetch as this member, and returns the error code and the committed offset.
    async fn committed(&self, client: &mut Client, partition: i32) -> (i16, i64) {
        let topic = OffsetFetchRequestTopics::default().with_name(topic("shared"));
        let wanted = OffsetFetchRequestGroup::default()
            .with_group_id(group())
            .with_member_id(Some(self.id.clone()))
            .with_member_epoch(self.epoch)
            .with_topics(Some(vec![topic.with_partition_indexes(vec![partition])]));
        let request = OffsetFetchRequest::default().with_groups(vec![wanted]);
        let group = client.call(9, &request).await.groups.remove(0);
        let offset = group.topics.first().map_or(-1, |topic| topic.partitions[0].committed_offset);
        (group.error_code, offset)
    }
}

pub(crate) async fn create_topic(client: &mut Client, name: &'static str, partitions: i32) {
    let topic = CreatableTopic::default()
        .with_name(topic(name))
        .with_num_partitions(partitions)
        .with_replication_factor(-1);
    let created = client.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).await;
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");
}

/// Sends one KIP-848 API in one version. The test client rejects a response of another version.
pub(crate) async fn check_api(client: &mut Client, key: ApiKey, version: i16) {
    match key {
        ApiKey::ConsumerGroupHeartbeat => {
            let joined = client.call(version, &join_request("")).await;
            assert_eq!((joined.error_code, joined.member_epoch > 0), (0, true), "{joined:?}");
            let leave =
                join_request("").with_member_id(joined.member_id.unwrap()).with_member_epoch(-1);
            let left = client.call(version, &leave).await;
            assert_eq!((left.error_code, left.member_epoch), (0, -1));
        }
        ApiKey::ConsumerGroupDescribe => {
            let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group()]);
            let described = client.call(version, &describe).await;
            let unknown = ResponseError::GroupIdNotFound.code();
            assert_eq!(described.groups[0].error_code, unknown, "it has no members");
        }
        other => crate::kafka::access::check_api(client, other, version).await,
    }
}

#[tokio::test]
async fn two_kafka_consumers_and_a_grpc_consumer_share_a_topic() {
    let node = single_node(Default::default()).await;
    let mut client = node.client().await;
    create_topic(&mut client, "shared", 3).await;
    let mut a = Consumer::join(&mut client, &join_request("a")).await;
    assert_eq!(a.count(), 3);
    let mut b = Consumer::join(&mut client, &join_request("b")).await;
    let ours = v1::GroupHeartbeatRequest {
        group: GROUP.to_owned(),
        member_id: "ours".to_owned(),
        topics: vec!["shared".to_owned()],
        ..v1::GroupHeartbeatRequest::default()
    };
    node.groups().group_heartbeat(ours.clone()).await.unwrap();
    a.heartbeat(&mut client).await;
    b.heartbeat(&mut client).await;
    assert_eq!((a.count(), b.count()), (1, 1));
    let described = node.describe_group(GROUP).await;
    assert!(described.settled, "{described:?}");
    assert_eq!(described.members.len(), 3);
    assert_eq!(described.members[0].client, "a test");

    let mine = a.assignment[0].1[0];
    let theirs = b.assignment[0].1[0];
    assert_eq!(a.commit(&mut client, mine, 0).await, 0);
    assert_eq!(a.committed(&mut client, mine).await, (0, 0));
    let unknown = ResponseError::UnknownMemberId.code();
    let stale = ResponseError::StaleMemberEpoch.code();
    assert_eq!(a.commit(&mut client, theirs, 0).await, stale, "b owns that partition");
    assert_eq!(a.commit(&mut client, mine, 0).await, 0, "a is still a member");
    let ahead = Consumer { epoch: a.epoch + 100, ..a.clone() };
    assert_eq!(ahead.commit(&mut client, mine, 0).await, stale);
    assert_eq!(ahead.committed(&mut client, mine).await, (stale, -1));
    let fenced = client.call(1, &ahead.heartbeat_request()).await;
    assert_eq!(fenced.error_code, ResponseError::FencedMemberEpoch.code());
    let non_member = Consumer { id: text("nobody"), ..a.clone() };
    assert_eq!(non_member.commit(&mut client, mine, 0).await, unknown);
    assert_eq!(non_member.committed(&mut client, mine).await, (unknown, -1));
    assert_eq!(client.call(1, &non_member.heartbeat_request()).await.error_code, unknown);

    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group()]);
    let described = client.call(1, &describe).await.groups.remove(0);
    assert_eq!((&*described.group_state, described.members.len()), ("Stable", 3));
    let first = &described.members[0];
    assert_eq!((&first.member_id, &*first.client_host), (&a.id, "/127.0.0.1"));
    assert_eq!(first.assignment.topic_partitions[0].partitions, [mine]);
    let listed = client.call(5, &ListGroupsRequest::default()).await.groups.remove(0);
    assert_eq!((&*listed.group_type, &*listed.group_state), ("consumer", "Stable"));
    // A member that uses the classic protocol can't join this group.
    let joined = client.call(5, &join(StrBytes::default())).await;
    let joined = client.call(5, &join(joined.member_id)).await;
    assert_eq!(joined.error_code, ResponseError::InconsistentGroupProtocol.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn topics_are_chosen_by_a_pattern_also_those_that_come_later() {
    let node = single_node(Default::default()).await;
    let mut client = node.client().await;
    create_topic(&mut client, "orders-eu", 1).await;
    create_topic(&mut client, "parcels", 1).await;
    let pattern = |pattern| {
        let request = join_request("a").with_subscribed_topic_names(Some(Vec::new()));
        request.with_subscribed_topic_regex(Some(text(pattern)))
    };
    let refused = client.call(1, &pattern("orders(")).await;
    assert_eq!(refused.error_code, ResponseError::InvalidRegularExpression.code());
    let mut consumer = Consumer::join(&mut client, &pattern("orders-.*")).await;
    assert_eq!(consumer.assignment.len(), 1);
    create_topic(&mut client, "orders-us", 1).await;
    consumer.heartbeat(&mut client).await;
    assert_eq!(consumer.assignment.len(), 2);
    let by_name = consumer
        .heartbeat_request()
        .with_subscribed_topic_regex(Some(StrBytes::default()))
        .with_subscribed_topic_names(Some(vec![topic("parcels")]));
    let response = client.call(1, &by_name).await;
    consumer.apply(response);
    assert_eq!(consumer.assignment.len(), 1);
    node.stop_and_close().await;
}

#[tokio::test]
async fn an_instance_returns_and_a_classic_group_takes_no_other_members() {
    let node = single_node(Default::default()).await;
    let mut client = node.client().await;
    create_topic(&mut client, "shared", 1).await;
    let instance = |id| join_request(id).with_instance_id(Some(text("pod")));
    let first = Consumer::join(&mut client, &instance("a")).await;
    let refused = client.call(1, &instance("b")).await;
    assert_eq!(refused.error_code, ResponseError::UnreleasedInstanceId.code());
    let pauses =
        first.heartbeat_request().with_member_epoch(-2).with_instance_id(Some(text("pod")));
    assert_eq!(client.call(1, &pauses).await.error_code, 0);
    let second = Consumer::join(&mut client, &instance("b")).await;
    assert_eq!((second.count(), second.epoch > first.epoch), (1, true));
    let old = client.call(1, &first.heartbeat_request().with_instance_id(Some(text("pod")))).await;
    assert_eq!(old.error_code, ResponseError::FencedInstanceId.code());
    let leaves = second.heartbeat_request().with_member_epoch(-1);
    assert_eq!(client.call(1, &leaves).await.error_code, 0);

    join_as(&mut client, 5, StrBytes::default()).await;
    let refused = client.call(1, &join_request("c")).await;
    assert_eq!(refused.error_code, ResponseError::InconsistentGroupProtocol.code());
    assert!(refused.error_message.is_some());
    node.stop_and_close().await;
}

#[tokio::test]
async fn ranges_are_assigned_beside_a_bad_name_and_the_empty_group_keeps_its_type() {
    let node = single_node(Default::default()).await;
    let mut client = node.client().await;
    create_topic(&mut client, "shared", 3).await;
    create_topic(&mut client, "joined", 3).await;
    let with = |id, assignor| {
        let topics = vec![topic("shared"), topic("no#name!"), topic("joined")];
        join_request(id)
            .with_subscribed_topic_names(Some(topics))
            .with_server_assignor(Some(text(assignor)))
    };
    let refused = client.call(1, &with("a", "sticky")).await;
    assert_eq!(refused.error_code, ResponseError::UnsupportedAssignor.code());
    let mut b = Consumer::join(&mut client, &with("b", "range")).await;
    let mut a = Consumer::join(&mut client, &with("a", "range")).await;
    b.heartbeat(&mut client).await;
    a.heartbeat(&mut client).await;
    let numbers = |member: &Consumer| {
        member.assignment.iter().map(|topic| topic.1.clone()).collect::<Vec<_>>()
    };
    assert_eq!((numbers(&a), numbers(&b)), (vec![vec![0, 1]; 2], vec![vec![2]; 2]));
    let describe = ConsumerGroupDescribeRequest::default()
        .with_group_ids(vec![group()])
        .with_include_authorized_operations(true);
    let described = client.call(1, &describe).await.groups.remove(0);
    assert_eq!((&*described.assignor_name, described.authorized_operations), ("range", 0xd48));

    assert_eq!(a.commit(&mut client, 0, 0).await, 0);
    for member in [a, b] {
        assert_eq!(
            client.call(1, &member.heartbeat_request().with_member_epoch(-1)).await.error_code,
            0
        );
    }
    assert_eq!(&*client.call(1, &describe).await.groups[0].group_state, "Empty");
    let listed = client.call(5, &ListGroupsRequest::default()).await.groups.remove(0);
    assert_eq!((&*listed.group_type, &*listed.group_state), ("consumer", "Empty"));
    node.stop_and_close().await;
}

#[tokio::test]
async fn nothing_of_level_5_is_replicated_before_it_is_finalized() {
    use node_core::features::{FeatureLevel, FeatureRange};
    let levels = FeatureRange { min: FeatureLevel::FIRST, max: FeatureLevel(4) };
    let node = single_node(node::version::Release { levels, ..Default::default() }).await;
    let mut client = node.client().await;
    create_topic(&mut client, "shared", 1).await;
    let member = Consumer::join(&mut client, &join_request("a")).await;
    let refused =
        client.call(1, &join_request("b").with_server_assignor(Some(text("range")))).await;
    assert_eq!(refused.error_code, ResponseError::UnsupportedAssignor.code());
    assert!(refused.error_message.unwrap().contains("quipu upgrade finalize"));
    assert_eq!(member.commit(&mut client, 0, -1).await, ResponseError::OffsetOutOfRange.code());
    assert_eq!(member.commit(&mut client, 0, 5).await, 0, "its leader epoch is dropped");
    assert_eq!(member.committed(&mut client, 0).await, (0, 5));
    node.stop_and_close().await;
}
