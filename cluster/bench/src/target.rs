//! The cluster under test: a temporary one, an existing local one (`--dir`), or a remote one
//! (`--nodes`).
//!
//! **Invariant:** however a benchmark ends, a temporary cluster is stopped and its data deleted,
//! and no node of an existing cluster is left paused.

use std::path::Path;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, bail};
use local_nodes::authority::Authority;
use local_nodes::quipud;
use quipu_client::{Client, ClientConfig, ConnectOptions};
use quipu_command::args::GlobalArgs;
use quipu_command::failure::usage;
use quipu_command::local::layout::{ClusterDir, Layout, LocalNode};
use quipu_command::local::ports;
use quipu_command::local::processes::ProcessId;
use quipu_command::local::start::LocalCluster;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::args::TargetArgs;

/// Size of a temporary cluster.
const NODES: u16 = 3;

/// After SIGKILL, only the kernel's cleanup has to be awaited.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// A graceful stop includes transferring the node's leaderships.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Target {
    cluster: Cluster,
    login: ConnectOptions,
    /// Nodes that are currently paused by the benchmark.
    paused: Vec<u64>,
    /// Processes started by the benchmark, kept to be reaped so that none remains a zombie.
    children: Vec<Child>,
    // Declared last so that it is dropped last, because the nodes write into it.
    folder: Option<TempDir>,
}

#[derive(Debug)]
enum Cluster {
    Local(LocalCluster),
    /// Addresses of a remote cluster, whose processes are not accessible.
    Remote(Vec<String>),
}

impl Target {
    /// Opens the cluster of `--nodes`, else that of `--dir`, else starts a temporary one.
    pub(super) async fn open(global: &GlobalArgs, args: &TargetArgs) -> anyhow::Result<Target> {
        if !global.nodes.is_empty() {
            if args.below.is_some() || args.quipud.is_some() {
                return usage("--below and --quipud make sense only where the bench starts nodes");
            }
            return Ok(Target::of(
                Cluster::Remote(global.nodes.clone()),
                quipu_command::login::options(global).await?,
                None,
            ));
        }
        let quipud = quipud::find(args.quipud.as_deref(), &[])?;
        if let Some(dir) = &global.dir {
            let dir = ClusterDir::new(dir.clone());
            let layout = dir.load_existing()?;
            return Ok(Target::of(
                Cluster::Local(LocalCluster::new(dir, layout, quipud)),
                quipu_command::login::options(global).await?,
                None,
            ));
        }
        let below = args.below.clone().unwrap_or_else(std::env::temp_dir);
        let folder = temporary_folder(&below)?;
        let dir = ClusterDir::new(folder.path());
        let layout = Layout::new(&ports::free(NODES)?);
        let cluster = LocalCluster::new(dir, layout, quipud);
        let mut target =
            Target::of(Cluster::Local(cluster), ConnectOptions::default(), Some(folder));
        target.start_all().await?;
        Ok(target)
    }

    fn of(cluster: Cluster, login: ConnectOptions, folder: Option<TempDir>) -> Target {
        Target { cluster, login, paused: Vec::new(), children: Vec::new(), folder }
    }

    async fn start_all(&mut self) -> anyhow::Result<()> {
        let ids: Vec<u64> = self.nodes().iter().map(|node| node.node_id).collect();
        for node_id in &ids {
            self.launch(*node_id)?;
        }
        let cluster = self.local_mut()?;
        for node_id in ids {
            cluster.wait_reachable(node_id).await?;
        }
        cluster.bootstrap().await?;
        cluster.wait_healthy().await
    }

    fn launch(&mut self, node_id: u64) -> anyhow::Result<()> {
        let child = self.local_mut()?.start(node_id)?;
        self.children.push(child);
        Ok(())
    }

    /// Whether this is a temporary cluster, which nothing else uses.
    pub(super) fn is_temporary(&self) -> bool {
        self.folder.is_some()
    }

    /// Returns the local nodes; empty for a remote cluster.
    pub(super) fn nodes(&self) -> &[LocalNode] {
        match &self.cluster {
            Cluster::Local(cluster) => &cluster.layout.nodes,
            Cluster::Remote(_) => &[],
        }
    }

