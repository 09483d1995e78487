//! `quipu partition move` and `quipu partition moves`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::{GlobalArgs, MoveArgs};
use crate::commands::{connect, is_json};
use crate::output::table::{Column, NONE, table};
use crate::output::{print, print_json, print_line};

/// Between two questions whether the move is done.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn begin(global: &GlobalArgs, args: MoveArgs) -> anyhow::Result<()> {
    let MoveArgs { topic, partition, to, within, no_wait } = args;
    let admin = connect(global).await?.admin();
    admin.move_replicas(&topic, partition, &to).await?;
    let deadline = Instant::now() + Duration::from_secs(within);
    let continues = "the move continues; see `quipu partition moves`";
    let is_done = loop {
        let moves = admin.list_moves().await.context(continues)?;
        let is_done = !moves.iter().any(|it| it.topic == topic && it.partition == partition);
        if is_done || no_wait {
            break is_done;
        }
        if Instant::now() >= deadline {
            bail!("{topic}/{partition} was not moved within {within} s; {continues}");
        }
        sleep(POLL_INTERVAL).await;
    };
    if is_json(global) {
        return print_json(&json!({
            "topic": topic, "partition": partition, "nodes": to, "done": is_done,
        }));
    }
    let state = if is_done { "is on" } else { "is being moved to" };
    print_line(&format!("{topic}/{partition} {state} nodes {}", joined(&to)))
}

pub(super) async fn list(global: &GlobalArgs) -> anyhow::Result<()> {
    let moves = connect(global).await?.admin().list_moves().await?;
    if is_json(global) {
        let moves = Vec::from_iter(moves.iter().map(|it| {
            json!({ "topic": it.topic, "partition": it.partition, "nodes": it.nodes,
                "adding": it.adding, "removing": it.removing })
        }));
        return print_json(&json!({ "moves": moves }));
    }
    if moves.is_empty() {
        return print_line("no replica is being moved");
    }
    let columns = ["partition", "nodes", "adding", "removing"].map(Column::Text);
    let rows = moves.iter().map(|it| {
        let name = format!("{}/{}", it.topic, it.partition);
        vec![name, joined(&it.nodes), joined(&it.adding), joined(&it.removing)]
    });
    print(table(&columns, rows).as_bytes())
}

fn joined(nodes: &[u64]) -> String {
    match nodes {
        [] => NONE.to_owned(),
        _ => Vec::from_iter(nodes.iter().map(u64::to_string)).join(","),
    }
}
