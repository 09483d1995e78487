//! `quipu demo`: appends real events to three nodes, kills a leader, and checks the result.
//!
//! - `events`: the data; `schedule`: the send times;
//! - `nodes`: the node processes, which are stopped however the demo ends;
//! - `group`: three consumers of one group, one of which is killed;
//! - `workload`: appends and consumes while a node is killed and restarted;
//! - `progress`: the status line, for display only;
//! - `final_state`: a fresh read and the replicas' hashes after the run;
//! - `history` and `verdict`: the observations, and their checker.

mod content;
mod events;
mod final_state;
mod group;
mod history;
mod nodes;
mod progress;
mod schedule;
mod verdict;
mod workload;

use std::time::Duration;

use anyhow::Context as _;
use local_nodes::quipud;
use quipu_client::{Client, ClientConfig, NewTopic};
use quipu_command::args::{GlobalArgs, OutputForm};
use quipu_command::failure::{self, CommandError};
use quipu_command::interrupts::Interrupts;
use quipu_command::output::{note, print_json, print_line};
use serde_json::json;

use crate::args::DemoArgs;
use crate::demo::group::DemoGroup;
use crate::demo::nodes::DemoNodes;
use crate::demo::progress::Progress;
use crate::demo::verdict::{Verdict, check_history};
use crate::demo::workload::Workload;
use crate::first_steps;

const TOPIC: &str = "flights";
const PARTITIONS: u32 = 6;
const REPLICAS: u32 = 3;

/// Maximum number of violations printed; a broken cluster may have thousands.
const VIOLATIONS_SHOWN: usize = 20;

/// Runs the demo. Its nodes and their data are removed, unless it succeeds with `--keep`.
pub(crate) async fn run(global: &GlobalArgs, args: DemoArgs) -> anyhow::Result<()> {
    if args.print_events {
        return quipu_command::output::print(&events::flights()?);
    }
    let mut interrupts = Interrupts::listen()?;
    tokio::select! {
        ended = Box::pin(run_to_verdict(global, args)) => ended,
        () = interrupts.next() => Err(CommandError::Interrupted.into()),
    }
}

async fn run_to_verdict(global: &GlobalArgs, args: DemoArgs) -> anyhow::Result<()> {
    let events = events::load(args.data.as_deref())?;
    let quipud = quipud::find(args.quipud.as_deref(), &[])?;
    let progress = Progress::begin(events.len());

    progress.log("starting three nodes");
    let mut nodes = DemoNodes::start(quipud, global.dir.as_deref()).await?;
    if let Some(servers) = nodes.bootstrap_servers() {
        progress.log(&format!("Kafka clients can connect, too: bootstrap.servers={servers}"));
    }
    let client = connect(&nodes).await?;
    let mut topic = NewTopic { replication_factor: REPLICAS, ..NewTopic::new(TOPIC, PARTITIONS) };
    if args.keep {
        topic.configs.extend(["keys", "events"].map(|name| (name.into(), "indexed".into())));
    }
    client.admin().create_topic(topic).await.context("can't create the topic")?;
    progress.log(&format!(
        "appending {} events to {PARTITIONS} partitions, {REPLICAS} replicas each",
        events.len()
    ));
    let workload = Workload {
        client,
        group: Some(DemoGroup::start(&nodes.addresses())?),
        events,
        duration: Duration::from_secs(args.seconds),
        progress: progress.clone(),
    };
    let mut history = workload.run(&mut nodes).await?;

    progress.log("reading everything back and asking the replicas");
    if let Err(error) = nodes.wait_healthy().await {
        // Continue anyway: the verdict shows whether data was affected.
        progress.log(&failure::text(&error));
    }
    // Use a new client, which has no state from the run.
    let reader = connect(&nodes).await?;
    history.read = final_state::read_all(&reader).await?;
    history.nodes = nodes.ids();
    history.replicas = final_state::replicas(&reader, &history).await?;
    progress.end();
    report(global, &check_history(&history))?;
    let next_steps = if args.keep { nodes.keep().await? } else { first_steps::after_demo() };
    if global.output != OutputForm::Json {
        print_line(&next_steps)?;
    } else if args.keep {
        note(&next_steps);
    }
    Ok(())
}

async fn connect(nodes: &DemoNodes) -> anyhow::Result<Client> {
    Client::connect(ClientConfig::new(nodes.addresses())).await.context("can't reach the nodes")
}

#[allow(clippy::print_stderr, reason = "the offending records are no part of the verdict line")]
fn report(global: &GlobalArgs, verdict: &Verdict) -> anyhow::Result<()> {
    if global.output == OutputForm::Json {
        let violations: Vec<String> = verdict.violations.iter().map(ToString::to_string).collect();
        print_json(&json!({
            "verdict": verdict.to_string(),
            "good": verdict.is_good(),
            "acked": verdict.acked,
            "read": verdict.read,
            "lost": verdict.lost(),
            "duplicated": verdict.duplicated(),
            "reordered": verdict.reordered(),
            "failover_ms": verdict.failover.map(|failover| failover.as_millis()),
            "replicas_agree": verdict.replicas_agree(),
            "group_missing": verdict.missing(),
            "violations": violations,
        }))?;
    } else {
        for violation in verdict.violations.iter().take(VIOLATIONS_SHOWN) {
            eprintln!("{violation}");
        }
        let more = verdict.violations.len().saturating_sub(VIOLATIONS_SHOWN);
        if more > 0 {
            eprintln!("and {more} more; -o json lists all");
        }
        print_line(&verdict.to_string())?;
    }
    if verdict.is_good() { Ok(()) } else { Err(CommandError::Reported.into()) }
}
