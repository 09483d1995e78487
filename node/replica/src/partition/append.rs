//! The leader's way of an append: it waits in line, becomes part of a Raft entry, is answered.
//!
//! An append that finds nothing under way is proposed at once; else those that wait are gathered
//! into one entry ([`Gathered`]). So the entry grows with the load by itself, and nobody lingers
//! without need. The line is bounded in bytes for the whole node: who finds no room waits, and at
//! its deadline is told OVERLOADED.

#[cfg(quipu_zoo)]
mod planted;

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use node_core::partition::{Append, AppendBatch, BatchIds, BatchKeys, BatchOutcome, Repeats};
use node_core::time::{EntryTime, HybridClock};
use node_core::zoo::{self, Bug};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use super::gathered::Gathered;
use super::index::OffsetIndex;
use super::machine::PartitionShared;
use super::{Partition, PartitionContext};
use crate::liveness::GroupActivity;
use node_raft::{Applied, GroupLog, RaftGroup, RaftGroupError, ReplicaAddr, Role};
use node_runtime::limits;

/// One batch to append.
#[derive(Debug, Clone)]
pub struct NewAppend {
    /// One whole batch, verified.
    pub batch: Bytes,
    pub expect_end_offset: Option<u64>,
    /// Its keys and the versions expected of them, where the topic indexes its keys.
    pub keys: Option<BatchKeys>,
    /// Its event ids, where the topic takes each once.
    pub ids: Option<BatchIds>,
    pub deadline: Instant,
    /// If the partition does not know its producer, it may have any sequence.
    pub any_sequence: bool,
    /// The log says that its records were checked.
    pub validated: bool,
    /// Its records get the time of their entry as their timestamp.
    pub log_append_time: bool,
}

impl NewAppend {
    /// An append without conditions, keys or ids.
    pub fn plain(batch: Bytes, deadline: Instant) -> Self {
        let (expect_end_offset, keys, ids) = (None, None, None);
        let (any_sequence, validated, log_append_time) = (false, false, false);
        Self {
            batch,
            expect_end_offset,
            keys,
            ids,
            deadline,
            any_sequence,
            validated,
            log_append_time,
        }
    }
}

/// Where a batch stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// `None` for a retry so old that its place is forgotten, and where its records stand apart.
    pub base_offset: Option<u64>,
    pub duplicate: bool,
    pub leader_epoch: u64,
    pub entry_time_ms: u64,
    /// Empty unless some of its event ids were taken before.
    pub repeats: Repeats,
}

/// Why a batch was not appended, or why nobody knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("this node does not lead the partition")]
    NotLeader { leader: Option<ReplicaAddr> },
    #[error("the leader has lost touch with the majority")]
    NoQuorum,
    #[error("leadership was lost while the append was under way")]
    LeadershipLost,
    #[error("no answer from a majority in time")]
    TimedOut,
    #[error("too many bytes of appends wait on this node")]
    Overloaded,
    #[error("a disk of the partition is nearly full")]
    DiskFull,
    #[error("the end offset is {end_offset}, not the expected one")]
    Conflict { end_offset: u64 },
    #[error("expected version {place} is not the key's: that is {version}")]
    VersionConflict { place: u32, version: u64 },
    #[error("the partition has as many keys as it may")]
    TooManyKeys,
    #[error("a newer session of this producer has epoch {epoch_current}")]
    Fenced { epoch_current: u16 },
    #[error("a sequence is missing; {sequence_expected} is the next that will be taken")]
    OutOfOrder { sequence_expected: u32 },
    #[error("the producer is not known here and does not start at sequence 0")]
    UnknownProducer,
    #[error("the batch is malformed")]
    Malformed,
    #[error("this replica has stopped: {0}")]
    Stopped(String),
}

impl From<RaftGroupError> for AppendError {
    fn from(failure: RaftGroupError) -> Self {
        match failure {
            RaftGroupError::NotLeader { leader } => Self::NotLeader { leader },
            RaftGroupError::NoQuorum => Self::NoQuorum,
            RaftGroupError::Busy => Self::Overloaded,
            RaftGroupError::OutcomeUnknown => Self::LeadershipLost,
            RaftGroupError::Stopped(why) => Self::Stopped(why),
        }
    }
}

type Answer = Result<Appended, AppendError>;

struct Waiting {
    append: AppendBatch,
    log_append_time: bool,
    deadline: Instant,
    answer: oneshot::Sender<Answer>,
    /// Given back when the append is answered.
    _room: OwnedSemaphorePermit,
}

