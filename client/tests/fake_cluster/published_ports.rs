//! Tests of a client outside the nodes' network, which can't reach their advertised addresses.

use quipu_client::{
    AppendOptions, AppendRecord, Client, ClientConfig, FetchOptions, ProduceRecord, ProducerConfig,
};

use crate::fake::{FakeCluster, address};

/// Each node advertises `inside:NODE`, but is reachable only at its original address. The client is
/// configured with the addresses of `nodes`.
async fn outside(cluster: &FakeCluster, nodes: &[u64]) -> Client {
    for node in 1..=3 {
        cluster.move_node(node, &format!("inside:{node}"));
        cluster.network.silence(&cluster.address(node));
        cluster.network.revive(&address(node));
    }
    let nodes = nodes.iter().copied().map(address).collect();
    Client::connect(ClientConfig { nodes, ..cluster.config() }).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_leader_is_reached_through_its_published_port() {
    let cluster = FakeCluster::start(1);
    let client = outside(&cluster, &[1, 2, 3]).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for leader in [1, 2, 3, 1] {
        cluster.elect(Some(leader));
        let records = vec![AppendRecord::new("a")];
        client.append("t", 0, records, AppendOptions::default()).await.unwrap();
        producer.send(ProduceRecord::new("t", "b")).await.await.unwrap();
    }
    assert_eq!(cluster.values(0), ["a", "b"].repeat(4));
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_published_port_is_named() {
    let cluster = FakeCluster::start(1);
    cluster.elect(Some(2));
    let client = outside(&cluster, &[1]).await;
    let options = FetchOptions { node: Some(2), ..FetchOptions::default() };
    let error = client.fetch("t", 0, 0, options).await.unwrap_err().to_string();
    assert!(error.contains("inside:2") && error.contains("advertises"), "{error}");
}
