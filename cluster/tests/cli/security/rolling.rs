//! Tests rolling changes of a serving cluster: its release, its security mode and its certificates.

use std::fs;
use std::time::Duration;

use local_nodes::authority::Authority;
use local_nodes::health::admin_with;
use quipu_client::access::Changes;
use quipu_client::{
    Client, Code, ConnectOptions, ErrorCode, FetchOptions, GroupConfig, NewEvent, NewTopic,
    ProduceRecord, ProducerConfig,
};
use tokio::time::{sleep, timeout};

use super::nodes::{Cluster, PASSWORD, add_user, rules, until};

/// Runs `change` while a client appends records and a group consumes each one; no operation may
/// fail.
async fn under_load(client: &Client, change: impl Future<Output = ()>) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let mut member = client.group_consumer(GroupConfig::new("billing", ["orders"])).unwrap();
    let is_over = std::cell::Cell::new(false);
    let load = async {
        while !is_over.get() {
            let key = fastrand::u64(..).to_string();
            producer.send(ProduceRecord::keyed("orders", key.clone(), "x")).await.await.unwrap();
            while member.next().await.unwrap().key.unwrap() != key {}
            sleep(Duration::from_millis(10)).await;
        }
    };
    let change = async {
        change.await;
        is_over.set(true);
    };
    timeout(Duration::from_secs(300), Box::pin(futures::future::join(load, change))).await.unwrap();
    member.close().await.unwrap();
}

async fn roll(cluster: &mut Cluster, mode: &str) {
    for index in 0..cluster.nodes.len() {
        cluster.restart(index, mode).await;
    }
}

async fn findings(client: &Client) -> String {
    format!("{:?}", client.admin().cluster_health().await.unwrap().findings)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loaded_cluster_is_closed_and_gets_new_certificates_with_no_failed_operation() {
    let (mut cluster, plain) = Cluster::start(3, "off", &[]).await;
    assert!(findings(&plain).await.contains("anyone on the network can read, append"));
    under_load(&plain, roll(&mut cluster, "offer")).await;
    let owner = cluster.client(cluster.authority.login_of("owner")).await;
    add_user(
        &owner,
        "shop",
        rules("shop", "write topic:orders, read topic:orders, read group:billing"),
    )
    .await;
    let shop = cluster.client(cluster.tls().password("shop", PASSWORD)).await;
    for mode in ["require", "closed"] {
        under_load(&shop, roll(&mut cluster, mode)).await;
        let refused =
            admin_with(&cluster.nodes[0].grpc, ConnectOptions::default()).await.unwrap_err();
        assert_eq!(refused.to_string().contains("needs a login"), mode == "require", "{refused}");
    }
    assert!(!findings(&owner).await.contains("anyone"));

    let old = Authority(cluster.folder.path().join("old"));
    under_load(&shop, exchange_authority(&mut cluster, &old)).await;
    assert!(findings(&owner).await.contains("ends within 20 days"));
    let (certificate, key) = old.files_of("node-3");
    assert!(
        admin_with(&cluster.nodes[0].grpc, cluster.tls().certificate(certificate, key))
            .await
            .is_err()
    );
    let names_it = |line: &str| line.contains("CN=node-3") && line.contains("is not trusted");
    until("a line in the log", async || cluster.log().lines().any(names_it).then_some(())).await;
}

/// Rotates the CA: trust both, replace the certificates, then trust only the new one.
async fn exchange_authority(cluster: &mut Cluster, old: &Authority) {
    let used = cluster.authority.clone();
    let new = Authority(old.0.with_file_name("new"));
    let names = ["owner", "node-1", "node-2", "node-3"];
    let copy = |from: &Authority, to: &Authority| {
        fs::create_dir_all(&to.0).unwrap();
        for (from, to) in names.map(|name| (from.files_of(name), to.files_of(name))) {
            fs::copy(from.0, to.0).and(fs::copy(from.1, to.1)).unwrap();
        }
    };
    copy(&used, old);
    names.iter().for_each(|name| new.issue(name, &["127.0.0.1".into()], 20).unwrap());
    let both = [&used, &new].map(|authority| fs::read_to_string(authority.file()).unwrap());
    let all_have_read = || sleep(Duration::from_millis(1_100));
    fs::write(used.file(), both.concat()).unwrap();
    all_have_read().await;
    copy(&new, &used);
    all_have_read().await;
    fs::write(used.file(), &both[1]).unwrap();
    all_have_read().await;
    // The other nodes must accept this node's new connections without being restarted.
    cluster.restart(2, "closed").await;
}

#[tokio::test]
async fn events_and_users_are_stored_only_when_no_older_node_can_come_back() {
    let (mut cluster, client) = Cluster::start(3, "off", &[("QUIPU_ACT_AS", "0.2")]).await;
    let admin = client.admin();
    let indexed = [("events".to_owned(), "indexed".to_owned())];
    let unique =
        NewTopic { configs: [("ids".into(), "unique".into())].into(), ..NewTopic::new("once", 1) };
    let event = NewEvent::new("/test", "early").id("e-1").to("orders");
    let sent = client.producer(ProducerConfig::default()).unwrap().send(event).await.await.unwrap();
    let attempts = async || {
        [
            admin.alter_topic("orders", indexed.clone()).await.err().map(|error| error.code()),
            admin.create_topic(unique.clone()).await.err().map(|error| error.code()),
            client.access().change(Changes::default()).await.err().map(|error| error.code),
        ]
    };
    cluster.variables.clear();
    for index in 0..3 {
        cluster.restart(index, "off").await;
        assert_eq!(attempts().await, [Some(Code::Server(ErrorCode::NotSupported)); 3]);
        let on_new = FetchOptions { node: Some(1), ..FetchOptions::default() };
        let filtered =
            client.fetch_where(("orders", sent.partition), 0, "id == 'e-1'", on_new).await;
        assert_eq!(filtered.unwrap().records.len(), 1);
    }
    until("the new level", async || {
        admin.finalize_level(None).await.ok().filter(|level| *level >= 4)
    })
    .await;
    assert_eq!(attempts().await, [None; 3]);
    assert_eq!(client.events().await.unwrap().get("e-1").await.unwrap().len(), 1);
}
