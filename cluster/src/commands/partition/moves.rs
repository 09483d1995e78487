//! `quipu partition move`, `cancel-move` and `moves`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use quipu_client::Admin;
use quipu_command::args::GlobalArgs;
use quipu_command::output::table::{Column, NONE, table};
use quipu_command::output::{print, print_json, print_line};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::MoveArgs;
use crate::commands::{connect, is_json};

/// Interval between checks whether the move is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DESCRIPTIONS_MAX: usize = 12;

pub(super) async fn begin(global: &GlobalArgs, args: MoveArgs) -> anyhow::Result<()> {
    let MoveArgs { topic, partition, to, within, no_wait } = args;
    let admin = connect(global).await?.admin();
    admin.move_replicas(&topic, partition, &to).await?;
    let deadline = Instant::now() + Duration::from_secs(within);
    let continues = "the move continues; see `quipu partition moves`";
    let is_done = loop {
        let moves = admin.list_moves().await.context(continues)?;
        let is_done =
            !moves.iter().any(|moving| moving.topic == topic && moving.partition == partition);
        if is_done || no_wait {
            break is_done;
        }
        if Instant::now() >= deadline {
            bail!("{topic}/{partition} was not moved within {within} s; {continues}");
        }
        sleep(POLL_INTERVAL).await;
    };
    if is_done && !is_on(&admin, &topic, partition, &to).await? {
        bail!("the move of {topic}/{partition} was cancelled, or another has followed it");
    }
    if is_json(global) {
        return print_json(&json!({
            "topic": topic, "partition": partition, "nodes": to, "done": is_done,
        }));
    }
    let state = if is_done { "is on" } else { "is being moved to" };
    print_line(&format!("{topic}/{partition} {state} nodes {}", joined(&to)))
}

/// Asks again for a while, because a node's description may lag.
async fn is_on(admin: &Admin, topic: &str, partition: u32, nodes: &[u64]) -> anyhow::Result<bool> {
    for _ in 0..DESCRIPTIONS_MAX {
        let mut partitions = admin.describe_topic(topic).await?.partitions.into_iter();
        let found = partitions.find(|it| it.partition == partition);
        if found.is_some_and(|it| nodes.iter().all(|node| it.replicas.contains(node))) {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

pub(super) async fn cancel(global: &GlobalArgs, topic: &str, partition: u32) -> anyhow::Result<()> {
    let cancelled = connect(global).await?.admin().cancel_move(topic, partition).await?;
    if is_json(global) {
        return print_json(
            &json!({ "topic": topic, "partition": partition, "cancelled": cancelled }),
        );
    }
    print_line(&if cancelled {
        format!("the move of {topic}/{partition} is cancelled")
    } else {
        format!("{topic}/{partition} has no move to cancel; a higher replication factor stays")
    })
}

pub(super) async fn list(global: &GlobalArgs) -> anyhow::Result<()> {
    let moves = connect(global).await?.admin().list_moves().await?;
    if is_json(global) {
        let moves = Vec::from_iter(moves.iter().map(|moving| {
            json!({ "topic": moving.topic, "partition": moving.partition, "nodes": moving.nodes,
                "adding": moving.adding, "removing": moving.removing })
        }));
        return print_json(&json!({ "moves": moves }));
    }
    if moves.is_empty() {
        return print_line("no replica is being moved");
    }
    let columns = ["partition", "nodes", "adding", "removing"].map(Column::Text);
    let rows = moves.iter().map(|moving| {
        let name = format!("{}/{}", moving.topic, moving.partition);
        vec![name, joined(&moving.nodes), joined(&moving.adding), joined(&moving.removing)]
    });
    print(table(&columns, rows).as_bytes())
}

fn joined(nodes: &[u64]) -> String {
    match nodes {
        [] => NONE.to_owned(),
        _ => Vec::from_iter(nodes.iter().map(u64::to_string)).join(","),
    }
}
