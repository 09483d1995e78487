//! Clients of a second listener receive only that listener's advertised addresses.

use std::net::SocketAddr;
use std::time::Duration;

use kafka_caller::Connection;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest};
use node::config::{MoreListeners, NodeConfig};
use quipu_batch::{BatchBuilder, Compression, Record};
use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::append_stream_response::Result as AppendResult;
use quipu_proto::v1::log_client::LogClient;
use tokio::net::TcpStream;

use crate::kit::kafka::fresh_node;
use crate::kit::{TOPIC, TestNode, free_port, until_or_timeout};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Starts a node with second gRPC and Kafka listeners, and returns their addresses too. All nodes
/// advertise the same second Kafka address.
async fn start_node(node_id: u64) -> (TestNode, String, SocketAddr) {
    let [grpc, kafka] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    let more_listeners = MoreListeners {
        listen: vec![grpc],
        advertise: vec![format!("outside-{node_id}.invalid:1").parse().unwrap()],
        kafka_listen: vec![kafka],
        kafka_advertise: vec!["balancer.invalid:2".parse().unwrap()],
    };
    let config = NodeConfig { node_id, more_listeners, ..NodeConfig::default() };
    (fresh_node(config).await, format!("http://{grpc}"), kafka)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_listener_advertises_its_own_addresses_and_health_finds_a_shared_one() {
    let nodes = [start_node(1).await, start_node(2).await];
    let addresses = Vec::from_iter(nodes.iter().map(|node| node.0.address.clone()));
    let mut inside = nodes[0].0.admin();
    inside.init_cluster(v1::InitClusterRequest { addresses: addresses.clone() }).await.unwrap();
    until_or_timeout(WAIT_MAX, "the shared address in health", async || {
        let health = inside.health(v1::HealthRequest { all_nodes: true }).await.ok()?.into_inner();
        let found = health.findings.into_iter().filter(|finding| finding.trouble == "address");
        let shared = "nodes 1, 2: the Kafka address balancer.invalid:2 is shared by several nodes";
        found.map(|finding| finding.what).eq([shared]).then_some(())
    })
    .await;

    let mut kafka = Connection::new(TcpStream::connect(nodes[0].2).await.unwrap(), "outside");
    let all = MetadataRequest::default();
    let brokers = kafka.call(12, &all).await.unwrap().brokers;
    assert!(
        brokers.iter().map(|broker| broker.host.as_str()).eq(["balancer.invalid"; 2]),
        "{brokers:?}"
    );
    let brokers = nodes[0].0.client().await.call(12, &all).await.brokers;
    assert!(brokers.iter().map(|broker| broker.host.as_str()).eq(["localhost"; 2]), "{brokers:?}");
    let group = FindCoordinatorRequest::default().with_key("g".into());
    let found =
        async || kafka.call(3, &group).await.ok().filter(|response| response.error_code == 0);
    assert_eq!(
        until_or_timeout(WAIT_MAX, "a coordinator", found).await.host.as_str(),
        "balancer.invalid"
    );

    let mut outside = AdminClient::connect(nodes[0].1.clone()).await.unwrap();
    let of_outside = ["outside-1.invalid:1", "outside-2.invalid:1"].map(String::from).to_vec();
    for (admin, expected) in [(&mut inside, addresses), (&mut outside, of_outside)] {
        let mut cluster = admin.describe_cluster(v1::DescribeClusterRequest {}).await.unwrap();
        cluster.get_mut().nodes.sort_by_key(|node| node.node_id);
        assert!(cluster.into_inner().nodes.into_iter().map(|node| node.address).eq(expected));
    }
    let topic = TOPIC.to_owned();
    let new = v1::CreateTopicRequest { topic, partitions: 1, ..Default::default() };
    let partition =
        outside.create_topic(new).await.unwrap().into_inner().topic.unwrap().partitions.remove(0);
    assert_eq!(partition.leader_address, format!("outside-{}.invalid:1", partition.leader));
    assert_redirects_to(&partition.leader_address, &nodes[usize::from(partition.leader == 1)].1)
        .await;
    futures::future::join_all(nodes.map(|node| node.0.stop_and_close())).await;
}

/// Asserts that the follower names `leader` when it rejects an append, in a call and in a stream.
async fn assert_redirects_to(leader: &str, follower_url: &str) {
    let mut batch = BatchBuilder::new(Compression::None, 1_000);
    batch.push(&Record::default()).unwrap();
    let topic = TOPIC.to_owned();
    let batch = batch.build(None).unwrap();
    let append = v1::AppendRequest { topic, batch, ..Default::default() };
    let mut log = LogClient::connect(follower_url.to_owned()).await.unwrap();
    let rejection = until_or_timeout(WAIT_MAX, "a leader", async || {
        let status = log.append(append.clone()).await.unwrap_err();
        quipu_proto::error_of_status(&status).filter(|error| !error.leader_address.is_empty())
    });
    assert_eq!(rejection.await.leader_address, leader);
    let request = v1::AppendStreamRequest { request_id: 1, append: Some(append) };
    let mut responses =
        log.append_stream(futures::stream::iter([request])).await.unwrap().into_inner();
    let Some(AppendResult::Error(error)) = responses.message().await.unwrap().unwrap().result
    else {
        panic!("a node that does not lead has appended");
    };
    assert_eq!(error.leader_address, leader);
}
