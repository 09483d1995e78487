//! Brings up a local cluster: starts nodes, bootstraps it once, and waits until it is healthy.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, bail};
use local_nodes::health::{admin_with, problems_with};
use quipu_client::Admin;
use tokio::time::Instant;

use crate::failure;
use crate::local::client_port::{self, ClientPort};
use crate::local::layout::{ClusterDir, Layout};
use crate::local::ports;
use crate::local::processes::{NodeCommand, ProcessId, ProcessState};

/// Time allowed for a started node to respond.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time allowed for a reachable cluster to elect its leaders.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);

/// Poll interval while a node is not ready.
const POLL: Duration = Duration::from_millis(50);

/// Lines of a node's log that are shown when it doesn't start.
const LOG_LINES: usize = 15;

/// A cluster of local processes, and what is needed to start them.
#[derive(Debug)]
pub struct LocalCluster {
    pub dir: ClusterDir,
    pub layout: Layout,
    pub quipud: PathBuf,
    /// Ports reserved for the nodes started by this command, which may not be listening yet.
    client_ports: BTreeMap<u64, Vec<ClientPort>>,
}

impl LocalCluster {
    pub fn new(dir: ClusterDir, layout: Layout, quipud: PathBuf) -> LocalCluster {
        LocalCluster { dir, layout, quipud, client_ports: BTreeMap::new() }
    }

    /// Starts one node and records its process. The caller owns the `Child` and may drop it.
    pub fn start(&mut self, node_id: u64) -> anyhow::Result<Child> {
        self.choose_client_ports(node_id)?;
        let join = self.layout.addresses();
        let node = self.layout.node_mut(node_id)?;
        let command = NodeCommand {
            quipud: self.quipud.clone(),
            node_id,
            listen: node.address(),
            http_listen: node.http_address(),
            kafka_listen: node.kafka_address(),
            api_listen: node.api_address(),
            data_dir: self.dir.data_dir(node_id),
            log_file: self.dir.log_file(node_id),
            join,
            authority: self.dir.authority(),
        };
        let (process, child) = command.spawn()?;
        node.process = Some(process);
        self.dir.save(&self.layout)?;
        Ok(child)
    }

    /// A node keeps its ports, or does not start: its clients would reach another program.
    fn choose_client_ports(&mut self, node_id: u64) -> anyhow::Result<()> {
        let claims = self.client_ports.entry(node_id).or_default();
        claims.clear();
        let (neighbours, base_port) = (self.layout.ports(), self.layout.base_port());
        let node = self.layout.node_mut(node_id)?;
        let help = client_port::help_of(&self.quipud);
        for (flag, usual, port) in [
            ("--kafka-listen", ports::for_kafka(base_port, node.listen_port), &mut node.kafka_port),
            ("--api-listen", ports::for_api(node.listen_port), &mut node.api_port),
        ] {
            match *port {
                _ if !help.contains(flag) => *port = None,
                Some(kept) => ports::check_free([kept])?,
                None => {
                    let claim = ClientPort::choose(usual, &neighbours)?;
                    *port = Some(claim.number);
                    claims.push(claim);
                }
            }
        }
        Ok(())
    }

    /// The URL of the HTTP API and the console of each node that runs.
    pub fn api_urls(&self) -> Vec<String> {
        let scheme = if self.dir.authority().is_some() { "https" } else { "http" };
        let down = self.nodes_down();
        let running = self.layout.nodes.iter().filter(|node| !down.contains(&node.node_id));
        running.filter_map(|node| Some(format!("{scheme}://{}", node.api_address()?))).collect()
    }

    /// Nodes whose process has ended or was never started.
    pub fn nodes_down(&self) -> Vec<u64> {
        self.nodes_in(ProcessState::Down)
    }

    /// Nodes whose process is stopped by SIGSTOP.
    pub fn nodes_paused(&self) -> Vec<u64> {
        self.nodes_in(ProcessState::Paused)
    }

    fn nodes_in(&self, state: ProcessState) -> Vec<u64> {
        let is_in = |process: &Option<ProcessId>| {
            process.as_ref().map_or(ProcessState::Down, ProcessId::state) == state
        };
        let nodes = self.layout.nodes.iter().filter(|node| is_in(&node.process));
        nodes.map(|node| node.node_id).collect()
    }

    /// Waits until a started node responds, and returns an admin client for it.
    pub async fn wait_reachable(&self, node_id: u64) -> anyhow::Result<Admin> {
        let node = self.layout.node(node_id)?;
        let process = node.process.as_ref().context("the node was not started")?;
        let deadline = Instant::now() + REACHABLE_TIMEOUT;
        loop {
            let error = match admin_with(&node.address(), self.dir.login()).await {
                Ok(admin) => return Ok(admin),
                Err(error) => error,
            };
            // Check AFTER the request, so that a node that exited meanwhile is not retried.
            if process.state() == ProcessState::Down {
                bail!(
                    "node {node_id} did not start; its log ends with:\n{}",
                    self.log_end(node_id)
                );
            }
            if Instant::now() >= deadline {
                let seconds = REACHABLE_TIMEOUT.as_secs();
                return Err(error).context(format!(
                    "node {node_id} doesn't answer after {seconds} s; its log is {}",
                    self.dir.log_file(node_id).display()
                ));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Bootstraps the cluster unless that is already done. All nodes must be reachable.
    pub async fn bootstrap(&mut self) -> anyhow::Result<()> {
        if self.layout.formed {
            return Ok(());
        }
        let mut addresses = self.layout.addresses();
        // Further nodes join by themselves: each was started with all addresses in `--join`.
        addresses.truncate(node_core::limits::METADATA_VOTERS_MAX);
        let first = addresses.first().context("a cluster has at least one node")?;
        let admin = admin_with(first, self.dir.login()).await?;
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        loop {
            match admin.init_cluster(&addresses).await {
                Ok(_) => break,
                Err(error) if error.retriable() && Instant::now() < deadline => {
                    tokio::time::sleep(POLL).await;
                }
                Err(error) => return Err(error).context("can't form the cluster"),
            }
        }
        self.layout.formed = true;
        self.dir.save(&self.layout)
    }

    /// Waits until every node reports a healthy cluster.
    pub async fn wait_healthy(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        for node in &self.layout.nodes {
            loop {
                let problems = match problems_with(&node.address(), self.dir.login()).await {
                    Ok(problems) if problems.is_empty() => break,
                    Ok(problems) => problems,
                    Err(error) => vec![failure::text(&error)],
                };
                if Instant::now() >= deadline {
                    bail!(
                        "node {} is not healthy after {} s: {}",
                        node.node_id,
                        HEALTHY_TIMEOUT.as_secs(),
                        problems.join("; ")
                    );
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// The last lines of a node's log.
    pub fn log_end(&self, node_id: u64) -> String {
        let text = fs::read(self.dir.log_file(node_id)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }
}
