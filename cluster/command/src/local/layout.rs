//! The directory of a local cluster, and `cluster.json`, which records its nodes.
//!
//! ```text
//! .quipu/cluster.json      the serialized `Layout`
//! .quipu/lock              held while a command changes the cluster
//! .quipu/node-1/data/      quipud's data directory
//! .quipu/node-1/log        its stdout and stderr, appended to over restarts
//! ```

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use local_nodes::authority::Authority;
use quipu_client::ConnectOptions;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::local::ports::{BASE_PORT, NodePorts};
use crate::local::processes::ProcessId;

/// The folder of a local cluster where none is named.
pub const DIR_DEFAULT: &str = ".quipu";

const FILE_NAME: &str = "cluster.json";
/// Marker file that distinguishes the cluster's own `tls` directory from an unrelated one.
const SECURE_NAME: &str = "tls/of-local-cluster";
const TLS_NAME: &str = "tls";
/// The certificate that all nodes of a secure cluster have.
pub const NODE_CERTIFICATE: &str = "node";
const LOCK_NAME: &str = "lock";
const VERSION: u32 = 1;

/// The content of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    version: u32,
    /// The cluster has been bootstrapped, so it needs no `init`.
    pub formed: bool,
    pub nodes: Vec<LocalNode>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql: Option<super::sql_server::SqlServer>,
}

/// One node of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNode {
    pub node_id: u64,
    pub listen_port: u16,
    pub http_port: u16,
    /// `None` if the binary that was last started does not support the Kafka protocol.
    #[serde(default)]
    pub kafka_port: Option<u16>,
    /// Like `kafka_port`, for the HTTP API.
    #[serde(default)]
    pub api_port: Option<u16>,
    /// The process that was last started. It may have exited, and its pid may have been reused.
    pub process: Option<ProcessId>,
}

impl LocalNode {
    /// All ports that it has so far.
    pub fn ports(&self) -> impl Iterator<Item = u16> {
        [self.listen_port, self.http_port].into_iter().chain(self.kafka_port).chain(self.api_port)
    }

    /// The gRPC address, for clients and other nodes.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.listen_port)
    }

    /// The address for metrics and health.
    pub fn http_address(&self) -> String {
        format!("127.0.0.1:{}", self.http_port)
    }

    /// Where the HTTP API and the console are.
    pub fn api_address(&self) -> Option<String> {
        self.api_port.map(|port| format!("127.0.0.1:{port}"))
    }

    /// Where Kafka clients reach it.
    pub fn kafka_address(&self) -> Option<String> {
        self.kafka_port.map(|port| format!("127.0.0.1:{port}"))
    }
}

impl Layout {
    /// Creates the layout of a cluster that has not been started. Nodes are numbered from 1.
    pub fn new(ports: &[NodePorts]) -> Layout {
        let mut layout = Layout { version: VERSION, formed: false, nodes: Vec::new(), sql: None };
        for ports in ports {
            layout.add(ports);
        }
        layout
    }

    /// Adds a node with the next id, and returns that id.
    pub fn add(&mut self, ports: &NodePorts) -> u64 {
        let node_id = self.nodes.iter().map(|node| node.node_id).max().unwrap_or(0) + 1;
        let listen_port = ports.listen;
        let http_port = ports.http;
        self.nodes.push(LocalNode {
            node_id,
            listen_port,
            http_port,
            kafka_port: None,
            api_port: None,
            process: None,
        });
        node_id
    }

    pub fn base_port(&self) -> u16 {
        self.nodes.first().map_or(BASE_PORT, |node| node.listen_port)
    }

    /// All ports of its nodes and its SQL server.
    pub fn ports(&self) -> Vec<u16> {
        let sql = self.sql.as_ref().map(|server| server.port);
        self.nodes.iter().flat_map(LocalNode::ports).chain(sql).collect()
    }

