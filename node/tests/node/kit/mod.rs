//! The test kit: starts nodes in this process, forms clusters, polls, and allocates ports.
//!
//! Every in-process node is a [`TestNode`] that [`try_start`] has started. The submodules add
//! clients and faults:
//!
//! - [`direct`] calls a node's replicas without a protocol in between.
//! - [`grpc`] and [`kafka`] are clients of the two protocols.
//! - [`network`] stalls links and isolates nodes.
//! - [`simulated`] is a cluster on simulated disks whose nodes stop and restart.
//!
//! The binary `quipud` runs as a [`local_nodes::process::NodeProcess`].

pub(crate) mod direct;
#[cfg(target_env = "gnu")]
mod exit;
pub(crate) mod grpc;
pub(crate) mod kafka;
pub(crate) mod network;
pub(crate) mod simulated;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node::config::NodeConfig;
use node::env::{Disk, Env};
use node::http::Readiness;
use node::metrics::Metrics;
use node::storage::StorageError;
use node::storage::memory::MemoryEngine;
use node::{Node, StartError};
use quipu_batch::{BatchBuilder, Compression, ProducerIdentity, Record};
use quipu_proto::v1;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};

/// The topic that the protocol clients use by default.
pub(crate) const TOPIC: &str = "orders";

/// How long a test waits for a condition or a response, unless it sets a limit of its own.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A node that runs in this process.
pub(crate) struct TestNode {
    pub(crate) node: Node,
    pub(crate) metrics: Metrics,
    /// The advertised gRPC address, as `host:port`.
    pub(crate) address: String,
    /// The address that the Kafka listener is bound to, if the node has one.
    pub(crate) kafka_address: Option<String>,
    /// A channel to the gRPC listener.
    pub(crate) channel: Channel,
    /// The data directory, if the kit created it. Declared last, so it is deleted last.
    pub(crate) directory: Option<TempDir>,
}

impl TestNode {
    /// The advertised gRPC port.
    pub(crate) fn port(&self) -> u16 {
        self.address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
    }

    /// Stops the node gracefully.
    pub(crate) async fn stop(self) {
        self.node.stop().await;
    }

    /// Stops the node gracefully, and asserts that its store closes.
    pub(crate) async fn stop_and_close(self) {
        self.node.stop().await;
        assert!(self.node.close().await);
    }

    /// Stops the node without transferring its leaderships.
    pub(crate) async fn crash(self) {
        assert!(self.node.close().await);
    }
}

/// Returns a port that no other test gets, even while the node that uses it is down.
pub(crate) fn free_port() -> u16 {
    local_nodes::ports::free(1).expect("a free port")[0]
}

/// The default configuration, listening on a loopback port.
pub(crate) fn node_config(node_id: u64, port: u16) -> NodeConfig {
    let address = format!("127.0.0.1:{port}");
    NodeConfig {
        node_id,
        listen: address.parse().expect("an address"),
        advertise: address.parse().expect("an address"),
        ..NodeConfig::default()
    }
}

/// The real clock and network, with the given disk.
pub(crate) fn env_with(disk: Disk) -> Env {
    Env { disk, ..Env::real(PathBuf::new()) }
}

/// An in-memory disk on which a sync takes 1 ms.
pub(crate) fn simulated_disk(engine: &Arc<MemoryEngine>) -> Disk {
    Disk::Simulated { engine: engine.clone(), sync: Duration::from_millis(1) }
}

/// Makes one attempt to start a node.
pub(crate) async fn try_start(config: NodeConfig, env: Env) -> Result<TestNode, StartError> {
    init_logging();
    let address = config.advertise.to_string();
    let kafka_address = config.kafka_listen.map(|listen| listen.to_string());
    let endpoint = Endpoint::from_shared(format!("http://{}", config.listen)).expect("a URL");
    let metrics = Metrics::new();
    let readiness = watch::Sender::new(Readiness::NotReady("starting".into()));
    let node = Box::pin(Node::start(config, env, metrics.clone(), readiness)).await;
    #[cfg(target_env = "gnu")]
    exit::skip_static_destructors();
    let channel = endpoint.connect_lazy();
    Ok(TestNode { node: node?, metrics, address, kafka_address, channel, directory: None })
}

