//! The append path on the leader: queues appends, proposes them as Raft entries, and returns each
//! one's result.
//!
//! If no entry is in flight, an append is proposed at once. Otherwise the queued appends are
//! combined into one entry ([`EntryBuilder`]), so entries grow with the load without a fixed delay.
//! The queued bytes are limited for the whole node: an append waits for a permit, and gets
//! OVERLOADED at its deadline.

#[cfg(quipu_zoo)]
mod planted;
mod result;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use node_core::cause::Cause;
use node_core::partition::{
    Append, AppendBatch, BatchIds, BatchKeys, BatchOutcome, IndexRecord, TransactionStep,
};
use node_core::time::{EntryTime, HybridClock};
use node_core::zoo::{self, Bug};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

pub use self::result::{AppendError, Appended};
use self::result::{AppendResult, append_result};
use super::closing::StampInFlight;
use super::entry_builder::EntryBuilder;
use super::index::OffsetIndex;
use super::load::LoadToken;
use super::machine::PartitionShared;
use super::tags::{BatchTerms, Latch, TagCondition, TagConflict, Turn};
use super::{Partition, PartitionContext};
use node_liveness::GroupActivity;
use node_raft::{Applied, GroupLog, LogCommandBytes, RaftGroup, RaftGroupError, Role};
use node_runtime::admission::Permit;
use node_runtime::env::lazy_timeout_at;
use node_runtime::limits;

/// One batch to append.
#[derive(Debug, Clone)]
pub struct NewAppend {
    /// One complete, verified record batch.
    pub batch: Bytes,
    pub expect_end_offset: Option<u64>,
    /// The batch's keys and their expected versions, if the topic indexes its keys.
    pub keys: Option<BatchKeys>,
    /// The batch's event ids, if the topic deduplicates by id.
    pub ids: Option<BatchIds>,
    pub deadline: Instant,
    /// How long the batch took to be validated.
    pub validating: Duration,
    /// Accept any sequence number if the partition does not know the producer.
    pub any_sequence: bool,
    /// Marks the batch in the log as having validated records.
    pub validated: bool,
    /// Moves the partition's keys and ids to disk, if they are not there yet.
    pub on_disk: bool,
    /// Replace the records' timestamps with the entry's time (Kafka's LogAppendTime).
    pub log_append_time: bool,
    pub step: Option<Box<TransactionStep>>,
    /// Wait for keys and ids that the transaction of another producer has locked.
    pub waits_for_locks: bool,
    /// The load that this append confirms.
    pub load_token: Option<LoadToken>,
    /// The batch's types and tags, if the topic indexes them.
    pub terms: Option<Arc<BatchTerms>>,
    pub condition: Option<Box<TagCondition>>,
}

impl NewAppend {
    /// An append without conditions, keys or ids.
    pub fn plain(batch: Bytes, deadline: Instant) -> Self {
        Self {
            batch,
            expect_end_offset: None,
            keys: None,
            ids: None,
            deadline,
            validating: Duration::ZERO,
            any_sequence: false,
            validated: false,
            on_disk: false,
            log_append_time: false,
            step: None,
            waits_for_locks: true,
            load_token: None,
            terms: None,
            condition: None,
        }
    }
}

struct QueuedAppend {
    append: AppendBatch,
    log_append_time: bool,
    load_token: Option<LoadToken>,
    /// The term in which its condition on tags was checked. No other may propose it.
    checked_in: Option<u64>,
    deadline: Instant,
    reply: oneshot::Sender<AppendResult>,
    held: Held,
}

/// Released when the append completes.
struct Held {
    _bytes: OwnedSemaphorePermit,
    _latch: Option<Latch>,
    admitted: Permit,
    validating: Duration,
}

/// The append queue of one partition.
pub struct Appender {
    /// Boxed, because the channel allocates 32 slots at a time.
    queue: mpsc::Sender<Box<QueuedAppend>>,
}

/// A handle to the result of a queued append.
pub struct Ticket {
    reply: oneshot::Receiver<AppendResult>,
    deadline: Instant,
    /// Why the batch is appended only if it is a retry.
    conflict: Option<TagConflict>,
}