    /// The addresses of all nodes, in the order of their numbers.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(LocalNode::address).collect()
    }

    /// Returns `bootstrap.servers` for Kafka clients, or `None` if any node has no Kafka port.
    pub fn bootstrap_servers(&self) -> Option<String> {
        let addresses: Option<Vec<String>> =
            self.nodes.iter().map(LocalNode::kafka_address).collect();
        addresses.map(|addresses| addresses.join(","))
    }

    pub fn node(&self, node_id: u64) -> anyhow::Result<&LocalNode> {
        self.nodes.iter().find(|node| node.node_id == node_id).with_context(|| {
            format!("there is no node {node_id}; the cluster has 1 to {}", self.nodes.len())
        })
    }

    pub fn node_mut(&mut self, node_id: u64) -> anyhow::Result<&mut LocalNode> {
        let count = self.nodes.len();
        self.nodes
            .iter_mut()
            .find(|node| node.node_id == node_id)
            .with_context(|| format!("there is no node {node_id}; the cluster has 1 to {count}"))
    }
}

/// The folder of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterDir(PathBuf);

impl ClusterDir {
    pub fn new(dir: impl Into<PathBuf>) -> ClusterDir {
        ClusterDir(dir.into())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Where a node keeps its data.
    pub fn data_dir(&self, node_id: u64) -> PathBuf {
        self.node_dir(node_id).join("data")
    }

    /// Where a node's stdout and stderr go.
    pub fn log_file(&self, node_id: u64) -> PathBuf {
        self.node_dir(node_id).join("log")
    }

    /// Creates the CA and the node certificate, and marks the cluster as secure.
    pub fn secure(&self) -> anyhow::Result<()> {
        let folder = self.0.join(TLS_NAME);
        anyhow::ensure!(!folder.exists(), "{} is there already", folder.display());
        let hosts = ["127.0.0.1", "localhost"].map(String::from);
        Authority(folder).issue(NODE_CERTIFICATE, &hosts, 3_650)?;
        fs::write(self.0.join(SECURE_NAME), "").context("can't mark the cluster as secure")
    }

    /// Returns the cluster's CA, or `None` without TLS.
    pub fn authority(&self) -> Option<Authority> {
        self.0.join(SECURE_NAME).exists().then(|| Authority(self.0.join(TLS_NAME)))
    }

    /// Returns the owner's credentials: the node certificate, which has all permissions.
    pub fn login(&self) -> ConnectOptions {
        self.authority().map(|authority| authority.login_of(NODE_CERTIFICATE)).unwrap_or_default()
    }

    fn node_dir(&self, node_id: u64) -> PathBuf {
        self.0.join(format!("node-{node_id}"))
    }

    /// Reads `cluster.json`, or returns `None` if it does not exist.
    pub fn load(&self) -> anyhow::Result<Option<Layout>> {
        let path = self.0.join(FILE_NAME);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).context(format!("can't read {}", path.display())),
        };
        let layout: Layout = serde_json::from_str(&text)
            .with_context(|| format!("{} is damaged", path.display()))?;
        if layout.version != VERSION {
            bail!("{} has version {}, this quipu knows {VERSION}", path.display(), layout.version);
        }
        Ok(Some(layout))
    }

    /// Reads `cluster.json`, which must exist.
    pub fn load_existing(&self) -> anyhow::Result<Layout> {
        self.load()?.with_context(|| {
            format!(
                "there is no local cluster in {}; start one with `quipu cluster up`, or name its \
                 folder with --dir",
                self.0.display()
            )
        })
    }

    /// Replaces `cluster.json` atomically.
    pub fn save(&self, layout: &Layout) -> anyhow::Result<()> {
        let path = self.0.join(FILE_NAME);
        let draft = self.0.join(format!("{FILE_NAME}.new"));
        let text = serde_json::to_string_pretty(layout).context("can't encode the layout")?;
        fs::write(&draft, text + "\n")
            .and_then(|()| fs::rename(&draft, &path))
            .with_context(|| format!("can't write {}", path.display()))
    }

    /// Creates the directory and takes its lock, so that two commands can't start the same node
    /// twice.
    pub fn lock(&self) -> anyhow::Result<ClusterLock> {
        fs::create_dir_all(&self.0)
            .with_context(|| format!("can't make the folder {}", self.0.display()))?;
        let path = self.0.join(LOCK_NAME);
        let file =
            File::create(&path).with_context(|| format!("can't write {}", path.display()))?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            bail!("another quipu command is changing the cluster in {}", self.0.display());
        }
        Ok(ClusterLock { _file: file })
    }

    /// Deletes the cluster's folders and files, and its folder if nothing else is in it.
    pub fn delete(&self, layout: &Layout) -> anyhow::Result<()> {
        for node in &layout.nodes {
            remove(&self.node_dir(node.node_id), |path| fs::remove_dir_all(path))?;
        }
        if let Some(Authority(folder)) = self.authority() {
            remove(&folder, |path| fs::remove_dir_all(path))?;
        }
        for name in [FILE_NAME, LOCK_NAME, super::sql_server::LOG_NAME] {
            remove(&self.0.join(name), |path| fs::remove_file(path))?;
        }
        // This fails, as intended, if the directory holds unrelated files.
        let _ = fs::remove_dir(&self.0);
        Ok(())
    }
}