/// Starts a node, retrying while its store or port is in use: a node that was stopped in this
/// process releases both only when its last task ends.
pub(crate) async fn start_with(config: NodeConfig, env: Env) -> Result<TestNode, StartError> {
    until("the store and the port", async || {
        match Box::pin(try_start(config.clone(), env.clone())).await {
            Err(StartError::Storage(StorageError::InUse { .. })) => None,
            Err(StartError::Listen { source, .. }) if source.kind() == ErrorKind::AddrInUse => None,
            result => Some(result),
        }
    })
    .await
}

/// Starts a node on a new temporary directory and connects to it. It belongs to no cluster yet.
///
/// `make_config` is called for each attempt and must choose new ports, because another process may
/// bind a port between [`free_port`] and the start.
pub(crate) async fn start_fresh(make_config: impl Fn() -> NodeConfig) -> TestNode {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..10 {
        let config = NodeConfig { data_dir: directory.path().to_owned(), ..make_config() };
        let endpoint = Endpoint::from_shared(format!("http://{}", config.listen)).unwrap();
        let env = Env::real(config.data_dir.clone());
        match Box::pin(try_start(config, env)).await {
            Ok(mut started) => {
                started.channel = endpoint.connect().await.unwrap();
                started.directory = Some(directory);
                return started;
            }
            Err(StartError::Listen { .. }) => {}
            Err(other) => panic!("{other}"),
        }
    }
    panic!("no port is free");
}

/// Forms a cluster of `nodes` by sending `InitCluster` to the first, and returns the cluster's id.
/// The groups may have no leaders yet when this returns.
pub(crate) async fn init_cluster<'a>(nodes: impl IntoIterator<Item = &'a TestNode>) -> String {
    let nodes = Vec::from_iter(nodes);
    let addresses = nodes.iter().map(|node| node.address.clone()).collect();
    let response = nodes[0].admin().init_cluster(v1::InitClusterRequest { addresses }).await;
    response.unwrap().into_inner().cluster_id
}

/// The instant `seconds` from now.
pub(crate) fn deadline_in(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

/// [`until_within`] with a limit of 30 s.
pub(crate) fn until<T>(
    what: &str,
    probe: impl AsyncFnMut() -> Option<T>,
) -> impl Future<Output = T> {
    until_within(WAIT_MAX, what, probe)
}

/// Polls `probe` until it returns a value, and panics if a poll fails after `limit`. A poll in
/// progress is never cancelled, so `probe` may contain waits of its own.
pub(crate) async fn until_within<T>(
    limit: Duration,
    what: &str,
    mut probe: impl AsyncFnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited too long for {what}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Like [`until_within`], but also fails when a poll is still in progress at `limit`. For probes
/// that have no timeout of their own.
pub(crate) async fn until_or_timeout<T>(
    limit: Duration,
    what: &str,
    probe: impl AsyncFnMut() -> Option<T>,
) -> T {
    let found = timeout(limit, Box::pin(until_within(limit, what, probe))).await;
    found.unwrap_or_else(|_| panic!("waited too long for {what}"))
}

/// A command for this build's `quipud` that inherits no setting from the environment.
pub(crate) fn quipud_command() -> std::process::Command {
    local_nodes::process::command(env!("CARGO_BIN_EXE_quipud"))
}

/// An uncompressed batch with one record for each value.
pub(crate) fn batch_of(values: &[&str], producer: Option<ProducerIdentity>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, 8 << 20);
    for value in values {
        let value = Some(Bytes::copy_from_slice(value.as_bytes()));
        builder.push(&Record { timestamp_ms: 1, value, ..Record::default() }).unwrap();
    }
    builder.build(producer).unwrap()
}

/// The values of all records in a fetched record set, as text.
pub(crate) fn values_of(record_set: Bytes) -> Vec<String> {
    let mut values = Vec::new();
    for batch in quipu_batch::split(record_set) {
        for record in quipu_batch::decode(batch.expect("whole")).expect("well-formed") {
            let value = record.record.value.expect("a value");
            values.push(String::from_utf8(value.to_vec()).expect("text"));
        }
    }
    values
}

/// Prints the nodes' logs if `QUIPU_TEST_LOG` holds a filter, such as `info`.
fn init_logging() {
    if let Ok(filter) = std::env::var("QUIPU_TEST_LOG") {
        let filter = tracing_subscriber::EnvFilter::new(filter);
        drop(tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init());
    }
}
