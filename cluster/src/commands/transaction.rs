//! `quipu transaction`: lists and aborts transactions.

use quipu_client::TopicPartition;
use quipu_command::args::GlobalArgs;
use quipu_command::output::table::{Column, NONE, table};
use quipu_command::output::{print, print_json, print_line};
use serde_json::json;

use crate::args::TransactionCommand;
use crate::commands::group::partitions_text;
use crate::commands::{connect, is_json};

pub(super) async fn run(global: &GlobalArgs, command: TransactionCommand) -> anyhow::Result<()> {
    let TransactionCommand::Abort { id } = command else { return list(global).await };
    connect(global).await?.admin().abort_transaction(&id).await?;
    if is_json(global) {
        return print_json(&json!({ "transactional_id": id, "aborted": true }));
    }
    print_line(&format!("aborted the transaction of {id}"))
}

async fn list(global: &GlobalArgs) -> anyhow::Result<()> {
    let transactions = connect(global).await?.admin().transactions().await?;
    if is_json(global) {
        return transactions.iter().try_for_each(|it| {
            let partitions = it
                .partitions
                .iter()
                .map(|it| json!({ "topic": it.topic, "partition": it.partition }));
            print_json(&json!({
                "transactional_id": it.transactional_id, "producer_id": it.producer_id,
                "state": it.state, "age_ms": it.age_ms, "timeout_ms": it.timeout_ms,
                "partitions": Vec::from_iter(partitions),
            }))
        });
    }
    let columns = [
        Column::Text("id"),
        Column::Text("state"),
        Column::Number("age"),
        Column::Number("timeout"),
        Column::Text("partitions"),
    ];
    let rows = transactions.into_iter().map(|it| {
        let id = Some(it.transactional_id).filter(|id| !id.is_empty());
        let partitions =
            it.partitions.into_iter().map(|it| TopicPartition::new(it.topic, it.partition));
        vec![
            id.unwrap_or_else(|| "(atomic append)".to_owned()),
            it.state,
            format!("{} s", it.age_ms / 1_000),
            if it.timeout_ms == 0 {
                NONE.to_owned()
            } else {
                format!("{} s", it.timeout_ms / 1_000)
            },
            partitions_text(&Vec::from_iter(partitions)),
        ]
    });
    print(table(&columns, rows).as_bytes())
}
