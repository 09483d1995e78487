//! The addresses, files and arguments of one node of a live cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use local_nodes::process::{self, NodeProcess};

/// The binary and the settings of every node.
#[derive(Debug, Clone)]
pub(super) struct Program {
    pub(super) quipud: PathBuf,
    /// Additional settings, as (name, value).
    pub(super) settings: Vec<(String, String)>,
}

/// A node of the cluster under test, running or not.
#[derive(Debug)]
pub(super) struct LiveNode {
    pub(super) id: u64,
    /// "127.0.0.1:port" of gRPC.
    pub(super) address: String,
    /// "127.0.0.1:port" of metrics and health.
    pub(super) http: String,
    pub(super) process: NodeProcess,
    data_dir: PathBuf,
}

impl LiveNode {
    /// A node that was not started yet.
    pub(super) fn new(dir: &Path, id: u64, ports: [u16; 2]) -> Self {
        let [grpc, http] = ports.map(|port| format!("127.0.0.1:{port}"));
        let data_dir = data_dir(dir, id);
        let process = NodeProcess::new(dir.join(format!("node-{id}.log")));
        Self { id, address: grpc, http, process, data_dir }
    }

    /// Starts the process, appending to its log file.
    pub(super) fn start(&mut self, program: &Program, join: &str) -> anyhow::Result<()> {
        let mut command = process::command(&program.quipud);
        command
            .args(program.settings.iter().map(|(name, value)| format!("--{name}={value}")))
            .args(["--node-id", &self.id.to_string()])
            .args(["--listen", &self.address, "--advertise", &self.address])
            .args(["--http-listen", &self.http, "--join", join])
            .arg("--data-dir")
            .arg(&self.data_dir);
        self.process.start(command)
    }

    /// Deletes the data directory of a stopped node, to simulate a lost disk.
    pub(super) fn lose_disk(&self) -> anyhow::Result<()> {
        assert!(!self.process.is_up(), "a running node would write on");
        fs::remove_dir_all(&self.data_dir)
            .with_context(|| format!("can't delete {}", self.data_dir.display()))
    }
}

/// The data directory of node `id` of the cluster in `dir`.
pub(super) fn data_dir(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node-{id}"))
}