/// The line in front of one partition's log.
pub struct Appender {
    line: mpsc::Sender<Waiting>,
}

/// An append in line.
pub struct Ticket {
    answer: oneshot::Receiver<Answer>,
    deadline: Instant,
}

impl Ticket {
    /// Waits for the answer, at most until the append's deadline.
    pub async fn answer(self) -> Answer {
        let mut deadline = self.deadline;
        if zoo::is(Bug::SlowIsRefused) {
            deadline = deadline.min(Instant::now() + std::time::Duration::from_millis(200));
        }
        match tokio::time::timeout_at(deadline, self.answer).await {
            Ok(Ok(answer)) => answer,
            // The task is gone with the replica; the entry may be on its way.
            Ok(Err(_)) => Err(AppendError::LeadershipLost),
            Err(_) if zoo::is(Bug::SlowIsRefused) => Err(AppendError::Overloaded),
            Err(_) => Err(AppendError::TimedOut),
        }
    }
}

impl Partition {
    /// Takes a place in line. Appends of one caller keep the order in which this returned.
    pub async fn enqueue(&self, append: NewAppend) -> Result<Ticket, AppendError> {
        let NewAppend {
            batch,
            expect_end_offset,
            keys,
            ids,
            deadline,
            any_sequence,
            validated,
            log_append_time,
        } = append;
        let append =
            AppendBatch { expect_end_offset, bytes: batch, keys, ids, any_sequence, validated };
        if self.raft.summary().role != Role::Leader && !self.raft.is_handing_over() {
            return Err(AppendError::NotLeader { leader: self.raft.status().leader });
        }
        if self.context.linearizer.liveness.any_disk_low()
            && self.context.linearizer.liveness.disk_low(self.raft.status().members.into_values())
        {
            return Err(AppendError::DiskFull);
        }
        // The largest batches fit into the least room that a node may have.
        let bytes = u64::try_from(append.entry_bytes()).unwrap_or(u64::MAX);
        let bytes =
            u32::try_from(bytes.min(limits::APPEND_IN_FLIGHT_BYTES_MIN)).unwrap_or(u32::MAX);
        let room = self.context.append_bytes.clone().acquire_many_owned(bytes);
        let room = match tokio::time::timeout_at(deadline, room).await {
            Ok(Ok(room)) => room,
            Ok(Err(_)) => return Err(AppendError::Stopped("the node is stopping".to_owned())),
            Err(_) => return Err(AppendError::Overloaded),
        };
        let (sender, answer) = oneshot::channel();
        let waiting = Waiting { append, log_append_time, deadline, answer: sender, _room: room };
        match tokio::time::timeout_at(deadline, self.appender.line.send(waiting)).await {
            Ok(Ok(())) => Ok(Ticket { answer, deadline }),
            Ok(Err(_)) => Err(AppendError::Stopped("the replica is closing".to_owned())),
            Err(_) => Err(AppendError::Overloaded),
        }
    }

    /// Fills in when and under whom a retry's first copy was appended.
    pub async fn place_of(&self, mut appended: Appended) -> Appended {
        if appended.duplicate
            && let Some(base_offset) = appended.base_offset
            && let Ok(Some(record)) = self.shared.index.at(base_offset).await
        {
            appended.leader_epoch = record.position.term;
            appended.entry_time_ms = record.time.ms();
        }
        appended
    }
}

impl Appender {
    pub(super) fn start(
        raft: Arc<RaftGroup>,
        shared: Arc<PartitionShared>,
        context: Arc<PartitionContext>,
        activity: Arc<GroupActivity>,
    ) -> Self {
        let (line, waiting) = mpsc::channel(limits::APPENDS_WAITING_MAX);
        let worker = Worker {
            raft,
            shared,
            context,
            activity,
            clock: HybridClock::default(),
            #[cfg(quipu_zoo)]
            foretold: (0, 0),
        };
        // Ends when the partition, and with it the sender, is dropped.
        node_runtime::env::spawn(worker.run(waiting));
        Self { line }
    }
}

struct Worker {
    raft: Arc<RaftGroup>,
    shared: Arc<PartitionShared>,
    context: Arc<PartitionContext>,
    activity: Arc<GroupActivity>,
    clock: HybridClock,
    /// Term, and the end offset that the entries proposed in it will make.
    #[cfg(quipu_zoo)]
    foretold: (u64, u64),
}

