//! Runs one rule on its share of the partitions, and commits outputs, state and offsets together.
//!
//! A task keeps nothing over a failure: it claims its checkpoint again, which settles a commit of
//! unknown outcome, and reads its state back. So it may be aborted at any await.
//! `start` finds its first offsets.
//! `erasures` removes the states of erased events from its memory, and `rejections` their copies.

mod erasures;
mod rejections;
mod start;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_batch::{Header, names};
use quipu_client::{
    AppendError, AtomicAppend, FetchOptions, GroupOffset, Original, Position, ProduceRecord,
    TopicPartition, erasure_keys,
};
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

use self::rejections::{Rejections, Source};
use self::start::Start;
use crate::checkpoint::{Checkpoint, Versioned, task_key};
use crate::engine::originals::{self, COPY_OF};
use crate::engine::output::{Input, size_bytes};
use crate::engine::store::{Entry, NEVER};
use crate::engine::{Engine, is_rejection};
use crate::error::{RunError, is_refusal};
use crate::inputs::{Inputs, LIVE_MS_MAX, Order};
use crate::rule::{By, Rule};
use crate::runner::{Context, WAIT_SILENT_MAX};
use crate::topics::slot;
use crate::upstream::{catch_up, offset_in};

/// The shortest time between two commits, unless a transaction is full. A task that is behind
/// catches up sooner with fewer commits.
const COMMIT_EVERY: Duration = Duration::from_millis(100);
const COMMIT_BEHIND_EVERY: Duration = Duration::from_millis(500);
/// How long a round waits for events. It waits for all partitions, so this bounds the latency.
const IDLE_WAIT: Duration = Duration::from_millis(250);
const STATE_BYTES_FULL: usize = 4 << 20;
/// An atomic append has at most 64 partitions. Two are the task's own, a step may add two, and
/// records without a key one.
const PARTITIONS_FULL: usize = 59;
/// After a refused output, this many are committed one by one, since others may be like it.
const SUSPECTS_AFTER_REFUSAL: usize = 20;
/// A task goes on after so long without knowing whether its rejections have overtaken an erasure.
const CHECK_WITHIN: Duration = Duration::from_secs(10);
/// The header of a state's record with the time of its timer.
pub(crate) const DUE: &str = "due";

pub(crate) struct Task<'a> {
    context: &'a Context,
    /// The key of its checkpoint; with a slash, the prefix of its keys in the state's topic.
    key: String,
    slot: u32,
    fence: Versioned,
    engine: Engine,
    /// The offsets that the rule's group has committed.
    committed: Vec<GroupOffset>,
    committed_at: Instant,
    /// The last erasure that the state has followed, as in [`Checkpoint::erasure_id`].
    erasure_id: Option<u64>,
    /// When the task last asked for erasures.
    erasures_at: Instant,
    /// The hashes of the keys whose states it has committed since it has last asked for erasures.
    recently_committed: Vec<u64>,
    /// What the next commit rejects.
    rejections: Rejections,
    outputs: Outputs,
    /// Its outputs can go to more partitions than a transaction may have.
    is_wide: bool,
    /// How many more outputs get a transaction each, to find the one that a topic has refused.
    suspect_count: &'a mut usize,
}

/// The outputs of the next transaction.
#[derive(Default)]
struct Outputs {
    records: Vec<ProduceRecord>,
    /// That of the first record. Only a lone record is diverted after its topic has refused it.
    first_source: Option<Source>,
    bytes: usize,
    partitions: BTreeSet<(String, u32)>,
}

