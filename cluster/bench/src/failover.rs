//! `bench failover`: how long a partition is unavailable to a producer after its leader is killed
//! or paused.
//!
//! Every partition gets a record every few milliseconds, regardless of earlier results. The time
//! runs from just before the signal to the first acknowledgement of a record due after it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use quipu_client::{Client, Delivery, ProduceRecord, Producer, ProducerConfig};
use quipu_command::args::GlobalArgs;
use quipu_command::latency::Latencies;
use quipu_command::output::live::progress;
use serde_json::json;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::figure;
use super::report::{Report, Run};
use super::target::Target;
use super::topic::BenchTopic;
use crate::args::{FailoverBenchArgs, FaultArg};

/// A partition that has not recovered by then counts as a lost election.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Undisturbed time before each fault.
const QUIET: Duration = Duration::from_secs(2);

const RECORD_BYTES: usize = 100;

/// Capacity of the channel from the senders to the task that awaits the deliveries.
const QUEUE_RECORDS: usize = 4_096;

pub(super) async fn run(global: &GlobalArgs, args: &FailoverBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let mut target = Target::open(global, &args.target).await?;
        target.check_local("failover")?;
        let client = target.client().await?;
        let topic = BenchTopic::create(&client, args.partitions, 3).await?;
        topic.wait_for_leaders(&client).await?;
        let measured = measure(&mut target, args, &client, &topic).await;
        let run = measured?;
        topic.end(&client, &target).await?;
        runs.push(run);
    }
    let settings = json!({
        "partitions": args.partitions,
        "replicas": 3,
        "fault": match args.fault {
            FaultArg::Kill => "kill",
            FaultArg::Pause => "pause",
        },
        "rounds": args.rounds,
        "every_ms": args.every_ms,
    });
    Report { bench: "failover", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn measure(
    target: &mut Target,
    args: &FailoverBenchArgs,
    client: &Client,
    topic: &BenchTopic,
) -> anyhow::Result<Run> {
    let tracker = Arc::new(RecoveryTracker::default());
    let mut probing = JoinSet::new();
    let (queue, deliveries) = mpsc::channel(QUEUE_RECORDS);
    let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
    let producer = client.producer(config)?;
    probing.spawn(await_deliveries(deliveries, Arc::clone(&tracker)));
    for partition in 0..args.partitions {
        let every = Duration::from_millis(args.every_ms);
        let probe = Probe { topic: topic.name.clone(), partition, every };
        probing.spawn(probe.run(producer.clone(), queue.clone()));
    }
    let mut latencies = Latencies::default();
    let mut failovers = 0_u32;
    let mut lost = 0_u32;
    let bar = progress(Some(args.rounds.into()));
    for _ in 0..args.rounds {
        tokio::time::sleep(QUIET).await;
        let described = topic.wait_for_leaders(client).await?;
        let mut by_leader: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for partition in &described.partitions {
            let leader = partition.leader.context("wait_led has seen leaders")?;
            by_leader.entry(leader).or_default().push(partition.partition);
        }
        let busiest = by_leader.into_iter().max_by_key(|(_, partitions)| partitions.len());
        let (victim, partitions) = busiest.context("a topic has partitions")?;
        let fault = tracker.begin(&partitions);
        match args.fault {
            FaultArg::Kill => target.kill(victim)?,
            FaultArg::Pause => target.pause(victim)?,
        }
        // A timeout is no error: partitions that have not recovered are counted below.
        let _ = timeout(RECOVERY_TIMEOUT, tracker.all_recovered()).await;
        for recovery in tracker.end().into_values() {
            match recovery {
                Recovery::Pending => lost += 1,
                Recovery::SameLeader => {}
                Recovery::At(at) => {
                    failovers += 1;
                    latencies.record(at - fault);
                }
            }
        }
        match args.fault {
            FaultArg::Kill => target.restart(victim).await?,
            FaultArg::Pause => target.resume(victim)?,
        }
        target.wait_healthy().await?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    drop(probing);
    if failovers + lost == 0 {
        bail!("no partition lost its leader: nothing was measured");
    }
    let mut run = Run::default();
    run.set_latencies(&latencies);
    run.set(figure::ROUNDS, f64::from(args.rounds));
    run.set(figure::FAILOVERS, f64::from(failovers + lost));
    run.set(figure::ELECTIONS_LOST, f64::from(lost));
    Ok(run)
}

/// Sends records to one partition at a fixed interval.
struct Probe {
    topic: String,
    partition: u32,
    every: Duration,
}

/// A record in flight.
struct Sent {
    partition: u32,
    due: Instant,
    delivery: Delivery,
}

impl Probe {
    /// Runs until the future is dropped.
    async fn run(self, producer: Producer, queue: mpsc::Sender<Sent>) {
        let mut ticks = interval(self.every);
        // Avoids a burst of sends after the producer's buffer was full.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let due = ticks.tick().await;
            let value = Bytes::from_static(&[0; RECORD_BYTES]);
            let record = ProduceRecord {
                partition: Some(self.partition),
                ..ProduceRecord::new(self.topic.as_str(), value)
            };
            let delivery = producer.send(record).await;
            let sent = Sent { partition: self.partition, due, delivery };
            if queue.send(sent).await.is_err() {
                return;
            }
        }
    }
}

async fn await_deliveries(mut sent: mpsc::Receiver<Sent>, tracker: Arc<RecoveryTracker>) {
    let mut waiting = FuturesUnordered::new();
    loop {
        tokio::select! {
            sent = sent.recv() => match sent {
                Some(Sent { partition, due, delivery }) => {
                    waiting.push(async move { (partition, due, delivery.await) });
                }
                None => return,
            },
            Some((partition, due, result)) = waiting.next(), if !waiting.is_empty() => {
                // A failed record does not show when the partition recovered.
                if let Ok(metadata) = result {
                    tracker.acked(partition, due, metadata.leader_epoch);
                }
            }
        }
    }
}

/// Whether and when a partition recovered from a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    Pending,
    /// The leader epoch did not change, so the faulted node was not the leader.
    SameLeader,
    At(Instant),
}

