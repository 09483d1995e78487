//! Kills and restarts a node at each step of an upgrade.
//!
//! Each node's current binary is read from the progress file of `quipu upgrade`, as the command
//! itself does after an interrupt.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Operator;
use crate::live::NODES;

/// How often the progress file is read.
const POLL: Duration = Duration::from_millis(50);

/// The longest delay from the start of a step to the kill. Replacing a node takes about a second.
const KILL_WITHIN_MS: u64 = 2_000;

/// The timeout for restarting a killed node, and for completing a command.
const DONE_WITHIN: Duration = Duration::from_secs(120);

/// Repeats a command until it succeeds, while nodes are killed.
pub(super) async fn through(operator: &Operator<'_>, arguments: &[&str]) -> anyhow::Result<()> {
    let is_over = AtomicBool::new(false);
    let ordering = async {
        let ended = order(operator, arguments).await;
        is_over.store(true, Ordering::Relaxed);
        ended
    };
    // The killing task restarts its victim before it returns.
    let (ordered, killed) = tokio::join!(ordering, kill_at_each_step(operator, &is_over));
    ordered.and(killed)
}

/// Finalizes the new level, and kills all nodes as soon as one starts to migrate its store.
/// `quipu-sim cuts` covers power loss at every step of the migration.
pub(super) async fn all_while_finalizing(operator: &Operator<'_>) -> anyhow::Result<()> {
    let has_begun = |node| operator.dir.join(format!("node-{node}/data/segments")).exists();
    let killing = async {
        let deadline = Instant::now() + DONE_WITHIN;
        while !(1..=NODES).any(has_begun) {
            if Instant::now() >= deadline {
                bail!("no node has begun its segments");
            }
            sleep(Duration::from_millis(1)).await;
        }
        let kill = async |node: u64| operator.quipu(&["cluster", "kill", &node.to_string()]).await;
        futures::future::try_join_all((1..=NODES).map(kill)).await?;
        restart(operator, 1).await
    };
    let (ordered, killed) = tokio::join!(order(operator, &["upgrade", "finalize"]), killing);
    killed.and(ordered)
}

async fn order(operator: &Operator<'_>, arguments: &[&str]) -> anyhow::Result<()> {
    let deadline = Instant::now() + DONE_WITHIN;
    loop {
        match operator.quipu(arguments).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() >= deadline => return Err(error),
            // The command stops at an unresponsive node, and resumes when it is repeated.
            Err(_) => sleep(POLL).await,
        }
    }
}

async fn kill_at_each_step(operator: &Operator<'_>, is_over: &AtomicBool) -> anyhow::Result<()> {
    let mut rng = operator.harness.rng(3);
    let mut steps = Value::Null;
    while !is_over.load(Ordering::Relaxed) {
        sleep(POLL).await;
        let Some(progress) = progress(&operator.dir) else { continue };
        if progress["nodes"] == steps {
            continue;
        }
        steps = progress["nodes"].clone();
        sleep(Duration::from_millis(rng.u64(..KILL_WITHIN_MS))).await;
        // Half of the time, kill the node that is being replaced, if there is one.
        let changing =
            steps.as_array().into_iter().flatten().find(|node| node["state"] == "changing");
        let changing = changing.and_then(|node| node["node_id"].as_u64()).filter(|_| rng.bool());
        let victim = changing.unwrap_or_else(|| rng.u64(1..=NODES));
        // The kill fails if the upgrade has already stopped the node.
        if operator.quipu(&["cluster", "kill", &victim.to_string()]).await.is_ok() {
            restart(operator, victim).await?;
        }
    }
    Ok(())
}

/// Starts the stopped nodes with the binary that `victim` should now run.
async fn restart(operator: &Operator<'_>, victim: u64) -> anyhow::Result<()> {
    let deadline = Instant::now() + DONE_WITHIN;
    loop {
        let progress = progress(&operator.dir).context("an upgrade was begun")?;
        let quipud = binary_of(&progress, victim).context("the progress has another form")?;
        // This is rejected while the upgrade itself stops or starts a node.
        match operator.quipu(&["cluster", "up", "--quipud", quipud]).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() >= deadline => {
                bail!("node {victim} was killed and did not come back: {error:#}")
            }
            Err(_) => sleep(POLL).await,
        }
    }
}

fn progress(cluster: &Path) -> Option<Value> {
    // The file is replaced atomically, so it is never partial.
    serde_json::from_slice(&std::fs::read(cluster.join("upgrade.json")).ok()?).ok()
}

/// The binary that a node runs or is being switched to.
fn binary_of(progress: &Value, node_id: u64) -> Option<&str> {
    let node = progress["nodes"].as_array()?.iter().find(|node| node["node_id"] == node_id)?;
    let is_new = match node["state"].as_str()? {
        "changing" => progress["direction"] == "forward",
        state => state == "new",
    };
    progress[if is_new { "to" } else { "from" }]["path"].as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_killed_node_comes_back_as_what_it_was_or_is_being_made() {
        let mut progress = json!({
            "from": { "path": "/old" }, "to": { "path": "/new" }, "direction": "forward",
            "nodes": [
                { "node_id": 3, "state": "new" },
                { "node_id": 1, "state": "changing" },
                { "node_id": 2, "state": "old" },
            ],
        });
        let of = |progress: &Value, node| binary_of(progress, node).map(ToOwned::to_owned);
        assert_eq!(of(&progress, 3).as_deref(), Some("/new"));
        assert_eq!(of(&progress, 1).as_deref(), Some("/new"));
        assert_eq!(of(&progress, 2).as_deref(), Some("/old"));
        progress["direction"] = "back".into();
        assert_eq!(of(&progress, 1).as_deref(), Some("/old"));
        assert_eq!(of(&progress, 4), None);
    }
}
