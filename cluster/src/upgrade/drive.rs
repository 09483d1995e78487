//! Drives a rolling upgrade: replaces one node at a time, and halts when a check keeps failing.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quipu_command::failure;
use quipu_command::local::layout::ClusterDir;
use quipu_command::local::ports;
use quipu_command::local::processes::{ProcessId, ProcessState};
use quipu_command::local::start::LocalCluster;
use quipu_command::output::print_line;
use rustix::process::Signal;
use tokio::time::Instant;

use super::binary::Binary;
use super::progress::{NodeStep, Progress};
use super::snapshot::ClusterSnapshot;

/// A graceful stop includes transferring the node's leaderships.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between snapshots of the cluster.
const POLL: Duration = Duration::from_millis(250);

/// How a node's binary is replaced.
#[derive(Debug, Clone)]
pub(crate) enum InstallMethod {
    /// Restart the processes of the local cluster in this directory.
    Local(ClusterDir),
    /// Run this user-supplied shell command for each node.
    Command(String),
}

/// The settings of an upgrade or rollback run.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    /// Bootstrap addresses of the cluster.
    pub(crate) nodes: Vec<String>,
    pub(crate) login: quipu_client::ConnectOptions,
    /// The directory of the progress file.
    pub(crate) folder: PathBuf,
    pub(crate) method: InstallMethod,
    /// How long each replaced node is observed before the next one.
    pub(crate) soak: Duration,
    /// How long a check may keep failing before the upgrade halts.
    pub(crate) check_timeout: Duration,
    /// Whether each step is printed.
    pub(crate) is_verbose: bool,
    /// Maximum number of nodes to replace in this run.
    pub(crate) nodes_max: usize,
}

impl Driver {
    /// Replaces nodes in the direction of `progress` until none is left. On failure, saves the
    /// reason and halts.
    pub(crate) async fn run(&self, progress: &mut Progress) -> anyhow::Result<()> {
        for _ in 0..self.nodes_max {
            let Some(step) = progress.next().cloned() else { break };
            let goal = progress
                .goal()
                .cloned()
                .context("name the old quipud with --from; it could not be found")?;
            if let Err(error) = self.replace_node(progress, &step, &goal).await {
                progress.halted = Some(failure::text(&error));
                progress.save(&self.folder)?;
                return Err(error.context(format!(
                    "halted at node {}. Fix this and run `quipu upgrade run` again, or go back \
                     with `quipu upgrade rollback`; meanwhile the cluster works with both versions",
                    step.node_id
                )));
            }
        }
        Ok(())
    }

    async fn replace_node(
        &self,
        progress: &mut Progress,
        step: &NodeStep,
        goal: &Binary,
    ) -> anyhow::Result<()> {
        let node_id = step.node_id;
        for note in self.wait_until_it_may_stop(node_id, goal).await? {
            self.log(&note)?;
        }
        progress.begin(node_id);
        progress.save(&self.folder)?;
        self.log(&format!("node {node_id}: replacing quipud by {}", goal.version))?;
        let started = Instant::now();
        match &self.method {
            InstallMethod::Local(dir) => replace_process(dir, node_id, goal).await?,
            InstallMethod::Command(command) => run_command(command, progress, step, goal).await?,
        }
        self.wait_until_settled(node_id, goal).await?;
        self.soak().await?;
        progress.finish(node_id);
        progress.save(&self.folder)?;
        let seconds = started.elapsed().as_secs_f64();
        self.log(&format!("node {node_id}: runs {} ({seconds:.1} s)", goal.version))
    }

    /// Waits until the precheck passes. Returns notes on what is unavailable while the node is
    /// down.
    async fn wait_until_it_may_stop(
        &self,
        node_id: u64,
        goal: &Binary,
    ) -> anyhow::Result<Vec<String>> {
        self.wait_for(|snapshot| {
            let level = snapshot.features.level;
            let mut verdict = snapshot.reports.may_stop(node_id);
            if !goal.supports(level) {
                verdict.reasons.push(format!(
                    "{} does not support feature level {level}, which is finalized",
                    goal.version
                ));
            }
            if verdict.reasons.is_empty() { Ok(verdict.notes) } else { Err(verdict.reasons) }
        })
        .await
        .with_context(|| format!("node {node_id} may not be stopped now"))
    }

