//! Tests that a replica that is gigabytes behind catches up with one checkpoint and then the log.
//! It must not slow the leader down, and must resume where it was if it is killed halfway.
//!
//! One replica was down while the log start moved past its end, and another lost its disk. Appends
//! continue throughout.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use local_nodes::usage::usage;
use quipu_client::{Client, NewTopic, Position, Replica};
use tokio::time::{Instant, sleep};

use crate::live::agreement;
use crate::live::bulk_load::{BulkLoad, LoadStats, Plan};
use crate::live::cluster::LiveCluster;
use crate::live::final_reads::read_all;
use crate::live::harness::{Harness, Report};
use crate::live::saturate::producers_clients;

const TOPIC: &str = "bulk";
const PARTITION: u32 = 0;
const CHECKPOINT_BYTES: u64 = 64 << 20;
const MIB: u64 = 1 << 20;

/// Appended before the first replica goes down.
const HEAD_BYTES: u64 = 256 * MIB;

/// The size limit of a partition's snapshot, which contains no records.
const SNAPSHOT_BYTES_MAX: f64 = 1_048_576.0;

/// The node is killed when it has caught up this far.
const KILL_AT_PERCENT: u64 = 40;

/// The baseline append rate is measured for this long before a replica restarts.
const BEFORE: Duration = Duration::from_secs(10);

/// A lag of fewer records counts as caught up, because appends continue.
const CAUGHT_UP_LAG: u64 = 5_000;

/// The timeout for filling the topic and for catching up, per GiB.
const WITHIN_PER_GIB: Duration = Duration::from_secs(240);

const POLL: Duration = Duration::from_millis(50);

/// Fills a topic, takes replicas away and gives them back.
#[derive(Debug, Args)]
pub(super) struct CatchUp {
    /// What is retained at least, GiB
    #[arg(long, default_value_t = 2.0)]
    gib: f64,
    /// Records per second while replicas catch up; 0: as fast as they are acknowledged
    #[arg(long, default_value_t = 5_000)]
    rate: u32,
    /// Bytes of a record's value
    #[arg(long, default_value_t = 1_024)]
    value_bytes: usize,
    /// Memory of a replica that catches up, at most, MB
    #[arg(long, default_value_t = 300)]
    memory_mb_max: u64,
    /// The leader's append rate meanwhile, in percent of before, at least
    #[arg(long, default_value_t = 80)]
    rate_percent_min: u64,
}

/// A running catch-up test: a cluster with a topic under load.
struct CatchUpTest<'a> {
    args: &'a CatchUp,
    harness: &'a Harness,
    cluster: LiveCluster,
    client: Client,
    clients: Vec<Client>,
    stats: LoadStats,
    numbers: Arc<AtomicU64>,
    report: Report,
}

/// The metrics of one process of the node that catches up.
#[derive(Debug, Clone, Copy, Default)]
struct ProcessMetrics {
    snapshots: f64,
    snapshot_bytes: f64,
    /// Bytes that this process wrote to its log.
    log_bytes: f64,
    memory_max: u64,
}

/// A node's end offsets during catch-up, and the metrics before and after the kill.
#[derive(Debug)]
struct CatchUpProgress {
    start: u64,
    killed_end: u64,
    /// The applied end offset at the first response after the restart. Stored entries beyond it are
    /// applied again.
    resumed_end: u64,
    caught_up_end: u64,
    first: ProcessMetrics,
    second: ProcessMetrics,
}

impl CatchUpProgress {
    fn memory_mb(&self) -> u64 {
        self.first.memory_max.max(self.second.memory_max) / 1_000_000
    }
}

impl CatchUp {
    fn retained_bytes(&self) -> u64 {
        // Round to whole MiB.
        let mib = (self.gib * 1_024.0).clamp(1.0, 1_048_576.0);
        format!("{mib:.0}").parse::<u64>().map_or(u64::MAX, |mib| mib * MIB)
    }

    fn within(&self) -> Duration {
        Duration::from_secs(60) + WITHIN_PER_GIB.mul_f64(self.gib.clamp(0.1, 1_024.0))
    }

