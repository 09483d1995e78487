//! Tests SIGKILL under append load: of all nodes at random moments, or of one node at a time.
//!
//! The page cache survives SIGKILL, so this covers process crashes but not power loss. `power_cuts`
//! runs the same rounds and also shuts the file systems down.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use quipu_client::{Client, NewTopic};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::history::{FaultResult, History, What};
use crate::live::NODES;
use crate::live::cluster::LiveCluster;
use crate::live::final_reads::read_final_logs;
use crate::live::harness::{Harness, Report};
use crate::live::history_check::check_history;
use crate::live::load::{Acks, Load, Plan};
use crate::live::loop_disks::LoopDisks;
use crate::live::recorder::Recorder;
use crate::violation::Violation;

const TOPIC: &str = "kills";
const PARTITIONS: u32 = 6;
const PRODUCERS: u32 = 3;

/// Every partition must acknowledge an append within this time after the last restart.
const SERVES_WITHIN: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(5);

/// The time between a round's recovery and the next kill.
const UP_MS: std::ops::Range<u64> = 700..2_700;

/// The time between a kill and the restart.
const DOWN_MS: std::ops::Range<u64> = 0..500;

/// The time from the restart to a second kill, chosen to hit store recovery and elections.
const SECOND_KILL_AFTER_MS: std::ops::Range<u64> = 20..900;

/// One in this many rounds kills the nodes again during recovery.
const SECOND_KILL_ONE_IN: u32 = 4;

/// What is appended.
#[derive(Debug, Args)]
pub(super) struct Appends {
    /// Records per second
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Without power cuts, fewer records per second count as a miss [default: --rate]
    #[arg(long)]
    rate_min: Option<u32>,
    /// Bytes of a record's value
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
}

/// Kills all nodes at once.
#[derive(Debug, Args)]
pub(super) struct KillAll {
    /// How often
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    appends: Appends,
}

/// Kills one node after the other.
#[derive(Debug, Args)]
pub(super) struct KillTurns {
    /// How long
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    #[command(flatten)]
    appends: Appends,
}

/// The timings of a run, and the violations that are not derived from its history.
#[derive(Debug, Default)]
struct Measured {
    /// From the restart to the first acknowledgement.
    first_ack: Vec<Duration>,
    /// From the kill until every affected partition has acknowledged an append.
    pause: Vec<Duration>,
    /// The time in which all partitions were available; `acked_up` counts its acknowledgements.
    up: Duration,
    acked_up: usize,
    violations: Vec<Violation>,
}

/// A running kill test: a cluster under load.
pub(super) struct KillTest<'a> {
    harness: &'a Harness,
    cluster: LiveCluster,
    /// If set, each kill is also a power cut. Invariant: declared after `cluster`, so that the
    /// nodes are dropped first.
    disks: Option<LoopDisks>,
    client: Client,
    recorder: Recorder,
    load: Load,
    rng: fastrand::Rng,
    measured: Measured,
}

impl KillAll {
    /// Allows a fixed time for each round, plus setup and the final reads.
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(240) + Duration::from_secs(30) * self.rounds
    }

    pub(super) async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        let test = KillTest::start(harness, &self.appends, harness.dir()).await?;
        test.kill_all_repeatedly(self.rounds, &self.appends).await
    }
}

impl KillTurns {
    /// Twice the requested duration, plus time for setup and the final reads.
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(300 + 2 * self.seconds)
    }

    pub(super) async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        let mut test = KillTest::start(harness, &self.appends, harness.dir()).await?;
        let until = Instant::now() + Duration::from_secs(self.seconds);
        for node in (1..=NODES).cycle() {
            if Instant::now() >= until || !test.kill_one(node).await? {
                break;
            }
        }
        test.end(&self.appends).await
    }
}

impl<'a> KillTest<'a> {
    /// A cluster whose data directories in `dir` are on `disks`.
    pub(super) async fn on_disks(
        harness: &'a Harness,
        appends: &Appends,
        dir: &Path,
        disks: LoopDisks,
    ) -> anyhow::Result<Self> {
        Ok(Self { disks: Some(disks), ..Self::start(harness, appends, dir).await? })
    }

