//! Clients of a second listener are told only that listener's addresses.

use std::net::SocketAddr;
use std::time::Duration;

use kafka_caller::Connection;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest};
use node::config::{MoreListeners, NodeConfig};
use quipu_batch::{BatchBuilder, Compression, Record};
use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::append_stream_response::Result as Answered;
use quipu_proto::v1::log_client::LogClient;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::ports::free_port;
use crate::running::{Running, TOPIC};

/// A node with its second listeners, for gRPC and Kafka. All nodes advertise one Kafka address.
async fn boot(node_id: u64) -> (Running, String, SocketAddr) {
    let [grpc, kafka] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    let more_listeners = MoreListeners {
        listen: vec![grpc],
        advertise: vec![format!("outside-{node_id}.invalid:1").parse().unwrap()],
        kafka_listen: vec![kafka],
        kafka_advertise: vec!["balancer.invalid:2".parse().unwrap()],
    };
    let config = NodeConfig { node_id, more_listeners, ..NodeConfig::default() };
    (Running::boot(config).await, format!("http://{grpc}"), kafka)
}

async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let found = async {
        loop {
            match look().await {
                Some(found) => return found,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(Duration::from_secs(60), Box::pin(found)).await.expect(what)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_listener_tells_its_own_addresses_and_health_finds_a_shared_one() {
    let nodes = [boot(1).await, boot(2).await];
    let addresses = Vec::from_iter(nodes.iter().map(|it| it.0.listen.clone()));
    let mut inside = nodes[0].0.admin();
    inside.init_cluster(v1::InitClusterRequest { addresses: addresses.clone() }).await.unwrap();
    until("the shared address in health", async || {
        let health = inside.health(v1::HealthRequest { all_nodes: true }).await.ok()?.into_inner();
        let found = health.findings.into_iter().filter(|it| it.trouble == "address");
        let shared = "nodes 1, 2: the Kafka address balancer.invalid:2 is shared by several nodes";
        found.map(|it| it.what).eq([shared]).then_some(())
    })
    .await;

    let mut kafka = Connection::new(TcpStream::connect(nodes[0].2).await.unwrap(), "outside");
    let all = MetadataRequest::default();
    let brokers = kafka.call(12, &all).await.unwrap().brokers;
    assert!(brokers.iter().map(|it| it.host.as_str()).eq(["balancer.invalid"; 2]), "{brokers:?}");
    let brokers = nodes[0].0.client().await.call(12, &all).await.brokers;
    assert!(brokers.iter().map(|it| it.host.as_str()).eq(["localhost"; 2]), "{brokers:?}");
    let group = FindCoordinatorRequest::default().with_key("g".into());
    let found = async || kafka.call(3, &group).await.ok().filter(|it| it.error_code == 0);
    assert_eq!(until("a coordinator", found).await.host.as_str(), "balancer.invalid");

    let mut outside = AdminClient::connect(nodes[0].1.clone()).await.unwrap();
    let of_outside = ["outside-1.invalid:1", "outside-2.invalid:1"].map(String::from).to_vec();
    for (admin, expected) in [(&mut inside, addresses), (&mut outside, of_outside)] {
        let mut told = admin.describe_cluster(v1::DescribeClusterRequest {}).await.unwrap();
        told.get_mut().nodes.sort_by_key(|it| it.node_id);
        assert!(told.into_inner().nodes.into_iter().map(|it| it.address).eq(expected));
    }
    let topic = TOPIC.to_owned();
    let new = v1::CreateTopicRequest { topic, partitions: 1, ..Default::default() };
    let partition =
        outside.create_topic(new).await.unwrap().into_inner().topic.unwrap().partitions.remove(0);
    assert_eq!(partition.leader_address, format!("outside-{}.invalid:1", partition.leader));
    a_refusal_names(&partition.leader_address, &nodes[usize::from(partition.leader == 1)].1).await;
    futures::future::join_all(nodes.map(|it| it.0.stop())).await;
}

/// In a call and in a stream.
async fn a_refusal_names(leader: &str, asked: &str) {
    let mut batch = BatchBuilder::new(Compression::None, 1_000);
    batch.push(&Record::default()).unwrap();
    let (topic, batch) = (TOPIC.to_owned(), batch.build(None).unwrap());
    let append = v1::AppendRequest { topic, batch, ..Default::default() };
    let mut log = LogClient::connect(asked.to_owned()).await.unwrap();
    let refusal = until("a leader", async || {
        let status = log.append(append.clone()).await.unwrap_err();
        quipu_proto::error_of_status(&status).filter(|it| !it.leader_address.is_empty())
    });
    assert_eq!(refusal.await.leader_address, leader);
    let request = v1::AppendStreamRequest { request_id: 1, append: Some(append) };
    let mut answers =
        log.append_stream(futures::stream::iter([request])).await.unwrap().into_inner();
    let Some(Answered::Error(error)) = answers.message().await.unwrap().unwrap().result else {
        panic!("a node that does not lead has appended");
    };
    assert_eq!(error.leader_address, leader);
}
