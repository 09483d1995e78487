//! Measures a consumer group under steady load while members leave, join and crash in turn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quipu_client::{Client, ConsumedRecord, GroupConfig, GroupConsumer, ProducerConfig};
use quipu_command::latency::Latencies;
use quipu_command::output::live::progress;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::tracker::OwnerTracker;
use crate::args::GroupsBenchArgs;
use crate::figure;
use crate::payload::stamped_due_time;
use crate::report::Run;
use crate::steady::SteadyLoad;
use crate::target::Target;
use crate::topic::BenchTopic;

/// The benchmark fails if the initial assignment is not complete by then.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Time allowed for partitions to move, in addition to the session timeout.
const MOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before and after each change. Records consumed in the pause after it count towards it.
const QUIET: Duration = Duration::from_secs(2);

/// A change of the group's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// No change, as the baseline.
    Nothing,
    Leave,
    Crash,
    Join,
}

/// Removals and joins alternate, so that the group keeps its size.
const CHANGES: [Change; 4] = [Change::Leave, Change::Join, Change::Crash, Change::Join];

pub(super) async fn measure(
    target: &Target,
    args: &GroupsBenchArgs,
    topic: &BenchTopic,
    run: &mut Run,
) -> anyhow::Result<()> {
    let origin = Instant::now();
    let tracker = Arc::new(OwnerTracker::new(usize::try_from(args.partitions)?));
    let mut producing = JoinSet::new();
    let load = SteadyLoad {
        topic: topic.name.clone(),
        partitions: args.partitions,
        rate: args.rate,
        origin,
        delivery_timeout: ProducerConfig::default().delivery_timeout,
    };
    let appended = Arc::clone(&tracker);
    producing.spawn(load.run(target.client().await?, move |ended| {
        // Fail here, because no member would notice a record that was never appended.
        ended.result.context("a record was not appended")?;
        appended.appended(ended.partition, ended.waited);
        Ok(())
    }));
    let mut group = Group {
        topic: topic.name.clone(),
        session_timeout: Duration::from_millis(args.session_timeout_ms),
        origin,
        tracker: Arc::clone(&tracker),
        members: BTreeMap::new(),
        running: JoinSet::new(),
        last: 0,
    };
    for _ in 0..args.members {
        group.join(target).await?;
    }
    let has_formed = |tracker: &OwnerTracker| {
        tracker.all_owned() && group.members.keys().all(|member| tracker.owned_by(*member) > 0)
    };
    let formed = timeout(ASSIGNMENT_TIMEOUT, tracker.until(has_formed)).await;
    formed.context("not every member was given records; are there as many partitions?")?;

    let mut delays = ChangeLatencies::default();
    let bar = progress(Some(u64::from(args.rounds) + 3));
    let changes = CHANGES.iter().cycle().take(args.rounds.into());
    for change in [Change::Nothing; 3].iter().chain(changes) {
        tokio::select! {
            delays = delays.round(*change, &mut group, target) => delays?,
            Some(ended) = producing.join_next() => {
                ended.context("the producer panicked")??;
                bail!("the producer ended early");
            }
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    delays.report(run);
    Ok(())
}

/// The longest delay of each partition in each round, by kind of change.
#[derive(Debug)]
struct ChangeLatencies {
    steady: Latencies,
    /// Like `steady`, but only until the producer got the acknowledgement.
    steady_append: Latencies,
    unmoved: Latencies,
    unmoved_append: Latencies,
    left: Latencies,
    crashed: Latencies,
    joined: Latencies,
    not_moved: u32,
}

impl Default for ChangeLatencies {
    fn default() -> ChangeLatencies {
        let none = Latencies::default;
        ChangeLatencies {
            steady: none(),
            steady_append: none(),
            unmoved: none(),
            unmoved_append: none(),
            left: none(),
            crashed: none(),
            joined: none(),
            not_moved: 0,
        }
    }
}

impl ChangeLatencies {
    async fn round(
        &mut self,
        change: Change,
        group: &mut Group,
        target: &Target,
    ) -> anyhow::Result<()> {
        let tracker = Arc::clone(&group.tracker);
        sleep(QUIET).await;
        let victim = group.members.keys().next().copied().context("a group has members")?;
        let move_timeout = group.session_timeout + MOVE_TIMEOUT;
        let moved = match change {
            Change::Nothing => {
                tracker.begin();
                Ok(())
            }
            Change::Join => {
                // Connect before the measurement starts, as an application does before it joins.
                let client = target.client().await?;
                tracker.begin();
                let member = group.join_with(&client)?;
                timeout(move_timeout, tracker.until(|tracker| tracker.owned_by(member) > 0)).await
            }
            Change::Leave | Change::Crash => {
                tracker.begin();
                group.end(victim, change == Change::Leave).await?;
                timeout(move_timeout, tracker.until(|tracker| tracker.owned_by(victim) == 0)).await
            }
        };
        self.not_moved += u32::from(moved.is_err());
        sleep(QUIET).await;
        let latencies = match change {
            Change::Nothing => &mut self.steady,
            Change::Leave => &mut self.left,
            Change::Crash => &mut self.crashed,
            Change::Join => &mut self.joined,
        };
        for delay in tracker.end() {
            if change == Change::Nothing {
                self.steady_append.record(delay.appended);
            } else if !delay.moved {
                self.unmoved_append.record(delay.appended);
                self.unmoved.record(delay.waited);
                continue;
            }
            latencies.record(delay.waited);
        }
        Ok(())
    }

    fn report(&self, run: &mut Run) {
        let some = |latencies: &Latencies, part| {
            (latencies.count() > 0).then(|| latencies.percentile_ms(part))
        };
        run.set(figure::UNMOVED_PAUSE_P99_MS, some(&self.unmoved, 0.99));
        run.set(figure::UNMOVED_PAUSE_MAX_MS, some(&self.unmoved, 1.0));
        run.set(figure::UNMOVED_APPEND_P99_MS, some(&self.unmoved_append, 0.99));
        run.set(figure::STEADY_PAUSE_P99_MS, some(&self.steady, 0.99));
        run.set(figure::STEADY_APPEND_P99_MS, some(&self.steady_append, 0.99));
        run.set(figure::LEAVE_PAUSE_P50_MS, some(&self.left, 0.5));
        run.set(figure::LEAVE_PAUSE_MAX_MS, some(&self.left, 1.0));
        run.set(figure::JOIN_PAUSE_P50_MS, some(&self.joined, 0.5));
        run.set(figure::JOIN_PAUSE_MAX_MS, some(&self.joined, 1.0));
        run.set(figure::CRASH_PAUSE_P50_MS, some(&self.crashed, 0.5));
        run.set(figure::CRASH_PAUSE_MAX_MS, some(&self.crashed, 1.0));
        run.set(figure::NOT_MOVED, f64::from(self.not_moved));
    }
}

/// The running members of the consumer group.
struct Group {
    topic: String,
    session_timeout: Duration,
    /// The origin of the timestamps in the record values.
    origin: Instant,
    tracker: Arc<OwnerTracker>,
    /// Stop signal by member number: `true` leaves the group, `false` simulates a crash.
    members: BTreeMap<u64, oneshot::Sender<bool>>,
    running: JoinSet<anyhow::Result<()>>,
    last: u64,
}

impl Group {
    /// Starts a member with its own client.
    async fn join(&mut self, target: &Target) -> anyhow::Result<u64> {
        self.join_with(&target.client().await?)
    }

    fn join_with(&mut self, client: &Client) -> anyhow::Result<u64> {
        let config = GroupConfig {
            session_timeout: self.session_timeout,
            ..GroupConfig::new(self.topic.as_str(), [self.topic.as_str()])
        };
        let consumer = client.group_consumer(config)?;
        self.last += 1;
        let (end, ends) = oneshot::channel();
        self.members.insert(self.last, end);
        let member =
            Member { number: self.last, origin: self.origin, tracker: self.tracker.clone() };
        self.running.spawn(member.run(consumer, ends));
        Ok(self.last)
    }

    /// Stops a member, which either leaves the group or just disappears.
    async fn end(&mut self, member: u64, leaves: bool) -> anyhow::Result<()> {
        let end = self.members.remove(&member).context("it is one of them")?;
        // The send fails if the member has already exited. Its error is returned below.
        let _ = end.send(leaves);
        let ended = self.running.join_next().await.context("it was started")?;
        ended.context("a member panicked")?
    }
}

struct Member {
    number: u64,
    origin: Instant,
    tracker: Arc<OwnerTracker>,
}

impl Member {
    async fn run(
        self,
        mut consumer: GroupConsumer,
        mut end: oneshot::Receiver<bool>,
    ) -> anyhow::Result<()> {
        loop {
            tokio::select! {
                leaves = &mut end => {
                    if leaves == Ok(true) {
                        consumer.close().await.context("a member could not leave")?;
                    }
                    return Ok(());
                }
                batch = consumer.next_batch() => match batch {
                    Ok(records) => records.iter().for_each(|record| self.on_delivered(record)),
                    Err(error) if error.retriable() => {}
                    Err(error) => return Err(error).context("a member has ended"),
                }
            }
        }
    }

    fn on_delivered(&self, record: &ConsumedRecord) {
        let due = record.value.as_ref().and_then(|value| stamped_due_time(value, self.origin));
        let waited = due.map_or(Duration::ZERO, |due| due.elapsed());
        let partition = usize::try_from(record.partition).unwrap_or(usize::MAX);
        self.tracker.on_delivered(self.number, partition, record.offset, waited);
    }
}
