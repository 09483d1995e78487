//! Measures a consumer group under steady load while members leave, join and crash in turn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quipu_client::{Client, ConsumedRecord, GroupConfig, GroupConsumer, ProducerConfig};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::watch::Watch;
use crate::args::GroupsBenchArgs;
use crate::bench::figure;
use crate::bench::payload::due_of;
use crate::bench::report::Run;
use crate::bench::stage::Stage;
use crate::bench::steady::SteadyLoad;
use crate::bench::topic::BenchTopic;
use crate::latency::Latencies;
use crate::output::live::progress;

/// The benchmark fails if the initial assignment is not complete by then.
const FORMED_WITHIN: Duration = Duration::from_secs(60);

/// Time allowed for partitions to move, in addition to the session timeout.
const MOVED_WITHIN: Duration = Duration::from_secs(30);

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
    stage: &Stage,
    args: &GroupsBenchArgs,
    topic: &BenchTopic,
    run: &mut Run,
) -> anyhow::Result<()> {
    let origin = Instant::now();
    let watch = Arc::new(Watch::new(usize::try_from(args.partitions)?));
    let mut producing = JoinSet::new();
    let load = SteadyLoad {
        topic: topic.name.clone(),
        partitions: args.partitions,
        rate: args.rate,
        origin,
        delivery_timeout: ProducerConfig::default().delivery_timeout,
    };
    let appended = Arc::clone(&watch);
    producing.spawn(load.run(stage.client().await?, move |ended| {
        // Fail here, because no member would notice a record that was never appended.
        ended.result.context("a record was not appended")?;
        appended.appended(ended.partition, ended.waited);
        Ok(())
    }));
    let mut group = Group {
        topic: topic.name.clone(),
        session_timeout: Duration::from_millis(args.session_timeout_ms),
        origin,
        watch: Arc::clone(&watch),
        members: BTreeMap::new(),
        running: JoinSet::new(),
        last: 0,
    };
    for _ in 0..args.members {
        group.join(stage).await?;
    }
    let has_formed = |watch: &Watch| {
        watch.all_owned() && group.members.keys().all(|member| watch.owned_by(*member) > 0)
    };
    let formed = timeout(FORMED_WITHIN, watch.until(has_formed)).await;
    formed.context("not every member was given records; are there as many partitions?")?;

    let mut seen = Seen::default();
    let bar = progress(Some(u64::from(args.rounds) + 3));
    let changes = CHANGES.iter().cycle().take(args.rounds.into());
    for change in [Change::Nothing; 3].iter().chain(changes) {
        tokio::select! {
            seen = seen.round(*change, &mut group, stage) => seen?,
            Some(ended) = producing.join_next() => {
                ended.context("the producer panicked")??;
                bail!("the producer ended early");
            }
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    seen.tell(run);
    Ok(())
}

/// The longest delay of each partition in each round, by kind of change.
#[derive(Debug)]
struct Seen {
    steady: Latencies,
    /// Like `steady`, but only until the producer got the acknowledgement.
    steady_append: Latencies,
    unmoved: Latencies,
    unmoved_append: Latencies,
    left: Latencies,
    died: Latencies,
    came: Latencies,
    not_moved: u32,
}

impl Default for Seen {
    fn default() -> Seen {
        let none = Latencies::new;
        Seen {
            steady: none(),
            steady_append: none(),
            unmoved: none(),
            unmoved_append: none(),
            left: none(),
            died: none(),
            came: none(),
            not_moved: 0,
        }
    }
}

impl Seen {
    async fn round(
        &mut self,
        change: Change,
        group: &mut Group,
        stage: &Stage,
    ) -> anyhow::Result<()> {
        let watch = Arc::clone(&group.watch);
        sleep(QUIET).await;
        let victim = group.members.keys().next().copied().context("a group has members")?;
        let patience = group.session_timeout + MOVED_WITHIN;
        let moved = match change {
            Change::Nothing => {
                watch.begin();
                Ok(())
            }
            Change::Join => {
                // Connect before the measurement starts, as an application does before it joins.
                let client = stage.client().await?;
                watch.begin();
                let member = group.join_with(&client)?;
                timeout(patience, watch.until(|watch| watch.owned_by(member) > 0)).await
            }
            Change::Leave | Change::Crash => {
                watch.begin();
                group.end(victim, change == Change::Leave).await?;
                timeout(patience, watch.until(|watch| watch.owned_by(victim) == 0)).await
            }
        };
        self.not_moved += u32::from(moved.is_err());
        sleep(QUIET).await;
        let latencies = match change {
            Change::Nothing => &mut self.steady,
            Change::Leave => &mut self.left,
            Change::Crash => &mut self.died,
            Change::Join => &mut self.came,
        };
        for passage in watch.end() {
            if change == Change::Nothing {
                self.steady_append.record(passage.appended);
            } else if !passage.moved {
                self.unmoved_append.record(passage.appended);
                self.unmoved.record(passage.waited);
                continue;
            }
            latencies.record(passage.waited);
        }
        Ok(())
    }

    fn tell(&self, run: &mut Run) {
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
        run.set(figure::JOIN_PAUSE_P50_MS, some(&self.came, 0.5));
        run.set(figure::JOIN_PAUSE_MAX_MS, some(&self.came, 1.0));
        run.set(figure::CRASH_PAUSE_P50_MS, some(&self.died, 0.5));
        run.set(figure::CRASH_PAUSE_MAX_MS, some(&self.died, 1.0));
        run.set(figure::NOT_MOVED, f64::from(self.not_moved));
    }
}

/// The running members of the consumer group.
struct Group {
    topic: String,
    session_timeout: Duration,
    /// The origin of the timestamps in the record values.
    origin: Instant,
    watch: Arc<Watch>,
    /// Stop signal by member number: `true` leaves the group, `false` simulates a crash.
    members: BTreeMap<u64, oneshot::Sender<bool>>,
    running: JoinSet<anyhow::Result<()>>,
    last: u64,
}

impl Group {
    /// Starts a member with its own client.
    async fn join(&mut self, stage: &Stage) -> anyhow::Result<u64> {
        self.join_with(&stage.client().await?)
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
        let member = Member { number: self.last, origin: self.origin, watch: self.watch.clone() };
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
    watch: Arc<Watch>,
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
                    Ok(records) => records.iter().for_each(|record| self.given(record)),
                    Err(error) if error.retriable() => {}
                    Err(error) => return Err(error).context("a member has ended"),
                }
            }
        }
    }

    fn given(&self, record: &ConsumedRecord) {
        let due = record.value.as_ref().and_then(|value| due_of(value, self.origin));
        let waited = due.map_or(Duration::ZERO, |due| due.elapsed());
        let partition = usize::try_from(record.partition).unwrap_or(usize::MAX);
        self.watch.given(self.number, partition, record.offset, waited);
    }
}