fn remove(path: &Path, how: impl Fn(&Path) -> std::io::Result<()>) -> anyhow::Result<()> {
    match how(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).context(format!("can't delete {}", path.display())),
    }
}

/// Exclusive lock on a cluster's directory, released on drop.
#[derive(Debug)]
pub struct ClusterLock {
    _file: File,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout() -> Layout {
        Layout::new(&[
            NodePorts { listen: 9400, http: 9500 },
            NodePorts { listen: 9401, http: 9501 },
        ])
    }

    #[test]
    fn a_cluster_is_remembered_as_it_was_saved() {
        let folder = tempfile::tempdir().unwrap();
        let dir = ClusterDir::new(folder.path());
        assert_eq!(dir.load().unwrap(), None);
        dir.save(&layout()).unwrap();
        assert_eq!(dir.load().unwrap(), Some(layout()));
        assert_eq!(layout().addresses(), ["127.0.0.1:9400", "127.0.0.1:9401"]);
    }

    #[test]
    fn a_damaged_or_newer_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let dir = ClusterDir::new(folder.path());
        fs::write(folder.path().join(FILE_NAME), "{").unwrap();
        assert!(dir.load().unwrap_err().to_string().contains("is damaged"));
        let newer = r#"{"version":2,"formed":true,"nodes":[]}"#;
        fs::write(folder.path().join(FILE_NAME), newer).unwrap();
        assert!(dir.load().unwrap_err().to_string().contains("has version 2"));
    }

    #[test]
    fn a_cluster_of_release_0_2_is_opened() {
        let folder = tempfile::tempdir().unwrap();
        let node = r#"{"node_id":1,"listen_port":9400,"http_port":9500,"process":null}"#;
        let text = format!(r#"{{"version":1,"formed":true,"nodes":[{node}]}}"#);
        fs::write(folder.path().join(FILE_NAME), text).unwrap();
        let mut layout = ClusterDir::new(folder.path()).load().unwrap().unwrap();
        assert_eq!(layout.bootstrap_servers(), None);
        layout.nodes[0].kafka_port = Some(9092);
        assert_eq!(layout.bootstrap_servers().as_deref(), Some("127.0.0.1:9092"));
    }

    #[test]
    fn a_node_that_is_not_there_is_refused_with_the_range() {
        let error = layout().node(3).unwrap_err().to_string();
        assert_eq!(error, "there is no node 3; the cluster has 1 to 2");
    }

    #[test]
    fn only_one_command_at_a_time_may_change_a_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let dir = ClusterDir::new(folder.path().join("new"));
        let held = dir.lock().unwrap();
        assert!(dir.lock().unwrap_err().to_string().contains("another quipu command"));
        drop(held);
        assert!(dir.lock().is_ok());
    }

    #[test]
    fn deleting_a_cluster_leaves_what_others_put_into_its_folder() {
        let folder = tempfile::tempdir().unwrap();
        let dir = ClusterDir::new(folder.path());
        dir.save(&layout()).unwrap();
        fs::create_dir_all(dir.data_dir(1)).unwrap();
        fs::write(folder.path().join("notes"), "mine").unwrap();
        dir.delete(&layout()).unwrap();
        assert!(!dir.data_dir(1).exists());
        assert!(folder.path().join("notes").exists());
        assert_eq!(dir.load().unwrap(), None);
    }
}
