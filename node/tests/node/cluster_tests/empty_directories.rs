//! Nodes that start on an empty data directory although their old one exists.

use node_core::ids::{ClusterId, GroupId, NodeLabel, NodeUuid};
use quipu_proto::peer::v1 as pb;

use super::*;
use node_replica::bootstrap::BootstrapError;

const NEVER: Duration = Duration::from_secs(86_400);

/// A host with its persistent volume.
struct Host {
    label: u64,
    port: u16,
    volume: Arc<MemoryEngine>,
}

impl Host {
    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    async fn start_on(&self, engine: Arc<MemoryEngine>, config: NodeConfig) -> TestNode {
        let disk = simulated_disk(&engine);
        start_with(config, env_with(disk)).await.expect("it starts")
    }

    async fn start(&self) -> TestNode {
        self.start_on(self.volume.clone(), config_of(self.label, self.port, &[])).await
    }

    async fn start_empty(
        &self,
        join: &Host,
        replace_after: Duration,
        replaces: Option<NodeUuid>,
    ) -> TestNode {
        let config = config_of(self.label, self.port, &[&join.address()]);
        self.start_on(Arc::default(), NodeConfig { replace_after, replaces, ..config }).await
    }
}

async fn three_hosts() -> ([Host; 3], Vec<TestNode>) {
    let hosts = [1, 2, 3].map(|label| Host { label, port: free_port(), volume: Arc::default() });
    let nodes = futures::future::join_all(hosts.iter().map(Host::start)).await;
    (hosts, nodes)
}

async fn stop(node: TestNode) {
    node.node.stop().await;
    node.node.close().await;
}

/// The `Adopt` request that an older release sends to found `cluster` with these nodes.
async fn adopt_request(cluster: ClusterId, nodes: &[TestNode]) -> pb::AdoptRequest {
    let mut members = Vec::new();
    for node in nodes {
        let pb::HelloResponse { node_uuid, node_id, address, .. } =
            node.node.bootstrap().hello().await;
        members.push(pb::Member { node_uuid, node_id, address });
    }
    pb::AdoptRequest { cluster_id: cluster.into(), members }
}

