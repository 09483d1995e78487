//! Measures the CPU time and memory that many idle partitions cost on each node.

use std::time::Duration;

use clap::Args;
use local_nodes::usage::usage;
use quipu_client::{AppendOptions, AppendRecord, NewTopic};
use tokio::time::{Instant, sleep};

use crate::live::cluster::LiveCluster;
use crate::live::harness::{Harness, Report};

const TOPIC: &str = "idle";

/// All groups must quiesce within this time after the last append.
const QUIESCED_WITHIN: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(500);

/// Creates partitions and leaves them alone.
#[derive(Debug, Args)]
pub(super) struct Idle {
    /// Partitions, each with three replicas
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: u32,
    /// How long to measure
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// All nodes together, in percent of one core, at most
    #[arg(long, default_value_t = 10.0)]
    percent_max: f64,
}

impl Idle {
    /// The measurement, plus time to create the partitions and let them quiesce.
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(300 + self.seconds)
    }

    pub(super) async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        let mut cluster = harness.cluster().await?;
        let client = cluster.client(harness.client_config(1)).await?;
        let created_at = Instant::now();
        let topic = NewTopic { replication_factor: 3, ..NewTopic::new(TOPIC, self.partitions) };
        client.admin().create_topic(topic).await?;
        harness.print_line(format_args!(
            "{} partitions created in {} ms",
            self.partitions,
            created_at.elapsed().as_millis()
        ));
        // Append to each partition, so that it has been active before it quiesces.
        for partition in 0..self.partitions {
            let records = vec![AppendRecord::new("x")];
            client.append(TOPIC, partition, records, AppendOptions::default()).await?;
        }
        drop(client);
        let quiesced = self.wait_quiesced(harness, &cluster).await?;

        let before = cpu_times(&cluster)?;
        let started = Instant::now();
        sleep(Duration::from_secs(self.seconds)).await;
        let seconds = started.elapsed().as_secs_f64();
        let after = cpu_times(&cluster)?;
        let mut percent_all = 0.0;
        for ((node, before), (_, after)) in before.iter().zip(&after) {
            let percent = (*after - *before).as_secs_f64() / seconds * 100.0;
            percent_all += percent;
            let used = usage(cluster.node(*node).process.pid().unwrap_or(0))?;
            harness.print_line(format_args!(
                "node {node}: {percent:.1} % of a core, {} MB resident, {} MB at most",
                used.resident_bytes / 1_000_000,
                used.resident_bytes_max / 1_000_000,
            ));
        }
        let line = format!(
            "verdict: {} idle partitions, all nodes together {percent_all:.1} % of one core over \
             {seconds:.0} s",
            self.partitions
        );
        let violations = cluster.violations();
        let errors_logged = cluster.errors_logged();
        let mut report = Report { line, violations, errors_logged, ..Report::default() };
        report.require(percent_all < self.percent_max, || {
            format!("{percent_all:.1} % of a core is not below {} %", self.percent_max)
        });
        report.require(quiesced, || "not every group was parked in time".to_owned());
        Ok(report)
    }

    /// Waits until all groups are quiesced. Returns false on timeout.
    async fn wait_quiesced(
        &self,
        harness: &Harness,
        cluster: &LiveCluster,
    ) -> anyhow::Result<bool> {
        let deadline = Instant::now() + QUIESCED_WITHIN;
        let started = Instant::now();
        loop {
            let mut counts = Vec::new();
            for (node, metrics) in cluster.metrics_of_all().await? {
                let local = metrics.get("quipu_groups_hosted")?;
                counts.push((node, metrics.get("quipu_groups_parked")?, local));
            }
            // Each node counts only the quiesced groups that it leads.
            let quiesced: f64 = counts.iter().map(|(_, quiesced, _)| quiesced).sum();
            let all = counts.iter().all(|(_, _, local)| quiesced >= *local);
            if all || Instant::now() >= deadline {
                for (node, quiesced, local) in counts {
                    harness.print_line(format_args!(
                        "node {node}: leads {quiesced} parked groups, of {local} groups hosted"
                    ));
                }
                harness.print_line(format_args!("waited {} ms", started.elapsed().as_millis()));
                return Ok(all);
            }
            sleep(POLL).await;
        }
    }
}

fn cpu_times(cluster: &LiveCluster) -> anyhow::Result<Vec<(u64, Duration)>> {
    let nodes = cluster.ids().into_iter();
    let time = |node| Ok((node, usage(cluster.node(node).process.pid().unwrap_or(0))?.cpu));
    nodes.map(time).collect()
}
