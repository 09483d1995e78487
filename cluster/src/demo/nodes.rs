//! The demo's temporary cluster, in its own directory and on free ports.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quipu_command::local::layout::{ClusterDir, Layout};
use quipu_command::local::ports;
use quipu_command::local::processes::ProcessId;
use quipu_command::local::start::LocalCluster;
use rustix::process::Signal;
use tempfile::TempDir;

const NODES: u16 = 3;

/// After SIGKILL, only the kernel's cleanup has to be awaited.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Three nodes. Dropping them kills their processes and deletes their data.
#[derive(Debug)]
pub(super) struct DemoNodes {
    cluster: LocalCluster,
    /// Every process that was started, kept to be reaped so that none remains a zombie.
    children: Vec<Child>,
    killed: Option<u64>,
    // Declared last so that it is dropped last, because the nodes write into it.
    folder: TempDir,
}

impl DemoNodes {
    /// Starts and bootstraps a cluster in a new directory under `dir`, or under the system's
    /// temporary directory.
    pub(super) async fn start(quipud: PathBuf, dir: Option<&Path>) -> anyhow::Result<DemoNodes> {
        let below = dir.map_or_else(std::env::temp_dir, Path::to_owned);
        std::fs::create_dir_all(&below)
            .with_context(|| format!("can't make the folder {}", below.display()))?;
        let folder = tempfile::Builder::new()
            .prefix("quipu-demo-")
            .tempdir_in(&below)
            .with_context(|| format!("can't make a folder in {}", below.display()))?;
        let layout = Layout::new(&ports::free(NODES)?);
        let cluster = LocalCluster::new(ClusterDir::new(folder.path()), layout, quipud);
        let mut nodes = DemoNodes { cluster, children: Vec::new(), killed: None, folder };
        for node_id in nodes.ids() {
            nodes.launch(node_id)?;
        }
        for node_id in nodes.ids() {
            nodes.cluster.wait_reachable(node_id).await?;
        }
        nodes.cluster.bootstrap().await?;
        nodes.wait_healthy().await?;
        Ok(nodes)
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.cluster.layout.nodes.iter().map(|node| node.node_id).collect()
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.cluster.layout.addresses()
    }

    /// Returns `bootstrap.servers` for Kafka clients.
    pub(super) fn bootstrap_servers(&self) -> Option<String> {
        self.cluster.layout.bootstrap_servers()
    }

    pub(super) async fn wait_healthy(&self) -> anyhow::Result<()> {
        self.cluster.wait_healthy().await
    }

    fn launch(&mut self, node_id: u64) -> anyhow::Result<()> {
        let child = self.cluster.start(node_id)?;
        self.children.push(child);
        Ok(())
    }

    /// Sends SIGKILL. Returns at once; [`DemoNodes::wait_killed`] waits for the end.
    pub(super) fn kill(&self, node_id: u64) -> anyhow::Result<()> {
        self.process(node_id)?.signal(Signal::KILL)
    }

    pub(super) async fn wait_killed(&self, node_id: u64) -> anyhow::Result<()> {
        if !self.process(node_id)?.wait_down(KILL_TIMEOUT).await {
            bail!("node {node_id} is still there after SIGKILL");
        }
        Ok(())
    }

    /// Restarts a killed node on its existing data.
    pub(super) async fn restart(&mut self, node_id: u64) -> anyhow::Result<()> {
        self.killed = Some(node_id);
        self.launch(node_id)?;
        self.cluster.wait_reachable(node_id).await?;
        Ok(())
    }

    /// Kills the restarted node again, and lets the others outlive this process. Returns what the
    /// user needs to go on.
    pub(super) async fn keep(mut self) -> anyhow::Result<String> {
        let killed = self.killed.context("the demo has killed no node")?;
        self.kill(killed)?;
        self.wait_killed(killed).await?;
        let urls = self.cluster.api_urls();
        let url = urls.first().context("this quipud has no console")?;
        self.children.clear();
        self.folder.disable_cleanup(true);
        let dir = self.folder.path().display();
        Ok(format!(
            "\nThe cluster keeps running, and node {killed} is down again.\n  \
             quipu --dir '{dir}' cluster up                  starts it\n  \
             quipu --dir '{dir}' cluster down --delete-data  ends all\n\
             The console: {url}"
        ))
    }

    fn process(&self, node_id: u64) -> anyhow::Result<&ProcessId> {
        let node = self.cluster.layout.node(node_id)?;
        node.process.as_ref().context("every node of the demo was started")
    }
}

impl Drop for DemoNodes {
    fn drop(&mut self) {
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

    use super::*;

    #[tokio::test]
    async fn nodes_that_do_not_start_leave_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let quipud = folder.path().join("quipud");
        fs::write(&quipud, "#!/bin/sh\necho 'no such flag' >&2\nexit 2\n").unwrap();
        fs::set_permissions(&quipud, fs::Permissions::from_mode(0o755)).unwrap();
        let below = folder.path().join("demo");
        let error = DemoNodes::start(quipud, Some(&below)).await.unwrap_err().to_string();
        assert!(error.contains("did not start"), "{error}");
        assert!(error.contains("no such flag"), "{error}");
        assert_eq!(fs::read_dir(&below).unwrap().count(), 0);
    }
}
