//! `bench operate`: the effect on producers of a rolling restart, of adding a node, and of removing
//! it again.
//!
//! Every partition gets records on a fixed schedule throughout, and `stalls` tracks their latency.

mod stalls;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quipu_client::{Admin, NodeStatus, Standing};
use quipu_command::args::GlobalArgs;
use quipu_command::latency::Latencies;
use quipu_command::output::live::progress;
use quipu_command::reconfigure::{RebalanceResult, rebalance, wait_for_node};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::stalls::{Span, Stalls};
use super::figure::{self, Figure};
use super::load::fill;
use super::payload::Payload;
use super::report::{Report, Run};
use super::steady::SteadyLoad;
use super::target::Target;
use super::topic::BenchTopic;
use crate::args::{OperateBenchArgs, PayloadArg, ValueArgs};

/// The measurement of a change continues for this long after it completes.
const QUIET: Duration = Duration::from_secs(2);

/// The benchmark fails if a change takes longer.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);

/// Size of the records that fill the topic before the first change.
const FILLED_RECORD_BYTES: u32 = 1_024;

pub(super) async fn run(global: &GlobalArgs, args: &OperateBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let mut target = Target::open(global, &args.target).await?;
        target.check_local("operate")?;
        let client = target.client().await?;
        let topic = BenchTopic::create(&client, args.partitions, 3).await?;
        topic.wait_for_leaders(&client).await?;
        let values = ValueArgs { record_bytes: FILLED_RECORD_BYTES, payload: PayloadArg::Random };
        let records = u64::from(args.data_bytes / FILLED_RECORD_BYTES);
        let bar = progress(None);
        bar.set_message("filling the topic");
        fill(&client, &topic.name, args.partitions, &Payload::new(&values)?, records).await?;
        bar.finish_and_clear();
        runs.push(measure(&mut target, args, &topic).await?);
        topic.end(&client, &target).await?;
    }
    let settings = json!({
        "partitions": args.partitions,
        "replicas": 3,
        "rate": args.rate,
        "rounds": args.rounds,
        "within_ms": args.within_ms,
        "data_bytes": args.data_bytes,
    });
    Report { bench: "operate", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn measure(
    target: &mut Target,
    args: &OperateBenchArgs,
    topic: &BenchTopic,
) -> anyhow::Result<Run> {
    let stalls = Arc::new(Stalls::new(usize::try_from(args.partitions)?));
    let load = SteadyLoad {
        topic: topic.name.clone(),
        partitions: args.partitions,
        rate: args.rate,
        origin: Instant::now(),
        delivery_timeout: Duration::from_millis(args.within_ms),
    };
    let mut producing = JoinSet::new();
    let load_stalls = Arc::clone(&stalls);
    producing.spawn(load.run(target.client().await?, move |completion| {
        load_stalls.completed(completion);
        Ok(())
    }));
    let mut run = Run::default();
    let mut operations = Operations { target, rate: args.rate, stalls: &stalls, run: &mut run };
    tokio::select! {
        changed = operations.all(args.rounds) => changed?,
        Some(ended) = producing.join_next() => {
            ended.context("the producer panicked")??;
            bail!("the producer ended early");
        }
    }
    drop(producing);
    let tally = stalls.tally();
    run.set(figure::ACKED, tally.acked as f64);
    run.set(figure::FAILED, tally.failed as f64);
    for error in tally.failures {
        run.failed(error.to_string(), error.outcome());
    }
    Ok(run)
}

/// Changes the cluster while the load runs.
struct Operations<'a> {
    target: &'a mut Target,
    rate: u64,
    stalls: &'a Stalls,
    run: &'a mut Run,
}

