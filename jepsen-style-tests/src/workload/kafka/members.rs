//! Members of classic Kafka groups, which join, consume, commit (sometimes late), leave, crash and
//! rejoin. After the faults, one last member per group consumes the remaining records.
//!
//! Kafka lets a commit lower the offset, so each commit has a version in its metadata that shows
//! which commit a fetch saw. A static member is identified by its instance id, because its new
//! process inherits the assignment and the generation of the old one.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::TopicPartition;
use tokio::time::{Instant, sleep};

use super::consume::WAIT;
use super::{TOPIC, Worker, number, values, wire};
use crate::history::{Answer, Call, VersionedOffset};
use crate::kafka::{
    Brokers, Consumer, Identity, KafkaError, Member, MemberConfig, MemberState, OffsetToCommit,
    Polled, ResponseError, commit_as, is_definite,
};
use crate::operator::ViolationSink;
use crate::violation::Violation;
use crate::workload::Phase;

/// The longest pause between two polls, which simulates processing.
const WORK_MS_MAX: u64 = 60;
/// The most polls in one incarnation of a member.
const POLLS_MAX: u64 = 120;
/// The group must consume everything within this time after all nodes are back. It covers the
/// longest session and rebalance timeouts, an election, and the reads.
const CONSUMED_WITHIN: Duration = Duration::from_secs(90);

/// Progress extends the deadline by this much, because small fetches are slow after an overload.
const READS_ON_WITHIN: Duration = Duration::from_secs(5);
/// How often the last member compares its positions with the end offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause between two offset fetches.
const FETCH_PAUSE_MS_MAX: u64 = 120;

/// One incarnation of a member, with its consumer.
struct MemberSession {
    group: String,
    /// A name that is unique in the history.
    life: String,
    member: Member,
    consumer: Consumer,
    /// Assigned partitions whose start offset is not known yet.
    unplaced: Vec<i32>,
    /// For each partition with uncommitted records, the next offset.
    uncommitted_offsets: BTreeMap<i32, u64>,
}

/// A commit that a member prepared and may send later.
type PreparedCommit = (Identity, BTreeMap<i32, u64>);

/// Runs one incarnation of a member after another, until the faults end.
pub async fn consume(mut worker: Worker, group: String) {
    let mut brokers = worker.brokers().await;
    let mut life = 0;
    while worker.is_working() {
        life += 1;
        let name = format!("{}-life-{life}", worker.process);
        live(MemberSession::new(&mut worker, &group, name).await, &mut worker, &mut brokers).await;
        worker.pause(2_000).await;
    }
}

async fn live(mut session: MemberSession, worker: &mut Worker, others: &mut Brokers) {
    // A prepared commit that is sent much later, if at all.
    let mut late: Option<PreparedCommit> = None;
    for _ in 0..worker.rng.u64(1..=POLLS_MAX) {
        if !worker.is_working() {
            break;
        }
        session.step(worker).await;
        worker.pause(WORK_MS_MAX).await;
        if worker.rng.u8(0..4) == 0 {
            session.commit(worker).await;
        }
        match worker.rng.u8(0..16) {
            0..=3 if late.is_none() => late = session.late(),
            4 => commit_late(worker, others, &session.group, late.take()).await,
            _ => {}
        }
    }
    match worker.rng.u8(0..6) {
        0..=2 => session.leave(worker).await,
        3 if worker.is_working() => drop(session),
        _ if worker.is_working() => {
            let group = session.group.clone();
            let uncommitted_offsets = session.late();
            drop(session);
            // The session may or may not expire during this pause.
            worker.pause(12_000).await;
            commit_late(worker, others, &group, uncommitted_offsets).await;
        }
        _ => session.leave(worker).await,
    }
}

impl MemberSession {
    async fn new(worker: &mut Worker, group: &str, life: String) -> Self {
        let config = MemberConfig {
            group: group.to_owned(),
            instance: (worker.rng.u8(0..3) == 0).then(|| worker.process.clone()),
            session: Duration::from_millis(worker.rng.u64(1_500..=6_000)),
            rebalance: Duration::from_millis(worker.rng.u64(3_000..=10_000)),
        };
        let brokers = worker.brokers().await;
        Self {
            group: group.to_owned(),
            life,
            member: Member::new(config),
            consumer: Consumer::new(brokers, worker.fetch_version()),
            unplaced: Vec::new(),
            uncommitted_offsets: BTreeMap::new(),
        }
    }