    /// Kills all nodes `rounds` times, then checks the history.
    pub(super) async fn kill_all_repeatedly(
        mut self,
        rounds: u32,
        appends: &Appends,
    ) -> anyhow::Result<Report> {
        for round in 1..=rounds {
            if !self.kill_all(round).await? {
                break;
            }
        }
        self.end(appends).await
    }

    /// Cuts the power once, with no append in flight, then checks the history. The disks are synced
    /// before the last appends, so that a cluster whose own syncs are ignored can still restart and
    /// reveal its losses.
    pub(super) async fn cut_once_after_load(mut self, appends: &Appends) -> anyhow::Result<Report> {
        // With running nodes, the disk synced last would hold commits that the others lose.
        self.cluster.signal_all(Signal::STOP)?;
        self.disks.as_ref().map_or(Ok(()), LoopDisks::sync)?;
        self.cluster.signal_all(Signal::CONT)?;
        self.stay_up().await;
        self.load.stop().await?;
        self.kill(&self.cluster.ids(), "all nodes").await?;
        self.restart_all().await?;
        self.cluster.wait_healthy().await?;
        self.end(appends).await
    }

    async fn start(harness: &'a Harness, appends: &Appends, dir: &Path) -> anyhow::Result<Self> {
        let cluster = harness.cluster_in(dir).await?;
        let client = cluster.client(harness.client_config(1)).await?;
        let topic = NewTopic { replication_factor: 3, ..NewTopic::new(TOPIC, PARTITIONS) };
        client.admin().create_topic(topic).await?;
        let recorder = harness.recorder()?;
        let mut clients = Vec::new();
        for producer in 0..PRODUCERS {
            clients.push(cluster.client(harness.client_config(10 + u64::from(producer))).await?);
        }
        let plan = Plan {
            topic: TOPIC,
            partitions: PARTITIONS,
            producers: PRODUCERS,
            // Send 10 % more than required, so that a late tick does not fail the test.
            rate: appends.rate + appends.rate / 10,
            value_bytes: appends.value_bytes,
        };
        let load = Load::start(&clients, &plan, &recorder)?;
        let rng = harness.rng(2);
        let measured = Measured::default();
        let mut test =
            Self { harness, cluster, disks: None, client, recorder, load, rng, measured };
        test.serves_since(Instant::now()).await;
        Ok(test)
    }

    /// Waits until every partition has acknowledged an append at or after `since`. Returns the
    /// times of the first and last partition, or records a violation and returns `None`.
    async fn serves_since(&mut self, since: Instant) -> Option<(Instant, Instant)> {
        let deadline = Instant::now() + SERVES_WITHIN;
        loop {
            let first = self.load.acks.first_since(since, PARTITIONS);
            let times = || first.iter().map(|ack| ack.at);
            if first.len() == usize::try_from(PARTITIONS).expect("a u32 fits") {
                return times().min().zip(times().max());
            }
            if Instant::now() >= deadline {
                let served: Vec<u32> = first.iter().map(|ack| ack.partition).collect();
                let seconds = SERVES_WITHIN.as_secs();
                let what = format!("after {seconds} s only partitions {served:?} acknowledge");
                self.measured.violations.push(Violation::NotServing { what });
                return None;
            }
            sleep(POLL).await;
        }
    }

    /// Lets the load run for a random time, which counts toward the measured rate.
    async fn stay_up(&mut self) {
        let from = Instant::now();
        sleep(Duration::from_millis(self.rng.u64(UP_MS))).await;
        let to = Instant::now();
        self.measured.up += to - from;
        self.measured.acked_up += self.load.acks.count_between(from, to);
    }

