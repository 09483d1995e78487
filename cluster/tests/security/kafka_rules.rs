//! What each of Kafka's requests needs. A new one fails here until it has a row.

use std::collections::BTreeSet;

use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use quipu_client::Client;

use crate::nodes::Cluster;
use crate::wire::check_needs;

const BEFORE_LOGIN: [ApiKey; 3] =
    [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
const MEMBER: &str = "read group:g, read topic:orders";

struct Table {
    cluster: Cluster,
    owner: Client,
    decided: BTreeSet<i16>,
}

/// Adds an element to a list, and answers it.
fn one<T: Default>(list: &mut Vec<T>) -> &mut T {
    list.push_mut(T::default())
}

fn topic() -> TopicName {
    TopicName("orders".into())
}

fn group() -> GroupId {
    GroupId("g".into())
}

/// Names partition 0 of the topic, in fields whose names differ from request to request.
macro_rules! partition {
    ($topics:expr, $name:ident) => {{
        one(&mut $topics).$name = topic();
        one(&mut $topics[0].partitions);
    }};
}

impl Table {
    async fn row<R>(&mut self, version: i16, needs: &str, fill: fn(&mut R))
    where
        R: Request<Response: std::fmt::Debug> + Default,
    {
        let (name, mut request) = (std::any::type_name::<R>(), R::default());
        fill(&mut request);
        let ask = async |user| self.cluster.kafka(user).await.call(version, &request).await;
        assert!(Box::pin(ask(None)).await.is_err(), "{name} is served without a login");
        let is_denied = async || {
            let answer = format!("{:?}", ask(Some("ann")).await.unwrap());
            // The authorization of a topic, a group or the cluster failed.
            (29..=31).any(|code| answer.contains(&format!(" error_code: {code}")))
        };
        Box::pin(check_needs(&self.owner, name, needs, is_denied)).await;
        self.decided.insert(R::KEY);
    }

    async fn records(&mut self) {
        self.row::<ProduceRequest>(9, "write topic:orders", |it| {
            (it.acks, one(&mut it.topic_data).name) = (-1, topic());
            let mut batch = quipu_batch::BatchBuilder::new(quipu_batch::Compression::None, 1_000);
            batch.push(&quipu_batch::Record::default()).unwrap();
            one(&mut it.topic_data[0].partition_data).records = batch.build(None).ok();
        })
        .await;
        let describe = "describe topic:orders";
        self.row::<FetchRequest>(11, "read topic:orders", |it| partition!(it.topics, topic)).await;
        self.row::<ListOffsetsRequest>(7, describe, |it| {
            partition!(it.topics, name);
            it.topics[0].partitions[0].timestamp = -1;
        })
        .await;
        self.row::<OffsetForLeaderEpochRequest>(4, describe, |it| partition!(it.topics, topic))
            .await;
        self.row::<MetadataRequest>(9, describe, |it| {
            one(it.topics.insert(vec![])).name = Some(topic())
        })
        .await;
        self.row::<InitProducerIdRequest>(4, "", |it| it.transactional_id = None).await;
    }

    async fn groups(&mut self) {
        let (read, describe) = ("read group:g", "describe group:g");
        self.row::<FindCoordinatorRequest>(3, describe, |it| it.key = "g".into()).await;
        self.row::<JoinGroupRequest>(5, read, |it| it.group_id = group()).await;
        self.row::<SyncGroupRequest>(3, read, |it| {
            (it.group_id, it.member_id) = (group(), "m".into())
        })
        .await;
        self.row::<HeartbeatRequest>(3, read, |it| {
            (it.group_id, it.member_id) = (group(), "m".into())
        })
        .await;
        self.row::<LeaveGroupRequest>(2, read, |it| {
            (it.group_id, it.member_id) = (group(), "m".into())
        })
        .await;
        self.row::<OffsetCommitRequest>(7, MEMBER, |it| {
            it.group_id = group();
            partition!(it.topics, name);
        })
        .await;
        self.row::<OffsetDeleteRequest>(0, "delete group:g, read topic:orders", |it| {
            it.group_id = group();
            partition!(it.topics, name);
        })
        .await;
        self.row::<OffsetFetchRequest>(7, describe, |it| it.group_id = group()).await;
        self.row::<OffsetFetchRequest>(7, "describe group:g, describe topic:orders", |it| {
            it.group_id = group();
            let named = one(it.topics.insert(vec![]));
            (named.name, named.partition_indexes) = (topic(), vec![0]);
        })
        .await;
        self.row::<ConsumerGroupHeartbeatRequest>(1, MEMBER, |it| {
            (it.group_id, it.member_id, it.rebalance_timeout_ms) = (group(), "m".into(), 60_000);
            (it.subscribed_topic_names, it.topic_partitions) = (Some(vec![topic()]), Some(vec![]));
        })
        .await;
        self.row::<ConsumerGroupDescribeRequest>(1, describe, |it| it.group_ids.push(group()))
            .await;
        self.row::<DescribeGroupsRequest>(5, describe, |it| it.groups.push(group())).await;
        self.row::<ListGroupsRequest>(5, "", |_| {}).await;
        self.row::<DeleteGroupsRequest>(2, "delete group:g", |it| it.groups_names.push(group()))
            .await;
    }

    async fn topics(&mut self) {
        macro_rules! settings {
            () => {
                |it| {
                    let of = one(&mut it.resources);
                    (of.resource_type, of.resource_name) = (2, topic().0);
                }
            };
        }
        let (alter, delete) = ("alter-configs topic:orders", "delete topic:orders");
        self.row::<DescribeConfigsRequest>(4, "describe-configs topic:orders", settings!()).await;
        self.row::<AlterConfigsRequest>(2, alter, settings!()).await;
        self.row::<IncrementalAlterConfigsRequest>(1, alter, settings!()).await;
        self.row::<CreatePartitionsRequest>(3, "alter topic:orders", |it| {
            let more = one(&mut it.topics);
            (more.name, more.count, more.assignments) = (topic(), 4, None);
        })
        .await;
        self.row::<DeleteRecordsRequest>(2, delete, |it| partition!(it.topics, name)).await;
        self.row::<DeleteTopicsRequest>(5, delete, |it| it.topic_names.push(topic())).await;
        self.row::<CreateTopicsRequest>(7, "create topic:orders", |it| {
            let new = one(&mut it.topics);
            (new.name, new.num_partitions, new.replication_factor) = (topic(), 1, 1);
        })
        .await;
    }

    async fn cluster(&mut self) {
        let (describe, alter) = ("describe cluster", "alter cluster");
        self.row::<DescribeClusterRequest>(1, "", |_| {}).await;
        self.row::<DescribeLogDirsRequest>(4, describe, |_| {}).await;
        self.row::<DescribeClientQuotasRequest>(1, describe, |_| {}).await;
        self.row::<AlterClientQuotasRequest>(1, alter, |it| _ = one(&mut it.entries)).await;
        self.row::<ElectLeadersRequest>(2, alter, |_| {}).await;
        self.row::<AlterPartitionReassignmentsRequest>(1, alter, |_| {}).await;
        self.row::<ListPartitionReassignmentsRequest>(0, describe, |_| {}).await;
        self.row::<DescribeQuorumRequest>(2, describe, |_| {}).await;
        self.row::<ListTransactionsRequest>(2, "", |_| {}).await;
        self.row::<DescribeProducersRequest>(0, "read topic:orders", |it| {
            let of = one(&mut it.topics);
            (of.name, of.partition_indexes) = (topic(), vec![0]);
        })
        .await;
        self.row::<DescribeTopicPartitionsRequest>(0, "describe topic:orders", |it| {
            one(&mut it.topics).name = topic();
        })
        .await;
        self.row::<ListConfigResourcesRequest>(1, "describe-configs cluster", |_| {}).await;
        self.row::<DescribeAclsRequest>(3, describe, |_| {}).await;
        self.row::<CreateAclsRequest>(3, alter, |it| _ = one(&mut it.creations)).await;
        self.row::<DeleteAclsRequest>(3, alter, |it| _ = one(&mut it.filters)).await;
        self.row::<DescribeUserScramCredentialsRequest>(0, describe, |_| {}).await;
        self.row::<AlterUserScramCredentialsRequest>(0, alter, |it| _ = one(&mut it.deletions))
            .await;
    }
}

#[tokio::test]
async fn every_request_needs_what_was_decided_for_it() {
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    let all = cluster.kafka(None).await.call(0, &ApiVersionsRequest::default()).await.unwrap();
    let mut table = Table { cluster, owner, decided: BEFORE_LOGIN.map(|key| key as i16).into() };
    table.records().await;
    table.groups().await;
    table.topics().await;
    table.cluster().await;
    assert_eq!(table.decided, all.api_keys.iter().map(|api| api.api_key).collect());
}