/// Derives recovery times from acknowledgements.
#[derive(Debug, Default)]
struct RecoveryTracker {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The highest leader epoch acknowledged in each partition.
    epochs: BTreeMap<u32, u64>,
    fault: Option<Instant>,
    /// The partitions led by the faulted node, each with its epoch before the fault.
    affected: BTreeMap<u32, (u64, Recovery)>,
}

impl RecoveryTracker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Starts tracking a fault that affects `partitions`, and returns its start time.
    fn begin(&self, partitions: &[u32]) -> Instant {
        let mut state = self.state();
        let epochs = state.epochs.clone();
        let affected = partitions.iter().map(|partition| {
            (*partition, (epochs.get(partition).copied().unwrap_or(0), Recovery::Pending))
        });
        state.affected = affected.collect();
        let now = Instant::now();
        state.fault = Some(now);
        now
    }

    fn acked(&self, partition: u32, due: Instant, epoch: u64) {
        let at = Instant::now();
        let mut state = self.state();
        let last = state.epochs.entry(partition).or_default();
        *last = epoch.max(*last);
        if state.fault.is_some_and(|fault| due > fault)
            && let Some((before, recovery)) = state.affected.get_mut(&partition)
            && *recovery == Recovery::Pending
        {
            *recovery = if epoch > *before { Recovery::At(at) } else { Recovery::SameLeader };
            self.changed.notify_one();
        }
    }

    async fn all_recovered(&self) {
        while self.state().affected.values().any(|(_, recovery)| *recovery == Recovery::Pending) {
            self.changed.notified().await;
        }
    }

    /// Stops tracking the fault, and returns the result for each affected partition.
    fn end(&self) -> BTreeMap<u32, Recovery> {
        let mut state = self.state();
        state.fault = None;
        std::mem::take(&mut state.affected)
            .into_iter()
            .map(|(partition, (_, recovery))| (partition, recovery))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_partition_is_back_with_the_first_record_due_after_the_fault_under_a_new_leader() {
        let tracker = RecoveryTracker::default();
        for partition in 0..3 {
            tracker.acked(partition, Instant::now(), 4);
        }
        tokio::time::advance(MS).await;
        let fault = tracker.begin(&[0, 1, 2]);
        // This record was in flight before the fault.
        tracker.acked(0, fault - MS, 4);
        tokio::time::advance(300 * MS).await;
        tracker.acked(0, fault + MS, 5);
        tracker.acked(1, fault + MS, 4);
        tokio::time::advance(MS).await;
        tracker.acked(0, fault + 2 * MS, 5);
        assert!(timeout(MS, tracker.all_recovered()).await.is_err());
        let ended = tracker.end();
        assert_eq!(ended[&0], Recovery::At(fault + 300 * MS));
        assert_eq!((ended[&1], ended[&2]), (Recovery::SameLeader, Recovery::Pending));
    }
}