impl Worker {
    async fn run(mut self, mut line: mpsc::Receiver<Waiting>) {
        let mut under_way: FuturesOrdered<BoxFuture<'static, ()>> = FuturesOrdered::new();
        let mut gathered = Gathered::default();
        let mut proposed_at = Instant::now();
        let mut look_at = proposed_at;
        let raft = self.raft.clone();
        loop {
            let is_waiting = !gathered.is_empty();
            let may_propose = is_waiting && under_way.len() < limits::ENTRIES_UNDER_WAY_MAX;
            let waits_until = match under_way.is_empty() {
                true => None,
                false => gathered.waits_until(proposed_at),
            };
            tokio::select! {
                biased;
                Some(()) = under_way.next(), if !under_way.is_empty() => {}
                waiting = line.recv(), if !gathered.is_full() => {
                    let Some(waiting) = waiting else { break };
                    if gathered.is_empty() {
                        look_at = Instant::now() + limits::LEADERSHIP_LOOK;
                    }
                    let bytes = waiting.append.entry_bytes();
                    gathered.push(waiting, bytes);
                }
                // A disk that can't keep up holds back appends here, BEFORE the group's core has
                // them: there votes and heartbeats would wait behind them. One that has failed
                // lets them pass, to be answered.
                _ = turn(waits_until, raft.log()), if may_propose => {
                    proposed_at = Instant::now();
                    if let Some(entry) = self.propose(gathered.take()).await {
                        under_way.push_back(entry);
                    }
                }
                // Entries under way stay open for as long as no majority is heard of. Those who
                // wait behind them were never proposed: they can go elsewhere.
                () = tokio::time::sleep_until(look_at), if is_waiting => {
                    look_at = Instant::now() + limits::LEADERSHIP_LOOK;
                    if self.raft.summary().role != Role::Leader {
                        let failure =
                            AppendError::NotLeader { leader: self.raft.status().leader };
                        while !gathered.is_empty() {
                            refuse(gathered.take(), &failure);
                        }
                        refuse(std::iter::from_fn(|| line.try_recv().ok()).collect(), &failure);
                    }
                }
            }
        }
        let failure = AppendError::Stopped("the replica is closing".to_owned());
        while !gathered.is_empty() {
            refuse(gathered.take(), &failure);
        }
        while under_way.next().await.is_some() {}
    }

    /// Proposes one entry. The future answers those who wait for it.
    async fn propose(&mut self, mut gathered: Vec<Waiting>) -> Option<BoxFuture<'static, ()>> {
        self.activity.touch();
        let deadline = gathered.iter().map(|waiting| waiting.deadline).min()?;
        if let Err(failure) = self.raft.ensure_writable(deadline).await {
            refuse(gathered, &failure.into());
            return None;
        }
        self.clock.observe(self.shared.view.borrow().time_last);
        let time = self.clock.stamp(self.context.clock.now_ms());
        let is_stamped = stamp(&mut gathered, time);
        let (batches, answers): (Vec<_>, Vec<_>) = gathered
            .into_iter()
            .map(|waiting| (waiting.append, (waiting.answer, waiting._room)))
            .unzip();
        #[cfg(quipu_zoo)]
        let sizes = planted::sizes(&batches);
        let command = Append { time, batches }.encode();
        let held = self.context.metrics.raft.proposals_in_flight.hold(1);
        let proposed = match self.raft.propose(command).await {
            Ok(proposed) => proposed,
            Err(failure) => {
                let failure = AppendError::from(failure);
                for (answer, _) in answers {
                    drop(answer.send(Err(failure.clone())));
                }
                return None;
            }
        };
        #[cfg(quipu_zoo)]
        let foreseen = self.foresee(&sizes);
        #[cfg(quipu_zoo)]
        let answers = self.acknowledge_before_quorum(&foreseen, answers, time.ms());
        let shared = self.shared.clone();
        Some(Box::pin(async move {
            let outcome = proposed.outcome().await;
            drop(held);
            match outcome {
                Ok((Applied::Batches(outcomes), position)) => {
                    let logs_time = time_in(&shared.index, &outcomes).filter(|_| !is_stamped);
                    let time_ms = logs_time.unwrap_or(time).ms();
                    #[cfg(quipu_zoo)]
                    let outcomes = planted::as_foreseen(outcomes, &foreseen);
                    for ((answer, _), outcome) in answers.into_iter().zip(outcomes) {
                        let answered = answer_of(outcome, position.term, time_ms);
                        drop(answer.send(answered));
                    }
                }
                Ok((other, _)) => {
                    tracing::error!(?other, "an append was answered as something else");
                }
                Err(failure) => {
                    let failure = AppendError::from(failure);
                    for (answer, _) in answers {
                        drop(answer.send(Err(failure.clone())));
                    }
                }
            }
        }))
    }
}