impl Ticket {
    /// Waits for the result, at most until the append's deadline.
    pub async fn answer(self) -> AppendResult {
        let mut deadline = self.deadline;
        if zoo::is(Bug::SlowIsRefused) {
            deadline = deadline.min(Instant::now() + Duration::from_millis(200));
        }
        match tokio::time::timeout_at(deadline, self.reply).await {
            Ok(Ok(Err(AppendError::Conflict { .. }))) if let Some(conflict) = self.conflict => {
                Err(AppendError::TagConflict(conflict))
            }
            Ok(Ok(reply)) => reply,
            // The worker ended with the replica; the entry may still commit.
            Ok(Err(_)) => Err(AppendError::LeadershipLost),
            Err(_) if zoo::is(Bug::SlowIsRefused) => Err(AppendError::Overloaded),
            Err(_) => Err(AppendError::TimedOut),
        }
    }
}

impl Partition {
    /// Queues an append. One caller's appends are applied in the order in which these calls return.
    pub async fn enqueue(&self, append: NewAppend) -> Result<Ticket, AppendError> {
        let NewAppend {
            batch,
            expect_end_offset,
            keys,
            ids,
            deadline,
            validating,
            any_sequence,
            validated,
            on_disk,
            log_append_time,
            step,
            waits_for_locks,
            load_token,
            terms,
            condition,
        } = append;
        // Readers wait for a marker, so neither a full disk nor a pause holds it back.
        let is_marker = step.as_ref().is_some_and(|step| step.marker.is_some());
        let mut append = AppendBatch {
            expect_end_offset,
            bytes: batch,
            keys,
            ids,
            any_sequence,
            validated,
            on_disk,
            step,
        };
        if !append.fits_an_entry() {
            return Err(AppendError::TooLarge);
        }
        if self.raft.role() != Role::Leader && !self.raft.is_handing_over() {
            return Err(AppendError::NotLeader { leader: self.raft.status().leader });
        }
        if !is_marker
            && self.context.linearizer.liveness.any_disk_low()
            && self.context.linearizer.liveness.disk_low(self.raft.status().members.into_values())
        {
            return Err(AppendError::DiskFull);
        }
        self.transactions().wait_for_locks(&append, waits_for_locks, deadline).await?;
        if append.keys.is_some() && !is_marker {
            let resumed = lazy_timeout_at(deadline, pin!(self.append_pause.read())).await;
            drop(resumed.map_err(|_| AppendError::Overloaded)?);
        }
        // Half of the time is left for the append itself, so that being held back never fails it.
        let left = deadline.saturating_duration_since(Instant::now());
        let wait_max = if is_marker { Duration::ZERO } else { left / 2 };
        let admitted = self.appends.admit_within(append.entry_bytes(), wait_max).await;
        // Cap the permits, so that the largest batch fits the smallest allowed budget.
        let bytes = u64::try_from(append.entry_bytes()).unwrap_or(u64::MAX);
        let bytes =
            u32::try_from(bytes.min(limits::APPEND_IN_FLIGHT_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = self.context.append_bytes.clone().acquire_many_owned(bytes);
        let permit = match lazy_timeout_at(deadline, pin!(permit)).await {
            Ok(Ok(permit)) => permit,
            Ok(Err(_)) => return Err(AppendError::Stopped(Cause::new("the node is stopping"))),
            Err(_) => return Err(AppendError::Overloaded),
        };
        // Last, so that no holder of a latch waits for a permit that a later one has.
        let Turn { latch, checked_in, conflict } = match is_marker {
            true => Turn::default(),
            false => self.take_turn(&mut append, terms, condition, deadline).await?,
        };
        let on_queued = latch.as_ref().filter(|_| checked_in.is_some()).map(Latch::on_queued);
        let appender = self.appender.get_or_init(|| Appender::start(self));
        let (reply, receiver) = oneshot::channel();
        let held = Held { _bytes: permit, _latch: latch, admitted, validating };
        let waiting =
            QueuedAppend { append, log_append_time, load_token, checked_in, deadline, reply, held };
        let sent = lazy_timeout_at(deadline, pin!(appender.queue.send(Box::new(waiting)))).await;
        on_queued.into_iter().for_each(|end_check| end_check());
        match sent {
            Ok(Ok(())) => Ok(Ticket { reply: receiver, deadline, conflict }),
            Ok(Err(_)) => Err(AppendError::Stopped(Cause::new("the replica is closing"))),
            Err(_) => Err(AppendError::Overloaded),
        }
    }

    /// For a duplicate, fills in the leader epoch and time of the original append.
    pub async fn complete_duplicate(&self, mut appended: Appended) -> Appended {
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
    fn start(partition: &Partition) -> Self {
        let (queue, waiting) = mpsc::channel(limits::APPENDS_WAITING_MAX);
        let worker = Worker {
            raft: partition.raft.clone(),
            shared: partition.shared.clone(),
            context: partition.context.clone(),
            activity: partition.activity.clone(),
            clock: HybridClock::default(),
            #[cfg(quipu_zoo)]
            predicted_end: (0, 0),
        };
        // The worker ends when the partition, and with it the sender, is dropped.
        drop(partition.raft.tasks().spawn(Box::pin(worker.run(waiting))));
        Self { queue }
    }
}

struct Worker {
    raft: Arc<RaftGroup>,
    shared: Arc<PartitionShared>,
    context: Arc<PartitionContext>,
    activity: Arc<GroupActivity>,
    clock: HybridClock,
    /// The term, and the predicted end offset after the entries proposed in it.
    #[cfg(quipu_zoo)]
    predicted_end: (u64, u64),
}

impl Worker {
    async fn run(mut self, mut queue: mpsc::Receiver<Box<QueuedAppend>>) {
        let mut in_flight: FuturesOrdered<BoxFuture<'static, ()>> = FuturesOrdered::new();
        let mut pending = EntryBuilder::default();
        let mut proposed_at = Instant::now();
        let mut next_role_check = proposed_at;
        // Resolves when the last entry, a large one, is in the log writer's queue.
        let mut submitted: Option<BoxFuture<'static, ()>> = None;
        let raft = self.raft.clone();
        loop {
            let is_waiting = !pending.is_empty();
            let may_propose = is_waiting && in_flight.len() < limits::ENTRIES_IN_FLIGHT_MAX;
            let waits_until = if in_flight.is_empty() {
                submitted = None;
                None
            } else {
                pending.waits_until(proposed_at, raft.tasks().is_urgent())
            };
            tokio::select! {
                biased;
                Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
                waiting = queue.recv(), if !pending.is_full() => {
                    let Some(waiting) = waiting.map(|boxed| *boxed) else { break };
                    if pending.is_empty() {
                        next_role_check = Instant::now() + limits::LEADERSHIP_CHECK_INTERVAL;
                    }
                    let bytes = waiting.append.entry_bytes();
                    // A topic can get `keys=indexed` between two appends.
                    let is_keyed = |queued: &QueuedAppend| queued.append.keys.is_some();
                    if pending.first().is_some_and(|first| is_keyed(first) != is_keyed(&waiting)) {
                        pending.push_apart(waiting, bytes);
                    } else {
                        pending.push(waiting, bytes);
                    }
                }
                // Apply backpressure from a slow disk here, BEFORE the appends reach Raft's core,
                // where votes and heartbeats would queue behind them. A failed disk lets them pass,
                // so that they get an error.
                _ = wait_for_turn(waits_until, &mut submitted, raft.log()), if may_propose => {
                    proposed_at = Instant::now();
                    submitted = pending.is_large().then(|| raft.clone().wait_submitted().boxed());
                    if let Some(entry) = self.propose(pending.take()).await {
                        in_flight.push_back(entry);
                    }
                }
                // Entries in flight stay pending while there is no majority. The appends queued
                // behind them were never proposed, so they can safely be redirected.
                () = tokio::time::sleep_until(next_role_check), if is_waiting => {
                    next_role_check = Instant::now() + limits::LEADERSHIP_CHECK_INTERVAL;
                    if self.raft.role() != Role::Leader {
                        let failure =
                            AppendError::NotLeader { leader: self.raft.status().leader };
                        while !pending.is_empty() {
                            reject(pending.take(), &failure);
                        }
                        let queued = std::iter::from_fn(|| Some(*queue.try_recv().ok()?));
                        reject(queued.collect(), &failure);
                    }
                }
            }
        }
        let failure = AppendError::Stopped(Cause::new("the replica is closing"));
        while !pending.is_empty() {
            reject(pending.take(), &failure);
        }
        while in_flight.next().await.is_some() {}
    }

    /// Waits until a majority is likely to take an entry, so that a leader which is cut off refuses
    /// appends instead of leaving their outcome unknown. Returns the leader's term.
    async fn writable_term(&self, deadline: Instant) -> Result<u64, RaftGroupError> {
        let summary = self.raft.summary();
        if self.context.linearizer.liveness.may_propose(&self.raft, &summary) {
            return Ok(summary.term);
        }
        // The refusal must arrive BEFORE the deadline, when the caller reports an unknown outcome.
        let left = deadline.saturating_duration_since(Instant::now());
        self.raft.ensure_writable(deadline - left / 10).await?;
        Ok(self.raft.summary().term)
    }

    /// Proposes one entry. The returned future sends each append its result.
    async fn propose(&mut self, mut pending: Vec<QueuedAppend>) -> Option<BoxFuture<'static, ()>> {
        self.activity.touch();
        let deadline = pending.iter().map(|waiting| waiting.deadline).min()?;
        let term = match self.writable_term(deadline).await {
            Ok(term) => term,
            Err(failure) => {
                reject(pending, &failure.into());
                return None;
            }
        };
        let is_stale = |queued: &mut QueuedAppend| queued.checked_in.is_some_and(|of| of != term);
        let stale = Vec::from_iter(pending.extract_if(.., is_stale));
        reject(stale, &AppendError::NotLeader { leader: None });
        if pending.is_empty() {
            return None;
        }
        let has_tag_conditions = pending.iter().any(|queued| queued.checked_in.is_some());
        let group = self.raft.group();
        for QueuedAppend { append, load_token, .. } in &mut pending {
            load_token.inspect(|token| token.enforce(LoadToken { group, term }, append));
        }
        self.clock.observe(self.shared.view.borrow().time_last);
        let now_ms = self.context.clock.now_ms();
        let time = self.clock.stamp(now_ms);
        let (order, in_flight) = StampInFlight::take(&self.shared, &self.context, now_ms);
        let is_stamped = stamp(&mut pending, time);
        let (batches, responders): (Vec<_>, Vec<_>) = pending
            .into_iter()
            .map(|waiting| (waiting.append, (waiting.reply, waiting.held)))
            .unzip();
        #[cfg(quipu_zoo)]
        let sizes = planted::sizes(&batches);
        let has_conditions = has_tag_conditions
            || batches.iter().flat_map(|batch| &batch.keys).any(BatchKeys::has_conditions);
        let command = Append { order, time, batches }.encode();
        // A writer that expects a version will load the key again.
        let to_cache = has_conditions.then(|| (self.context.clone(), command.clone()));
        let held = self.context.metrics.raft.proposals_in_flight.hold(1);
        let proposed_at = Instant::now();
        let proposed = match self.raft.propose_in(term, command).await {
            Ok(proposed) => proposed,
            Err(failure) => {
                let failure = AppendError::from(failure);
                for (reply, _) in responders {
                    drop(reply.send(Err(failure.clone())));
                }
                return None;
            }
        };
        #[cfg(quipu_zoo)]
        let predicted = self.predict_offsets(&sizes);
        #[cfg(quipu_zoo)]
        let responders = self.acknowledge_before_quorum(&predicted, responders, time.ms());
        let shared = self.shared.clone();
        Some(Box::pin(async move {
            let outcome = proposed.outcome().await;
            drop((held, in_flight));
            match outcome {
                Ok((Applied::Batches(outcomes), position)) => {
                    let record = record_of(&shared.index, &outcomes);
                    if let Some((record, (context, bytes))) = record.as_ref().zip(to_cache)
                        && record.position == position
                    {
                        let entry =
                            LogCommandBytes { index: position.index, term: position.term, bytes };
                        context.entry_cache.insert(group, record, &entry);
                    }
                    // It is later than the stamp if an earlier leader's clock was ahead.
                    let logs_time = record.map(|record| record.time).filter(|_| !is_stamped);
                    let time_ms = logs_time.unwrap_or(time).ms();
                    #[cfg(quipu_zoo)]
                    let outcomes = planted::with_predicted_offsets(outcomes, &predicted);
                    for ((reply, held), outcome) in responders.into_iter().zip(outcomes) {
                        held.admitted.committed(held.validating, proposed_at);
                        let result = append_result(outcome, position.term, time_ms);
                        drop(reply.send(result));
                    }
                }
                Ok((other, _)) => {
                    tracing::error!(?other, "an append was answered as something else");
                }
                Err(failure) => {
                    let failure = AppendError::from(failure);
                    for (reply, _) in responders {
                        drop(reply.send(Err(failure.clone())));
                    }
                }
            }
        }))
    }
}

/// Waits until an entry may be proposed. It is cancel-safe.
async fn wait_for_turn(
    waits_until: Option<Instant>,
    submitted: &mut Option<BoxFuture<'static, ()>>,
    log: &GroupLog,
) {
    if let Some(until) = waits_until {
        tokio::time::sleep_until(until).await;
    }
    // Otherwise all entries in flight could pass the check before the writer has the first.
    if let Some(previous) = submitted {
        previous.await;
        *submitted = None;
    }
    drop(log.wait_for_capacity().await);
}

/// Stamps `time` on the batches that use LogAppendTime, and returns whether there were any.
fn stamp(pending: &mut [QueuedAppend], time: EntryTime) -> bool {
    let time_ms = i64::try_from(time.ms()).unwrap_or(i64::MAX);
    for waiting in pending.iter_mut().filter(|waiting| waiting.log_append_time) {
        waiting.append.bytes = quipu_batch::with_log_append_time(&waiting.append.bytes, time_ms);
    }
    pending.iter().any(|waiting| waiting.log_append_time)
}

fn reject(pending: Vec<QueuedAppend>, failure: &AppendError) {
    for waiting in pending {
        drop(waiting.reply.send(Err(failure.clone())));
    }
}

/// The index record of an entry that was just applied; `None` if it has appended no batch.
fn record_of(index: &OffsetIndex, outcomes: &[BatchOutcome]) -> Option<Arc<IndexRecord>> {
    let base_offset = outcomes.iter().find_map(|outcome| match outcome {
        BatchOutcome::Appended { base_offset } => Some(*base_offset),
        _ => None,
    })?;
    // The entry was just applied, so its index record is in memory.
    index.recent_at(base_offset)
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
    fn the_returned_time_is_the_log_s_and_never_goes_back() {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
        builder.push(&Record::default()).expect("it fits");
        let bytes = builder.build(None).expect("a batch");
        let index = OffsetIndex::new(GroupId(1_000), Arc::new(MemoryEngine::new()));
        let mut state = PartitionState::new(node_core::partition::CheckpointLimits::default());
        let mut times = Vec::new();
        // The second leader's clock is behind.
        for (at, ms) in [(0, 9_000), (1, 5_000), (2, 9_500)] {
            let batches = vec![AppendBatch::plain(bytes.clone())];
            let append = Append { time: EntryTime::from_ms(ms), order: None, batches };
            let applied = state.apply_append(RaftPosition { term: at + 1, index: at }, &append);
            index.push(applied.index.expect("accepted"));
            times.push(record_of(&index, &applied.outcomes).map(|record| record.time.ms()));
        }
        assert_eq!(times, [Some(9_000), Some(9_000), Some(9_500)]);
        assert!(record_of(&index, &[BatchOutcome::Malformed]).is_none());
    }
}
