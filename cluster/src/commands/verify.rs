//! `quipu verify`: scrubs one topic on all nodes and waits, or shows the background scrubs.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use quipu_command::args::GlobalArgs;
use quipu_command::output::table::Column::{Number, Text};
use quipu_command::output::table::{NONE, bytes, grouped, table, time};
use quipu_command::output::{live, print, print_json};
use quipu_proto::v1::{DescribeIntegrityResponse as Report, Scrub};
use serde_json::json;

use crate::commands::{connect, is_json};

const POLL: Duration = Duration::from_millis(200);

pub(super) async fn run(global: &GlobalArgs, topic: Option<String>) -> anyhow::Result<()> {
    let admin = connect(global).await?.admin();
    let Some(topic) = topic else { return show(global, &admin.integrity().await?) };
    let mut report = admin.verify(&topic).await?;
    // Such a node may answer later, with the result of an earlier verification.
    let unasked = report.missing.clone();
    let partitions = admin.describe_topic(&topic).await?.partitions;
    let nodes = BTreeSet::from_iter(partitions.into_iter().flat_map(|it| it.replicas));
    let bar = live::progress(Some(0));
    let scrubs = loop {
        report.nodes.retain(|node| !unasked.contains(&node.node_id));
        let scrubs = Vec::from_iter(nodes.iter().map(|node| scrub_of(&report, *node, &topic)));
        bar.set_length(scrubs.iter().map(|it| it.bytes_total.max(it.bytes_done)).sum());
        bar.set_position(scrubs.iter().map(|it| it.bytes_done).sum());
        if scrubs.iter().all(|scrub| scrub.done) {
            break scrubs;
        }
        tokio::time::sleep(POLL).await;
        report = admin.integrity().await?;
    };
    bar.finish_and_clear();
    let mut results = nodes.iter().zip(&scrubs);
    if is_json(global) {
        results.try_for_each(|(node, scrub)| {
            print_json(&json!({ "node_id": node, "scrub": scrub }))
        })?;
    } else {
        let rows = results.map(|(node, it)| {
            let result =
                if it.failures.is_empty() { "intact".into() } else { it.failures.join("; ") };
            vec![node.to_string(), bytes(it.bytes_done), grouped(it.repaired), result]
        });
        let columns = [Number("node"), Number("checked"), Number("repaired"), Text("result")];
        print(table(&columns, rows).as_bytes())?;
    }
    let is_intact = scrubs.iter().all(|scrub| scrub.failures.is_empty());
    ensure!(is_intact, "some replicas of {topic} are damaged, or were not checked");
    Ok(())
}

fn scrub_of(report: &Report, node: u64, topic: &str) -> Scrub {
    let failure = match report.nodes.iter().find(|it| it.node_id == node) {
        Some(node) if let Some(scrub) = node.verifications.get(topic) => return scrub.clone(),
        Some(_) => "the node has restarted, or verifies too many topics",
        None => "the node does not answer",
    };
    Scrub { failures: vec![failure.to_owned()], done: true, ..Scrub::default() }
}

fn show(global: &GlobalArgs, report: &Report) -> anyhow::Result<()> {
    if is_json(global) {
        return print_json(&json!({ "nodes": report.nodes, "missing": report.missing }));
    }
    let rows = report.nodes.iter().map(|it| {
        let running = it.scrub.as_ref().filter(|scrub| !scrub.done);
        let running =
            running.map(|it| format!("{} of {}", bytes(it.bytes_done), bytes(it.bytes_total)));
        let damage = Some(it.damage.join("; ")).filter(|text| !text.is_empty());
        let [running, damage] = [running, damage].map(|text| text.unwrap_or(NONE.to_owned()));
        let [scrubbed, swept] = [it.scrubbed_ms, it.swept_ms].map(time);
        vec![it.node_id.to_string(), grouped(it.repaired), scrubbed, running, swept, damage]
    });
    let mut columns = vec![Number("node"), Number("repaired")];
    columns.extend(["last scrub", "scrubbing", "last sweep", "damage"].map(Text));
    let missing = report.missing.iter().map(|id| format!("node {id} has not reported\n"));
    print((table(&columns, rows) + &String::from_iter(missing)).as_bytes())
}