async fn wait_until_not_ready_with(node: &TestNode, expected: &str) -> String {
    until(expected, async || {
        assert!(node.node.bootstrap().cluster_node().is_none(), "it has joined");
        node.node.bootstrap().not_ready().filter(|reason| reason.contains(expected))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_init_gives_no_empty_directory_the_vote_of_a_founder() {
    let (hosts, mut nodes) = three_hosts().await;
    form_cluster(&nodes).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "before").await;
    let cluster = nodes[2].cluster_node().cluster_id();
    for (index, host) in hosts[..2].iter().enumerate() {
        stop(nodes.remove(index)).await;
        nodes.insert(index, host.start_empty(&hosts[2], NEVER, None).await);
    }

    let addresses: Vec<String> = hosts.iter().map(Host::address).collect();
    let request = adopt_request(cluster, &nodes).await;
    for empty in &nodes[..2] {
        let bootstrap = empty.node.bootstrap();
        // Once with the third node among the addresses, and once with it only in `--join`.
        for named in [&addresses[..], &addresses[..2]] {
            let refused = bootstrap.init_cluster(named.to_vec()).await.expect_err("it is formed");
            assert!(refused.to_string().contains("mount the volume"), "{refused}");
        }
        let refused = bootstrap.adopt(&request).await;
        assert!(matches!(refused, Err(BootstrapError::NotFounder { .. })), "{refused:?}");
    }
    for named in [&addresses[..], &addresses[2..]] {
        let refused = nodes[2].node.bootstrap().init_cluster(named.to_vec()).await;
        let refused = refused.expect_err("two directories are empty").to_string();
        assert!(refused.contains(&format!("cluster {cluster} exists already")), "{refused}");
        assert!(addresses[..2].iter().all(|address| refused.contains(address)), "{refused}");
    }
    wait_until_not_ready_with(&nodes[0], "until the metadata have a leader").await;
    assert!(nodes[..2].iter().all(|node| node.node.bootstrap().cluster_node().is_none()));

    for (index, host) in hosts[..2].iter().enumerate() {
        stop(nodes.remove(index)).await;
        nodes.insert(index, host.start().await);
    }
    assert_eq!(append(&nodes, "t", 0, "after").await, 1);
    let repeated = nodes[2].node.bootstrap().init_cluster(addresses).await;
    assert_eq!(repeated.expect("it changes nothing"), cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_init_is_completed_with_the_same_nodes_and_no_others() {
    let (hosts, nodes) = three_hosts().await;
    // Every release must derive the cluster id like this, or founders of two releases would
    // disagree.
    let mut mixed = 0;
    for node in &nodes {
        let hello = node.node.bootstrap().hello().await;
        mixed ^= uuid::Uuid::from_slice(&hello.node_uuid).expect("a UUID").as_u128();
    }
    let cluster = ClusterId(uuid::Builder::from_random_bytes(mixed.to_be_bytes()).into_uuid());
    let request = adopt_request(cluster, &nodes).await;
    nodes[2].node.bootstrap().adopt(&request).await.expect("it is a founder");

    let fewer = vec![hosts[0].address(), hosts[2].address()];
    let refused = nodes[0].node.bootstrap().init_cluster(fewer).await;
    assert!(matches!(refused, Err(BootstrapError::OtherFounders { .. })), "{refused:?}");

    form_cluster(&nodes).await;
    assert_eq!(nodes[0].cluster_node().cluster_id(), cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_refuses_six_founders_and_the_sixth_node_joins_the_other_five() {
    let hosts =
        [1, 2, 3, 4, 5, 6].map(|label| Host { label, port: free_port(), volume: Arc::default() });
    let addresses: Vec<String> = hosts.iter().map(Host::address).collect();
    let nodes = futures::future::join_all(hosts.iter().map(|host| {
        host.start_on(host.volume.clone(), config_of(host.label, host.port, &[&addresses[0]]))
    }))
    .await;

    let refused = nodes[0].node.bootstrap().init_cluster(addresses.clone()).await;
    assert!(matches!(refused, Err(BootstrapError::TooManyFounders { count: 6 })), "{refused:?}");

    form_cluster(&nodes[..5]).await;
    until("the sixth node to join", async || nodes[5].node.bootstrap().cluster_node()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_directory_waits_before_it_replaces_and_the_replaced_one_exits() {
    let (hosts, mut nodes) = three_hosts().await;
    form_cluster(&nodes).await;
    let third = nodes.pop().expect("three nodes");
    let old = third.cluster_node().me();
    stop(third).await;

    let empty = hosts[2].start_empty(&hosts[0], NEVER, None).await;
    wait_until_not_ready_with(&empty, "replace-after-ms").await;
    until("health to see it", async || {
        let occupant = nodes[0].cluster_node().cluster_report().await.occupants.remove(&old);
        (occupant == Some(node_core::cluster_report::Occupant::EmptyNode)).then_some(())
    })
    .await;
    stop(empty).await;
    let back = hosts[2].start().await;
    until("it to serve", async || back.node.bootstrap().not_ready().is_none().then_some(())).await;
    assert!(back.cluster_node().metadata().nodes()[&old].is_member());
    stop(back).await;

    let new = hosts[2].start_empty(&hosts[0], Duration::ZERO, None).await;
    until("every node to drop the old record", async || {
        nodes
            .iter()
            .all(|node| !node.cluster_node().metadata().nodes().contains_key(&old))
            .then_some(())
    })
    .await;
    let replica =
        new.cluster_node().registry().local_replica(GroupId::METADATA).map(|entry| entry.replica);
    let new_uuid = new.cluster_node().me();
    stop(new).await;
    let replaced = hosts[2].start().await;
    let ended = tokio::time::timeout(Duration::from_secs(30), replaced.node.failed()).await;
    assert!(ended.expect("it ends by itself").contains("this data directory was replaced"));
    // Metadata from before the new node joined must not declare that node replaced.
    assert!(!replaced.cluster_node().metadata().was_replaced(new_uuid, replica));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_of_a_partition_is_replaced_only_on_request() {
    let (hosts, mut nodes) = three_hosts().await;
    form_cluster(&nodes).await;
    create_unreplicated_topic(&nodes[0], "single", 3, TopicConfig::default()).await;
    let third = nodes.pop().expect("three nodes");
    let old = third.cluster_node().me();
    stop(third).await;

    let empty = hosts[2].start_empty(&hosts[0], Duration::ZERO, None).await;
    let reason = wait_until_not_ready_with(&empty, "single/").await;
    assert!(reason.contains(&format!("--replaces {old}")), "{reason}");
    stop(empty).await;

    let forced = hosts[2].start_empty(&hosts[0], NEVER, Some(old)).await;
    let new =
        until("it to join", async || Some(forced.node.bootstrap().cluster_node()?.me())).await;
    let metadata = nodes[0].cluster_node().metadata();
    assert_eq!(metadata.node_by_label(NodeLabel(3)).map(|(holder, _)| holder), Some(new));
}
