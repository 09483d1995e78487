//! `bench idle`: the cost of partitions without traffic, the latency of the first append to a
//! quiesced partition, and the recovery of all of them from the loss of a node.

use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use local_nodes::usage::usage;
use quipu_client::{AppendOptions, AppendRecord, Client, Outcome, ProduceRecord, ProducerConfig};
use quipu_command::args::GlobalArgs;
use quipu_command::failure;
use quipu_command::latency::Latencies;
use quipu_command::output::live::progress;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::meter::Window;
use super::report::{Report, Run};
use super::target::Target;
use super::topic::BenchTopic;
use super::{figure, measure_cost};
use crate::args::IdleBenchArgs;

/// A partition that has taken no append this long after the kill counts as not recovered.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The most that one topic can have; more partitions are spread over several.
const TOPIC_PARTITIONS: u32 = 4_096;

pub(super) async fn run(global: &GlobalArgs, args: &IdleBenchArgs) -> anyhow::Result<()> {
    if args.kill && args.replicas == 1 {
        return failure::usage("--kill needs 3 or 5 replicas");
    }
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let mut target = Target::open(global, &args.target).await?;
        if args.kill {
            target.check_local("idle --kill")?;
        }
        runs.push(run_once(&mut target, args).await?);
    }
    let settings = json!({
        "partitions": args.partitions,
        "replicas": args.replicas,
        "settle_s": args.settle,
        "seconds": args.seconds,
        "wake": args.wake,
        "kill": args.kill,
    });
    Report { bench: "idle", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn run_once(target: &mut Target, args: &IdleBenchArgs) -> anyhow::Result<Run> {
    let bar = progress(None);
    let client = target.client().await?;
    let settle = Duration::from_secs(args.settle);
    let window = || Window::after(Duration::ZERO, Duration::from_secs(args.seconds));
    bar.set_message("looking at the nodes without partitions");
    sleep(settle).await;
    let empty = measure_cost(target, window()).await?;
    bar.set_message("creating partitions");
    let begun = Instant::now();
    let mut topics = Vec::new();
    for number in 0..args.partitions.div_ceil(TOPIC_PARTITIONS) {
        let partitions = TOPIC_PARTITIONS.min(args.partitions - number * TOPIC_PARTITIONS);
        let topic = BenchTopic::create(&client, partitions, args.replicas).await?;
        topic.wait_for_leaders(&client).await?;
        topics.push(topic);
    }
    let created = begun.elapsed();
    bar.set_message("looking at the nodes with idle partitions");
    sleep(settle).await;
    let idle = measure_cost(target, window()).await?;
    let mut run = Run::default();
    run.set(figure::CPU_PER_NODE_EMPTY, empty.cpu_per_s_max());
    run.set(figure::CPU_PER_NODE, idle.cpu_per_s_max());
    run.set(figure::RSS_BYTES_EMPTY, empty.rss_bytes_max());
    run.set(figure::RSS_BYTES_MAX, idle.rss_bytes_max());
    run.set(figure::CREATE_S, created.as_secs_f64());
    run.set_nodes(&idle);
    bar.set_message("waking partitions");
    let mut latencies = Latencies::default();
    let all = topics.iter().flat_map(|topic| (0..TOPIC_PARTITIONS).map(move |it| (topic, it)));
    for (_, (topic, partition)) in (0..args.wake.min(args.partitions)).zip(all) {
        let at = Instant::now();
        let record = vec![AppendRecord::new("wake")];
        match client.append(&topic.name, partition, record, AppendOptions::default()).await {
            Ok(_) => latencies.record(at.elapsed()),
            Err(error) => run.failed(error.to_string(), Outcome::Definite),
        }
    }
    run.set_latencies(&latencies);
    if args.kill {
        bar.set_message("killing a node");
        recover(target, &client, &topics, &mut run).await?;
    }
    bar.finish_and_clear();
    for topic in topics {
        topic.end(&client, target).await.context("after the bench")?;
    }
    Ok(run)
}

/// Kills the node that leads most partitions, and waits for one append to every partition.
async fn recover(
    target: &mut Target,
    client: &Client,
    topics: &[BenchTopic],
    run: &mut Run,
) -> anyhow::Result<()> {
    let mut partitions = Vec::new();
    for topic in topics {
        let described = topic.wait_for_leaders(client).await?.partitions;
        partitions.extend(described.into_iter().map(|one| (topic, one)));
    }
    let led =
        |node_id: &u64| partitions.iter().filter(|(_, one)| one.leader == Some(*node_id)).count();
    let victim = target.nodes().iter().map(|node| node.node_id).max_by_key(led);
    let victim = victim.context("the cluster has no nodes")?;
    let config = ProducerConfig { delivery_timeout: RECOVERY_TIMEOUT, ..ProducerConfig::default() };
    let producer = client.producer(config)?;
    let log_bytes_before = target.log_bytes()?;
    let killed = Instant::now();
    target.kill(victim)?;
    let deliveries = FuturesUnordered::new();
    for (topic, one) in &partitions {
        let record = ProduceRecord::new(topic.name.as_str(), "recover");
        let record = ProduceRecord { partition: Some(one.partition), ..record };
        deliveries.push(producer.send(record).await);
    }
    let errors: Vec<_> = deliveries.filter_map(async |result| result.err()).collect().await;
    run.set(figure::RECOVERY_S, errors.is_empty().then(|| killed.elapsed().as_secs_f64()));
    run.set(figure::ELECTIONS_LOST, errors.len() as f64);
    if let Some(error) = errors.first() {
        run.failed(error.to_string(), error.outcome());
    }
    let alive = target.nodes().iter().filter_map(|node| usage(node.process.as_ref()?.pid).ok());
    let peaks = alive.map(|used| used.resident_bytes_max as f64);
    run.set(figure::RSS_BYTES_PEAK, peaks.reduce(f64::max));
    let log_bytes = target.log_bytes()?;
    run.set(figure::LOG_BYTES, log_bytes as f64);
    run.set(figure::RECOVERY_LOG_BYTES, log_bytes.saturating_sub(log_bytes_before) as f64);
    if !target.is_temporary() {
        target.restart(victim).await?;
    }
    Ok(())
}
