//! Forms a cluster of `quipud` processes for a test that chooses each node's settings, or signals
//! it. Other tests run `quipu cluster up`, as a user does.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quipu_client::ConnectOptions;
use tokio::time::Instant;

use crate::health::{admin_with, problems_with};
use crate::ports;
use crate::process::{self, NodeProcess};

/// A node must be ready within this time, even after a crash with a long recovery. The cluster then
/// has as long to become healthy.
pub const READY_WITHIN: Duration = Duration::from_secs(60);

/// A node of a test's cluster, running or not. Its addresses are "127.0.0.1:port".
#[derive(Debug)]
pub struct Member {
    pub id: u64,
    pub grpc: String,
    /// Metrics and health.
    pub http: String,
    /// Reserved for `--kafka-listen`.
    pub kafka: String,
    /// Reserved for `--api-listen`.
    pub api: String,
    pub data_dir: PathBuf,
    /// How an administrator connects to it.
    pub login: ConnectOptions,
    pub process: NodeProcess,
}

impl Member {
    /// The nodes 1 to `count`, not started yet, with their data and logs in `dir`.
    pub fn all(dir: &Path, count: usize) -> anyhow::Result<Vec<Member>> {
        let member = |(id, ports): (u64, &[u16; 4])| {
            let [grpc, http, kafka, api] = ports.map(|port| format!("127.0.0.1:{port}"));
            let process = NodeProcess::new(dir.join(format!("node-{id}.log")));
            let login = ConnectOptions::default();
            Member { id, grpc, http, kafka, api, data_dir: data_dir(dir, id), login, process }
        };
        Ok((1..).zip(ports::free(4 * count)?.as_chunks().0).map(member).collect())
    }

    /// The command that starts this node, with only the flags that every release has.
    pub fn command(&self, quipud: &Path) -> Command {
        let mut command = process::command(quipud);
        command.args(["--node-id", &self.id.to_string(), "--http-listen", &self.http]);
        command.args(["--listen", &self.grpc, "--advertise", &self.grpc]);
        command.arg("--data-dir").arg(&self.data_dir);
        command
    }
}

/// The data directory of node `id` of the cluster in `dir`.
pub fn data_dir(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("node-{id}"))
}

pub fn addresses(nodes: &[Member]) -> Vec<String> {
    nodes.iter().map(|node| node.grpc.clone()).collect()
}

/// Forms a cluster of nodes that were just started. An error includes the end of a node's log.
pub async fn form(nodes: &[Member]) -> anyhow::Result<()> {
    let admin = async |node: &Member| admin_with(&node.grpc, node.login.clone()).await;
    for node in nodes {
        let listens = node.process.wait_until(READY_WITHIN, async || admin(node).await);
        listens.await.with_context(|| format!("node {} does not answer", node.id))?;
    }
    let init = async || Ok(admin(&nodes[0]).await?.init_cluster(&addresses(nodes)).await?);
    let formed = nodes[0].process.wait_until(READY_WITHIN, init).await;
    formed.map(drop).context("the cluster can't be formed")
}

/// Waits until no node reports a problem. On timeout, the error lists the problems.
pub async fn wait_healthy(nodes: &[Member]) -> anyhow::Result<()> {
    let deadline = Instant::now() + READY_WITHIN;
    for node in nodes {
        let healthy = node.process.wait_until(deadline - Instant::now(), async || {
            let problems = problems_with(&node.grpc, node.login.clone()).await?;
            ensure!(problems.is_empty(), problems.join("; "));
            Ok(())
        });
        healthy.await.with_context(|| format!("node {} is not healthy", node.id))?;
    }
    Ok(())
}