    async fn wait_until_settled(&self, node_id: u64, goal: &Binary) -> anyhow::Result<()> {
        self.wait_for(|snapshot| {
            let mut reasons = snapshot.reports.not_settled();
            let runs = snapshot.reports.nodes.get(&node_id).and_then(Option::as_ref);
            let runs = runs.map_or("nothing", |report| report.version.as_str());
            if runs != goal.version {
                reasons.push(format!("node {node_id} runs {runs}, not {}", goal.version));
            }
            if reasons.is_empty() { Ok(()) } else { Err(reasons) }
        })
        .await
        .with_context(|| format!("node {node_id} runs the other version, but is not healthy"))
    }

    /// Keeps checking for a while, so that a version that fails late doesn't reach the next node.
    async fn soak(&self) -> anyhow::Result<()> {
        let until = Instant::now() + self.soak;
        while Instant::now() < until {
            tokio::time::sleep(POLL).await;
            self.wait_for(|snapshot| match snapshot.reports.not_settled() {
                reasons if reasons.is_empty() => Ok(()),
                reasons => Err(reasons),
            })
            .await
            .context("something went wrong after its restart")?;
        }
        Ok(())
    }

    /// Polls the cluster until `check` passes. Fails with its last reasons after `check_timeout`.
    async fn wait_for<T>(
        &self,
        check: impl Fn(&ClusterSnapshot) -> Result<T, Vec<String>>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + self.check_timeout;
        loop {
            let reasons = match ClusterSnapshot::take(&self.nodes, &self.login).await {
                Ok(snapshot) => match check(&snapshot) {
                    Ok(response) => return Ok(response),
                    Err(reasons) => reasons,
                },
                Err(error) => vec![failure::text(&error)],
            };
            if Instant::now() >= deadline {
                bail!("{}", reasons.join("; "));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn log(&self, what: &str) -> anyhow::Result<()> {
        if self.is_verbose { print_line(what) } else { Ok(()) }
    }
}

/// Stops the node's process gracefully, which transfers its leaderships, and starts `goal`.
async fn replace_process(dir: &ClusterDir, node_id: u64, goal: &Binary) -> anyhow::Result<()> {
    let layout = dir.load_existing()?;
    let _lock = dir.lock()?;
    let mut cluster = LocalCluster::new(dir.clone(), layout, goal.path.clone());
    let node = cluster.layout.node(node_id)?;
    let process = node.process.as_ref().filter(|process| process.state() != ProcessState::Down);
    if let Some(process) = process {
        stop(process).await.with_context(|| format!("node {node_id}"))?;
    }
    let node = cluster.layout.node(node_id)?;
    ports::check_free([node.listen_port, node.http_port])?;
    cluster.start(node_id)?;
    cluster.wait_reachable(node_id).await?;
    Ok(())
}

async fn stop(process: &ProcessId) -> anyhow::Result<()> {
    process.signal(Signal::TERM)?;
    if process.state() == ProcessState::Paused {
        process.signal(Signal::CONT)?;
    }
    if process.wait_down(STOP_TIMEOUT).await {
        Ok(())
    } else {
        bail!("it has not stopped after {} s", STOP_TIMEOUT.as_secs())
    }
}

async fn run_command(
    template: &str,
    progress: &Progress,
    step: &NodeStep,
    goal: &Binary,
) -> anyhow::Result<()> {
    let text = expand_template(template, step, goal);
    let mut command = tokio::process::Command::new("sh");
    command.args(["-c", &text]).stdin(Stdio::null());
    let status = command.status().await.with_context(|| format!("can't run {text:?}"))?;
    if status.success() {
        Ok(())
    } else {
        bail!("{text:?} ({:?}) ended with {status}", progress.direction)
    }
}

/// Substitutes `{host}`, `{node}`, `{address}`, `{binary}` and `{version}`.
fn expand_template(template: &str, step: &NodeStep, goal: &Binary) -> String {
    let host = step.address.rsplit_once(':').map_or(step.address.as_str(), |(host, _)| host);
    template
        .replace("{host}", host)
        .replace("{node}", &step.node_id.to_string())
        .replace("{address}", &step.address)
        .replace("{binary}", &goal.path.display().to_string())
        .replace("{version}", &goal.version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upgrade::progress::NodeState;

    #[test]
    fn a_command_is_filled_in_for_each_node() {
        let address = "node-2.example:9400".to_owned();
        let step = NodeStep { node_id: 2, address, state: NodeState::Old };
        let path = "/opt/new/quipud".into();
        let goal = Binary { path, version: "0.2.0".to_owned(), level_min: 1, level_max: 2 };
        let expand_template =
            expand_template("ssh {host} 'upgrade {node} {binary} {version}'", &step, &goal);
        assert_eq!(expand_template, "ssh node-2.example 'upgrade 2 /opt/new/quipud 0.2.0'");
    }
}
