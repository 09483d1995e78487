//! Checks that every setting takes effect, on one node that leaves none of them at its default.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use local_nodes::process::NodeProcess;
use node::config::{NodeConfig, SETTINGS};
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::{DescribeNodesRequest, InitClusterRequest, InspectNodeRequest, NodeStatus};
use tokio::net::TcpListener;
use tonic::transport::Channel;

use crate::kit::{free_port, quipud_command, until_or_timeout};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Settings whose effect other tests check.
const TESTED_ELSEWHERE: [&str; 13] = [
    // client/scenes
    "api-listen",
    "api-origins",
    // cluster_tests::latency
    "memory-bytes",
    // cluster_tests::key_versions
    "key-read-cache-bytes",
    // node/schemas/src/tests.rs
    "schema-registry-authority",
    "schema-registry-login",
    // cluster_tests::empty_directories
    "replace-after-ms",
    "replaces",
    // grpc_limits: a_full_node_returns_overloaded_within_the_timeout
    "max-append-in-flight-bytes",
    // node/raft/src/open.rs: the_configured_timeouts_reach_openraft
    "election-timeout-ms",
    "heartbeat-ms",
    // kafka: every_advertised_api_works_in_every_advertised_version
    "kafka-listen",
    "kafka-advertise",
];

/// Settings that the tests in cluster/tests/cli/security check.
const SECURITY_SETTINGS: [&str; 14] = [
    "security",
    "tls-authority",
    "tls-certificate",
    "tls-key",
    "tls-peer-certificate",
    "tls-peer-key",
    "tls-node-subject",
    "tls-user-subject",
    "oidc-issuers",
    "logins",
    "kafka-logins",
    "api-logins",
    "max-connections-per-address",
    "audit-retention-days",
];

/// The node's status, once it has registered its rack.
async fn describe(admin: &mut AdminClient<Channel>) -> Option<NodeStatus> {
    let response = admin.describe_nodes(DescribeNodesRequest::default()).await.ok()?;
    response.into_inner().nodes.into_iter().find(|node| !node.rack.is_empty())
}

/// Reads the newest RocksDB file whose name starts with `file`.
fn read_store_file(directory: &Path, file: &str) -> String {
    let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let mut found: Vec<_> = files
        .filter(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(file))
        })
        .collect();
    found.sort();
    fs::read_to_string(found.pop().unwrap()).unwrap()
}

#[tokio::test]
async fn no_setting_is_without_effect() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let seed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = free_port();
    let http = free_port();
    let mib = |count: u64| (count << 20).to_string();
    let settings = [
        ("node-id", "7".to_owned()),
        ("listen", format!("127.0.0.1:{port}")),
        ("advertise", format!("localhost:{port}")),
        ("data-dir", data.display().to_string()),
        ("join", seed.local_addr().unwrap().to_string()),
        ("rack", "r7".to_owned()),
        ("http-listen", format!("127.0.0.1:{http}")),
        ("log-format", "json".to_owned()),
        ("log-level", "debug".to_owned()),
        ("disk-reserve-bytes", mib(17)),
        ("storage-cache-bytes", mib(3)),
        ("storage-write-buffer-bytes", mib(5)),
    ];
    let here =
        settings.iter().map(|(key, _)| *key).chain(TESTED_ELSEWHERE).chain(SECURITY_SETTINGS);
    let all: BTreeSet<&str> = SETTINGS.iter().map(|setting| setting.key).collect();
    assert_eq!(here.collect::<BTreeSet<_>>(), all, "each setting is looked at");
    for (key, value) in &settings {
        let default = SETTINGS.iter().find(|setting| setting.key == *key).unwrap().default_value();
        assert_ne!(default.to_string().trim_matches('"'), value, "{key} is at its default");
    }

    let mut command = quipud_command();
    command.args(settings.iter().map(|(key, value)| format!("--{key}={value}")));
    let mut process = NodeProcess::new(directory.path().join("log"));
    process.start(command).unwrap();

    let url = format!("http://127.0.0.1:{port}");
    let connected =
        until_or_timeout(WAIT_MAX, "listen", async || AdminClient::connect(url.clone()).await.ok());
    let mut admin = connected.await;
    let accepted = tokio::time::timeout(WAIT_MAX, seed.accept()).await;
    drop(accepted.expect("join: it asks there").unwrap());
    let addresses = vec![format!("localhost:{port}")];
    admin.init_cluster(InitClusterRequest { addresses }).await.unwrap();
    let node = until_or_timeout(WAIT_MAX, "rack", async || describe(&mut admin).await).await;
    assert_eq!((node.node_id, node.rack.as_str()), (7, "r7"));
    assert_eq!(node.address, format!("localhost:{port}"));
    let inspected = admin.inspect_node(InspectNodeRequest::default()).await.unwrap().into_inner();
    assert_eq!(inspected.disk_reserve_bytes, 17 << 20);

    let http = format!("127.0.0.1:{http}");
    let (_, response) = local_nodes::http::get(&http, "/metrics").await.unwrap();
    assert!(response.contains("quipu_build_info"), "{response}");
    let log = process.log();
    assert!(log.lines().all(|line| line.starts_with('{')), "{log}");
    assert!(log.contains("\"DEBUG\""), "{log}");

    let options = read_store_file(&data, "OPTIONS-");
    let (_, of_log) = options.split_once("[CFOptions \"log\"]").unwrap();
    assert!(of_log.contains(&format!("\n  write_buffer_size={}\n", mib(5))), "{options}");
    assert!(options.contains(&format!("\n  db_write_buffer_size={}\n", mib(15))), "{options}");
    let rocksdb_log = read_store_file(&data, "LOG");
    assert!(rocksdb_log.contains(&format!("capacity : {}\n", mib(3))), "{rocksdb_log}");
}

#[test]
fn a_larger_write_buffer_is_not_cut_short_by_the_write_ahead_logs() {
    use node::storage::rocks::RocksOptions;
    let defaults = NodeConfig::default().storage;
    assert_eq!(RocksOptions::from(&defaults), RocksOptions::default());
    let large = node::config::StorageConfig { write_buffer_bytes: 1 << 30, ..defaults };
    let options = RocksOptions::from(&large);
    assert_eq!(options.log_memtable_bytes, 1 << 30);
    assert!(options.wal_bytes_max > 3 << 30, "{options:?}");
}
