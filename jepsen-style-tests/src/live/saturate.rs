//! Tests that no leader changes while many partitions are saturated for a long time.
//!
//! The nodes deliberately compete for CPU with each other and with the producers: node heartbeats
//! must get through even when everything else is delayed.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use clap::Args;
use quipu_client::{Client, NewTopic};
use tokio::time::{Instant, sleep};

use crate::live::agreement;
use crate::live::bulk_load::{BulkLoad, LoadStats, Plan};
use crate::live::cluster::LiveCluster;
use crate::live::harness::{Harness, Report};

const TOPIC: &str = "saturate";
const PRODUCERS: u32 = 4;

/// Retention per partition, so that a long run doesn't fill the disk.
const RETAINED_BYTES: u64 = 64 << 20;

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Leadership is stable once it has not changed for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
const SETTLING_CHECKS_MAX: u32 = 20;

/// The counters that must not increase.
const COUNTERS: [&str; 2] = ["quipu_raft_leader_changes_total", "quipu_raft_elections_total"];

/// Appends as fast as it goes.
#[derive(Debug, Args)]
pub(super) struct Saturate {
    /// Partitions, each with three replicas
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: u32,
    /// How long
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Bytes of a record's value
    #[arg(long, default_value_t = 512)]
    value_bytes: usize,
}

/// A snapshot of leadership, which must be the same before and after the load.
#[derive(Debug, PartialEq)]
struct Leadership {
    /// Leader and term of each partition.
    leaders: Vec<(Option<u64>, u64)>,
    /// By node, in the order of [`COUNTERS`].
    counters: Vec<(u64, Vec<f64>)>,
}

impl Saturate {
    /// The requested duration, plus time for setup and the final comparison.
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(400 + self.seconds)
    }

    pub(super) async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        let mut cluster = harness.cluster().await?;
        let client = cluster.client(harness.client_config(1)).await?;
        let configs = [("retention.bytes".to_owned(), RETAINED_BYTES.to_string())];
        let topic = NewTopic {
            replication_factor: 3,
            configs: configs.into(),
            ..NewTopic::new(TOPIC, self.partitions)
        };
        client.admin().create_topic(topic).await?;
        cluster.wait_healthy().await?;
        let before = Leadership::settled(&cluster, &client).await?;

        let clients = producers_clients(harness, &cluster).await?;
        let plan = Plan {
            topic: TOPIC,
            partitions: self.partitions,
            producers: PRODUCERS,
            value_bytes: self.value_bytes,
            rate: 0,
        };
        let stats = LoadStats::default();
        let bulk_load = BulkLoad::start(&clients, &plan, &stats, &Arc::new(AtomicU64::new(0)))?;
        let started = Instant::now();
        self.watch(harness, &cluster, &bulk_load.stats, started).await?;
        let seconds = started.elapsed().as_secs_f64();
        let after = Leadership::of(&cluster, &client).await?;
        bulk_load.stop().await?;

        let (ends, differences) =
            agreement::compare(&client, &cluster.ids(), (TOPIC, self.partitions)).await?;
        let acked = stats.acked();
        let (failed, reason) = stats.failed();
        let (changes, elections) = after.changes_since(&before);
        let terms = after.leaders.iter().zip(&before.leaders).filter(|(a, b)| a != b).count();
        let megabytes_per_s = acked.saturating_mul(u64::try_from(self.value_bytes)?)
            / 1_000_000
            / (started.elapsed().as_secs().max(1));
        let line = format!(
            "verdict: {} partitions saturated for {seconds:.0} s, acked {acked}, failed {failed}, \
             leader changes {changes}, elections {elections}, terms changed {terms}, \
             {megabytes_per_s} MB/s",
            self.partitions
        );
        let violations = cluster.violations();
        let errors_logged = cluster.errors_logged();
        let mut report = Report { line, violations, errors_logged, ..Report::default() };
        report.require(changes == 0.0, || format!("leaders changed {changes} times"));
        report.require(elections == 0.0, || format!("{elections} elections were called"));
        report.require(terms == 0, || format!("{terms} partitions have another leader or term"));
        report.require(failed == 0, || format!("{failed} records failed, the first: {reason:?}"));
        report.require(ends == acked, || format!("acked {acked}, and the ends add up to {ends}"));
        report.misses.extend(differences);
        Ok(report)
    }

    /// Prints progress until the requested duration has passed.
    async fn watch(
        &self,
        harness: &Harness,
        cluster: &LiveCluster,
        stats: &LoadStats,
        started: Instant,
    ) -> anyhow::Result<()> {
        let until = started + Duration::from_secs(self.seconds);
        let mut acked = 0;
        while Instant::now() < until {
            let from = Instant::now();
            sleep(PROGRESS_INTERVAL.min(until - from)).await;
            let now = stats.acked();
            let millis = u64::try_from(from.elapsed().as_millis())?.max(1);
            let (p50, p99) = stats.latencies();
            let counters = Leadership::counters(cluster).await?;
            let sums: Vec<f64> = (0..COUNTERS.len())
                .map(|index| counters.iter().map(|(_, values)| values[index]).sum())
                .collect();
            harness.print_line(format_args!(
                "{} records/s, p50 {} ms, p99 {} ms; leader changes and elections so far {sums:?}",
                (now - acked) * 1_000 / millis,
                p50.as_millis(),
                p99.as_millis(),
            ));
            acked = now;
        }
        Ok(())
    }
}

/// Connects one client per producer.
pub(super) async fn producers_clients(
    harness: &Harness,
    cluster: &LiveCluster,
) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for producer in 0..PRODUCERS {
        clients.push(cluster.client(harness.client_config(10 + u64::from(producer))).await?);
    }
    Ok(clients)
}

impl Leadership {
    /// Waits for a stable snapshot, because the leaders of new partitions are reported with a
    /// delay.
    async fn settled(cluster: &LiveCluster, client: &Client) -> anyhow::Result<Self> {
        let mut leadership = Self::of(cluster, client).await?;
        for _ in 0..SETTLING_CHECKS_MAX {
            sleep(SETTLED_AFTER).await;
            let now = Self::of(cluster, client).await?;
            if now == leadership {
                return Ok(leadership);
            }
            leadership = now;
        }
        anyhow::bail!("leaders keep changing in an idle cluster: {leadership:?}")
    }

    async fn of(cluster: &LiveCluster, client: &Client) -> anyhow::Result<Self> {
        let topic = client.admin().describe_topic(TOPIC).await?;
        let leaders = topic
            .partitions
            .iter()
            .map(|partition| (partition.leader, partition.leader_epoch))
            .collect();
        Ok(Self { leaders, counters: Self::counters(cluster).await? })
    }

    async fn counters(cluster: &LiveCluster) -> anyhow::Result<Vec<(u64, Vec<f64>)>> {
        let mut counters = Vec::new();
        for (node, metrics) in cluster.metrics_of_all().await? {
            let values = COUNTERS.iter().map(|name| metrics.get(name));
            counters.push((node, values.collect::<anyhow::Result<_>>()?));
        }
        Ok(counters)
    }

    /// The increase in leader changes and in elections, summed over all nodes.
    fn changes_since(&self, before: &Self) -> (f64, f64) {
        let sum = |counters: &[(u64, Vec<f64>)], index: usize| -> f64 {
            counters.iter().map(|(_, values)| values[index]).sum()
        };
        let change = |index| sum(&self.counters, index) - sum(&before.counters, index);
        (change(0), change(1))
    }
}