    /// Runs one round. Returns whether the cluster recovered.
    async fn kill_all(&mut self, round: u32) -> anyhow::Result<bool> {
        self.stay_up().await;
        let acked = self.load.acks.count();
        let ids = self.cluster.ids();
        let killed_at = Instant::now();
        self.kill(&ids, &format!("round {round}: all nodes")).await?;
        let mut restarted_at = self.restart_all().await?;
        let again = match self.disks {
            Some(_) => round.is_multiple_of(2),
            None => self.rng.u32(..SECOND_KILL_ONE_IN) == 0,
        };
        if again {
            sleep(Duration::from_millis(self.rng.u64(SECOND_KILL_AFTER_MS))).await;
            self.kill(&ids, &format!("round {round}: all nodes, while they recover")).await?;
            restarted_at = self.restart_all().await?;
        }
        for id in ids {
            self.cluster.wait_ready(id).await?;
        }
        let ready = restarted_at.elapsed();
        let Some((first, all)) = self.serves_since(restarted_at).await else { return Ok(false) };
        self.measured.first_ack.push(first - restarted_at);
        self.measured.pause.push(all - killed_at);
        self.harness.print_line(format_args!(
            "round {round}: killed all{}, {acked} acked before; after the restart ready in {} ms, \
             first ack in {} ms, all partitions in {} ms",
            if again { " twice" } else { "" },
            ready.as_millis(),
            (first - restarted_at).as_millis(),
            (all - restarted_at).as_millis(),
        ));
        Ok(true)
    }

    /// Kills and restarts one node. Returns whether the cluster recovered.
    async fn kill_one(&mut self, node: u64) -> anyhow::Result<bool> {
        self.stay_up().await;
        let topic = self.client.admin().describe_topic(TOPIC).await?;
        let led = topic.partitions.iter().filter(|partition| partition.leader == Some(node));
        let led: Vec<(u32, u64)> =
            led.map(|partition| (partition.partition, partition.leader_epoch)).collect();
        let killed_at = Instant::now();
        self.kill(&[node], &format!("node {node}, which led {} partitions", led.len())).await?;
        let Some(pause) = self.taken_over(killed_at, &led).await else { return Ok(false) };
        if !led.is_empty() {
            self.measured.pause.push(pause);
        }
        sleep(Duration::from_millis(self.rng.u64(DOWN_MS))).await;
        let restarted_at = Instant::now();
        self.cluster.start_node(node)?;
        self.cluster.wait_ready(node).await?;
        let ready = restarted_at.elapsed();
        self.recorder.fault("kill", FaultResult::Removed, format!("node {node}"));
        let Some((_, all)) = self.serves_since(restarted_at).await else { return Ok(false) };
        self.harness.print_line(format_args!(
            "killed node {node}, which led {} partitions: taken over in {} ms; ready again in \
             {} ms, all partitions serve after {} ms",
            led.len(),
            pause.as_millis(),
            ready.as_millis(),
            (all - restarted_at).as_millis(),
        ));
        Ok(true)
    }

    /// The time from the kill until a new leader has acknowledged an append in each partition of
    /// `led`.
    async fn taken_over(&mut self, killed_at: Instant, led: &[(u32, u64)]) -> Option<Duration> {
        let deadline = killed_at + SERVES_WITHIN;
        loop {
            let acks: &Acks = &self.load.acks;
            let first = led.iter().map(|(partition, epoch)| acks.first_above(*partition, *epoch));
            let first: Option<Vec<_>> = first.collect();
            if let Some(first) = first {
                let pauses = first.iter().map(|ack| ack.at.saturating_duration_since(killed_at));
                return Some(pauses.max().unwrap_or_default());
            }
            if Instant::now() >= deadline {
                let what = format!("nobody took over the partitions and terms {led:?}");
                self.measured.violations.push(Violation::NotServing { what });
                return None;
            }
            sleep(POLL).await;
        }
    }

    async fn kill(&mut self, ids: &[u64], detail: &str) -> anyhow::Result<()> {
        self.recorder.fault("kill", FaultResult::Installed, detail.to_owned());
        let Some(disks) = &mut self.disks else { return self.cluster.kill(ids) };
        // Send the signal first, or a node would see its disk fail and exit by itself.
        self.cluster.kill_and(ids, || disks.shut_down())?;
        disks.remount()
    }

