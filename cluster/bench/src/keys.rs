//! `bench keys`: compares conditional appends to a partition with very many keys and to one with
//! few, then restarts a killed node and gives the large partition a new replica.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use quipu_client::{
    AppendOptions, AppendRecord, Client, FetchOptions, Fetched, KeyVersion, NewTopic, Position,
    ProducerIdentity, ReadKeyOptions, ReadLevel,
};
use quipu_command::args::GlobalArgs;
use quipu_command::failure::usage;
use quipu_command::latency::Latencies;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::figure;
use super::report::{Report, Run};
use super::sample::Sample;
use super::target::Target;
use crate::args::KeysBenchArgs;

const MANY: &str = "many";
const FEW_KEYS: u64 = 10_000;
const WRITERS: u64 = 16;
const BATCH_KEYS: u64 = 2_000;
/// Each topic is measured this often, in turns with the other.
const TURNS: u32 = 5;
/// The longest wait for retention, and for a new replica.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// Appends to its own share of a topic's keys, so that it knows their versions.
struct Writer {
    topic: &'static str,
    keys: u64,
    number: u64,
    identity: ProducerIdentity,
    /// The keys whose version is no longer 1.
    versions: BTreeMap<u64, u64>,
    rng: fastrand::Rng,
}

pub(super) async fn run(global: &GlobalArgs, args: &KeysBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let mut target = Target::open(global, &args.target).await?;
        if !target.is_temporary() || target.nodes().len() != 3 {
            return usage(
                "`bench keys` starts three nodes of its own; leave out --nodes and --dir",
            );
        }
        runs.push(Box::pin(measure(&mut target, args)).await?);
    }
    let settings = json!({ "keys": args.keys, "writers": WRITERS });
    Report { bench: "keys", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn measure(target: &mut Target, args: &KeysBenchArgs) -> anyhow::Result<Run> {
    let mut run = Run::default();
    let client = target.client().await?;
    let mut few = fill(&client, "few", FEW_KEYS).await?;
    let begun = Instant::now();
    let mut many = fill(&client, MANY, args.keys).await?;
    run.set(figure::NEW_KEYS_PER_S, args.keys as f64 / begun.elapsed().as_secs_f64());

    let (mut of_few, mut of_many) = (Latencies::default(), Latencies::default());
    let duration = Duration::from_secs(args.seconds);
    for _ in 0..TURNS {
        for (writers, latencies) in [(&mut few, &mut of_few), (&mut many, &mut of_many)] {
            let end = Instant::now() + duration / TURNS;
            append_until(&client, writers, latencies, || Instant::now() >= end).await?;
        }
    }
    run.set(figure::RECORDS_PER_S, of_many.count() as f64 / duration.as_secs_f64());
    run.set_latencies(&of_many);
    run.set(figure::MANY_KEYS_RATE, of_many.count() as f64 / of_few.count() as f64);
    run.set(figure::MANY_KEYS_P99, of_many.percentile_ms(0.99) / of_few.percentile_ms(0.99));
    let peak_before_kill = Sample::take(target).await?.rss_bytes_peak();

    target.kill(3)?;
    let begun = Instant::now();
    target.restart(3).await?;
    many[0].verify(&client, 3).await?;
    run.set(figure::START_AFTER_KILL_S, begun.elapsed().as_secs_f64());

    run.set(figure::NEW_REPLICA_S, add_replica(target, &client, &mut many).await?.as_secs_f64());
    let peak = Sample::take(target).await?.rss_bytes_peak().max(peak_before_kill);
    run.set(figure::RSS_BYTES_MAX, peak as f64);
    Ok(run)
}

/// Creates a topic of one partition, with one record for each key.
async fn fill(client: &Client, topic: &'static str, keys: u64) -> anyhow::Result<Vec<Writer>> {
    let mut new = NewTopic::new(topic, 1);
    new.configs.insert("keys".to_owned(), "indexed".to_owned());
    if topic == MANY {
        // The default, unless that would leave a small run without a checkpoint.
        new.configs.insert("checkpoint.bytes".to_owned(), (keys * 16).min(64 << 20).to_string());
    }
    client.admin().create_topic(new).await?;
    let batches = futures::stream::iter(0..keys.div_ceil(BATCH_KEYS)).map(async |batch| {
        let first = batch * BATCH_KEYS;
        let records = (first..keys.min(first + BATCH_KEYS)).map(record).collect();
        client.append(topic, 0, records, AppendOptions::default()).await.map(drop)
    });
    batches.buffered(4).try_collect::<()>().await?;
    let writers = (0..WRITERS).map(async |number| {
        let (identity, rng) = (client.new_producer().await?, fastrand::Rng::with_seed(number));
        Ok(Writer { topic, keys, number, identity, versions: BTreeMap::new(), rng })
    });
    try_join_all(writers).await
}

/// Moves a replica to a new node while the writers go on, and returns how long that took.
async fn add_replica(
    target: &mut Target,
    client: &Client,
    writers: &mut [Writer],
) -> anyhow::Result<Duration> {
    let admin = client.admin();
    // Otherwise the replica would count the keys from the log instead of receiving them.
    let stored = admin.node_status(1).await?.bytes;
    admin.trim_partition(MANY, 0, None).await?;
    wait_for(async || Ok(admin.node_status(1).await?.bytes < stored)).await?;
    let new = target.add_node().await?;
    target.wait_healthy().await?;
    let is_moved = Cell::new(false);
    let moved = async {
        let begun = Instant::now();
        admin.move_replicas(MANY, 0, &[1, 2, new]).await?;
        wait_for(async || Ok(admin.list_moves().await?.is_empty())).await?;
        // The replica votes before it has applied its last entries.
        let end = client.list_offsets(MANY, 0, Position::Latest).await?.high_watermark;
        let local =
            FetchOptions { node: Some(new), level: ReadLevel::Committed, ..Default::default() };
        let has_applied = |fetched: Fetched| fetched.high_watermark >= end;
        wait_for(async || {
            Ok(client.fetch(MANY, 0, end, local.clone()).await.is_ok_and(has_applied))
        })
        .await?;
        is_moved.set(true);
        anyhow::Ok(begun.elapsed())
    };
    let mut latencies = Latencies::default();
    let appends = append_until(client, writers, &mut latencies, || is_moved.get());
    let (took, ()) = tokio::try_join!(moved, appends)?;
    for _ in 0..100 {
        try_join_all(writers.iter_mut().map(|writer| writer.verify(client, new))).await?;
    }
    Ok(took)
}

async fn wait_for(is_done: impl AsyncFn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !is_done().await? {
        ensure!(begun.elapsed() < WAIT_MAX, "the new replica is not ready in time");
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

async fn append_until(
    client: &Client,
    writers: &mut [Writer],
    latencies: &mut Latencies,
    is_over: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let loops = writers.iter_mut().map(async |writer| {
        let mut took = vec![writer.append(client).await?];
        while !is_over() {
            took.push(writer.append(client).await?);
        }
        anyhow::Ok(took)
    });
    try_join_all(loops).await?.into_iter().flatten().for_each(|took| latencies.record(took));
    Ok(())
}

impl Writer {
    /// One of this writer's keys, and its version.
    fn random_key(&mut self) -> (u64, u64) {
        let key = self.rng.u64(..self.keys / WRITERS) * WRITERS + self.number;
        (key, self.versions.get(&key).copied().unwrap_or(1))
    }

    async fn append(&mut self, client: &Client) -> anyhow::Result<Duration> {
        let (key, version) = self.random_key();
        let options = AppendOptions {
            expect_versions: vec![KeyVersion::new(name(key), version)],
            identity: Some(self.identity),
            ..AppendOptions::default()
        };
        let begun = Instant::now();
        client.append(self.topic, 0, vec![record(key)], options).await?;
        self.identity.sequence_first += 1;
        self.versions.insert(key, version + 1);
        Ok(begun.elapsed())
    }

    /// Compares the version of a random key with that on one node.
    async fn verify(&mut self, client: &Client, node: u64) -> anyhow::Result<()> {
        let (key, version) = self.random_key();
        let options = ReadKeyOptions {
            after_version: u64::MAX,
            node: Some(node),
            ..ReadKeyOptions::default()
        };
        let actual = client.read_key(self.topic, name(key), options).await?.version;
        ensure!(actual == version, "node {node} has version {actual} of key {key}, not {version}");
        Ok(())
    }
}

fn name(key: u64) -> String {
    format!("order-{key}")
}

fn record(key: u64) -> AppendRecord {
    AppendRecord { key: Some(name(key).into()), ..AppendRecord::new("placed") }
}
