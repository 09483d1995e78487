//! Every setting arrives where its description says: one node with none at its default.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

#[path = "common/ports.rs"]
mod ports;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use node::config::{NodeConfig, SETTINGS};
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::{DescribeNodesRequest, InitClusterRequest, InspectNodeRequest, NodeStatus};
use tokio::net::TcpListener;
use tonic::transport::Channel;

use self::ports::free_port;

const SOON: Duration = Duration::from_secs(60);

/// Settings whose effect other tests look at.
const ELSEWHERE: [&str; 7] = [
    // node/src/cluster_tests/empty_directories.rs
    "replace-after-ms",
    "replaces",
    // grpc_limits: a_full_node_says_overloaded_and_waits_no_longer_than_it_was_given
    "max-append-in-flight-bytes",
    // node/raft/src/open.rs: the_times_that_are_set_are_those_of_openraft
    "election-timeout-ms",
    "heartbeat-ms",
    // kafka: every_request_is_answered_in_every_version_that_clients_are_told
    "kafka-listen",
    "kafka-advertise",
];

/// cluster/tests/security looks at these.
const OF_SECURITY: [&str; 10] = [
    "security",
    "tls-authority",
    "tls-certificate",
    "tls-key",
    "tls-peer-certificate",
    "tls-peer-key",
    "tls-node-subject",
    "tls-user-subject",
    "max-connections-per-address",
    "audit-retention-days",
];

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(settings: &[(&str, String)], log: &Path) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipud"));
    for setting in SETTINGS {
        command.env_remove(setting.environment_variable());
    }
    for (key, value) in settings {
        command.arg(format!("--{key}={value}"));
    }
    let log = File::create(log).unwrap();
    Process(command.stderr(Stdio::from(log)).spawn().unwrap())
}

async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let found = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(SOON, found).await.unwrap_or_else(|_| panic!("no {what}"))
}

/// The node as the cluster knows it, once its rack is there.
async fn describe(admin: &mut AdminClient<Channel>) -> Option<NodeStatus> {
    let answer = admin.describe_nodes(DescribeNodesRequest::default()).await.ok()?;
    answer.into_inner().nodes.into_iter().find(|node| !node.rack.is_empty())
}

/// What RocksDB says of its options.
fn store_says(directory: &Path, file: &str) -> String {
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
    let (data, log) = (directory.path().join("data"), directory.path().join("log"));
    let seed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, http) = (free_port(), free_port());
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
    let here = settings.iter().map(|(key, _)| *key).chain(ELSEWHERE).chain(OF_SECURITY);
    let all: BTreeSet<&str> = SETTINGS.iter().map(|setting| setting.key).collect();
    assert_eq!(here.collect::<BTreeSet<_>>(), all, "each setting is looked at");
    for (key, value) in &settings {
        let default = SETTINGS.iter().find(|setting| setting.key == *key).unwrap().default_value();
        assert_ne!(default.to_string().trim_matches('"'), value, "{key} is at its default");
    }

    let _process = start(&settings, &log);

    let url = format!("http://127.0.0.1:{port}");
    let connected = eventually("listen", async || AdminClient::connect(url.clone()).await.ok());
    let mut admin = connected.await;
    let asked = tokio::time::timeout(SOON, seed.accept()).await;
    drop(asked.expect("join: it asks there").unwrap());
    let addresses = vec![format!("localhost:{port}")];
    admin.init_cluster(InitClusterRequest { addresses }).await.unwrap();
    let node = eventually("rack", async || describe(&mut admin).await).await;
    assert_eq!((node.node_id, node.rack.as_str()), (7, "r7"));
    assert_eq!(node.address, format!("localhost:{port}"));
    let inspected = admin.inspect_node(InspectNodeRequest::default()).await.unwrap().into_inner();
    assert_eq!(inspected.disk_reserve_bytes, 17 << 20);

    let mut metrics = TcpStream::connect(("127.0.0.1", http)).unwrap();
    metrics.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    metrics.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("quipu_build_info"), "{answer}");
    let log = fs::read_to_string(log).unwrap();
    assert!(log.lines().all(|line| line.starts_with('{')), "{log}");
    assert!(log.contains("\"DEBUG\""), "{log}");

    let options = store_says(&data, "OPTIONS-");
    let (_, of_log) = options.split_once("[CFOptions \"log\"]").unwrap();
    assert!(of_log.contains(&format!("\n  write_buffer_size={}\n", mib(5))), "{options}");
    assert!(options.contains(&format!("\n  db_write_buffer_size={}\n", mib(15))), "{options}");
    let said = store_says(&data, "LOG");
    assert!(said.contains(&format!("capacity : {}\n", mib(3))), "{said}");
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
