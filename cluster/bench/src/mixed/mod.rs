//! `bench mixed`: the latency of small appends beside bulk work, and what they cost that work.
//!
//! Each kind of work (see `bulk`) gets a new cluster. It runs alone BEFORE the small topic exists,
//! so that no latency target holds it back.

pub(super) mod args;
mod bulk;

use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum as _;
use quipu_client::ProducerConfig;
use quipu_command::args::GlobalArgs;
use quipu_command::output::live::progress;
use serde_json::json;
use tokio::sync::oneshot;

use self::args::{BulkArg, MixedBenchArgs};
use self::bulk::Bulk;
use super::figure::{self, Figure};
use super::load::{Amount, Load};
use super::meter::{Meter, Window};
use super::payload::Payload;
use super::report::{Report, Run};
use super::target::Target;
use super::topic::BenchTopic;
use crate::args::{PayloadArg, ValueArgs};

const SMALL: ValueArgs = ValueArgs { record_bytes: 100, payload: PayloadArg::Random };

/// Each span of this length meets or misses the target.
const SPAN: Duration = Duration::from_secs(10);

pub(super) async fn run(global: &GlobalArgs, args: &MixedBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        runs.push(run_once(global, args).await?);
    }
    let settings = json!({
        "beside": args.beside,
        "rate": args.rate,
        "target_ms": args.target_ms,
        "set_target": args.set_target,
        "producers": args.producers,
        "records": args.records,
        "warmup_s": args.time.warmup,
        "alone_seconds": args.alone_seconds,
        "seconds": args.time.seconds,
    });
    Report { bench: "mixed", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn run_once(global: &GlobalArgs, args: &MixedBenchArgs) -> anyhow::Result<Run> {
    let mut run = Run::default();
    let bar = progress(None);
    bar.set_message("small appends alone");
    let mut target = Target::open(global, &args.target).await?;
    if args.beside.contains(&BulkArg::NewNode) {
        target.check_local("mixed --beside new-node")?;
    }
    let (mut alone, ()) =
        append_beside(&mut target, args, args.alone_seconds, async |_, _| Ok(())).await?;
    drop(target);
    run.set_latencies(&alone.latencies);
    run.add_failures(&alone);
    run.points = alone.points();
    run.set(figure::WINDOWS, args.time.seconds.div_ceil(SPAN.as_secs()) as f64);
    for kind in BulkArg::value_variants().iter().filter(|kind| args.beside.contains(kind)) {
        let [p50, p99, windows_met, rate, ratio] = figures(*kind);
        bar.set_message("bulk work, alone and beside small appends");
        let mut target = Target::open(global, &args.target).await?;
        let bulk = Bulk::prepare(&target, *kind, args).await?;
        let rate_alone = bulk.run(&mut target, window(args, args.alone_seconds), &mut run).await?;
        let work = async |target: &mut Target, window| bulk.run(target, window, &mut run).await;
        let (small, rate_beside) =
            append_beside(&mut target, args, args.time.seconds, work).await?;
        run.add_failures(&small);
        run.set(p50, small.latencies.percentile_ms(0.5));
        run.set(p99, small.latencies.percentile_ms(0.99));
        run.set(windows_met, small.spans_within(args.target_ms.into()) as f64);
        run.set(rate, rate_beside);
        run.set(ratio, (rate_alone > 0.0).then(|| rate_beside / rate_alone));
        bulk.topic.end(&target.client().await?, &target).await?;
    }
    bar.finish_and_clear();
    Ok(run)
}

/// Measures small appends to a new topic for `seconds`, while `work` runs.
///
/// They have a thread and connections of their own, or they would queue behind the bulk work in
/// this process. If `work` outlasts the window they go on unmeasured, so that it never runs alone.
async fn append_beside<T>(
    target: &mut Target,
    args: &MixedBenchArgs,
    seconds: u64,
    work: impl AsyncFnOnce(&mut Target, Window) -> anyhow::Result<T>,
) -> anyhow::Result<(Meter, T)> {
    let client = target.client().await?;
    let topic = BenchTopic::create(&client, 1, 3).await?;
    if args.set_target {
        topic.set(&client, "latency.p99", format!("{}ms", args.target_ms)).await?;
    }
    topic.wait_for_leaders(&client).await?;
    let load = Load {
        topic: topic.name.clone(),
        partitions: 1,
        is_round_robin: false,
        payload: Payload::new(&SMALL)?,
        config: ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() },
        amount: Amount::Rate(args.rate),
        stamped_since: None,
        producers: 1,
    };
    let window = window(args, seconds);
    let connecting = target.client();
    let (working, work_ended) = oneshot::channel::<()>();
    let appending = tokio::task::spawn_blocking(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let clients = [connecting.await?];
            let meter = Meter::new(window).with_spans(SPAN);
            let measured = load.clone().measure(&clients, meter).await?;
            let rest = Window::after(Duration::from_hours(24), Duration::ZERO);
            tokio::select! {
                _ = work_ended => {}
                ended = load.measure(&clients, Meter::new(rest)) => drop(ended?),
            }
            anyhow::Ok(measured)
        })
    });
    let done = work(target, window).await?;
    drop(working);
    let meter = appending.await.context("the producer panicked")??;
    topic.end(&client, target).await?;
    Ok((meter, done))
}

fn window(args: &MixedBenchArgs, seconds: u64) -> Window {
    Window::after(Duration::from_secs(args.time.warmup), Duration::from_secs(seconds))
}

fn figures(kind: BulkArg) -> [Figure; 5] {
    match kind {
        BulkArg::Producer => [
            figure::PRODUCER_P50_MS,
            figure::PRODUCER_P99_MS,
            figure::PRODUCER_WINDOWS_MET,
            figure::PRODUCER_BYTES_PER_S,
            figure::PRODUCER_RATIO,
        ],
        BulkArg::Replays => [
            figure::REPLAYS_P50_MS,
            figure::REPLAYS_P99_MS,
            figure::REPLAYS_WINDOWS_MET,
            figure::REPLAYS_BYTES_PER_S,
            figure::REPLAYS_RATIO,
        ],
        BulkArg::NewNode => [
            figure::NEW_NODE_P50_MS,
            figure::NEW_NODE_P99_MS,
            figure::NEW_NODE_WINDOWS_MET,
            figure::NEW_NODE_BYTES_PER_S,
            figure::NEW_NODE_RATIO,
        ],
    }
}