impl Operations<'_> {
    async fn all(&mut self, rounds: u16) -> anyhow::Result<()> {
        sleep(QUIET).await;
        self.stalls.begin();
        sleep(2 * QUIET).await;
        let steady = self.stalls.end();
        self.report_stalls(&[steady], figure::STEADY_STALL_P99_MS, figure::STEADY_STALL_MAX_MS);
        self.restart_each(rounds).await?;
        let (added, node_id) = self.add().await?;
        let removed = self.remove(node_id).await?;
        let rate_kept = [&added, &removed].map(|span| span.rate_kept(self.rate));
        self.run.set(figure::RATE_KEPT, rate_kept.into_iter().flatten().reduce(f64::min));
        self.report_stalls(&[added], figure::ADD_STALL_P99_MS, figure::ADD_STALL_MAX_MS);
        self.report_stalls(&[removed], figure::REMOVE_STALL_P99_MS, figure::REMOVE_STALL_MAX_MS);
        Ok(())
    }

    /// Does a rolling restart: drains, stops, starts and resumes each node in turn.
    async fn restart_each(&mut self, rounds: u16) -> anyhow::Result<()> {
        let nodes: Vec<u64> = self.target.nodes().iter().map(|node| node.node_id).collect();
        let mut spans = Vec::new();
        let mut took = Duration::ZERO;
        for node_id in nodes.iter().cycle().take(nodes.len() * usize::from(rounds)) {
            let begun = Instant::now();
            self.stalls.begin();
            let admin = self.admin().await?;
            let draining = admin.drain_node(*node_id).await?;
            let drained = |node: &NodeStatus| node.standing == Standing::Drained;
            let deadline = begun + CHANGE_TIMEOUT;
            let (_, done) = wait_for_node(&admin, draining, deadline, drained, |_| ()).await;
            ensure!(done, "node {node_id} was not drained in time");
            self.target.stop(*node_id).await?;
            self.target.restart(*node_id).await?;
            self.target.wait_healthy().await?;
            self.admin().await?.resume_node(*node_id).await?;
            took += begun.elapsed();
            sleep(QUIET).await;
            spans.push(self.stalls.end());
        }
        let restarts = u32::try_from(spans.len())?.max(1);
        self.run.set(figure::RESTART_S, (took / restarts).as_secs_f64());
        self.report_stalls(&spans, figure::RESTART_STALL_P99_MS, figure::RESTART_STALL_MAX_MS);
        Ok(())
    }

    async fn add(&mut self) -> anyhow::Result<(Span, u64)> {
        let begun = Instant::now();
        self.stalls.begin();
        let (node_id, _) = add_node(self.target).await?;
        self.run.set(figure::ADD_S, begun.elapsed().as_secs_f64());
        sleep(QUIET).await;
        Ok((self.stalls.end(), node_id))
    }

    async fn remove(&mut self, node_id: u64) -> anyhow::Result<Span> {
        let begun = Instant::now();
        self.stalls.begin();
        remove_node(self.target, node_id).await?;
        self.run.set(figure::REMOVE_S, begun.elapsed().as_secs_f64());
        sleep(QUIET).await;
        Ok(self.stalls.end())
    }

    /// Connects a new client, because the set of nodes changes.
    async fn admin(&self) -> anyhow::Result<Admin> {
        Ok(self.target.client().await?.admin())
    }

    /// Reports the p99 and maximum of the partitions' longest stalls over all `spans`.
    fn report_stalls(&mut self, spans: &[Span], p99: Figure, max: Figure) {
        let mut latencies = Latencies::default();
        let longest = spans.iter().flat_map(|span| &span.longest);
        longest.for_each(|waited| latencies.record(*waited));
        self.run.set(p99, latencies.percentile_ms(0.99));
        self.run.set(max, latencies.max_ms());
    }
}

/// Adds a node and rebalances replicas and leaders onto it.
pub(super) async fn add_node(target: &mut Target) -> anyhow::Result<(u64, RebalanceResult)> {
    let node_id = target.add_node().await?;
    let admin = target.client().await?.admin();
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    while !is_active(&admin, node_id).await {
        ensure!(Instant::now() < deadline, "node {node_id} did not join in time");
        sleep(Duration::from_millis(100)).await;
    }
    let result = rebalance(&admin, 0, deadline, |_| ()).await?;
    ensure!(result.left.is_none(), "the cluster was not even in time");
    Ok((node_id, result))
}

/// Moves all replicas off a node and removes it from the cluster.
pub(super) async fn remove_node(target: &mut Target, node_id: u64) -> anyhow::Result<()> {
    let admin = target.client().await?.admin();
    let removal = admin.remove_node(node_id, false).await?;
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let (_, done) = wait_for_node(&admin, removal.node, deadline, |_| false, |_| ()).await;
    ensure!(done, "node {node_id} was not removed in time");
    target.forget(node_id).await
}

async fn is_active(admin: &Admin, node_id: u64) -> bool {
    // The node that serves this request may not know the new node yet.
    let status = admin.node_status(node_id).await;
    status.is_ok_and(|node| node.alive && node.standing == Standing::Active)
}