    async fn restart_all(&mut self) -> anyhow::Result<Instant> {
        sleep(Duration::from_millis(self.rng.u64(DOWN_MS))).await;
        let restarted_at = Instant::now();
        for id in self.cluster.ids() {
            self.cluster.start_node(id)?;
        }
        self.recorder.fault("kill", FaultResult::Removed, "all nodes".to_owned());
        Ok(restarted_at)
    }

    /// Stops the load, reads every node's log, and checks the history.
    async fn end(mut self, appends: &Appends) -> anyhow::Result<Report> {
        for violation in &self.measured.violations {
            self.harness.print_line(format_args!("{violation}"));
        }
        // Read all nodes, even after a failed round.
        for id in self.cluster.ids() {
            if !self.cluster.node(id).process.is_up() {
                self.cluster.start_node(id)?;
                self.cluster.wait_ready(id).await?;
            }
        }
        self.load.stop().await?;
        self.harness.print_line("the load has ended; every node is read");
        let topic = (TOPIC, PARTITIONS);
        let mut violations = self.measured.violations;
        violations
            .extend(read_final_logs(&self.cluster, &self.client, topic, &self.recorder).await);
        violations.extend(self.cluster.violations());
        let history = self.recorder.finish()?;
        let checked = check_history(&history);
        violations.extend(checked.violations);
        let counts = &checked.counts;
        let rate = per_second(self.measured.acked_up, self.measured.up);
        self.harness.print_line(format_args!(
            "{rate} records/s acknowledged while up ({} s), {} unknown, {} refused",
            self.measured.up.as_secs(),
            counts.unknown,
            counts.refused,
        ));
        let first_ack = spread(&mut self.measured.first_ack);
        let pause = spread(&mut self.measured.pause);
        self.harness
            .print_line(format_args!("from a restart of all nodes to the first ack: {first_ack}"));
        self.harness
            .print_line(format_args!("from a kill to acks in every partition hit: {pause}"));
        let line = counts.line(self.measured.pause.last().copied());
        let errors_logged = self.cluster.errors_logged();
        let mut report = Report { line, violations, history, errors_logged, ..Report::default() };
        // The rate on loop devices is not meaningful.
        let rate_min = appends.rate_min.unwrap_or(appends.rate);
        report.require(self.disks.is_some() || rate >= u64::from(rate_min), || {
            format!("{rate} records/s were reached while up, not {rate_min}")
        });
        let agree = checked.counts.replicas_agree;
        report.require(agree, || "not every replica told the same chain hash".to_owned());
        // Every outage is far shorter than the delivery timeout, so no append may fail.
        let given_up = failures(&report.history);
        report.misses.extend(given_up);
        Ok(report)
    }
}

/// Summarizes the failed operations by outcome and error code.
fn failures(history: &History) -> Vec<String> {
    let mut reasons: BTreeMap<(&str, &str), (usize, &str)> = BTreeMap::new();
    for event in &history.events {
        let (outcome, error) = match &event.what {
            What::Fail { error, .. } => ("refused", error),
            What::Unknown { error, .. } => ("of unknown outcome", error),
            _ => continue,
        };
        let entry = reasons.entry((outcome, &error.code)).or_insert((0, &error.message));
        entry.0 += 1;
    }
    let lines = reasons.into_iter().map(|((outcome, code), (count, message))| {
        format!("{count} operations {outcome}, {code}, such as: {message}")
    });
    lines.collect()
}

fn per_second(count: usize, time: Duration) -> u64 {
    let millis = time.as_millis().max(1);
    let count = u128::try_from(count).expect("a usize fits");
    u64::try_from(count * 1_000 / millis).unwrap_or(u64::MAX)
}

/// Sorts `times`, and formats their minimum, median and maximum.
fn spread(times: &mut [Duration]) -> String {
    times.sort_unstable();
    match (times.first(), times.get(times.len() / 2), times.last()) {
        (Some(least), Some(middle), Some(most)) => format!(
            "{} / {} / {} ms (least / median / most of {})",
            least.as_millis(),
            middle.as_millis(),
            most.as_millis(),
            times.len()
        ),
        _ => "none".to_owned(),
    }
}