impl Task<'_> {
    /// Runs the task until it fails. The next run needs the `suspect_count` that this one leaves.
    pub(crate) async fn run(
        context: &Context,
        rule: &Arc<Rule>,
        number: u32,
        suspect_count: &mut usize,
    ) -> Result<Infallible, RunError> {
        let (mut task, mut inputs) = Task::claim(context, rule, number, suspect_count).await?;
        let upstream = if rule.is_merged() { context.rules.upstream(rule) } else { Vec::new() };
        // When the last event was fetched, when it was appended if that is known, and when the task
        // was last at the end of its partitions.
        let mut fetched_ms = context.now_ms();
        let mut appended_ms = None;
        let mut ended_ms = i64::MIN;
        loop {
            let began_ms = context.now_ms();
            for other in &upstream {
                task.commit(&inputs).await?;
                catch_up(context, rule, other).await?;
            }
            let until_commit = task.until_commit(&inputs).min(IDLE_WAIT);
            let wait = if task.has_changes(&inputs) { until_commit } else { IDLE_WAIT };
            if inputs.fetch(wait, context.now_ms()).await? {
                fetched_ms = context.now_ms();
                appended_ms = (fetched_ms - LIVE_MS_MAX < ended_ms).then_some(fetched_ms);
            }
            if let missed @ 1.. = std::mem::take(&mut inputs.missed_count) {
                task.engine.progress.counts.missed += missed;
                context.warn(rule, &format!("{missed} offsets were deleted before it read them"));
            }
            if let Some(position) = inputs.held_for(WAIT_SILENT_MAX) {
                let advice = "see `quipu transaction ls`";
                context.warn(rule, &format!("it waits for a transaction at {position}; {advice}"));
            }
            let is_due = task.engine.store.next_timer().is_some_and(|(ms, _)| ms <= began_ms);
            Box::pin(task.follow_erasures(&mut inputs, is_due)).await?;
            task.apply_all(&mut inputs).await?;
            if inputs.is_at_end() {
                ended_ms = began_ms;
            }
            // While the topics are silent, the rule's time goes on with the clock.
            if let Some(event_time_ms) = task.engine.progress.event_time_ms
                && task.engine.store.next_timer().is_some()
                && inputs.is_at_end()
                && fetched_ms < began_ms
            {
                let since_ms = match appended_ms {
                    Some(known_ms) => known_ms,
                    None => *appended_ms.insert(inputs.last_append_ms(fetched_ms).await?),
                };
                while task.fire_next(began_ms.min(event_time_ms + (began_ms - since_ms))) {
                    task.collect(&inputs).await?;
                }
            }
            if task.until_commit(&inputs).is_zero() {
                task.commit(&inputs).await?;
            }
        }
    }

    /// Fences the task's earlier runner, and THEN reads what that has committed.
    async fn claim<'a>(
        context: &'a Context,
        rule: &Arc<Rule>,
        number: u32,
        suspect_count: &'a mut usize,
    ) -> Result<(Task<'a>, Inputs), RunError> {
        let Context { client, rules, topics, .. } = context;
        let topic = rules.tasks_topic();
        let key = task_key(rule, number);
        let own = &topics.get(&topic).lineage;
        let first_id = own.ancestors.last().map_or(&own.topic_id, |ancestor| &ancestor.topic_id);
        let id_seed = xxh3_64(format!("{first_id}/{key}").as_bytes());
        let (mut fence, checkpoint) = Versioned::read(client, topic, key.clone()).await?;
        let mut checkpoint: Checkpoint = checkpoint.unwrap_or_default();
        checkpoint.input_partitions = checkpoint.input_partitions.or(topics.input_partitions(rule));
        fence.write(client, &checkpoint, AtomicAppend::new()).await?;

        let Start { positions, committed, is_restored, warnings } =
            Start::find(context, rule, number, &mut checkpoint).await?;
        let engine = Engine::new(rule.clone(), checkpoint.progress, topics.limits(rule), id_seed);
        let counts =
            rule.outputs().into_iter().map(|topic| topics.get(topic).partition_count as usize);
        let mut task = Task {
            context,
            key,
            slot: slot(&rule.name, number),
            fence,
            engine,
            committed,
            committed_at: Instant::now(),
            erasure_id: checkpoint.erasure_id,
            erasures_at: Instant::now(),
            recently_committed: Vec::new(),
            rejections: Rejections::default(),
            outputs: Outputs::default(),
            is_wide: counts.sum::<usize>() > PARTITIONS_FULL,
            suspect_count,
        };
        // BEFORE the state is read, which then lacks the records of these erasures.
        let erased = Box::pin(task.list_erasures()).await?;
        if checkpoint.keys > 0 {
            task.restore().await?;
            let found = task.engine.store.len();
            let had = checkpoint.keys;
            if found != had && erased.as_ref().is_none_or(|erased| erased.is_empty()) {
                context.warn(rule, &format!("its topic has the state of {found} keys, not {had}"));
            }
        }
        let inputs = Inputs::new(client.clone(), positions, Order::of(rule));
        if let Some(erased) = erased {
            Box::pin(task.remove_erased(&erased, None, &inputs)).await?;
        }
        if is_restored || !warnings.is_empty() {
            // At once, because a seek is ignored for as long as the checkpoint names an ancestor.
            Box::pin(task.write(&inputs)).await?;
        }
        // AFTER the write, which fails if a newer runner of this task has moved the group.
        for warning in warnings {
            (context.options.report)(&format!("rule {}: {warning}", rule.name));
        }
        Ok((task, inputs))
    }

    async fn restore(&mut self) -> Result<(), RunError> {
        let client = &self.context.client;
        let topic = self.context.rules.state_topic();
        let ends = client.list_offsets(&topic, self.slot, Position::Latest).await?;
        let mut offset = ends.log_start_offset;
        let prefix = format!("{}/", self.key);
        let options = FetchOptions { min_bytes: 1, max_wait: IDLE_WAIT, ..FetchOptions::default() };
        let is_by_value = !matches!(self.engine.rule.by, By::Key);
        while offset < ends.high_watermark {
            let fetched =
                Box::pin(client.fetch(&topic, self.slot, offset, options.clone())).await?;
            for record in &fetched.records {
                let key = record.key.as_deref().and_then(|key| key.strip_prefix(prefix.as_bytes()));
                let Some(key) = key else { continue };
                let due_ms =
                    record.header(DUE).and_then(|bytes| str::from_utf8(bytes).ok()?.parse().ok());
                let due_ms = due_ms.unwrap_or(NEVER);
                let headers =
                    record.headers.iter().filter(|header| is_by_value && header.name == COPY_OF);
                let originals = headers.map(|header| header.value.as_deref().unwrap_or_default());
                let originals = originals::pack(originals).into();
                let entry = record.value.as_deref().map(|value| Entry {
                    due_ms,
                    value: value.into(),
                    originals,
                });
                self.engine.store.restore(key, entry);
            }
            offset = fetched.next_offset;
        }
        Ok(())
    }

    async fn apply_all(&mut self, inputs: &mut Inputs) -> Result<(), RunError> {
        while let Some((at, topic, next)) = inputs.peek() {
            self.engine.advance(next.times().reached_ms);
            if !self.fire_next(i64::MIN) {
                let event = &next.event();
                let lineage = &self.context.topics.get(topic).lineage;
                let topic_id = lineage.first_topic_id(event.partition, event.record.offset);
                self.engine.apply(Input { topic, topic_id, event }, next.times().own_ms);
                self.check_outputs(|| {
                    let originals = erasure_keys(&event.record).into_iter().map(|key| Original {
                        partition: TopicPartition::new(topic, event.partition),
                        offset: event.record.offset,
                        key: Bytes::from(key),
                    });
                    let originals = Vec::from_iter(originals);
                    (!originals.is_empty()).then_some(Source::Event(originals))
                });
                inputs.pop(at);
            }
            self.collect(inputs).await?;
        }
        Ok(())
    }

    fn fire_next(&mut self, until_ms: i64) -> bool {
        let has_fired = self.engine.fire_next(until_ms);
        let erasure_id = self.erasure_id;
        self.check_outputs(|| erasure_id.map(|erasure_id| Source::State { erasure_id }));
        has_fired
    }

    /// Diverts the engine's outputs that their topic would refuse, and notes the rejections.
    fn check_outputs(&mut self, source: impl Fn() -> Option<Source>) {
        let mut emitted = std::mem::take(&mut self.engine.outputs);
        for record in &mut emitted {
            let topic = self.context.topics.get(&record.topic);
            let now_ms = self.context.now_ms();
            if let Some(refusal) = record.timestamp_ms.and_then(|ms| topic.refusal_of(ms, now_ms)) {
                self.engine.divert(record, refusal);
            }
            if is_rejection(record) {
                self.rejections.add(record, source());
            }
            if self.outputs.records.is_empty() {
                self.outputs.first_source = source();
            }
        }
        self.engine.outputs = emitted;
    }

    /// Takes the engine's outputs, and commits if the transaction is full.
    async fn collect(&mut self, inputs: &Inputs) -> Result<(), RunError> {
        let client = &self.context.client;
        let mut emitted = std::mem::take(&mut self.engine.outputs);
        for record in emitted.drain(..) {
            if self.is_wide {
                // A topic with unique ids places a record without a key by its id.
                let id = record.headers.iter().find(|header| header.name == names::ID);
                let by = record.key.as_ref().or(id.and_then(|id| id.value.as_ref()));
                let partition =
                    client.partition_of_key(&record.topic, by.map_or(&[], |bytes| bytes));
                self.outputs.partitions.insert((record.topic.clone(), Box::pin(partition).await?));
            }
            self.outputs.bytes += size_bytes(&record);
            self.outputs.records.push(record);
        }
        self.engine.outputs = emitted;
        // A state's record may repeat its key for each topic.
        let state_bytes = self.engine.store.changed_bytes() * self.engine.rule.from.len();
        let is_full = (*self.suspect_count > 0 && !self.outputs.records.is_empty())
            || self.outputs.bytes >= self.engine.limits.record_bytes_max / 2
            || self.outputs.partitions.len() >= PARTITIONS_FULL
            || state_bytes >= STATE_BYTES_FULL;
        if is_full { Box::pin(self.commit(inputs)).await } else { Ok(()) }
    }

    fn until_commit(&self, inputs: &Inputs) -> Duration {
        let every = if inputs.is_behind() { COMMIT_BEHIND_EVERY } else { COMMIT_EVERY };
        every.saturating_sub(self.committed_at.elapsed())
    }

    fn has_changes(&self, inputs: &Inputs) -> bool {
        !self.outputs.records.is_empty()
            || self.engine.store.changed_bytes() > 0
            || !self.moved(inputs).is_empty()
    }

    /// The positions that the rule's group does not have yet.
    fn moved(&self, inputs: &Inputs) -> Vec<GroupOffset> {
        let mut moved = inputs.positions();
        moved.retain(|position| {
            offset_in(&self.committed, &position.topic, position.partition) != Some(position.offset)
        });
        moved
    }

    async fn commit(&mut self, inputs: &Inputs) -> Result<(), RunError> {
        if self.has_changes(inputs) { self.write(inputs).await } else { Ok(()) }
    }

    async fn write(&mut self, inputs: &Inputs) -> Result<(), RunError> {
        let rule = self.engine.rule.clone();
        let positions = inputs.positions();
        let moved = self.moved(inputs);
        #[cfg(quipu_zoo)]
        if is_planted("rule-outputs-first") {
            let outputs = std::mem::take(&mut self.outputs).records;
            // An append of nothing is refused.
            drop(self.context.client.append_atomic(with(outputs, AtomicAppend::new())).await);
        }
        let topic = self.context.rules.state_topic();
        let mut changes = Vec::new();
        self.engine.store.take_changes(|key, entry, needs_tombstone| {
            #[cfg(quipu_zoo)]
            if entry.is_none() && is_planted("rule-state-stays") {
                return;
            }
            self.recently_committed.push(xxh3_64(key));
            let tombstone = ProduceRecord {
                topic: topic.clone(),
                partition: Some(self.slot),
                key: Some(state_key(&self.key, key).into()),
                value: None,
                headers: Vec::new(),
                timestamp_ms: None,
            };
            changes.extend(needs_tombstone.then(|| tombstone.clone()));
            let due_ms = entry.as_ref().map(|entry| entry.due_ms).filter(|due_ms| *due_ms != NEVER);
            let mut headers = Vec::from_iter(due_ms.map(|ms| Header::new(DUE, ms.to_string())));
            // A tombstone has the key too.
            let packed = entry.as_ref().map_or(&[][..], |entry| &entry.originals);
            let originals = originals::of_state(&rule, key, packed).into_iter();
            headers.extend(originals.map(|original| Header::new(COPY_OF, original)));
            let value = entry.map(|entry| entry.value.into_owned().into());
            changes.push(ProduceRecord { value, headers, ..tombstone });
        });
        let mut rest = with(changes, AtomicAppend::new());
        if !moved.is_empty() {
            rest = rest.commit(&rule.group, None, moved);
        }
        self.append_outputs(&positions, rest).await?;
        (self.committed, self.committed_at) = (positions, Instant::now());
        if let Some(error) = self.engine.last_error.take() {
            self.context.warn(&rule, &format!("an event went to {}: {error}", rule.error_topic));
        }
        let erased = std::mem::take(&mut self.rejections).erase_late(&self.context.client, &rule);
        if timeout(CHECK_WITHIN, Box::pin(erased)).await != Ok(true) {
            self.context
                .warn(&rule, "it may have rejected events that were just erased; erase again");
        }
        Ok(())
    }

    /// A refusal does not say which record it is about. So the task starts again with one output in
    /// each transaction, and diverts the one that is refused then.
    async fn append_outputs(
        &mut self,
        positions: &[GroupOffset],
        rest: AtomicAppend,
    ) -> Result<(), RunError> {
        let Outputs { records: mut outputs, mut first_source, .. } =
            std::mem::take(&mut self.outputs);
        let count = outputs.len();
        *self.suspect_count = self.suspect_count.saturating_sub(count);
        let [output] = &mut outputs[..] else {
            return match self.append(positions, with(outputs, rest)).await {
                Err(error) if count > 0 && is_refusal(&error) => {
                    *self.suspect_count = count;
                    Err(RunError::Cluster { source: error.into(), may_pass: true })
                }
                appended => Ok(appended?),
            };
        };
        for is_diverted in [false, true] {
            match self.append(positions, rest.clone().record(output.clone())).await {
                Err(error) if is_refusal(&error) && is_diverted => {
                    self.engine.strip(output, self.context.now_ms().cast_unsigned());
                }
                Err(error) if is_refusal(&error) => {
                    self.engine.divert(output, &error.to_string());
                    self.rejections.add(output, first_source.take());
                }
                appended => return Ok(appended?),
            }
            *self.suspect_count = SUSPECTS_AFTER_REFUSAL.max(*self.suspect_count);
        }
        // Nothing of the event is left, so another refusal is not about it.
        Ok(self.append(positions, with(outputs, rest)).await?)
    }

    /// Appends the checkpoint together with `rest`.
    async fn append(
        &mut self,
        positions: &[GroupOffset],
        rest: AtomicAppend,
    ) -> Result<(), AppendError> {
        let Context { client, topics, .. } = self.context;
        // Timers go by the rule's time, which may be far behind the clock.
        let timer = self.engine.store.next_timer().zip(self.engine.progress.time_ms);
        let left_ms = timer.map(|((due_ms, _), time_ms)| due_ms.saturating_sub(time_ms).max(0));
        let mut checkpoint = Checkpoint {
            next_due_ms: left_ms.map(|left_ms| left_ms.saturating_add(self.context.now_ms())),
            progress: self.engine.progress.clone(),
            keys: self.engine.store.len(),
            erasure_id: self.erasure_id,
            input_partitions: topics.input_partitions(&self.engine.rule),
            ..Checkpoint::default()
        };
        for position in positions {
            let lineage = &topics.get(&position.topic).lineage;
            checkpoint.set_offset(lineage, position.partition, position.offset);
        }
        self.fence.write(client, &checkpoint, rest).await
    }
}

/// The key of a state's record.
fn state_key(task_key: &str, key: &[u8]) -> Vec<u8> {
    [task_key.as_bytes(), b"/", key].concat()
}

fn with(records: Vec<ProduceRecord>, append: AtomicAppend) -> AtomicAppend {
    records.into_iter().fold(append, AtomicAppend::record)
}

#[cfg(quipu_zoo)]
fn is_planted(bug: &str) -> bool {
    std::env::var("QUIPU_ZOO").is_ok_and(|planted| planted == bug)
}
