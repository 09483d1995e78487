//! A cluster of real `quipud` processes: starts, bootstraps and kills them, and waits for recovery.
//!
//! A node counts as ready, and the cluster as healthy, only when the nodes report it themselves. A
//! process that exits without being killed is a violation.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use local_nodes::health::{admin_at, problems_at};
use local_nodes::{http, ports};
use quipu_client::{Client, ClientConfig};
use tokio::time::{Instant, sleep};

use crate::live::node::{LiveNode, Program};
use crate::violation::Violation;

/// A node must be ready within this time, even after a crash with a long recovery.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Once all nodes are ready, every group must have a leader within this time.
const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// The interval between readiness checks.
const POLL: Duration = Duration::from_millis(20);

/// Three or more nodes on this machine. Dropping it kills them.
#[derive(Debug)]
pub(super) struct LiveCluster {
    program: Program,
    nodes: Vec<LiveNode>,
    /// Descriptions of the processes that exited without being killed.
    stopped: Vec<String>,
}

impl LiveCluster {
    /// Starts `count` new nodes with their data and logs in `dir`, and bootstraps a cluster. On
    /// failure, the error includes the end of the node's log.
    pub(super) async fn start(program: Program, dir: &Path, count: u64) -> anyhow::Result<Self> {
        let mut ports = ports::free(usize::try_from(count)? * 2)?.into_iter();
        let mut nodes = Vec::new();
        for id in 1..=count {
            let ports = [ports.next(), ports.next()].map(|port| port.expect("two for each"));
            nodes.push(LiveNode::new(dir, id, ports));
        }
        let mut cluster = Self { program, nodes, stopped: Vec::new() };
        for id in cluster.ids() {
            cluster.start_node(id)?;
        }
        cluster.form().await?;
        cluster.wait_healthy().await?;
        Ok(cluster)
    }

    async fn form(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_WITHIN;
        let addresses = self.addresses();
        loop {
            let formed = match admin_at(&addresses[0]).await {
                Ok(admin) => admin.init_cluster(&addresses).await.map_err(Into::into),
                Err(error) => Err(error),
            };
            let Err(error) = formed else { return Ok(()) };
            self.collect_exits();
            if let Some(stopped) = self.stopped.first() {
                bail!("the cluster can't be formed: {stopped}");
            }
            if Instant::now() >= deadline {
                return Err(error.context("the cluster can't be formed"));
            }
            sleep(POLL).await;
        }
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// The "host:port" of every node, in order of id.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    pub(super) fn node(&self, id: u64) -> &LiveNode {
        self.nodes.iter().find(|node| node.id == id).expect("a label of this cluster")
    }

    fn node_mut(&mut self, id: u64) -> &mut LiveNode {
        self.nodes.iter_mut().find(|node| node.id == id).expect("a label of this cluster")
    }

    /// Sets a setting for all later node starts.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.program.settings.retain(|(known, _)| known != name);
        self.program.settings.push((name.to_owned(), value.to_owned()));
    }

    /// Starts a node that is down.
    pub(super) fn start_node(&mut self, id: u64) -> anyhow::Result<()> {
        let join = self.addresses().join(",");
        let program = self.program.clone();
        self.node_mut(id).start(&program, &join)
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
        for id in ids.iter().filter(|id| self.node(**id).is_up()).copied().collect::<Vec<_>>() {
            self.node_mut(id).kill()?;
        }
        meanwhile()?;
        for id in ids {
            self.node_mut(*id).reap()?;
        }
        Ok(())
    }

    /// Waits until a node has joined the cluster and opened its groups. Fails if the process exits
    /// or the wait times out.
    pub(super) async fn wait_ready(&mut self, id: u64) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            let answer = http::get(&self.node(id).http, "/readyz").await;
            let why = match answer {
                Ok((200, _)) => return Ok(()),
                Ok((_, reason)) => reason,
                Err(error) => format!("{error:#}"),
            };
            self.collect_exits();
            let log = || self.node(id).log_end();
            if !self.node(id).is_up() {
                bail!("node {id} ended while starting; its log ends with:\n{}", log());
            }
            if Instant::now() >= deadline {
                let seconds = READY_WITHIN.as_secs();
                bail!("node {id} is not ready after {seconds} s: {why}; its log:\n{}", log());
            }
            sleep(POLL).await;
        }
    }

    /// Waits until no node reports a problem. On timeout, the error lists the problems.
    pub(super) async fn wait_healthy(&mut self) -> anyhow::Result<()> {
        for id in self.ids() {
            self.wait_ready(id).await?;
        }
        let deadline = Instant::now() + HEALTHY_WITHIN;
        for id in self.ids() {
            loop {
                let problems = match problems_at(&self.node(id).address).await {
                    Ok(problems) if problems.is_empty() => break,
                    Ok(problems) => problems.join("; "),
                    Err(error) => format!("{error:#}"),
                };
                if Instant::now() >= deadline {
                    let seconds = HEALTHY_WITHIN.as_secs();
                    bail!("node {id} is not healthy after {seconds} s: {problems}");
                }
                sleep(POLL).await;
            }
        }
        Ok(())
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
            if let Some(status) = node.ended() {
                let id = node.id;
                let log = node.log_end();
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
            let log = node.log();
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
            for line in node.log().lines() {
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