    /// Does the next step: joins the group, finds the start offsets, or polls.
    async fn step(&mut self, worker: &Worker) {
        match self.member.heartbeat(&mut self.consumer.brokers).await {
            MemberState::Stable if self.unplaced.is_empty() => self.poll(worker).await,
            MemberState::Stable => self.seek_to_committed(worker).await,
            MemberState::Rebalancing => {
                self.commit(worker).await;
                self.join().await;
            }
            MemberState::Lost => self.join().await,
        }
    }

    async fn join(&mut self) {
        self.uncommitted_offsets.clear();
        self.consumer.assign([]);
        self.unplaced.clear();
        if let Ok(share) = self.member.join(&mut self.consumer.brokers).await {
            self.unplaced = share;
        }
    }

    /// Seeks to the committed offsets, or to the log start if there is none.
    async fn seek_to_committed(&mut self, worker: &Worker) {
        let invoke_fetch = |partition: &i32| {
            let group = self.group.clone();
            let partition = number(*partition);
            worker.invoke(Call::FetchCommitted { group, partition })
        };
        let ops: Vec<u64> = self.unplaced.iter().map(invoke_fetch).collect();
        let brokers = &mut self.consumer.brokers;
        let found = match self.member.committed(brokers, &self.unplaced).await {
            Ok(found) => found,
            Err(failure) => {
                ops.iter().for_each(|op| worker.refused(*op, false, &failure));
                return sleep(WAIT).await;
            }
        };
        for (op, partition) in ops.into_iter().zip(std::mem::take(&mut self.unplaced)) {
            let found = found.get(&partition).cloned().flatten();
            let start = found.as_ref().map(|(offset, _)| *offset);
            worker.ok(op, Answer::GroupVersion { found: found.map(versioned) });
            let start = match start {
                Some(offset) => Some(offset),
                None => self.consumer.brokers.earliest(partition).await.ok(),
            };
            match start {
                Some(offset) => self.consumer.seek(partition, offset),
                None => self.unplaced.push(partition),
            }
        }
    }

    async fn poll(&mut self, worker: &Worker) {
        let group = self.group.clone();
        let member = self.life.clone();
        let op = worker.invoke(Call::GroupPoll { group, member });
        match self.consumer.poll(WAIT).await {
            Ok(Polled::Records { partition, base_offset, values: records }) => {
                let values = values(&records);
                let count = u64::try_from(values.len()).expect("a usize fits");
                self.uncommitted_offsets.insert(partition, base_offset + count);
                let partition = number(partition);
                worker.ok(op, Answer::Polled { partition, base_offset, values });
            }
            Ok(Polled::Skipped { .. } | Polled::Nothing) => worker.ok(op, Answer::Done),
            Err(failure) => worker.refused(op, false, &failure),
        }
    }

    /// Commits all consumed offsets, recording one operation per partition.
    async fn commit(&mut self, worker: &Worker) {
        let Some(by) = self.member.identity().filter(|_| !self.uncommitted_offsets.is_empty())
        else {
            return;
        };
        let (ops, offsets) = invoke(worker, &self.group, &by, &self.uncommitted_offsets);
        let results = self.member.commit(&mut self.consumer.brokers, &offsets).await;
        if answer(worker, ops, results) {
            self.uncommitted_offsets.clear();
        }
    }

    fn late(&self) -> Option<PreparedCommit> {
        let by = self.member.identity().filter(|_| !self.uncommitted_offsets.is_empty())?;
        Some((by, self.uncommitted_offsets.clone()))
    }

    async fn leave(mut self, worker: &Worker) {
        self.commit(worker).await;
        self.member.leave(&mut self.consumer.brokers).await;
    }

    /// Whether this member owns every partition and has consumed it to its end.
    async fn has_all(&mut self, partitions: u32) -> bool {
        for partition in (0..partitions).map(wire) {
            let Some(position) = self.consumer.position(partition) else { return false };
            match self.consumer.brokers.latest(partition).await {
                Ok(end) if position >= end => {}
                _ => return false,
            }
        }
        true
    }
}

