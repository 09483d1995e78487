//! Tests the permissions that each Kafka API requires. A new API fails until it has a row.

use std::collections::BTreeSet;

use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use quipu_client::Client;

use super::nodes::Cluster;
use super::wire::check_needs;

const BEFORE_LOGIN: [ApiKey; 3] =
    [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
/// Everybody gets the same refusal of this request.
const NOT_SERVED: ApiKey = ApiKey::ShareGroupHeartbeat;
const MEMBER: &str = "read group:g, read topic:orders";

struct Table {
    cluster: Cluster,
    owner: Client,
    decided: BTreeSet<i16>,
}

/// Pushes a default element and returns a reference to it.
fn push_default<T: Default>(list: &mut Vec<T>) -> &mut T {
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
        push_default(&mut $topics).$name = topic();
        push_default(&mut $topics[0].partitions);
    }};
}

impl Table {
    async fn row<R>(&mut self, version: i16, needs: &str, fill: fn(&mut R))
    where
        R: Request<Response: std::fmt::Debug> + Default,
    {
        let name = std::any::type_name::<R>();
        let mut request = R::default();
        fill(&mut request);
        let send = async |user| self.cluster.kafka(user).await.call(version, &request).await;
        assert!(Box::pin(send(None)).await.is_err(), "{name} is served without a login");
        let is_denied = async || {
            let response = format!("{:?}", send(Some("ann")).await.unwrap());
            let response = response.replace("partition_error_code", "error_code");
            // Codes 29 to 31 and 53: authorization failed.
            (29..=31).chain([53]).any(|code| response.contains(&format!(" error_code: {code}")))
        };
        Box::pin(check_needs(&self.owner, name, needs, is_denied)).await;
        self.decided.insert(R::KEY);
    }

    async fn transactions(&mut self) {
        fn id() -> TransactionalId {
            TransactionalId("x".into())
        }
        let write = "write transactional-id:x";
        self.row::<InitProducerIdRequest>(5, write, |request| {
            (request.transactional_id, request.transaction_timeout_ms) = (Some(id()), 1_000);
        })
        .await;
        let with_topic = &format!("{write}, write topic:orders");
        self.row::<ProduceRequest>(12, with_topic, |request| {
            (request.transactional_id, request.acks) = (Some(id()), -1);
            push_default(&mut request.topic_data).name = topic();
            push_default(&mut request.topic_data[0].partition_data);
        })
        .await;
        self.row::<AddPartitionsToTxnRequest>(3, with_topic, |request| {
            request.v3_and_below_transactional_id = id();
            partition!(request.v3_and_below_topics, name);
        })
        .await;
        self.row::<AddOffsetsToTxnRequest>(3, &format!("{write}, read group:g"), |request| {
            (request.transactional_id, request.group_id) = (id(), group());
        })
        .await;
        self.row::<TxnOffsetCommitRequest>(5, &format!("{write}, {MEMBER}"), |request| {
            (request.transactional_id, request.group_id) = (id(), group());
            partition!(request.topics, name);
        })
        .await;
        self.row::<EndTxnRequest>(5, write, |request| request.transactional_id = id()).await;
        self.row::<DescribeTransactionsRequest>(0, "describe transactional-id:x", |request| {
            request.transactional_ids.push(id());
        })
        .await;
        self.row::<WriteTxnMarkersRequest>(1, "alter cluster", |request| {
            push_default(&mut push_default(&mut request.markers).topics).partition_indexes.push(0);
        })
        .await;
    }

    async fn records(&mut self) {
        self.row::<ProduceRequest>(9, "write topic:orders", |request| {
            request.acks = -1;
            push_default(&mut request.topic_data).name = topic();
            let mut batch = quipu_batch::BatchBuilder::new(quipu_batch::Compression::None, 1_000);
            batch.push(&quipu_batch::Record::default()).unwrap();
            push_default(&mut request.topic_data[0].partition_data).records =
                batch.build(None).ok();
        })
        .await;
        let describe = "describe topic:orders";
        self.row::<FetchRequest>(11, "read topic:orders", |request| {
            partition!(request.topics, topic)
        })
        .await;
        self.row::<ListOffsetsRequest>(7, describe, |request| {
            partition!(request.topics, name);
            request.topics[0].partitions[0].timestamp = -1;
        })
        .await;
        self.row::<OffsetForLeaderEpochRequest>(4, describe, |request| {
            partition!(request.topics, topic)
        })
        .await;
        self.row::<MetadataRequest>(9, describe, |request| {
            push_default(request.topics.insert(vec![])).name = Some(topic())
        })
        .await;
        self.row::<InitProducerIdRequest>(4, "", |request| request.transactional_id = None).await;
    }