    /// Returns the largest total size of SST files on any node. Log entries are stored elsewhere.
    pub(super) fn table_bytes(&self) -> anyhow::Result<u64> {
        let Some(folder) = &self.folder else { return Ok(0) };
        let mut most = 0;
        for node in self.nodes() {
            let files = std::fs::read_dir(ClusterDir::new(folder.path()).data_dir(node.node_id))?;
            let tables =
                files.flatten().filter(|file| file.path().extension() == Some("sst".as_ref()));
            most = most.max(tables.filter_map(|file| Some(file.metadata().ok()?.len())).sum());
        }
        Ok(most)
    }

    /// Returns the total size of the local nodes' log lines.
    pub(super) fn log_bytes(&self) -> anyhow::Result<u64> {
        let Cluster::Local(cluster) = &self.cluster else { return Ok(0) };
        let files = self.nodes().iter().map(|node| cluster.dir.log_file(node.node_id));
        files.map(|file| Ok(file.metadata().context("can't find a node's log")?.len())).sum()
    }

    /// Connects a new client, which shares no connections with others. It runs on the runtime that
    /// awaits it.
    pub(super) fn client(&self) -> impl Future<Output = anyhow::Result<Client>> + use<> {
        let addresses = match &self.cluster {
            Cluster::Local(cluster) => cluster.layout.addresses(),
            Cluster::Remote(addresses) => addresses.clone(),
        };
        let login = self.login.clone();
        async {
            Client::connect_with(ClientConfig::new(addresses), login)
                .await
                .context("can't reach the cluster")
        }
    }

    /// Rejects a remote cluster, whose nodes can't be stopped. `bench` names the benchmark in the
    /// error.
    pub(super) fn check_local(&self, bench: &str) -> anyhow::Result<()> {
        match &self.cluster {
            Cluster::Local(_) => Ok(()),
            Cluster::Remote(_) => usage(format!(
                "{bench} stops nodes, so it needs a local cluster: one of its own, or one that \
                 `quipu cluster up` started, named by --dir"
            )),
        }
    }

    /// Sends SIGKILL and returns at once.
    pub(super) fn kill(&mut self, node_id: u64) -> anyhow::Result<()> {
        self.process(node_id)?.signal(Signal::KILL)
    }

    /// Sends SIGSTOP and returns at once.
    pub(super) fn pause(&mut self, node_id: u64) -> anyhow::Result<()> {
        self.paused.push(node_id);
        self.process(node_id)?.signal(Signal::STOP)
    }

    /// Sends SIGCONT to a paused node.
    pub(super) fn resume(&mut self, node_id: u64) -> anyhow::Result<()> {
        self.process(node_id)?.signal(Signal::CONT)?;
        self.paused.retain(|paused| *paused != node_id);
        Ok(())
    }

    /// Restarts a killed or stopped node on its existing data.
    pub(super) async fn restart(&mut self, node_id: u64) -> anyhow::Result<()> {
        if !self.process(node_id)?.wait_down(KILL_TIMEOUT).await {
            bail!("node {node_id} is still there after SIGKILL");
        }
        self.launch(node_id)?;
        self.local_mut()?.wait_reachable(node_id).await?;
        Ok(())
    }

    /// Stops a node gracefully and waits for its exit.
    pub(super) async fn stop(&mut self, node_id: u64) -> anyhow::Result<()> {
        let process = self.process(node_id)?;
        process.signal(Signal::TERM)?;
        if process.wait_down(STOP_TIMEOUT).await {
            Ok(())
        } else {
            bail!("node {node_id} does not stop within {} s", STOP_TIMEOUT.as_secs())
        }
    }

    /// Starts a new, empty node that joins the cluster.
    pub(super) async fn add_node(&mut self) -> anyhow::Result<u64> {
        let ports = ports::free(1)?;
        let node_id = self.local_mut()?.layout.add(&ports[0]);
        self.launch(node_id)?;
        self.local_mut()?.wait_reachable(node_id).await?;
        Ok(node_id)
    }

    /// Waits for a removed node to exit by itself, then deletes its data and its layout entry.
    pub(super) async fn forget(&mut self, node_id: u64) -> anyhow::Result<()> {
        if !self.process(node_id)?.wait_down(STOP_TIMEOUT).await {
            bail!("node {node_id} was removed and does not end");
        }
        let cluster = self.local_mut()?;
        cluster.layout.nodes.retain(|node| node.node_id != node_id);
        cluster.dir.save(&cluster.layout)?;
        std::fs::remove_dir_all(cluster.dir.data_dir(node_id)).context("can't delete a node's data")
    }

