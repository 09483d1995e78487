//! `bench events`: measures filters against plain reads, searches, state loads, and the cost of the
//! event index.
//!
//! `orders` generates the events, and `scans` measures the filters.

mod orders;
mod scans;

use std::time::Duration;

use anyhow::ensure;
use quipu_cel::Fold;
use quipu_client::{Client, Events, Moment, NewTopic};
use quipu_command::args::GlobalArgs;
use quipu_command::failure::usage;
use quipu_command::latency::Latencies;
use quipu_query::folded::Folded;
use serde_json::json;
use tokio::time::Instant;

use self::orders::{Orders, TRACE_EVENTS};
use super::figure;
use super::report::{Report, Run};
use super::target::Target;
use crate::args::EventsBenchArgs;

const PARTITIONS: u32 = 6;
const INDEXED: (&str, &str) = ("events", "indexed");
const KEYED: (&str, &str) = ("keys", "indexed");

/// Pairs of append runs, one with an index and one without, that are compared.
const TURNS: usize = 5;

/// Maximum number of searches, of up to 10 s each, while waiting for an index to catch up.
const WAITS_MAX: u32 = 100;

pub(super) async fn run(global: &GlobalArgs, args: &EventsBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let target = Target::open(global, &args.target).await?;
        let mut run = Run::default();
        if !target.is_temporary() {
            return usage("`bench events` starts nodes of its own; leave out --nodes and --dir");
        }
        let client = target.client().await?;
        Box::pin(states(&client, args.events / 100, &mut run)).await?;
        Box::pin(scans::measure(&client, args.events / 5, &mut run)).await?;
        Box::pin(appends(&client, args.events / 40, &mut run)).await?;
        Box::pin(searches(&target, args.events, &mut run)).await?;
        runs.push(run);
    }
    let settings = json!({ "events": args.events, "partitions": PARTITIONS });
    Report { bench: "events", settings, runs }.finish(global, args.target.svg.as_deref())
}

/// Measures loading the state of a key with many events, the last ten after its snapshot.
async fn states(client: &Client, count: u64, run: &mut Run) -> anyhow::Result<()> {
    create(client, "account", 1, &[KEYED]).await?;
    create(client, "snapshots", 1, &[KEYED]).await?;
    Orders { keys: 1, ..Orders::new(count) }.append(client, "account").await?;
    let states =
        Folded::new(Fold::default()).repository(client, "account", Some("snapshots".into()));
    states.load("0", Moment::Version(count - 10)).await?;
    let took = timed(100, async || Ok(states.load("0", Moment::Now).await?.version == count));
    run.set(figure::STATE_P50_MS, took.await?.percentile_ms(0.5));
    Ok(())
}

/// Appends 1 KiB events at full speed, alternating between topics with and without an index.
async fn appends(client: &Client, count: u64, run: &mut Run) -> anyhow::Result<()> {
    let mut shares = Vec::new();
    let mut behind = Duration::ZERO;
    let orders = Orders { data_bytes: 1_024, ..Orders::new(count) };
    for turn in 0..TURNS {
        let mut seconds = [0.0; 2];
        for with in [turn % 2, 1 - turn % 2] {
            let topic = format!("appends-{turn}-{with}");
            create(client, &topic, 1, &[INDEXED][..with]).await?;
            seconds[with] = orders.append(client, &topic).await?.as_secs_f64();
            if with == 1 {
                let begun = Instant::now();
                wait_until_indexed(client, &topic).await?;
                behind = behind.max(begun.elapsed());
            }
            client.admin().delete_topic(&topic).await?;
        }
        shares.push(seconds[0] / seconds[1]);
    }
    shares.sort_by(f64::total_cmp);
    run.set(figure::INDEXED_APPEND_SHARE, shares[TURNS / 2]);
    run.set(figure::INDEX_BEHIND_S, behind.as_secs_f64());
    Ok(())
}

/// Enables the index on an existing topic, then measures indexing, `trace` and `get`.
async fn searches(target: &Target, count: u64, run: &mut Run) -> anyhow::Result<()> {
    let client = target.client().await?;
    create(&client, "orders", PARTITIONS, &[]).await?;
    Orders::new(count).append(&client, "orders").await?;
    let before = target.table_bytes()?;
    let begun = Instant::now();
    client.admin().alter_topic("orders", [(INDEXED.0.into(), INDEXED.1.into())]).await?;
    let events = wait_until_indexed(&client, "orders").await?;
    run.set(figure::INDEXED_PER_S, count as f64 / begun.elapsed().as_secs_f64());
    let mut rng = fastrand::Rng::with_seed(1);
    let mut random_id = || orders::id(rng.u64(..count - count % TRACE_EVENTS));
    let trace =
        async || Ok(events.trace(random_id(), 1_000).await?.records().len() as u64 == TRACE_EVENTS);
    run.set(
        figure::TRACE_P50_MS,
        timed(count.min(100_000) / 1_000, trace).await?.percentile_ms(0.5),
    );
    let get = async || Ok(events.get(random_id()).await?.len() == 1);
    run.set_latencies(&timed(count.min(200_000) / 100, get).await?);
    let bytes = target.table_bytes()?.saturating_sub(before);
    run.set(figure::INDEX_BYTES_PER_EVENT, bytes as f64 / count as f64);
    Ok(())
}

async fn create(
    client: &Client,
    name: &str,
    partitions: u32,
    settings: &[(&str, &str)],
) -> anyhow::Result<()> {
    let configs = settings.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
    client.admin().create_topic(NewTopic { configs, ..NewTopic::new(name, partitions) }).await?;
    // The first read waits for a leader election, which must not be part of a measurement.
    client.list_offsets(name, 0, quipu_client::Position::Latest).await?;
    Ok(())
}

/// Waits until the indexes of all replicas have reached the ends of their logs.
async fn wait_until_indexed(client: &Client, topic: &str) -> anyhow::Result<Events> {
    let events = client.events_in(&[topic]).await?;
    let nodes = client.admin().describe_cluster().await?.nodes;
    let replicas = events
        .partitions()
        .iter()
        .flat_map(|partition| nodes.iter().map(move |node| (partition, node)));
    let waits = replicas.map(async |(partition, node)| {
        let node = Some(node.node_id);
        let max_wait = Duration::from_secs(10);
        let options = quipu_client::FindOptions { node, max_wait, ..Default::default() };
        for _ in 0..WAITS_MAX {
            let found = client.find(partition, &[], &options).await?;
            if found.next_offset >= found.high_watermark {
                return Ok(());
            }
        }
        anyhow::bail!("the index of {topic} does not reach the end")
    });
    futures::future::try_join_all(waits).await?;
    Ok(events)
}

/// Times `count` calls. Each call returns whether its result is correct.
async fn timed(
    count: u64,
    mut call: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<Latencies> {
    let mut latencies = Latencies::default();
    for _ in 0..count {
        let begun = Instant::now();
        ensure!(call().await?, "a result is wrong");
        latencies.record(begun.elapsed());
    }
    Ok(latencies)
}
