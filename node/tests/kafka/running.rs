//! One node in this process that serves both protocols, and a Kafka client that takes no
//! wrong answer.

use std::collections::VecDeque;
use std::time::Duration;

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
use node::env::Env;
use node::http::Readiness;
use node::metrics::Metrics;
use node::version::Release;
use node::{Node, StartError};
use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_proto::v1::log_client::LogClient;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use crate::ports::free_port;

pub(crate) const TOPIC: &str = "orders";
const SOON: Duration = Duration::from_secs(30);

pub(crate) struct Running {
    node: Node,
    channel: Channel,
    pub(crate) listen: String,
    pub(crate) kafka: String,
    _directory: TempDir,
}

impl Running {
    /// A cluster of one node, without a topic.
    pub(crate) async fn start(release: Release) -> Running {
        let running = Running::boot(NodeConfig { release, ..NodeConfig::default() }).await;
        running.form(vec![running.listen.clone()]).await;
        running
    }

    /// A cluster of two nodes.
    pub(crate) async fn pair() -> [Running; 2] {
        let like = |node_id| NodeConfig { node_id, ..NodeConfig::default() };
        let pair = [Running::boot(like(1)).await, Running::boot(like(2)).await];
        pair[0].form(pair.iter().map(|running| running.listen.clone()).collect()).await;
        pair
    }

    async fn form(&self, addresses: Vec<String>) {
        self.admin().init_cluster(v1::InitClusterRequest { addresses }).await.unwrap();
    }

    /// A node that belongs to no cluster yet.
    pub(crate) async fn boot(like: NodeConfig) -> Running {
        let directory = tempfile::tempdir().unwrap();
        // Another process may take a port between finding it and binding it.
        for _ in 0..10 {
            let [listen, kafka] =
                [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
            let config = NodeConfig {
                listen: listen.parse().unwrap(),
                advertise: listen.parse().unwrap(),
                kafka_listen: Some(kafka.parse().unwrap()),
                kafka_advertise: Some(kafka.replace("127.0.0.1", "localhost").parse().unwrap()),
                data_dir: directory.path().to_owned(),
                ..like.clone()
            };
            config.check().unwrap();
            let readiness = watch::Sender::new(Readiness::NotReady("starting".into()));
            let env = Env::real(config.data_dir.clone());
            let node = match Node::start(config, env, Metrics::new(), readiness).await {
                Ok(node) => node,
                Err(StartError::Listen { .. }) => continue,
                Err(other) => panic!("{other}"),
            };
            let endpoint = Endpoint::from_shared(format!("http://{listen}")).unwrap();
            let channel = endpoint.connect().await.unwrap();
            return Running { node, channel, listen, kafka, _directory: directory };
        }
        panic!("no port is free");
    }

    /// The same with a topic of one partition, made by a Kafka client.
    pub(crate) async fn with_topic() -> (Running, Client) {
        let running = Running::start(Release::default()).await;
        let mut client = running.client().await;
        let topic = CreatableTopic::default()
            .with_name(topic_name())
            .with_num_partitions(1)
            .with_replication_factor(-1);
        let created =
            client.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).await;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        (running, client)
    }

    pub(crate) fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.channel.clone())
    }

    pub(crate) fn log(&self) -> LogClient<Channel> {
        LogClient::new(self.channel.clone())
    }

    pub(crate) fn groups(&self) -> GroupsClient<Channel> {
        GroupsClient::new(self.channel.clone())
    }

    pub(crate) async fn describe_group(&self, group: &str) -> v1::DescribeGroupResponse {
        let request = v1::DescribeGroupRequest { group: group.to_owned(), with_lag: true };
        self.groups().describe_group(request).await.unwrap().into_inner()
    }

    pub(crate) async fn socket(&self) -> TcpStream {
        TcpStream::connect(&self.kafka).await.unwrap()
    }

    /// A client, as soon as they are served: a node that forms its cluster turns them away.
    pub(crate) async fn client(&self) -> Client {
        let served = async {
            loop {
                let mut client = Client::new(self.socket().await);
                let asked = client.try_call(0, &ApiVersionsRequest::default()).await;
                if asked.is_some() {
                    return client;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(SOON, served).await.expect("Kafka clients are served")
    }

    /// Ends the node without handing over what it leads.
    pub(crate) async fn crash(self) {
        assert!(self.node.close().await);
    }

    /// Ends the node before the test ends: RocksDB must not be in use when the process exits.
    pub(crate) async fn stop(self) {
        self.node.stop().await;
        assert!(self.node.close().await);
    }
}

pub(crate) struct Client {
    connection: Connection<TcpStream>,
    /// Those without an answer, in order.
    sent: VecDeque<Sent>,
}

impl Client {
    fn new(socket: TcpStream) -> Client {
        Client { connection: Connection::new(socket, "a test"), sent: VecDeque::new() }
    }

    /// Sends a request and reads its answer, which must have nothing behind it.
    pub(crate) async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request).await;
        self.answer::<R>().await
    }

    /// `None` where the connection ends instead.
    pub(crate) async fn try_call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        timeout(SOON, self.connection.call(version, request)).await.expect("an answer in time").ok()
    }

    pub(crate) async fn send<R: Request>(&mut self, version: i16, request: &R) {
        self.sent.push_back(self.connection.send(version, request).await.unwrap());
    }

    /// Reads the answer to the oldest request without one.
    pub(crate) async fn answer<R: Request>(&mut self) -> R::Response {
        let sent = self.sent.pop_front().expect("something was asked");
        let answer = timeout(SOON, self.connection.answer::<R>(sent)).await;
        answer.expect("an answer in time").unwrap()
    }

    pub(crate) async fn produce(&mut self, batch: Bytes) -> PartitionProduceResponse {
        let mut answer = self.call(9, &produce(batch)).await;
        answer.responses.remove(0).partition_responses.remove(0)
    }

    /// Everything from an offset on.
    pub(crate) async fn fetch(&mut self, offset: i64) -> PartitionData {
        let mut answer = self.call(12, &fetch(offset)).await;
        answer.responses.remove(0).partitions.remove(0)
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
