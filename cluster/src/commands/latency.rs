//! `quipu latency`: what each target has reached, what is held back, and what work costs.

use quipu_command::args::GlobalArgs;
use quipu_command::output::table::Column::{Number, Text};
use quipu_command::output::table::{NONE, bytes, grouped, table};
use quipu_command::output::{print, print_json};
use quipu_proto::v1::{DescribeLatencyResponse as Report, FlowLatency, NodeLatency, TargetLatency};

use crate::commands::{connect, is_json};

/// Flows of one node in the table; JSON has them all.
const FLOWS_SHOWN_MAX: usize = 10;

pub(super) async fn run(global: &GlobalArgs) -> anyhow::Result<()> {
    let report = connect(global).await?.admin().latency().await?;
    if is_json(global) {
        return print_json(&report);
    }
    let mut parts = vec![targets(&report)];
    if report.nodes.iter().any(|node| !node.flows.is_empty()) {
        parts.push(flows(&report));
    }
    parts.push(costs(&report));
    if report.nodes.iter().any(|node| node.observes) {
        parts.push("latency.mode=observe: the limits are computed, but nothing waits\n".to_owned());
    }
    parts.extend(report.missing.iter().map(|id| format!("node {id} has not reported\n")));
    print(parts.join("\n").as_bytes())
}

fn active_targets(report: &Report) -> impl Iterator<Item = (u64, &TargetLatency)> {
    let all = report.nodes.iter().flat_map(|node| node.targets.iter().map(|it| (node.node_id, it)));
    all.filter(|(_, target)| target.appends > 0)
}

fn targets(report: &Report) -> String {
    if report.targets_ms.is_empty() {
        return "no topic has a target; set one by `quipu topic set TOPIC latency.p99=20ms`\n"
            .into();
    }
    let mut columns = vec![Text("topic"), Number("target"), Text("state")];
    let numbers = ["node", "appends", "p50", "p99", "validating", "queued", "replicating"];
    columns.extend(numbers.map(Number));
    let mut idle = report.targets_ms.clone();
    let mut rows = Vec::new();
    for (node, it) in active_targets(report) {
        idle.remove(&it.topic);
        let state = match it.unreachable_p99_us {
            Some(_) => "unreachable",
            None if it.p99_us > it.target_us => "missed",
            None => "met",
        };
        let target = format!("{} ms", it.target_us / 1_000);
        let mut row =
            vec![it.topic.clone(), target, state.into(), node.to_string(), grouped(it.appends)];
        let times = [it.p50_us, it.p99_us, it.validating_us, it.queued_us, it.replicating_us];
        row.extend(times.map(|us| ms(us as f64)));
        rows.push(row);
    }
    let state = if report.missing.is_empty() { "idle" } else { "unknown" };
    for (topic, target_ms) in idle {
        let mut row = vec![topic, format!("{target_ms} ms"), state.to_owned()];
        row.resize(columns.len(), NONE.to_owned());
        rows.push(row);
    }
    rows.sort();
    table(&columns, rows)
}

fn flows(report: &Report) -> String {
    let mut columns = vec![Text("other work")];
    let held =
        if report.nodes.iter().any(|node| node.observes) { "would wait" } else { "held back" };
    columns.extend(["node", "bytes", "share", "limit", held, "mean wait"].map(Number));
    columns.push(Text("for"));
    let tightest = active_targets(report).max_by_key(|(_, it)| {
        it.p99_us.saturating_mul(1_000) / it.unreachable_p99_us.unwrap_or(it.target_us).max(1)
    });
    let row = |node: &NodeLatency, it: &FlowLatency| {
        let reason = match tightest.filter(|_| it.share_max.is_some()) {
            _ if it.held == 0 => NONE.to_owned(),
            Some((_, target)) => format!("the target of {}", target.topic),
            None => "other topics".to_owned(),
        };
        vec![
            format!("{} {}", it.work, it.topic),
            node.node_id.to_string(),
            bytes(it.bytes),
            percent(Some(it.share)),
            percent(it.share_max),
            format!("{} of {}", grouped(it.held), grouped(it.requests)),
            ms(it.held_us as f64 / it.held.max(1) as f64),
            reason,
        ]
    };
    let shown = report
        .nodes
        .iter()
        .flat_map(|node| node.flows.iter().take(FLOWS_SHOWN_MAX).map(move |flow| row(node, flow)));
    table(&columns, shown)
}

fn costs(report: &Report) -> String {
    let columns = ["node", "sync", "each MiB", "each request", "prediction error"].map(Number);
    let rows = report.nodes.iter().map(|it| {
        let [sync, mib, request] = [it.sync_us, it.sync_us_per_mib, it.request_us].map(ms);
        vec![it.node_id.to_string(), sync, mib, request, percent(it.sync_error)]
    });
    table(&columns, rows)
}

fn ms(us: f64) -> String {
    format!("{:.2} ms", us / 1e3)
}

fn percent(part: Option<f64>) -> String {
    part.map_or_else(|| NONE.to_owned(), |part| format!("{:.0} %", part * 100.0))
}