/// Sends a prepared commit with the identity that the member had at the time.
async fn commit_late(
    worker: &Worker,
    brokers: &mut Brokers,
    group: &str,
    late: Option<PreparedCommit>,
) {
    let Some((by, uncommitted_offsets)) = late else { return };
    let (ops, offsets) = invoke(worker, group, &by, &uncommitted_offsets);
    answer(worker, ops, commit_as(brokers, group, &by, &offsets).await);
}

fn invoke(
    worker: &Worker,
    group: &str,
    by: &Identity,
    offsets: &BTreeMap<i32, u64>,
) -> (Vec<u64>, Vec<OffsetToCommit>) {
    let committing = offsets.iter().map(|(partition, offset)| {
        // Record numbers are unique in the history, so they also serve as versions.
        let version = worker.take_values(1)[0];
        let op = worker.invoke(Call::MemberCommit {
            group: group.to_owned(),
            partition: number(*partition),
            offset: *offset,
            member: by.instance.clone().unwrap_or_else(|| by.member.clone()),
            generation: by.generation.into(),
            version: Some(version),
        });
        let metadata = version.to_string();
        (op, OffsetToCommit { partition: *partition, offset: *offset, metadata })
    });
    committing.unzip()
}

/// Records the results of a commit. Returns whether all partitions succeeded.
fn answer(
    worker: &Worker,
    ops: Vec<u64>,
    results: Result<Vec<Option<ResponseError>>, KafkaError>,
) -> bool {
    let results = match results {
        Ok(results) => results,
        Err(failure) => {
            ops.iter().for_each(|op| worker.refused(*op, true, &failure));
            return false;
        }
    };
    let mut all = true;
    for (op, error) in ops.into_iter().zip(results) {
        match error {
            None => worker.ok(op, Answer::Committed),
            Some(error) => {
                all = false;
                worker.refused(op, !is_definite(error), &KafkaError::Refused(error));
            }
        }
    }
    all
}

fn versioned((offset, text): (u64, String)) -> VersionedOffset {
    VersionedOffset { offset, version: text.parse().unwrap_or(u64::MAX) }
}

/// Fetches the offsets of these groups with the native client library.
pub async fn fetch_offsets(mut worker: Worker, groups: Vec<String>) {
    let Some(client) = worker.client().await else { return };
    while worker.is_working() {
        worker.pause(FETCH_PAUSE_MS_MAX).await;
        let group = worker.rng.choice(&groups).expect("there is a group").clone();
        let partition = worker.partition();
        let op = worker.invoke(Call::FetchCommitted { group: group.clone(), partition });
        match client.groups().fetch(&group, &[TopicPartition::new(TOPIC, partition)]).await {
            Ok(offsets) => {
                let found = offsets.into_iter().next();
                let found = found.map(|committed| {
                    versioned((committed.offset, committed.metadata.unwrap_or_default()))
                });
                worker.ok(op, Answer::GroupVersion { found });
            }
            Err(error) => worker.failed(op, error.code(), error.outcome(), &error),
        }
    }
}

/// Consumes the remaining records as the group's only member, once the appends have stopped and all
/// nodes are back.
pub async fn finish(mut worker: Worker, group: String, violation_sink: ViolationSink) {
    // This can't fail, because the sender lives as long as the world.
    let _ = worker.phase.wait_for(|phase| *phase == Phase::Ending).await;
    let name = worker.process.clone();
    let mut session = MemberSession::new(&mut worker, &group, name).await;
    let mut deadline = Instant::now() + CONSUMED_WITHIN;
    let mut furthest = 0;
    let mut next_check = Instant::now();
    while Instant::now() < deadline {
        if Instant::now() >= next_check {
            next_check = Instant::now() + POLL_INTERVAL;
            if session.has_all(worker.partitions).await {
                return session.leave(&worker).await;
            }
        }
        session.step(&worker).await;
        let reached = (0..worker.partitions)
            .filter_map(|partition| session.consumer.position(wire(partition)));
        let reached: u64 = reached.sum();
        if reached > furthest {
            (deadline, furthest) = (deadline.max(Instant::now() + READS_ON_WITHIN), reached);
        }
    }
    let what = format!(
        "group {group} of Kafka clients had not consumed everything {} s after all nodes were back",
        CONSUMED_WITHIN.as_secs()
    );
    violation_sink.borrow_mut().push(Violation::NotServing { what });
}