/// Waits until an entry may be proposed.
async fn turn(waits_until: Option<Instant>, log: &GroupLog) {
    if let Some(until) = waits_until {
        tokio::time::sleep_until(until).await;
    }
    drop(log.room().await);
}

/// Gives `time` to the batches that ask for it, and answers whether there were any.
fn stamp(gathered: &mut [Waiting], time: EntryTime) -> bool {
    let time_ms = i64::try_from(time.ms()).unwrap_or(i64::MAX);
    for waiting in gathered.iter_mut().filter(|waiting| waiting.log_append_time) {
        waiting.append.bytes = quipu_batch::with_log_append_time(&waiting.append.bytes, time_ms);
    }
    gathered.iter().any(|waiting| waiting.log_append_time)
}

fn refuse(gathered: Vec<Waiting>, failure: &AppendError) {
    for waiting in gathered {
        drop(waiting.answer.send(Err(failure.clone())));
    }
}

/// The log's time at an entry that was just applied. Later than the leader's stamp where entries
/// of a leader whose clock was ahead came before it.
fn time_in(index: &OffsetIndex, outcomes: &[BatchOutcome]) -> Option<EntryTime> {
    let base_offset = outcomes.iter().find_map(|outcome| match outcome {
        BatchOutcome::Appended { base_offset } => Some(*base_offset),
        _ => None,
    })?;
    // Just applied, so it is in memory.
    index.recent_at(base_offset).map(|record| record.time)
}

fn answer_of(outcome: BatchOutcome, leader_epoch: u64, entry_time_ms: u64) -> Answer {
    let appended = |base_offset, duplicate, repeats| {
        Ok(Appended { base_offset, duplicate, leader_epoch, entry_time_ms, repeats })
    };
    match outcome {
        BatchOutcome::Appended { base_offset } => {
            appended(Some(base_offset), false, Repeats::default())
        }
        BatchOutcome::Repeated(repeats) => {
            appended(repeats.base_offset(), repeats.are_all(), repeats)
        }
        BatchOutcome::Duplicate { base_offset } => appended(base_offset, true, Repeats::default()),
        BatchOutcome::Conflict { end_offset } => Err(AppendError::Conflict { end_offset }),
        BatchOutcome::VersionConflict { place, version } => {
            Err(AppendError::VersionConflict { place, version })
        }
        BatchOutcome::TooManyKeys => Err(AppendError::TooManyKeys),
        BatchOutcome::Fenced { epoch_current } => {
            Err(AppendError::Fenced { epoch_current: epoch_current.0 })
        }
        BatchOutcome::OutOfOrder { sequence_expected } => {
            Err(AppendError::OutOfOrder { sequence_expected })
        }
        BatchOutcome::UnknownProducer => Err(AppendError::UnknownProducer),
        BatchOutcome::Malformed => Err(AppendError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use node_core::ids::GroupId;
    use node_core::partition::PartitionState;
    use node_core::position::RaftPosition;
    use quipu_batch::{BatchBuilder, Compression, Record};

    use super::*;
    use node_storage::memory::MemoryEngine;

    #[test]
    fn the_time_that_is_answered_is_the_logs_and_never_goes_back() {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
        builder.push(&Record::default()).expect("it fits");
        let bytes = builder.build(None).expect("a batch");
        let index = OffsetIndex::new(GroupId(1_000), Arc::new(MemoryEngine::new()));
        let mut state = PartitionState::new(node_core::partition::CheckpointLimits::default());
        let mut told = Vec::new();
        // The second leader's clock is behind.
        for (at, ms) in [(0, 9_000), (1, 5_000), (2, 9_500)] {
            let batches = vec![AppendBatch::plain(bytes.clone())];
            let append = Append { time: EntryTime::from_ms(ms), batches };
            let applied = state.apply_append(RaftPosition { term: at + 1, index: at }, &append);
            index.push(applied.index.expect("accepted"));
            told.push(time_in(&index, &applied.outcomes).map(EntryTime::ms));
        }
        assert_eq!(told, [Some(9_000), Some(9_000), Some(9_500)]);
        assert_eq!(time_in(&index, &[BatchOutcome::Malformed]), None);
    }
}
