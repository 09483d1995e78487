//! Tests that a leader that was paused across an election serves no stale reads.
//!
//! After SIGSTOP and SIGCONT the process still believes that it leads, because its timers have not
//! run. Reads are sent while it is stopped, so that they are the first thing that it handles; more
//! follow right after it resumes. Each read begins after the new leader has acknowledged appends.
//! An error is an acceptable response.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use quipu_client::{Client, ClientConfig};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::history::FaultResult;
use crate::live::cluster::LiveCluster;
use crate::live::final_reads::read_final_logs;
use crate::live::harness::{Harness, Report};
use crate::live::linearizable::{Shared, TOPIC, conclude};
use crate::violation::Violation;

/// Reads that queue in the stopped node's sockets, each on its own connection.
const READERS: u64 = 8;

/// Appends acknowledged by the new leader while the old one is stopped.
const APPENDS: u32 = 10;

/// Further reads are sent for this long after SIGCONT.
const READ_FOR: Duration = Duration::from_millis(500);

/// Longer than any pause, so that no connection times out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// A stopped leader is replaced within this time.
const ELECTED_WITHIN: Duration = Duration::from_secs(30);

/// How long the old leader stays stopped after a new one is elected.
const STOPPED_MS: std::ops::Range<u64> = 0..1_500;

const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// The partition and the leader of one pause.
struct Pause {
    partition: u32,
    node: u64,
}

/// Pauses a leader `times` times, and checks the history.
pub(super) async fn run(
    harness: &Harness,
    mut cluster: LiveCluster,
    shared: Shared,
    times: u32,
) -> anyhow::Result<Report> {
    let mut rng = harness.rng(4);
    let mut readers = Vec::new();
    for reader in 0..READERS {
        // An unanswered keep-alive ping must not close the connection.
        let config = ClientConfig {
            keep_alive: REQUEST_TIMEOUT,
            request_timeout: REQUEST_TIMEOUT,
            retry_timeout: REQUEST_TIMEOUT,
            ..harness.client_config(200 + reader)
        };
        let client = cluster.client(config).await?;
        readers.push(Shared { client, ..shared.clone() });
    }
    let mut violations = Vec::new();
    let mut reads = BTreeMap::new();
    for round in 1..=times {
        let pause = choose(&shared, &mut rng).await?;
        let Some(result) = pause.carry_out(&cluster, &shared, &readers, &mut rng).await? else {
            let what = format!("node {} was stopped, and nobody took its place", pause.node);
            violations.push(Violation::NotServing { what });
            break;
        };
        harness.print_line(format_args!("pause {round}: {}", result.text));
        for (answered, count) in [(true, result.answered), (false, result.refused)] {
            *reads.entry(answered).or_insert(0) += count;
        }
        cluster.wait_healthy().await?;
    }
    let answered = reads.get(&true).unwrap_or(&0);
    let refused = reads.get(&false).unwrap_or(&0);
    harness
        .print_line(format_args!("reads on old leaders: {answered} answered, {refused} refused"));
    let found = read_final_logs(&cluster, &shared.client, (TOPIC, 4), &shared.recorder).await;
    violations.extend(found);
    violations.extend(cluster.violations());
    let history = shared.recorder.finish()?;
    let errors_logged = cluster.errors_logged();
    let mut report = conclude(harness, history, violations);
    report.errors_logged = errors_logged;
    report.require(answered + refused > 0, || "no read reached an old leader".to_owned());
    Ok(report)
}

/// The result of one pause.
struct PauseResult {
    text: String,
    answered: usize,
    refused: usize,
}

async fn choose(shared: &Shared, rng: &mut fastrand::Rng) -> anyhow::Result<Pause> {
    let topic = shared.client.admin().describe_topic(TOPIC).await?;
    let chosen = &topic.partitions[rng.usize(..topic.partitions.len())];
    let node = chosen.leader.context("a healthy partition has a leader")?;
    Ok(Pause { partition: chosen.partition, node })
}

impl Pause {
    /// Returns `None` if no other node became leader.
    async fn carry_out(
        &self,
        cluster: &LiveCluster,
        shared: &Shared,
        readers: &[Shared],
        rng: &mut fastrand::Rng,
    ) -> anyhow::Result<Option<PauseResult>> {
        let Self { partition, node } = *self;
        let before = shared.append("appender", partition, None).await;
        let offset = before.ok().flatten().context("a healthy partition takes appends")?;
        // Opens the connections on which the reads will wait.
        let reads = |offset| {
            readers.iter().zip(1..).map(move |(reader, index): (&Shared, u64)| async move {
                let process = format!("reader-{index}");
                reader.read_at(&process, partition, node, offset).await
            })
        };
        join_all(reads(offset)).await;

        cluster.node(node).process.signal(Signal::STOP)?;
        shared.recorder.fault("pause", FaultResult::Installed, format!("node {node}"));
        let stopped_at = Instant::now();
        let Some((epoch, offset)) = self.append_elsewhere(shared).await? else {
            cluster.node(node).process.signal(Signal::CONT)?;
            return Ok(None);
        };
        let elected = stopped_at.elapsed();
        sleep(Duration::from_millis(rng.u64(STOPPED_MS))).await;

        let waiting = join_all(reads(offset));
        let following = async {
            // The reads should be queued by then; a late one still arrives right after SIGCONT.
            sleep(Duration::from_millis(50)).await;
            cluster.node(node).process.signal(Signal::CONT)?;
            shared.recorder.fault("pause", FaultResult::Removed, format!("node {node}"));
            let until = Instant::now() + READ_FOR;
            let mut answers = Vec::new();
            while Instant::now() < until {
                answers.push(shared.read_at("follower", partition, node, offset).await);
            }
            anyhow::Ok(answers)
        };
        let (waited, followed) = tokio::join!(waiting, following);
        let followed = followed?;
        let answers = waited.iter().chain(&followed);
        let answered = answers.clone().filter(|answered| **answered).count();
        let refused = answers.count() - answered;
        let text = format!(
            "node {node} led partition {partition}; another one acknowledged after {} ms (term \
             {epoch}); stopped for {} ms; {answered} reads answered, {refused} refused",
            elected.as_millis(),
            stopped_at.elapsed().saturating_sub(READ_FOR).as_millis(),
        );
        Ok(Some(PauseResult { text, answered, refused }))
    }

    /// Appends until a new leader has acknowledged [`APPENDS`] records. Returns its term and the
    /// last offset.
    async fn append_elsewhere(&self, shared: &Shared) -> anyhow::Result<Option<(u64, u64)>> {
        let deadline = Instant::now() + ELECTED_WITHIN;
        let mut acked = 0;
        let mut last = None;
        while acked < APPENDS {
            match shared.append("appender", self.partition, None).await {
                Ok(offset) => {
                    acked += 1;
                    last = offset.or(last);
                }
                Err(_) if Instant::now() >= deadline => return Ok(None),
                Err(_) => sleep(RETRY_BACKOFF).await,
            }
        }
        let epoch = leader_epoch(&shared.client, self.partition, self.node).await?;
        Ok(last.map(|offset| (epoch, offset)))
    }
}

/// The term of the leader, which must not be the stopped node.
async fn leader_epoch(client: &Client, partition: u32, stopped: u64) -> anyhow::Result<u64> {
    let topic = client.admin().describe_topic(TOPIC).await?;
    let found = topic.partitions.iter().find(|info| info.partition == partition);
    let found = found.context("the topic lacks a partition")?;
    anyhow::ensure!(found.leader != Some(stopped), "a stopped node acknowledged appends");
    Ok(found.leader_epoch)
}
