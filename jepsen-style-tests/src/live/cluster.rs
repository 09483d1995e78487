//! A cluster of real `quipud` processes: starts, bootstraps and kills them, and waits for recovery.
//!
//! A node counts as ready, and the cluster as healthy, only when the nodes report it themselves. A
//! process that exits without being killed is a violation.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use local_nodes::cluster::{self, Member, READY_WITHIN};
use local_nodes::http;
use quipu_client::{Client, ClientConfig};
use rustix::process::Signal;

use crate::violation::Violation;

/// The binary and the settings of every node.
#[derive(Debug, Clone)]
pub(super) struct Program {
    pub(super) quipud: PathBuf,
    /// Additional settings, as (name, value).
    pub(super) settings: Vec<(String, String)>,
}

/// Three or more nodes on this machine. Dropping it kills them.
#[derive(Debug)]
pub(super) struct LiveCluster {
    program: Program,
    nodes: Vec<Member>,
    /// Descriptions of the processes that exited without being killed.
    stopped: Vec<String>,
}

impl LiveCluster {
    /// Starts `count` new nodes with their data and logs in `dir`, and bootstraps a cluster. On
    /// failure, the error includes the end of the node's log.
    pub(super) async fn start(program: Program, dir: &Path, count: u64) -> anyhow::Result<Self> {
        let nodes = Member::all(dir, count.try_into()?)?;
        let mut cluster = Self { program, nodes, stopped: Vec::new() };
        for id in cluster.ids() {
            cluster.start_node(id)?;
        }
        cluster::form(&cluster.nodes).await?;
        cluster.wait_healthy().await?;
        Ok(cluster)
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// The "host:port" of every node, in order of id.
    pub(super) fn addresses(&self) -> Vec<String> {
        cluster::addresses(&self.nodes)
    }

    pub(super) fn node(&self, id: u64) -> &Member {
        self.nodes.iter().find(|node| node.id == id).expect("a label of this cluster")
    }

    fn node_mut(&mut self, id: u64) -> &mut Member {
        self.nodes.iter_mut().find(|node| node.id == id).expect("a label of this cluster")
    }

    /// Sets a setting for all later node starts.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.program.settings.retain(|(known, _)| known != name);
        self.program.settings.push((name.to_owned(), value.to_owned()));
    }

    /// Starts a node that is down.
    pub(super) fn start_node(&mut self, id: u64) -> anyhow::Result<()> {
        let mut command = self.node(id).command(&self.program.quipud);
        command.args(["--join", &self.addresses().join(",")]);
        command.args(self.program.settings.iter().map(|(name, value)| format!("--{name}={value}")));
        self.node_mut(id).process.start(command)
    }

    /// Deletes the data directory of a stopped node.
    pub(super) fn lose_disk(&self, id: u64) -> anyhow::Result<()> {
        let Member { process, data_dir, .. } = self.node(id);
        assert!(!process.is_up(), "a running node would write on");
        fs::remove_dir_all(data_dir).with_context(|| format!("can't delete {}", data_dir.display()))
    }

    /// Sends SIGKILL to all of these nodes BEFORE waiting for any of them to exit.
    pub(super) fn kill(&mut self, ids: &[u64]) -> anyhow::Result<()> {
        self.kill_and(ids, || Ok(()))
    }

    /// Like [`Self::kill`], but calls `meanwhile` after the signals. The nodes then run no more
    /// code, but may still be in a system call.
    pub(super) fn kill_and(
        &mut self,
        ids: &[u64],
        meanwhile: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.collect_exits();
        let up = Vec::from_iter(ids.iter().filter(|id| self.node(**id).process.is_up()));
        for id in &up {
            self.node(**id).process.signal(Signal::KILL)?;
        }
        meanwhile()?;
        for id in up {
            self.node_mut(*id).process.reap()?;
        }
        Ok(())
    }

    pub(super) fn signal_all(&self, signal: Signal) -> anyhow::Result<()> {
        self.nodes.iter().try_for_each(|node| node.process.signal(signal))
    }

    /// Waits until a node has joined the cluster and opened its groups. Fails if the process exits
    /// or the wait times out.
    pub(super) async fn wait_ready(&mut self, id: u64) -> anyhow::Result<()> {
        let node = self.node(id);
        let ready = node.process.wait_until(READY_WITHIN, async || {
            let (status, reason) = http::get(&node.http, "/readyz").await?;
            ensure!(status == 200, reason);
            Ok(())
        });
        let ready = ready.await;
        self.collect_exits();
        ready.with_context(|| format!("node {id} is not ready"))
    }

    /// Waits until no node reports a problem. On timeout, the error lists the problems.
    pub(super) async fn wait_healthy(&mut self) -> anyhow::Result<()> {
        for id in self.ids() {
            self.wait_ready(id).await?;
        }
        cluster::wait_healthy(&self.nodes).await
    }

    /// Connects a client to the whole cluster.
    pub(super) async fn client(&self, config: ClientConfig) -> anyhow::Result<Client> {
        Ok(Client::connect(ClientConfig { nodes: self.addresses(), ..config }).await?)
    }

    pub(super) async fn metrics(&self, id: u64) -> anyhow::Result<http::Metrics> {
        http::metrics(&self.node(id).http).await
    }

    /// The metrics of every node, with its id.
    pub(super) async fn metrics_of_all(&self) -> anyhow::Result<Vec<(u64, http::Metrics)>> {
        let mut all = Vec::new();
        for id in self.ids() {
            all.push((id, self.metrics(id).await.with_context(|| format!("node {id}"))?));
        }
        Ok(all)
    }

    fn collect_exits(&mut self) {
        for node in &mut self.nodes {
            if node.process.has_exited()
                && let Ok(status) = node.process.reap()
            {
                let id = node.id;
                let log = node.process.log_end();
                self.stopped.push(format!("node {id}: {status}; its log ends with:\n{log}"));
            }
        }
    }

    /// Unexpected exits, and panics in the logs.
    pub(super) fn violations(&mut self) -> Vec<Violation> {
        self.collect_exits();
        let stopped = self.stopped.iter().cloned();
        let mut violations: Vec<Violation> =
            stopped.map(|reason| Violation::NodeStopped { reason }).collect();
        for node in &self.nodes {
            let log = node.process.log();
            let panics = log.lines().filter(|line| line.contains("panic: "));
            violations.extend(
                panics
                    .map(|line| Violation::Panicked { what: format!("node {}: {line}", node.id) }),
            );
        }
        violations
    }

    /// The distinct ERROR lines of the logs with their counts, for manual inspection.
    pub(super) fn errors_logged(&self) -> Vec<String> {
        let mut kinds = std::collections::BTreeMap::new();
        for node in &self.nodes {
            for line in node.process.log().lines() {
                if let Some((_, text)) = line.split_once(" ERROR ") {
                    // Group lines that differ only in their numbers.
                    let kind: String = text.chars().filter(|c| !c.is_ascii_digit()).collect();
                    let entry = kinds.entry(kind).or_insert((0_u64, node.id, text.to_owned()));
                    entry.0 += 1;
                }
            }
        }
        let lines = kinds.into_values();
        lines
            .map(|(count, id, text)| format!("{count} × ERROR, first on node {id}: {text}"))
            .collect()
    }
}
