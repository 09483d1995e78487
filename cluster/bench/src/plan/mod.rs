//! `quipu plan`: sizes a cluster for a load. This file checks the input and prints the answer.
//!
//! `model` computes it, from the costs in `machine`.

mod args;
pub(crate) mod machine;
mod model;

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use quipu_batch::BATCH_BYTES_MAX;
use quipu_command::args::{GlobalArgs, OutputForm};
use quipu_command::failure::{CommandError, usage};
use quipu_command::interrupts::Interrupts;
use quipu_command::output::table::{Column, table};
use quipu_command::output::{print, print_json};
use quipu_command::text_file;
use serde_json::{Value, json};

pub use self::args::PlanArgs;
use self::machine::Machine;
use self::model::{Model, Plan};
use crate::args::TargetArgs;
use crate::calibration;
use crate::report::number;

/// Prints the plan, and then fails if the hosts can't carry the load for a year.
pub async fn run(global: &GlobalArgs, args: PlanArgs) -> anyhow::Result<()> {
    let PlanArgs { load, hosts, .. } = args;
    if hosts.node_count.is_some_and(|count| count < load.replicas) {
        return usage(format!("{0} replicas need a --node-count of {0} or more", load.replicas));
    }
    if load.record_bytes * load.batch_records > BATCH_BYTES_MAX as f64 {
        let mib = BATCH_BYTES_MAX >> 20;
        return usage(format!(
            "an append has at most {mib} MiB; lower --record-bytes or --batch-records"
        ));
    }
    let measured = match &args.machine {
        Some(file) => read(file).await.or_else(|error| {
            usage(format!("can't use {} as an earlier plan in JSON: {error:#}", file.display()))
        })?,
        None => {
            let target =
                TargetArgs { repeat: 1, svg: None, below: args.below, quipud: args.quipud };
            let mut interrupts = Interrupts::listen()?;
            tokio::select! {
                measured = calibration::measure(global, &target) => measured?,
                () = interrupts.next() => return Err(CommandError::Interrupted.into()),
            }
        }
    };
    ensure!(measured.is_valid(), "the measurement is unusable: is the machine busy?");
    let machine = Machine {
        cores: args.cores.unwrap_or(measured.cores),
        sync_ms: args.sync_ms.unwrap_or(measured.sync_ms),
        disk_bytes_per_s: args.disk_bytes_per_s.unwrap_or(measured.disk_bytes_per_s),
        ..measured
    };
    let model = Model { load, hosts, machine };
    let plan = model.plan();
    if global.output == OutputForm::Json {
        let mut object = json!(model);
        object["plan"] = json!(plan);
        object["assumptions"] = json!(model.assumptions());
        print_json(&object)?;
    } else {
        print(text(&model, &plan).as_bytes())?;
    }
    if !plan.short_of.is_empty() {
        bail!(
            "not enough {} for a year of this load; try a shorter --retention, larger hosts or \
             batches, or more partitions on more nodes",
            plan.short_of.join(" and ")
        );
    }
    Ok(())
}

async fn read(file: &Path) -> anyhow::Result<Machine> {
    let earlier: Value = serde_json::from_str(&text_file::read(file).await?)?;
    let machine = earlier.get("machine").context("it has no key `machine`")?;
    let machine: Machine = serde_json::from_value(machine.clone())?;
    ensure!(machine.is_valid(), "a figure of its machine is out of range");
    Ok(machine)
}

fn text(model: &Model, plan: &Plan) -> String {
    let or = |value: Option<f64>, word: &str| value.map_or_else(|| word.to_owned(), number);
    let odds = Some(plan.majority_loss_per_year.recip()).filter(|odds| odds.is_finite());
    let rows = [
        ("nodes", plan.nodes.to_string()),
        ("disk of a node, GB", number((plan.disk_bytes / 1e9).ceil())),
        ("memory of a node, MB", number((plan.memory_bytes / 1e6).ceil())),
        ("highest rate, records/s", number(plan.rate_max)),
        ("limited by", plan.bottleneck.to_owned()),
        ("utilisation, %", number(plan.utilisation * 100.0)),
        ("p50, ms", or(plan.p50_ms, "unbounded")),
        ("p99, ms", or(plan.p99_ms, "unbounded")),
        ("queue length, appends", or(plan.queue_length, "unbounded")),
        ("days until the disk is full", or(plan.days_until_full, "never")),
        (
            "chance of losing a majority in a year",
            odds.map_or("0".to_owned(), |odds| format!("1 in {}", number(odds))),
        ),
    ];
    let rows = rows.map(|(label, value)| vec![label.to_owned(), value]);
    let Machine { cores, sync_ms, disk_bytes_per_s, .. } = model.machine;
    format!(
        "{}\nAssumptions:\n- A host has {cores} cores; its disk syncs in {sync_ms} ms and writes \
         {:.0} MB/s.\n- {}\n",
        table(&[Column::Text("figure"), Column::Number("value")], rows),
        disk_bytes_per_s / 1e6,
        model.assumptions().join("\n- ")
    )
}
