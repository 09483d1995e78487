//! Signals the nodes of a local cluster: `kill`, `pause`, `resume`, `restart` and `down`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use local_nodes::quipud;
use quipu_command::args::GlobalArgs;
use quipu_command::local::layout::Layout;
use quipu_command::local::ports;
use quipu_command::local::processes::{ProcessId, ProcessState};
use quipu_command::local::start::LocalCluster;
use quipu_command::output::{print_json, print_line};
use rustix::process::Signal;
use serde_json::json;

use crate::args::DownArgs;
use crate::commands::cluster::status::{state_name, state_of};
use crate::commands::{cluster_dir, is_json};

/// A graceful stop includes transferring the node's leaderships.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// After SIGKILL, only the kernel's cleanup has to be awaited.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a node's process, or an error if the node is down.
fn process_of(layout: &Layout, node_id: u64) -> anyhow::Result<&ProcessId> {
    let node = layout.node(node_id)?;
    let process = node.process.as_ref().filter(|_| state_of(node) != ProcessState::Down);
    process.with_context(|| format!("node {node_id} is down"))
}

pub(super) async fn kill(global: &GlobalArgs, node_id: u64) -> anyhow::Result<()> {
    let layout = cluster_dir(global).load_existing()?;
    let process = process_of(&layout, node_id)?;
    process.signal(Signal::KILL)?;
    if !process.wait_down(KILL_TIMEOUT).await {
        bail!("node {node_id} (process {}) still runs after SIGKILL", process.pid);
    }
    print_state(
        global,
        node_id,
        process,
        ProcessState::Down,
        &format!("killed; start it again with `quipu cluster restart {node_id}`"),
    )
}

pub(super) fn send(
    global: &GlobalArgs,
    node_id: u64,
    signal: Signal,
    state: ProcessState,
) -> anyhow::Result<()> {
    let layout = cluster_dir(global).load_existing()?;
    let process = process_of(&layout, node_id)?;
    process.signal(signal)?;
    let what = match state {
        ProcessState::Paused => "paused; continue it with `quipu cluster resume`",
        ProcessState::Running | ProcessState::Down => "runs again",
    };
    print_state(global, node_id, process, state, what)
}

fn print_state(
    global: &GlobalArgs,
    node_id: u64,
    process: &ProcessId,
    state: ProcessState,
    what: &str,
) -> anyhow::Result<()> {
    if is_json(global) {
        return print_json(&json!({
            "node": node_id, "pid": process.pid, "state": state_name(state),
        }));
    }
    print_line(&format!("node {node_id} (process {}) {what}", process.pid))
}

pub(super) async fn restart(
    global: &GlobalArgs,
    node_id: u64,
    quipud: Option<&Path>,
) -> anyhow::Result<()> {
    let dir = cluster_dir(global);
    let layout = dir.load_existing()?;
    let _lock = dir.lock()?;
    let mut cluster = LocalCluster::new(dir, layout, quipud::find(quipud, &[])?);
    if let Ok(process) = process_of(&cluster.layout, node_id) {
        terminate(process)?;
        if !process.wait_down(STOP_TIMEOUT).await {
            let seconds = STOP_TIMEOUT.as_secs();
            bail!("node {node_id} has not stopped after {seconds} s; `quipu cluster kill` ends it");
        }
    }
    let node = cluster.layout.node(node_id)?;
    ports::check_free([node.listen_port, node.http_port])?;
    cluster.start(node_id)?;
    cluster.wait_reachable(node_id).await?;
    let node = cluster.layout.node(node_id)?;
    let process = node.process.as_ref().context("it was just started")?;
    print_state(global, node_id, process, ProcessState::Running, "runs again")
}

/// Sends SIGTERM, and resumes a paused process so that it can handle the signal.
fn terminate(process: &ProcessId) -> anyhow::Result<()> {
    process.signal(Signal::TERM)?;
    if process.state() == ProcessState::Paused {
        process.signal(Signal::CONT)?;
    }
    Ok(())
}

pub(super) async fn down(global: &GlobalArgs, args: &DownArgs) -> anyhow::Result<()> {
    let dir = cluster_dir(global);
    let mut layout = dir.load_existing()?;
    let lock = dir.lock()?;
    if let Some(server) = &layout.sql {
        server.stop().await;
    }
    let running: Vec<(u64, ProcessId)> = layout
        .nodes
        .iter()
        .filter(|node| state_of(node) != ProcessState::Down)
        .filter_map(|node| Some((node.node_id, node.process.clone()?)))
        .collect();
    for (_, process) in &running {
        // This fails if the process has just exited, which is the goal anyway.
        let _ = terminate(process);
    }
    let mut killed = Vec::new();
    for (node_id, process) in &running {
        if !process.wait_down(STOP_TIMEOUT).await {
            let _ = process.signal(Signal::KILL);
            process.wait_down(KILL_TIMEOUT).await;
            killed.push(node_id.to_string());
        }
    }
    for node in &mut layout.nodes {
        node.process = None;
    }
    dir.save(&layout)?;
    if args.delete_data {
        dir.delete(&layout)?;
    }
    drop(lock);
    if is_json(global) {
        return print_json(&json!({
            "stopped": running.len(), "killed": killed.len(), "deleted": args.delete_data,
        }));
    }
    let data = if args.delete_data { "deleted the data" } else { "kept the data" };
    let path = dir.path().display();
    print_line(&format!("stopped nodes: {}; {data} ({path})", running.len()))?;
    if !killed.is_empty() {
        let seconds = STOP_TIMEOUT.as_secs();
        let nodes = killed.join(", ");
        print_line(&format!("killed node {nodes}, which had not stopped after {seconds} s"))?;
    }
    Ok(())
}