    async fn groups(&mut self) {
        let read = "read group:g";
        let describe = "describe group:g";
        self.row::<FindCoordinatorRequest>(3, describe, |request| request.key = "g".into()).await;
        self.row::<JoinGroupRequest>(5, read, |request| request.group_id = group()).await;
        self.row::<SyncGroupRequest>(3, read, |request| {
            request.group_id = group();
            request.member_id = "m".into();
        })
        .await;
        self.row::<HeartbeatRequest>(3, read, |request| {
            request.group_id = group();
            request.member_id = "m".into();
        })
        .await;
        self.row::<LeaveGroupRequest>(2, read, |request| {
            request.group_id = group();
            request.member_id = "m".into();
        })
        .await;
        self.row::<OffsetCommitRequest>(7, MEMBER, |request| {
            request.group_id = group();
            partition!(request.topics, name);
        })
        .await;
        self.row::<OffsetDeleteRequest>(0, "delete group:g, read topic:orders", |request| {
            request.group_id = group();
            partition!(request.topics, name);
        })
        .await;
        self.row::<OffsetFetchRequest>(7, describe, |request| request.group_id = group()).await;
        self.row::<OffsetFetchRequest>(7, "describe group:g, describe topic:orders", |request| {
            request.group_id = group();
            let named = push_default(request.topics.insert(vec![]));
            named.name = topic();
            named.partition_indexes = vec![0];
        })
        .await;
        self.row::<ConsumerGroupHeartbeatRequest>(1, MEMBER, |request| {
            request.group_id = group();
            request.member_id = "m".into();
            request.rebalance_timeout_ms = 60_000;
            request.subscribed_topic_names = Some(vec![topic()]);
            request.topic_partitions = Some(vec![]);
        })
        .await;
        self.row::<ConsumerGroupDescribeRequest>(1, describe, |request| {
            request.group_ids.push(group())
        })
        .await;
        self.row::<DescribeGroupsRequest>(5, describe, |request| request.groups.push(group()))
            .await;
        self.row::<ListGroupsRequest>(5, "", |_| {}).await;
        self.row::<DeleteGroupsRequest>(2, "delete group:g", |request| {
            request.groups_names.push(group())
        })
        .await;
    }

    async fn topics(&mut self) {
        macro_rules! settings {
            () => {
                |request| {
                    let of = push_default(&mut request.resources);
                    of.resource_type = 2;
                    of.resource_name = topic().0;
                }
            };
        }
        let alter = "alter-configs topic:orders";
        let delete = "delete topic:orders";
        self.row::<DescribeConfigsRequest>(4, "describe-configs topic:orders", settings!()).await;
        self.row::<AlterConfigsRequest>(2, alter, settings!()).await;
        self.row::<IncrementalAlterConfigsRequest>(1, alter, settings!()).await;
        self.row::<CreatePartitionsRequest>(3, "alter topic:orders", |request| {
            let more = push_default(&mut request.topics);
            more.name = topic();
            more.count = 4;
            more.assignments = None;
        })
        .await;
        self.row::<DeleteRecordsRequest>(2, delete, |request| partition!(request.topics, name))
            .await;
        self.row::<DeleteTopicsRequest>(5, delete, |request| request.topic_names.push(topic()))
            .await;
        self.row::<CreateTopicsRequest>(7, "create topic:orders", |request| {
            let new = push_default(&mut request.topics);
            new.name = topic();
            new.num_partitions = 1;
            new.replication_factor = 1;
        })
        .await;
    }

    async fn cluster(&mut self) {
        let describe = "describe cluster";
        let alter = "alter cluster";
        self.row::<DescribeClusterRequest>(1, "", |_| {}).await;
        self.row::<DescribeLogDirsRequest>(4, describe, |_| {}).await;
        self.row::<DescribeClientQuotasRequest>(1, describe, |_| {}).await;
        self.row::<AlterClientQuotasRequest>(1, alter, |request| {
            _ = push_default(&mut request.entries)
        })
        .await;
        self.row::<ElectLeadersRequest>(2, alter, |_| {}).await;
        self.row::<AlterPartitionReassignmentsRequest>(1, alter, |_| {}).await;
        self.row::<ListPartitionReassignmentsRequest>(0, describe, |_| {}).await;
        self.row::<DescribeQuorumRequest>(2, describe, |_| {}).await;
        self.row::<ListTransactionsRequest>(2, "", |_| {}).await;
        self.row::<DescribeProducersRequest>(0, "read topic:orders", |request| {
            let of = push_default(&mut request.topics);
            of.name = topic();
            of.partition_indexes = vec![0];
        })
        .await;
        self.row::<DescribeTopicPartitionsRequest>(0, "describe topic:orders", |request| {
            push_default(&mut request.topics).name = topic();
        })
        .await;
        self.row::<ListConfigResourcesRequest>(1, "describe-configs cluster", |_| {}).await;
        self.row::<DescribeAclsRequest>(3, describe, |_| {}).await;
        self.row::<CreateAclsRequest>(3, alter, |request| _ = push_default(&mut request.creations))
            .await;
        self.row::<DeleteAclsRequest>(3, alter, |request| _ = push_default(&mut request.filters))
            .await;
        self.row::<DescribeUserScramCredentialsRequest>(0, describe, |_| {}).await;
        self.row::<AlterUserScramCredentialsRequest>(0, alter, |request| {
            _ = push_default(&mut request.deletions)
        })
        .await;
    }
}

#[tokio::test]
async fn every_request_needs_what_was_decided_for_it() {
    let (cluster, owner) = Cluster::start(1, "closed", &[]).await;
    let all = cluster.kafka(None).await.call(0, &ApiVersionsRequest::default()).await.unwrap();
    let mut table = Table { cluster, owner, decided: BEFORE_LOGIN.map(|key| key as i16).into() };
    table.decided.insert(NOT_SERVED as i16);
    table.records().await;
    table.transactions().await;
    table.groups().await;
    table.topics().await;
    table.cluster().await;
    assert_eq!(table.decided, all.api_keys.iter().map(|api| api.api_key).collect());
}
