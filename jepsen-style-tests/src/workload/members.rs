//! Members of native consumer groups, which join, consume, commit (sometimes late), leave, crash
//! and return as zombies. After the faults, one last member per group consumes the remaining
//! records.
//!
//! Commits are manual, so that the history has each one with its member id and generation. A record
//! counts as delivered once a poll has returned it.

use std::time::Duration;

use quipu_client::{
    Client, CommitMode, ConsumerConfig, GroupConfig, GroupConsumer, GroupError, GroupOffset,
    OutOfRange, Position,
};
use tokio::time::{Instant, sleep, timeout};

use super::{Phase, TOPIC, Worker, groups, value_of};
use crate::history::{Answer, Call};
use crate::operator::ViolationSink;
use crate::violation::Violation;

/// The timeout of one poll.
const POLL_FOR: Duration = Duration::from_millis(500);
/// The longest pause between two polls, which simulates processing.
const WORK_MS_MAX: u64 = 60;
/// The most polls in one incarnation of a member.
const POLLS_MAX: u64 = 120;
/// The group must consume everything within this time after all nodes are back, or its assignment
/// does not converge. It covers the longest session and rebalance timeouts, an election, and the
/// reads.
const CONSUMED_WITHIN: Duration = Duration::from_secs(90);
/// How often the last member compares its positions with the end offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How an incarnation of a member ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    /// The member commits and leaves.
    Leaves,
    /// The member disappears without leaving.
    Crashes,
    /// The member disappears, and later commits its offsets with its old identity.
    Zombie,
}

/// A commit that a member prepared and may send later.
struct PreparedCommit {
    /// The member id and generation at that time.
    by: (String, i64),
    offsets: Vec<GroupOffset>,
}

impl PreparedCommit {
    fn of(consumer: &GroupConsumer) -> Option<Self> {
        let offsets = consumer.uncommitted();
        let by = consumer.member().filter(|_| !offsets.is_empty())?;
        Some(Self { by, offsets })
    }
}

/// Runs one incarnation of a member after another, until the faults end.
pub async fn consume(mut worker: Worker, group: String) {
    let Some(client) = worker.client().await else { return };
    let mut life = 0;
    while worker.is_working() {
        life += 1;
        let member = format!("{}-life-{life}", worker.process);
        live(&mut worker, &client, &group, member).await;
        worker.pause(2_000).await;
    }
}

async fn live(worker: &mut Worker, client: &Client, group: &str, name: String) {
    let Ok(mut consumer) = client.group_consumer(config(worker, group)) else { return };
    let polls = worker.rng.u64(1..=POLLS_MAX);
    // A prepared commit that is sent much later, if at all.
    let mut late: Option<PreparedCommit> = None;
    for _ in 0..polls {
        if !worker.is_working() {
            break;
        }
        if !poll(worker, &mut consumer, group, &name).await {
            return;
        }
        worker.pause(WORK_MS_MAX).await;
        if worker.rng.u8(0..4) == 0 {
            commit(worker, &mut consumer, group).await;
        }
        let is_old = late.as_ref().is_some_and(|late| Some(&late.by) != consumer.member().as_ref());
        match worker.rng.u8(0..16) {
            0..=3 if late.is_none() => late = PreparedCommit::of(&consumer),
            // Prefer a commit from an old generation, when other members may own its partitions.
            4..=6 if is_old => commit_late(worker, client, group, late.take()).await,
            7 => commit_late(worker, client, group, late.take()).await,
            _ => {}
        }
    }
    let exit = match worker.rng.u8(0..6) {
        _ if !worker.is_working() => Exit::Leaves,
        0..=2 => Exit::Leaves,
        3 => Exit::Crashes,
        _ => Exit::Zombie,
    };
    match exit {
        Exit::Leaves => {
            commit(worker, &mut consumer, group).await;
            consumer.leave().await;
        }
        Exit::Crashes => drop(consumer),
        Exit::Zombie => {
            let uncommitted_offsets = PreparedCommit::of(&consumer);
            drop(consumer);
            // The session may or may not expire during this pause.
            worker.pause(12_000).await;
            commit_late(worker, client, group, uncommitted_offsets).await;
        }
    }
}

fn config(worker: &mut Worker, group: &str) -> GroupConfig {
    let instance = (worker.rng.u8(0..3) == 0).then(|| worker.process.clone());
    GroupConfig {
        commit: CommitMode::Manual,
        instance_id: instance,
        client: worker.process.clone(),
        session_timeout: Duration::from_millis(worker.rng.u64(1_500..=6_000)),
        max_processing: Duration::from_millis(worker.rng.u64(3_000..=10_000)),
        consumer: ConsumerConfig {
            out_of_range: OutOfRange::Error,
            max_wait: Duration::from_millis(200),
            fetch_bytes: 64 << 10,
            ..ConsumerConfig::default()
        },
        ..GroupConfig::new(group, [TOPIC])
    }
}