    /// Allows for filling once, catching up twice and reading twice.
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(300) + 5 * self.within()
    }

    pub(super) async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        let cluster = harness.cluster().await?;
        let client = cluster.client(harness.client_config(1)).await?;
        let configs = [
            ("retention.bytes".to_owned(), self.retained_bytes().to_string()),
            ("checkpoint.bytes".to_owned(), CHECKPOINT_BYTES.to_string()),
        ];
        let topic =
            NewTopic { replication_factor: 3, configs: configs.into(), ..NewTopic::new(TOPIC, 1) };
        client.admin().create_topic(topic).await?;
        let mut test = CatchUpTest {
            args: self,
            harness,
            clients: producers_clients(harness, &cluster).await?,
            cluster,
            client,
            stats: LoadStats::default(),
            numbers: Arc::new(AtomicU64::new(0)),
            report: Report::default(),
        };
        test.run().await?;
        Ok(test.report)
    }
}

impl CatchUpTest<'_> {
    async fn run(&mut self) -> anyhow::Result<()> {
        let leader = self.leader().await?;
        let others: Vec<u64> = self.cluster.ids().into_iter().filter(|id| *id != leader).collect();
        let [away, broken] = others[..] else { bail!("three nodes are expected") };
        self.harness.print_line(format_args!(
            "node {leader} leads; node {away} will be away, node {broken} will lose its disk"
        ));
        let bulk_load = self.bulk_load(0)?;
        self.fill(HEAD_BYTES, None).await?;
        let end = self.replica(away).await?.high_watermark;
        self.cluster.kill(&[away])?;
        self.harness.print_line(format_args!("node {away} is killed; its end is {end}"));
        self.fill(self.args.retained_bytes() + CHECKPOINT_BYTES, Some(end)).await?;
        bulk_load.stop().await?;

        let bulk_load = self.bulk_load(self.args.rate)?;
        let mut summaries = Vec::new();
        summaries.push(self.come_back(away, "was away").await?);
        self.cluster.wait_healthy().await?;
        self.cluster.kill(&[broken])?;
        self.cluster.lose_disk(broken)?;
        self.cluster.set("replace-after-ms", "0");
        summaries.push(self.come_back(broken, "lost its disk").await?);
        bulk_load.stop().await?;

        let (ends, differences) =
            agreement::compare(&self.client, &self.cluster.ids(), (TOPIC, 1)).await?;
        let acked = self.stats.acked();
        let (failed, reason) = self.stats.failed();
        for node in [away, broken] {
            let (start, values) = read_all(&self.client, node, (TOPIC, PARTITION)).await?;
            self.harness.print_line(format_args!(
                "node {node} was read whole: {} records from offset {start} on",
                values.len()
            ));
            let count = u64::try_from(values.len())?;
            self.report.require(start + count == ends, || {
                format!("node {node} ends at {}, not at {ends}", start + count)
            });
        }
        let report = &mut self.report;
        report.require(failed == 0, || format!("{failed} records failed, the first: {reason:?}"));
        report.require(ends == acked, || format!("acked {acked}, and the end is {ends}"));
        let agree = if differences.is_empty() { "agree" } else { "disagree" };
        report.misses.extend(differences);
        report.line = format!("verdict: acked {acked}, {}, replicas {agree}", summaries.join(", "));
        report.violations = self.cluster.violations();
        report.errors_logged = self.cluster.errors_logged();
        Ok(())
    }

    fn bulk_load(&self, rate: u32) -> anyhow::Result<BulkLoad> {
        let plan = Plan {
            topic: TOPIC,
            partitions: 1,
            producers: 2,
            value_bytes: self.args.value_bytes,
            rate,
        };
        BulkLoad::start(&self.clients, &plan, &self.stats, &self.numbers)
    }

    async fn leader(&self) -> anyhow::Result<u64> {
        let topic = self.client.admin().describe_topic(TOPIC).await?;
        topic
            .partitions
            .first()
            .and_then(|partition| partition.leader)
            .context("the partition has no leader")
    }

    async fn replica(&self, node: u64) -> anyhow::Result<Replica> {
        Ok(self.client.admin().describe_replica(node, TOPIC, PARTITION, None).await?)
    }

    /// Waits until `bytes` are retained and the log start has passed `end`.
    async fn fill(&self, bytes: u64, end: Option<u64>) -> anyhow::Result<()> {
        let value_bytes = u64::try_from(self.args.value_bytes)?;
        let deadline = Instant::now() + self.args.within();
        let started = Instant::now();
        let acked = self.stats.acked();
        loop {
            let offsets = self.client.list_offsets(TOPIC, PARTITION, Position::Latest).await?;
            let retained = (offsets.high_watermark - offsets.log_start_offset) * value_bytes;
            if retained >= bytes.min(self.args.retained_bytes())
                && end.is_none_or(|end| offsets.log_start_offset > end)
            {
                let millis = u64::try_from(started.elapsed().as_millis())?.max(1);
                let rate = (self.stats.acked() - acked) * value_bytes / 1_000 / millis;
                let start = offsets.log_start_offset;
                self.harness.print_line(format_args!(
                    "{} MiB retained, the log starts at {start}; filled at {rate} MB/s",
                    retained / MIB
                ));
                return Ok(());
            }
            if Instant::now() >= deadline {
                bail!(
                    "not filled in time: {offsets:?}, {retained} bytes, {:?}",
                    self.stats.failed()
                );
            }
            sleep(POLL).await;
        }
    }

    /// Restarts a node, kills it halfway through its catch-up, and lets it finish.
    async fn come_back(&mut self, node: u64, why: &str) -> anyhow::Result<String> {
        let before = self.rate_over(BEFORE).await;
        let (p50_before, p99_before) = self.stats.latencies();
        let started = Instant::now();
        let acked = self.stats.acked();
        self.cluster.start_node(node)?;
        let offsets = self.client.list_offsets(TOPIC, PARTITION, Position::Latest).await?;
        let start = offsets.log_start_offset;
        let end = offsets.high_watermark;
        let middle = start + (end - start) * KILL_AT_PERCENT / 100;
        let (killed_end, first) = self.wait_end(node, middle).await?;
        self.cluster.kill(&[node])?;
        self.harness.print_line(format_args!(
            "node {node}, which {why}: the log is {start}..{end}; killed at {killed_end} after \
             {} ms",
            started.elapsed().as_millis()
        ));
        self.cluster.start_node(node)?;
        let resumed_end = self.first_end(node).await?;
        let (caught_up_end, second) = self.wait_caught_up(node).await?;
        let took = started.elapsed();
        let during = rate(self.stats.acked() - acked, took);
        let (p50, p99) = self.stats.latencies();
        let percent = during * 100 / before.max(1);
        self.harness.print_line(format_args!(
            "node {node} caught up with {} records in {} ms; appends {during}/s, {percent} % of \
             {before}/s before; p50/p99 {}/{} ms, before {}/{} ms",
            caught_up_end - start,
            took.as_millis(),
            p50.as_millis(),
            p99.as_millis(),
            p50_before.as_millis(),
            p99_before.as_millis(),
        ));
        let progress =
            CatchUpProgress { start, killed_end, resumed_end, caught_up_end, first, second };
        self.check_progress(node, &progress, percent);
        Ok(format!(
            "node that {why}: {} snapshots, {} MB, leader at {percent} %",
            first.snapshots + second.snapshots,
            progress.memory_mb()
        ))
    }

    fn check_progress(&mut self, node: u64, progress: &CatchUpProgress, percent: u64) {
        let CatchUpProgress { start, killed_end, resumed_end, caught_up_end, first, second } =
            progress;
        let value_bytes = u64::try_from(self.args.value_bytes).unwrap_or(u64::MAX);
        let lacked = (caught_up_end - killed_end) * value_bytes;
        let had = (killed_end - start) * value_bytes;
        self.harness.print_line(format_args!(
            "node {node} resumed at {resumed_end} and wrote {} MiB of log; it lacked {} MiB and \
             had {} MiB",
            mebibytes(second.log_bytes),
            lacked / MIB,
            had / MIB,
        ));
        self.harness.print_line(format_args!(
            "node {node}: snapshots {} ({} bytes), after the kill {} ({} bytes); memory at most \
             {} and {} MB",
            first.snapshots,
            first.snapshot_bytes,
            second.snapshots,
            second.snapshot_bytes,
            first.memory_max / 1_000_000,
            second.memory_max / 1_000_000,
        ));
        let CatchUpTest { report, args, .. } = self;
        let snapshots = first.snapshots + second.snapshots;
        let bytes = first.snapshot_bytes + second.snapshot_bytes;
        report.require(snapshots == 1.0, || format!("node {node} installed {snapshots} snapshots"));
        report.require(bytes < SNAPSHOT_BYTES_MAX, || format!("snapshots of {bytes} bytes"));
        report.require(second.snapshots == 0.0, || {
            format!("node {node} installed {} snapshots after it was killed", second.snapshots)
        });
        // Allow for batch headers and for entries in flight at the kill, but not for starting over.
        let expected = (lacked + lacked / 10 + had / 4) / MIB;
        let wrote = mebibytes(second.log_bytes);
        report.require(resumed_end > start && wrote <= expected, || {
            format!(
                "node {node} resumed at {resumed_end} and wrote {wrote} MiB, more than {expected}"
            )
        });
        let memory = progress.memory_mb();
        report.require(memory < args.memory_mb_max, || format!("node {node} used {memory} MB"));
        report.require(percent >= args.rate_percent_min, || {
            format!("the leader kept {percent} % of its append rate while node {node} caught up")
        });
    }

    async fn rate_over(&self, time: Duration) -> u64 {
        let from = Instant::now();
        let acked = self.stats.acked();
        sleep(time).await;
        rate(self.stats.acked() - acked, from.elapsed())
    }

    /// Waits until the node's end offset reaches `offset`. Returns that end offset and its metrics.
    async fn wait_end(&self, node: u64, offset: u64) -> anyhow::Result<(u64, ProcessMetrics)> {
        let deadline = Instant::now() + self.args.within();
        loop {
            if let Ok(replica) = self.replica(node).await
                && replica.high_watermark >= offset
            {
                return Ok((replica.high_watermark, self.process_metrics(node).await?));
            }
            anyhow::ensure!(Instant::now() < deadline, "node {node} did not come to {offset}");
            sleep(POLL).await;
        }
    }

    /// The end offset in the node's first successful response.
    async fn first_end(&self, node: u64) -> anyhow::Result<u64> {
        let deadline = Instant::now() + self.args.within();
        loop {
            match self.replica(node).await {
                Ok(replica) => return Ok(replica.high_watermark),
                Err(error) => anyhow::ensure!(Instant::now() < deadline, "node {node}: {error:#}"),
            }
            sleep(POLL).await;
        }
    }

    async fn wait_caught_up(&self, node: u64) -> anyhow::Result<(u64, ProcessMetrics)> {
        let deadline = Instant::now() + self.args.within();
        loop {
            let offsets = self.client.list_offsets(TOPIC, PARTITION, Position::Latest).await?;
            let end = self.replica(node).await.map_or(0, |replica| replica.high_watermark);
            let lag = offsets.high_watermark.saturating_sub(end);
            if lag < CAUGHT_UP_LAG {
                return Ok((end, self.process_metrics(node).await?));
            }
            anyhow::ensure!(Instant::now() < deadline, "node {node} still lacks {lag} records");
            sleep(POLL).await;
        }
    }

    async fn process_metrics(&self, node: u64) -> anyhow::Result<ProcessMetrics> {
        let metrics = self.cluster.metrics(node).await?;
        let pid = self.cluster.node(node).process.pid().context("the node is down")?;
        Ok(ProcessMetrics {
            snapshots: metrics.get("quipu_snapshots_installed_total")?,
            snapshot_bytes: metrics.get("quipu_snapshots_installed_bytes_total")?,
            log_bytes: metrics.get("quipu_log_writer_bytes_total")?,
            memory_max: usage(pid)?.resident_bytes_max,
        })
    }
}

/// Rounds a byte counter to MiB.
fn mebibytes(bytes: f64) -> u64 {
    let mib = bytes / 1_048_576.0;
    format!("{mib:.0}").parse().unwrap_or(u64::MAX)
}

fn rate(count: u64, time: Duration) -> u64 {
    let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1);
    count * 1_000 / millis
}
