//! gRPC clients of a test node, request builders, and assertions on errors.

use bytes::Bytes;
use node::config::NodeConfig;
use quipu_batch::ProducerIdentity;
use quipu_proto::peer::v1::raft_client::RaftClient;
use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_proto::v1::log_client::LogClient;
use quipu_proto::v1::{ErrorCode, Outcome};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{TOPIC, TestNode, batch_of, free_port, init_cluster, node_config, start_fresh, until};

/// A client for the calls between replicas.
pub(crate) async fn raft_client(address: &str) -> RaftClient<Channel> {
    RaftClient::connect(format!("http://{address}")).await.expect("it listens")
}

/// Starts a node that belongs to no cluster yet.
pub(crate) async fn fresh_node(label: u64) -> TestNode {
    start_fresh(|| node_config(label, free_port())).await
}

/// Starts a cluster of one node, with [`TOPIC`] of two partitions.
pub(crate) async fn node_with_topic() -> TestNode {
    node_with_topic_and(|_| {}).await
}

/// Like [`node_with_topic`], with a configuration that `adjust` has changed.
pub(crate) async fn node_with_topic_and(adjust: impl Fn(&mut NodeConfig)) -> TestNode {
    let node = start_fresh(|| {
        let mut config = node_config(1, free_port());
        adjust(&mut config);
        config
    })
    .await;
    init_cluster([&node]).await;
    node.create_topic(TOPIC, &[]).await;
    node
}

impl TestNode {
    /// Creates a topic of two partitions in a one-node cluster, and asserts that both are led.
    pub(crate) async fn create_topic(&self, topic: &str, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let request = v1::CreateTopicRequest {
            topic: topic.to_owned(),
            partitions: 2,
            replication_factor: 0,
            configs: configs.collect(),
        };
        // Right after the bootstrap the metadata has no leader, and on a slow disk a request may
        // time out although it creates the topic.
        let mut may_exist = false;
        let created = until("the topic", async || {
            let error = match self.admin().create_topic(request.clone()).await {
                Ok(created) => return Some(created.into_inner().topic.unwrap()),
                Err(status) => error_of(&status),
            };
            if may_exist && error.code() == ErrorCode::TopicExists {
                let request = v1::DescribeTopicRequest { topic: topic.to_owned() };
                let found = self.admin().describe_topic(request).await.ok()?.into_inner().topic;
                return found.filter(|topic| {
                    topic.partitions.iter().all(|partition| partition.leader != 0)
                });
            }
            assert!(error.retriable, "{error:?}");
            may_exist |= error.outcome() == Outcome::Unknown;
            None
        });
        let created = created.await;
        assert_eq!(created.replication_factor, 1);
        assert!(created.partitions.iter().all(|partition| partition.leader == 1), "{created:?}");
    }

    pub(crate) fn log(&self) -> LogClient<Channel> {
        LogClient::new(self.channel.clone())
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
    }

    pub(crate) fn groups(&self) -> GroupsClient<Channel> {
        GroupsClient::new(self.channel.clone())
    }

    pub(crate) fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.channel.clone())
    }

    pub(crate) async fn append(&self, batch: Bytes) -> v1::AppendResponse {
        self.log().append(append(TOPIC, 0, batch)).await.unwrap().into_inner()
    }

    pub(crate) async fn describe_group(&self, group: &str) -> v1::DescribeGroupResponse {
        let request = v1::DescribeGroupRequest { group: group.to_owned(), with_lag: true };
        self.groups().describe_group(request).await.unwrap().into_inner()
    }

    /// Asserts that the node still accepts an append and serves it.
    pub(crate) async fn assert_serves(&self) {
        let before = self.append(batch(&["still"])).await.base_offset.unwrap();
        let fetched = self.log().fetch(fetch(TOPIC, 0, before)).await.unwrap().into_inner();
        assert_eq!(fetched.next_offset, before + 1);
    }
}

/// A batch with a record for each value.
pub(crate) fn batch(values: &[&str]) -> Bytes {
    batch_of(values, None)
}

/// A batch of the idempotent producer with id 7.
pub(crate) fn producer_batch(values: &[&str], epoch: u16, sequence_first: u32) -> Bytes {
    batch_of(values, Some(ProducerIdentity { id: 7, epoch, sequence_first }))
}

pub(crate) fn append(topic: &str, partition: u32, batch: Bytes) -> v1::AppendRequest {
    let topic = topic.to_owned();
    v1::AppendRequest { topic, partition, batch, ..v1::AppendRequest::default() }
}

pub(crate) fn fetch(topic: &str, partition: u32, offset: u64) -> v1::FetchRequest {
    let topic = topic.to_owned();
    v1::FetchRequest { topic, partition, offset, ..v1::FetchRequest::default() }
}

pub(crate) fn error_of(status: &Status) -> v1::Error {
    quipu_proto::error_of_status(status).unwrap_or_else(|| panic!("not a typed error: {status:?}"))
}

/// Asserts that a call failed with a definite error that has `code` and whose message contains
/// `message_part`. Returns the error.
pub(crate) fn assert_rejected<T: std::fmt::Debug>(
    response: Result<Response<T>, Status>,
    code: ErrorCode,
    message_part: &str,
) -> v1::Error {
    let error = error_of(&response.expect_err("must be refused"));
    assert_eq!(error.code(), code, "{error:?}");
    assert_eq!(error.outcome(), Outcome::Definite, "{error:?}");
    assert!(error.message.contains(message_part), "{error:?} does not say {message_part:?}");
    error
}
