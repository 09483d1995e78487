//! Starts nodes that serve both gRPC and Kafka, and has a strict Kafka client for them.

use std::collections::VecDeque;

use bytes::Bytes;
use kafka_caller::{Connection, Sent};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    ApiVersionsRequest, CreateTopicsRequest, FetchRequest, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::{Request, StrBytes};
use node::config::NodeConfig;
use node::version::Release;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{TOPIC, TestNode, WAIT_MAX, free_port, init_cluster, start_fresh, until_or_timeout};

/// Starts a node with a Kafka listener. It belongs to no cluster yet. `base` supplies all settings
/// except the addresses and the data directory.
pub(crate) async fn fresh_node(base: NodeConfig) -> TestNode {
    start_fresh(|| {
        let listen = format!("127.0.0.1:{}", free_port());
        let kafka_port = free_port();
        let config = NodeConfig {
            listen: listen.parse().unwrap(),
            advertise: listen.parse().unwrap(),
            kafka_listen: Some(format!("127.0.0.1:{kafka_port}").parse().unwrap()),
            kafka_advertise: Some(format!("localhost:{kafka_port}").parse().unwrap()),
            ..base.clone()
        };
        config.check().unwrap();
        config
    })
    .await
}

/// Starts a cluster of one node, without a topic.
pub(crate) async fn single_node(release: Release) -> TestNode {
    let node = fresh_node(NodeConfig { release, ..NodeConfig::default() }).await;
    init_cluster([&node]).await;
    node
}

/// Starts a cluster of two nodes, without a topic.
pub(crate) async fn two_nodes() -> [TestNode; 2] {
    let config = |node_id| NodeConfig { node_id, ..NodeConfig::default() };
    let nodes = [fresh_node(config(1)).await, fresh_node(config(2)).await];
    init_cluster(&nodes).await;
    nodes
}

/// Starts a cluster of one node, and creates [`TOPIC`] with one partition through a Kafka client.
pub(crate) async fn node_with_topic() -> (TestNode, Client) {
    let node = single_node(Release::default()).await;
    let mut client = node.client().await;
    let topic = CreatableTopic::default()
        .with_name(topic_name())
        .with_num_partitions(1)
        .with_replication_factor(-1);
    let created = client.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).await;
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");
    (node, client)
}

impl TestNode {
    /// Opens a TCP connection to the Kafka listener.
    pub(crate) async fn socket(&self) -> TcpStream {
        TcpStream::connect(self.kafka_address.as_ref().expect("a Kafka listener")).await.unwrap()
    }

    /// Connects a Kafka client. Retries, because a node closes connections during its bootstrap.
    pub(crate) async fn client(&self) -> Client {
        until_or_timeout(WAIT_MAX, "the node to serve Kafka clients", async || {
            let mut client = Client::new(self.socket().await);
            client.try_call(0, &ApiVersionsRequest::default()).await?;
            Some(client)
        })
        .await
    }
}

/// A Kafka client that panics on a late or malformed response.
pub(crate) struct Client {
    connection: Connection<TcpStream>,
    /// The in-flight requests, oldest first.
    sent: VecDeque<Sent>,
}

impl Client {
    fn new(socket: TcpStream) -> Client {
        Client { connection: Connection::new(socket, "a test"), sent: VecDeque::new() }
    }

    /// Sends a request and reads its response, which must have no trailing bytes.
    pub(crate) async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request).await;
        self.receive::<R>().await
    }

    /// Like [`Client::call`], but returns `None` if the connection closes or the response is
    /// invalid.
    pub(crate) async fn try_call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        timeout(WAIT_MAX, self.connection.call(version, request))
            .await
            .expect("an answer in time")
            .ok()
    }

    pub(crate) async fn send<R: Request>(&mut self, version: i16, request: &R) {
        self.sent.push_back(self.connection.send(version, request).await.unwrap());
    }

    /// Reads the response to the oldest in-flight request.
    pub(crate) async fn receive<R: Request>(&mut self) -> R::Response {
        let sent = self.sent.pop_front().expect("something was asked");
        let response = timeout(WAIT_MAX, self.connection.answer::<R>(sent)).await;
        response.expect("an answer in time").unwrap()
    }

    pub(crate) async fn produce(&mut self, batch: Bytes) -> PartitionProduceResponse {
        let mut response = self.call(9, &produce(batch)).await;
        response.responses.remove(0).partition_responses.remove(0)
    }

    /// Fetches partition 0 of [`TOPIC`] from `offset`.
    pub(crate) async fn fetch(&mut self, offset: i64) -> PartitionData {
        let mut response = self.call(12, &fetch(offset)).await;
        response.responses.remove(0).partitions.remove(0)
    }
}

pub(crate) fn topic_name() -> TopicName {
    TopicName(StrBytes::from_static_str(TOPIC))
}

pub(crate) fn produce(batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(topic_name()).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(10_000).with_topic_data(vec![topic])
}

pub(crate) fn fetch(offset: i64) -> FetchRequest {
    let partition =
        FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(topic_name()).with_partitions(vec![partition]);
    FetchRequest::default().with_max_bytes(8 << 20).with_topics(vec![topic])
}
