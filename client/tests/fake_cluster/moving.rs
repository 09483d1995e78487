//! Tests that long-running clients survive nodes that move and addresses that are reassigned.

use std::time::Duration;

use quipu_client::{
    AppendOptions, AppendRecord, Client, ClientConfig, Code, ConsumerConfig, ErrorCode,
    FetchOptions, ProduceRecord, ProducerConfig, StartAt,
};
use tokio::time::{Instant, sleep};

use crate::fake::{FakeCluster, address, settle};

/// The shortest time that an operator needs to move one node.
const ONE_MOVE: Duration = Duration::from_secs(40);

fn elsewhere(node: u64) -> String {
    format!("elsewhere-{node}:7000")
}

/// Moves the nodes one after the other; another one leads meanwhile.
async fn move_all(cluster: &FakeCluster) {
    for node in 1..=3 {
        cluster.elect(Some(node % 3 + 1));
        cluster.move_node(node, &elsewhere(node));
        sleep(ONE_MOVE).await;
    }
}

async fn append(client: &Client, value: &'static str) {
    let records = vec![AppendRecord::new(value)];
    client.append("t", 0, records, AppendOptions::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn producers_and_consumers_go_on_when_every_node_has_moved() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let mut consumer = client.consumer(ConsumerConfig::default()).unwrap();
    consumer.assign(vec![("t".to_owned(), 0, StartAt::Earliest)]).await.unwrap();
    for round in 0..2 {
        let value = format!("{round}");
        producer.send(ProduceRecord::new("t", value.clone())).await.await.unwrap();
        let record = consumer.next().await.unwrap().unwrap();
        assert_eq!(record.value.as_deref(), Some(value.as_bytes()));
        move_all(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_nothing_meanwhile_finds_the_nodes_too() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    move_all(&cluster).await;
    append(&client, "a").await;
    assert_eq!(cluster.values(0), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn nothing_goes_to_another_cluster_that_got_the_address_of_a_node() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    append(&client, "a").await;
    let neighbour = cluster.neighbour(1);
    // The idle client still takes node 1 for the leader, and finds another node at its address.
    cluster.elect(Some(2));
    cluster.network.kill(&address(1));
    neighbour.serve(1);
    settle().await;
    append(&client, "b").await;
    assert_eq!((cluster.values(0).len(), neighbour.values(0).len()), (2, 0));

    for node in 2..=3 {
        cluster.network.kill(&address(node));
    }
    let error = client.fetch("t", 0, 0, FetchOptions::default()).await.unwrap_err();
    assert!(error.retriable(), "{error}");
    assert_eq!(neighbour.calls(1, "fetch") + neighbour.calls(1, "read_stream"), 0);
    let at_address = client.admin().at_address(address(1)).describe_cluster().await.unwrap();
    assert_eq!(
        at_address.cluster_id.as_deref(),
        Some("neighbour"),
        "whoever names an address means it"
    );
}

#[tokio::test(start_paused = true)]
async fn a_different_cluster_is_reported_as_such() {
    let cluster = FakeCluster::start(1);
    let client = Client::connect(ClientConfig {
        nodes: vec![address(1)],
        retry_timeout: Duration::from_secs(3),
        ..cluster.config()
    });
    let client = client.await.unwrap();
    let neighbour = cluster.neighbour(1);
    for node in 1..=3 {
        cluster.network.kill(&address(node));
        neighbour.serve(node);
    }
    let error = client.partition_count("t").await.unwrap_err();
    assert_eq!(error.code, Code::Server(ErrorCode::WrongCluster), "{error}");
}

#[tokio::test(start_paused = true)]
async fn empty_nodes_that_form_another_cluster_get_no_call() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    let neighbour = cluster.neighbour(1);
    neighbour.state().formed = false;
    for node in 1..=3 {
        cluster.network.kill(&address(node));
        neighbour.serve(node);
    }
    sleep(ONE_MOVE).await;
    neighbour.state().formed = true;
    let error = client.new_producer().await.unwrap_err();
    assert_eq!(error.code, Code::Server(ErrorCode::WrongCluster), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_node_is_found_by_its_id_wherever_it_moves() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    client.admin().at_node(1).health().await.unwrap();
    cluster.move_node(1, &elsewhere(1));
    cluster.move_node(2, &address(1));
    sleep(ONE_MOVE).await;
    for node in 1..=2 {
        let asked = client.admin().at_node(node).describe_cluster().await.unwrap();
        assert_eq!(asked.asked_node, node);
    }
}

/// The leader's name leads to node 2 when the client connects, and is corrected a second later.
async fn client_with_a_stale_name(cluster: &FakeCluster) -> Client {
    cluster.elect(Some(1));
    cluster.network.resolve(&address(1), &address(2));
    let network = cluster.network.clone();
    tokio::spawn(async move {
        sleep(Duration::from_secs(1)).await;
        network.resolve(&address(1), &address(1));
    });
    cluster.client().await
}

#[tokio::test(start_paused = true)]
async fn a_name_that_led_to_another_node_is_resolved_again() {
    let cluster = FakeCluster::start(1);
    append(&client_with_a_stale_name(&cluster).await, "a").await;

    let client = client_with_a_stale_name(&cluster).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    producer.send(ProduceRecord::new("t", "b")).await.await.unwrap();

    let client = client_with_a_stale_name(&cluster).await;
    client.fetch("t", 0, 0, FetchOptions::default()).await.unwrap();
    assert_eq!(cluster.values(0), ["a", "b"]);

    sleep(Duration::from_secs(2)).await;
    let first = client_with_a_stale_name(&cluster).await.admin().at_node(1);
    first.describe_cluster().await.unwrap_err();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(first.describe_cluster().await.unwrap().asked_node, 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_does_not_keep_a_client_from_the_others() {
    let cluster = FakeCluster::start(1);
    cluster.state().cut_off = Some(2);
    let client = Client::connect(ClientConfig { nodes: vec![address(2)], ..cluster.config() });
    let admin = client.await.unwrap().admin();
    let mut asked = Vec::new();
    for _ in 0..3 {
        asked.push(admin.describe_cluster().await.unwrap().asked_node);
    }
    assert_ne!(asked, [2; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hangs_costs_a_new_client_less_than_a_second() {
    let cluster = FakeCluster::start(1);
    cluster.elect(Some(2));
    cluster.network.silence(&address(1));
    for silent in [None, Some([1].into())] {
        cluster.state().silent = silent;
        for seed in 0..6 {
            let begun = Instant::now();
            let config = ClientConfig { seed: Some(seed), ..cluster.config() };
            let client = Client::connect(config).await.unwrap();
            let producer = client.producer(ProducerConfig::default()).unwrap();
            producer.send(ProduceRecord::new("t", "a")).await.await.unwrap();
            assert!(begun.elapsed() < Duration::from_millis(400), "{:?}", begun.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_ended_while_nobody_used_it_costs_no_failed_call() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    append(&client, "a").await;
    cluster.network.cut(&address(1));
    settle().await;
    let begun = Instant::now();
    append(&client, "b").await;
    assert!(begun.elapsed() < Duration::from_millis(50), "{:?}", begun.elapsed());
}