/// Polls once. Returns whether the member can continue.
async fn poll(worker: &Worker, consumer: &mut GroupConsumer, group: &str, member: &str) -> bool {
    let call = Call::GroupPoll { group: group.to_owned(), member: member.to_owned() };
    let op = worker.invoke(call);
    match timeout(POLL_FOR, consumer.next_batch()).await {
        Ok(Ok(records)) => {
            let Some(first) = records.first() else { return true };
            let partition = first.partition;
            let base_offset = first.offset;
            let values = records.iter().map(|record| value_of(record.value.as_ref())).collect();
            worker.ok(op, Answer::Polled { partition, base_offset, values });
            true
        }
        Ok(Err(error)) => {
            worker.failed(op, error.code(), error.outcome(), &error);
            error.retriable()
        }
        // An empty poll has no result.
        Err(_) => {
            worker.ok(op, Answer::Done);
            true
        }
    }
}

/// Commits all consumed offsets, recording one operation per partition.
async fn commit(worker: &Worker, consumer: &mut GroupConsumer, group: &str) {
    let Some((member, generation)) = consumer.member() else { return };
    let offsets = consumer.uncommitted();
    let ops: Vec<u64> = offsets
        .iter()
        .map(|offset| worker.invoke(call(group, (&member, generation), offset)))
        .collect();
    match consumer.commit().await {
        Ok(()) => ops.into_iter().for_each(|op| worker.ok(op, Answer::Committed)),
        Err(error) => {
            for op in ops {
                worker.failed(op, error.code(), error.outcome(), &error);
            }
        }
    }
}

/// Sends a prepared commit with the identity that the member had at the time. An offset below the
/// group's would be rejected as a regression regardless of the sender, so it is raised to the
/// committed offset. That skips no record, and still only the owner may commit it.
async fn commit_late(worker: &Worker, client: &Client, group: &str, late: Option<PreparedCommit>) {
    let Some(PreparedCommit { by: (member, generation), offsets }) = late else { return };
    for mut offset in offsets {
        let known = groups::committed(worker, client, group.to_owned(), offset.partition).await;
        offset.offset = offset.offset.max(known.ok().flatten().unwrap_or(0));
        commit_as(worker, client, group, (&member, generation), offset).await;
    }
}

async fn commit_as(
    worker: &Worker,
    client: &Client,
    group: &str,
    by: (&str, i64),
    offset: GroupOffset,
) {
    let op = worker.invoke(call(group, by, &offset));
    match client.groups().commit_as(group, by, vec![offset]).await {
        Ok(()) => worker.ok(op, Answer::Committed),
        Err(GroupError::OffsetRegression { committed_offset: committed }) => {
            worker.ok(op, Answer::Regression { committed });
        }
        Err(error) => worker.failed(op, error.code(), error.outcome(), &error),
    }
}

fn call(group: &str, (member, generation): (&str, i64), offset: &GroupOffset) -> Call {
    Call::MemberCommit {
        group: group.to_owned(),
        partition: offset.partition,
        offset: offset.offset,
        member: member.to_owned(),
        generation,
        version: None,
    }
}

/// Consumes the remaining records as the group's only member, once the appends have stopped and all
/// nodes are back.
pub async fn finish(mut worker: Worker, group: String, violation_sink: ViolationSink) {
    // This can't fail, because the sender lives as long as the world.
    let _ = worker.phase.wait_for(|phase| *phase == Phase::Ending).await;
    let name = worker.process.clone();
    let Ok(client) = timeout(CONSUMED_WITHIN, connected(&worker)).await else {
        let what = format!("nobody could connect to consume what is left for group {group}");
        violation_sink.borrow_mut().push(Violation::NotServing { what });
        return;
    };
    let mut consumer = match client.group_consumer(config(&mut worker, &group)) {
        Ok(consumer) => consumer,
        Err(error) => {
            let what = format!("no member of group {group}: {error}");
            violation_sink.borrow_mut().push(Violation::NotServing { what });
            return;
        }
    };
    let deadline = Instant::now() + CONSUMED_WITHIN;
    let mut next_check = Instant::now();
    while Instant::now() < deadline {
        if Instant::now() >= next_check {
            next_check = Instant::now() + POLL_INTERVAL;
            if has_all(&worker, &client, &consumer).await {
                commit(&worker, &mut consumer, &group).await;
                consumer.leave().await;
                return;
            }
        }
        // Retry errors until the deadline.
        if !poll(&worker, &mut consumer, &group, &name).await {
            sleep(POLL_INTERVAL).await;
        }
    }
    let has = consumer.assignment().len();
    let what = format!(
        "group {group} had not consumed everything {} s after all nodes were back; its only member \
         has {has} of {} partitions",
        CONSUMED_WITHIN.as_secs(),
        worker.partitions
    );
    violation_sink.borrow_mut().push(Violation::NotServing { what });
}

async fn connected(worker: &Worker) -> Client {
    loop {
        if let Ok(client) = Client::connect(worker.config.clone()).await {
            return client;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether this member owns every partition and has consumed it to its end.
async fn has_all(worker: &Worker, client: &Client, consumer: &GroupConsumer) -> bool {
    for partition in 0..worker.partitions {
        let Some(position) = consumer.position(TOPIC, partition) else { return false };
        match client.list_offsets(TOPIC, partition, Position::Latest).await {
            Ok(ends) if position >= ends.high_watermark => {}
            Ok(_) => return false,
            Err(_) => {
                sleep(POLL_INTERVAL).await;
                return false;
            }
        }
    }
    true
}