    /// Waits until every local node reports a healthy cluster.
    pub(super) async fn wait_healthy(&self) -> anyhow::Result<()> {
        match &self.cluster {
            Cluster::Local(cluster) => cluster.wait_healthy().await,
            Cluster::Remote(_) => Ok(()),
        }
    }

    /// Returns the CA of a local cluster with TLS.
    pub(super) fn authority(&self) -> Option<Authority> {
        if let Cluster::Local(cluster) = &self.cluster { cluster.dir.authority() } else { None }
    }

    fn local_mut(&mut self) -> anyhow::Result<&mut LocalCluster> {
        match &mut self.cluster {
            Cluster::Local(cluster) => Ok(cluster),
            Cluster::Remote(_) => bail!("the processes of this cluster can't be seen from here"),
        }
    }

    fn process(&self, node_id: u64) -> anyhow::Result<&ProcessId> {
        let node = self.nodes().iter().find(|node| node.node_id == node_id);
        let node = node.with_context(|| format!("there is no node {node_id} here"))?;
        node.process.as_ref().with_context(|| format!("node {node_id} was never started"))
    }
}

fn temporary_folder(below: &Path) -> anyhow::Result<TempDir> {
    std::fs::create_dir_all(below)
        .and_then(|()| tempfile::Builder::new().prefix("quipu-bench-").tempdir_in(below))
        .with_context(|| format!("can't make a folder in {}", below.display()))
}

impl Drop for Target {
    fn drop(&mut self) {
        for node_id in std::mem::take(&mut self.paused) {
            // This fails only if the process has exited, and then there is nothing to resume.
            let _ = self.process(node_id).and_then(|process| process.signal(Signal::CONT));
        }
        if self.folder.is_none() {
            // Nodes of an existing cluster keep running, even those that the benchmark restarted.
            return;
        }
        for child in &mut self.children {
            // This fails only for processes that have already exited.
            let _ = child.kill();
        }
        for child in &mut self.children {
            let _ = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::PathBuf;

    use super::*;
    use quipu_command::args::OutputForm;

    fn global(nodes: &[&str], dir: Option<PathBuf>) -> GlobalArgs {
        let nodes = nodes.iter().map(|node| (*node).to_owned()).collect();
        GlobalArgs {
            context: None,
            login: Default::default(),
            nodes,
            dir,
            output: OutputForm::Table,
        }
    }

    fn args(below: Option<PathBuf>, quipud: Option<PathBuf>) -> TargetArgs {
        TargetArgs { repeat: 1, svg: None, below, quipud }
    }

    #[tokio::test]
    async fn nodes_that_do_not_start_leave_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let quipud = folder.path().join("quipud");
        fs::write(&quipud, "#!/bin/sh\necho 'no such flag' >&2\nexit 2\n").unwrap();
        fs::set_permissions(&quipud, fs::Permissions::from_mode(0o755)).unwrap();
        let below = folder.path().join("below");
        let args = args(Some(below.clone()), Some(quipud));
        let error = Target::open(&global(&[], None), &args).await.unwrap_err().to_string();
        assert!(error.contains("did not start"), "{error}");
        assert_eq!(fs::read_dir(&below).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_remote_cluster_can_be_measured_but_gets_no_faults() {
        let target =
            Target::open(&global(&["127.0.0.1:1"], None), &args(None, None)).await.unwrap();
        assert!(target.nodes().is_empty());
        assert!(!target.is_temporary());
        let error = target.check_local("failover").unwrap_err().to_string();
        assert!(error.contains("needs a local cluster"), "{error}");
        let below = args(Some("x".into()), None);
        assert!(Target::open(&global(&["127.0.0.1:1"], None), &below).await.is_err());
    }

    #[tokio::test]
    async fn a_folder_that_is_named_has_to_hold_a_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let quipud = folder.path().join("quipud");
        fs::write(&quipud, "").unwrap();
        let global = global(&[], Some(folder.path().join("none")));
        let error = Target::open(&global, &args(None, Some(quipud))).await.unwrap_err().to_string();
        assert!(error.starts_with("there is no local cluster in "), "{error}");
    }
}
