//! Keeps up with a group's dead letters, and writes what its members have done. A member in Rust
//! has its own index; the nodes keep one for the members that call their HTTP API.
//!
//! Invariant: the index learns only by reading the topic. It reads its own writes back, so it sees
//! them in one order with those of operators and of other members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::known::Known;
use super::marks::MarkKey;
use super::{DeadLetter, DeadLetterError, DeadLetterStatus, DeadLetters, format};
use crate::{
    AppendRecord, CallError, Client, ConsumedRecord, ErrorCode, FetchOptions, Lineage, Position,
    ReadError, TopicPartition,
};

pub use super::known::{Backlog, Next, Sequence};

/// A member goes on without a mark that takes longer, so that a full disk stops no handler.
const MARK_WITHIN: Duration = Duration::from_secs(2);
/// The same limit for the calls that are repeated later, or are only a precaution.
const CHECK_WITHIN: Duration = Duration::from_secs(2);
/// An erasure leaves no tombstones, so an index with letters asks for erasures this often.
const ERASURES_EVERY: Duration = Duration::from_secs(1);
/// An index that has read nothing for so long reads the topic anew, because compaction may have
/// removed tombstones that it has not seen.
pub const STALE_AFTER: Duration = Duration::from_secs(300);
/// A call that reads records or letters ends with the one that reaches this size.
const READ_BYTES: usize = 4 << 20;
/// Limits the fetches of one call that reads records, and the size of each.
const FETCHES_MAX: usize = 100;
const FETCH_BYTES: u32 = 64 << 10;

/// A group's dead letters, without their contents.
#[derive(Debug, Clone)]
pub struct Index {
    /// Reads and writes the letters.
    pub topic: DeadLetters,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    known: Mutex<Known>,
    /// Its lock admits one reader at a time.
    reading: tokio::sync::Mutex<Reading>,
    memory_bytes_max: usize,
}

#[derive(Debug, Default)]
struct Reading {
    /// Empty unless [`Index::bind_to_topic`] was called.
    topic_id: String,
    next_offset: u64,
    last_at: Option<Instant>,
    /// Gets the records while the topic is read anew, and then replaces what is known.
    anew: Option<Known>,
    /// When it has asked for erasures, and the id of the last one.
    erasures: Option<(Instant, u64)>,
}

/// What earlier owners have left in a partition.
#[derive(Debug, Clone, Default)]
pub struct Begun {
    /// The last one began at the same offset, and did not end. Calls are then marked until the
    /// committed offset has moved.
    pub is_stuck: bool,
    /// For each offset, the count of marked calls that did not return.
    pub crashes: BTreeMap<u64, u32>,
}

impl Index {
    /// [`Index::refresh`] fails once the index takes more than this memory.
    #[must_use]
    pub fn new(topic: DeadLetters, memory_bytes_max: usize) -> Index {
        Index { topic, state: Arc::new(State { memory_bytes_max, ..State::default() }) }
    }

    /// The same index, which makes its calls with another login.
    #[must_use]
    pub fn with_client(&self, client: &Client) -> Index {
        let topic = DeadLetters { client: client.clone(), topic: self.topic.topic.clone() };
        Index { topic, state: self.state.clone() }
    }

    /// An estimate.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.known().memory_bytes()
    }

    /// Creates the topic unless it exists. From then on, [`Index::refresh`] fails instead of
    /// reading another topic of its name.
    pub(crate) async fn bind_to_topic(&self) -> Result<(), DeadLetterError> {
        let reading = &mut *self.state.reading.lock().await;
        if reading.topic_id.is_empty() {
            reading.topic_id = self.topic.described_or_created().await?.topic_id;
        }
        Ok(())
    }

    /// Reads all that was written before this call.
    pub async fn refresh(&self) -> Result<(), DeadLetterError> {
        let reading = &mut *self.state.reading.lock().await;
        let is_stale = reading.last_at.is_some_and(|at| at.elapsed() >= STALE_AFTER);
        if self.has_new_erasures(&mut reading.erasures).await || is_stale {
            (reading.next_offset, reading.anew) = (0, Some(Known::default()));
        }
        let mut end = u64::MAX;
        while reading.next_offset < end {
            let records;
            (records, reading.next_offset) =
                self.topic.read(&reading.topic_id, reading.next_offset, &mut end).await?;
            reading.last_at = Some(Instant::now());
            let mut current = self.known();
            let known = reading.anew.as_mut().unwrap_or(&mut current);
            records.iter().for_each(|record| known.apply(record));
            if known.memory_bytes() > self.state.memory_bytes_max {
                let message = format!(
                    "{} has more dead letters than a node keeps in memory; drop some with \
                     `quipu dead-letters drop`",
                    self.topic.topic
                );
                return Err(refused(ErrorCode::GroupFull, message).into());
            }
        }
        if let Some(anew) = reading.anew.take() {
            self.known().replace(anew);
        }
        Ok(())
    }

    /// Learns the lineage of a topic, whose records a member is about to read under this id.
    pub async fn follow(&self, topic: &str, id: Option<&str>) -> Result<(), DeadLetterError> {
        let is_it = |lineage: &Lineage| id.is_none_or(|id| id == lineage.topic_id);
        if id.is_some() && self.known().lineages.get(topic).is_some_and(is_it) {
            return Ok(());
        }
        let shared = &self.topic.client.shared;
        match shared.refresh_topic(topic, Instant::now(), shared.deadline()).await {
            Err(error) if !error.is_about_existence() => return Err(ReadError::from(error).into()),
            _ => {}
        }
        let Some(lineage) = shared.routing().lineage(topic).filter(|it| is_it(it)) else {
            // The coordinator is about to take these partitions away.
            let message = format!("topic {topic} was deleted after it was assigned");
            let error = CallError::rejected_locally(ErrorCode::UnknownTopic, message);
            return Err(ReadError::from(CallError { retriable: true, ..error }).into());
        };
        let is_new = !self.known().lineages.contains_key(topic);
        self.known().set_lineage(topic, Lineage::clone(&lineage));
        if is_new {
            // For the letters of earlier releases. Each new letter declares its topic itself.
            drop(timeout(CHECK_WITHIN, self.topic.declare(topic)).await);
        }
        Ok(())
    }

    /// Decides what a member does next in a sequence.
    #[must_use]
    pub fn next(&self, sequence: &Sequence, backlog: Backlog) -> Next {
        self.known().next(sequence, backlog)
    }

    /// Returns the sequences of a partition that have letters, from `first` on. With a `backlog`
    /// it returns only those that have a letter to handle.
    #[must_use]
    pub fn sequences(&self, first: &Sequence, due: Option<Backlog>, limit: usize) -> Vec<Sequence> {
        let known = self.known();
        let own = known.sequences_from(first);
        let own = own.take_while(|it| it.topic_partition == first.topic_partition);
        let is_due = |it: &&Sequence| due.is_none_or(|due| known.next(it, due) != Next::Wait);
        own.filter(is_due).take(limit).cloned().collect()
    }

    /// Whether a sequence has letters.
    #[must_use]
    pub fn holds(&self, sequence: &Sequence) -> bool {
        self.known().sequences_from(sequence).next() == Some(sequence)
    }

    /// Whether a record is a dead letter.
    #[must_use]
    pub fn has(&self, record: &ConsumedRecord) -> bool {
        self.known().letter_of(record).is_some()
    }

    /// Makes a record's letter. If it has one already, that gives the origin and the attempts.
    #[must_use]
    pub fn letter(&self, record: ConsumedRecord) -> DeadLetter {
        self.known().letter(record, DeadLetterStatus::Failed)
    }

    /// Stores the records that are no letters yet, as waiting.
    pub async fn store(&self, records: &[ConsumedRecord]) -> Result<(), DeadLetterError> {
        let new = records.iter().filter(|record| !self.has(record));
        let waiting = |record: &ConsumedRecord| DeadLetter {
            status: DeadLetterStatus::Waiting,
            ..self.letter(record.clone())
        };
        self.topic.put(&Vec::from_iter(new.map(waiting))).await.map(drop)
    }

    /// Stores a letter as failed, with all its attempts so far. Returns `false` instead if its
    /// event was erased or compacted meanwhile.
    pub async fn fail(
        &self,
        letter: DeadLetter,
        attempts: u32,
        error: String,
    ) -> Result<bool, DeadLetterError> {
        let status = DeadLetterStatus::Failed;
        Ok(self.topic.put(&[DeadLetter { status, attempts, error, ..letter }]).await? > 0)
    }

    /// Reads the letter with this origin; `None` if there is none.
    pub async fn get(&self, origin: &str) -> Result<Option<DeadLetter>, DeadLetterError> {
        Ok(self.letters(&[origin.to_owned()]).await?.0.pop())
    }

    /// Reads the letters of the first origins, as far as they exist. Returns them in this order,
    /// and how many origins that were: at least one, unless there are none.
    pub async fn letters(
        &self,
        origins: &[String],
    ) -> Result<(Vec<DeadLetter>, usize), DeadLetterError> {
        let (mut by_offset, mut bytes, mut count) = (BTreeMap::new(), 0, 0);
        while count < origins.len() && bytes < READ_BYTES {
            if let Some(entry) = self.known().by_origin.get(&origins[count]) {
                by_offset.insert(entry.place.stored_at, count);
                bytes += entry.value_bytes;
            }
            count += 1;
        }
        let (offsets, mut letters) = (Vec::from_iter(by_offset.keys().copied()), BTreeMap::new());
        let (own, mut rest) = (TopicPartition::new(&self.topic.topic, 0), &offsets[..]);
        while let Some(&first) = rest.first() {
            let (records, done) = match self.records(&own, rest).await {
                Err(ReadError::OffsetOutOfRange { log_start_offset: start, .. })
                    if first < start =>
                {
                    (Vec::new(), rest.partition_point(|offset| *offset < start))
                }
                read => read?,
            };
            let numbered = |stored: &ConsumedRecord| {
                // A topic that has replaced this one may have another letter there.
                let wanted = &origins[*by_offset.get(&stored.offset)?];
                let letter = format::letter(stored).filter(|letter| letter.origin == *wanted)?;
                Some((by_offset.remove(&stored.offset)?, letter))
            };
            letters.extend(records.iter().filter_map(numbered));
            rest = &rest[done..];
        }
        // An erasure and retention remove a letter without a tombstone.
        let mut known = self.known();
        for (stored_at, origin) in by_offset.into_iter().map(|(at, it)| (at, &origins[it])) {
            if known.by_origin.get(origin).is_some_and(|it| it.place.stored_at == stored_at) {
                known.remove(origin);
            }
        }
        Ok((letters.into_values().collect(), count))
    }

    /// Reads the records at the first of these ascending offsets, except those that are compacted
    /// or erased. Returns them, and how many offsets that were: at least one, if there is any.
    pub async fn records(
        &self,
        partition: &TopicPartition,
        offsets: &[u64],
    ) -> Result<(Vec<ConsumedRecord>, usize), ReadError> {
        read_at(&self.topic.client, partition, offsets).await
    }

    /// Returns the first origins after `after`, by topic, partition and offset; `None` if `after`
    /// is no origin.
    #[must_use]
    pub fn origins(
        &self,
        status: Option<DeadLetterStatus>,
        after: Option<&str>,
        limit: usize,
    ) -> Option<Vec<String>> {
        let after = match after {
            Some(origin) => Some((format::position_of(origin)?, origin)),
            None => None,
        };
        let known = self.known();
        let chosen = known.by_origin.iter().filter(|(_, it)| status.is_none_or(|s| s == it.status));
        let keys = chosen.map(|(origin, entry)| (entry.position(), origin.as_str()));
        let mut keys = Vec::from_iter(keys.filter(|key| after.is_none_or(|after| *key > after)));
        if limit < keys.len() {
            keys.select_nth_unstable(limit);
            keys.truncate(limit);
        }
        keys.sort_unstable();
        Some(keys.into_iter().map(|(_, origin)| origin.to_owned()).collect())
    }

    /// Counts the letters with this status.
    #[must_use]
    pub fn count(&self, status: DeadLetterStatus) -> usize {
        self.known().by_origin.values().filter(|entry| entry.status == status).count()
    }

    /// The failed letters, and those that wait behind them or for a retry.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let waiting = self.count(DeadLetterStatus::Waiting) + self.count(DeadLetterStatus::Retry);
        (self.count(DeadLetterStatus::Failed), waiting)
    }

    /// Marks that a member begins to work on partitions, at these offsets. A partition gets `None`
    /// if the mark that gives its failed letters a turn is not stored. The member must then begin
    /// again before it commits a later offset.
    pub async fn begin(&self, starts: &[(TopicPartition, u64)]) -> Vec<Option<Begun>> {
        let begun = |(partition, offset): &(TopicPartition, u64)| {
            let offsets = Vec::from_iter(self.known().marks.offsets(partition));
            let crashes = offsets.into_iter().map(|it| (it, self.crashes(partition, it)));
            let is_stuck = self.mark(&MarkKey(partition.clone(), None)) == Some(*offset);
            Begun { is_stuck, crashes: crashes.filter(|(_, count)| *count > 0).collect() }
        };
        let begun = Vec::from_iter(starts.iter().map(begun));
        let turns_from = join_all(starts.iter().map(|(it, start)| self.turns_from(it, *start)));
        let mut records = Vec::new();
        for ((partition, start), turns_from) in starts.iter().zip(turns_from.await) {
            let mut known = self.known();
            // Other indexes learn this from the mark, which this one may read too late.
            known.give_turns(partition, turns_from.unwrap_or(*start));
            let key = MarkKey(partition.clone(), None);
            let lineage = known.lineages.get(&partition.topic);
            records.extend(lineage.map(|it| key.record(&it.topic_id, *start, turns_from)));
        }
        let is_stored = self.append_marks(records).await;
        let may_commit = starts.iter().map(|(it, _)| is_stored || !self.known().has_turn_left(it));
        may_commit.zip(begun).map(|(may_commit, begun)| may_commit.then_some(begun)).collect()
    }

    /// 0 if a member begins with a partition's first record, and earlier ones have letters.
    async fn turns_from(&self, partition: &TopicPartition, start: u64) -> Option<u64> {
        if !self.known().has_before(partition, start) {
            return None;
        }
        let (client, TopicPartition { topic, partition }) = (&self.topic.client, partition);
        let ends = Box::pin(client.list_offsets(topic, *partition, Position::Latest));
        let ends = timeout(CHECK_WITHIN, ends).await.ok()?.ok()?;
        (start <= ends.log_start_offset && start < ends.high_watermark).then_some(0)
    }

    /// Removes the marks of partitions in which the member has ended all calls. A mark that gives a
    /// turn stays until that is taken.
    pub async fn end(&self, partitions: &[TopicPartition]) {
        let mut marks = Vec::new();
        for partition in partitions {
            let offsets = Vec::from_iter(self.known().marks.offsets(partition).map(Some));
            let own = (!self.known().has_turn_left(partition)).then_some(None);
            let keys = offsets.into_iter().chain(own).map(|it| MarkKey(partition.clone(), it));
            marks.extend(keys.map(|key| (key, None)));
        }
        self.write_marks(marks).await;
    }

    /// Counts the marked calls for an offset that did not return.
    #[must_use]
    pub fn crashes(&self, partition: &TopicPartition, offset: u64) -> u32 {
        let count = self.mark(&MarkKey(partition.clone(), Some(offset)));
        count.map_or(0, |count| count.try_into().unwrap_or(u32::MAX))
    }

    /// Sets that count: one higher before a call, and to 0 when the call has returned.
    pub async fn set_crashes(&self, partition: &TopicPartition, offset: u64, count: u32) {
        let count = (count > 0).then_some(count.into());
        self.write_marks(vec![(MarkKey(partition.clone(), Some(offset)), count)]).await;
    }

    /// Whether an erasure may have removed known letters since the last call.
    async fn has_new_erasures(&self, last: &mut Option<(Instant, u64)>) -> bool {
        let is_empty = self.known().by_origin.is_empty();
        if last.is_some_and(|(at, _)| is_empty || at.elapsed() < ERASURES_EVERY) {
            return false;
        }
        let (admin, after_id) = (self.topic.client.admin(), last.map_or(0, |(_, id)| id));
        let topics = [self.topic.topic.as_str()];
        let listed = timeout(CHECK_WITHIN, Box::pin(admin.erased_keys(&topics, after_id))).await;
        let erased = listed.ok().and_then(Result::ok).flatten();
        *last = Some((Instant::now(), erased.as_ref().map_or(after_id, |it| it.id_last)));
        !is_empty && erased.is_some_and(|it| it.is_incomplete || !it.keys.is_empty())
    }

    fn mark(&self, key: &MarkKey) -> Option<u64> {
        let known = self.known();
        known.marks.get(key, &known.lineages.get(&key.0.topic)?.topic_id)
    }

    /// Sets marks to their values, or removes them.
    async fn write_marks(&self, marks: Vec<(MarkKey, Option<u64>)>) {
        let record = |(key, value): (MarkKey, Option<u64>)| -> Option<AppendRecord> {
            let Some(value) = value else { return Some(key.tombstone()) };
            Some(key.record(&self.known().lineages.get(&key.0.topic)?.topic_id, value, None))
        };
        self.append_marks(marks.into_iter().filter_map(record).collect()).await;
    }

    /// Returns whether they are stored.
    async fn append_marks(&self, records: Vec<AppendRecord>) -> bool {
        let written = timeout(MARK_WITHIN, Box::pin(self.topic.write(records))).await;
        let is_stored = matches!(written, Ok(Ok(())));
        if !is_stored {
            tracing::warn!(topic = self.topic.topic, ?written, "a crash may not be counted");
        }
        is_stored
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.state.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// As [`Index::records`].
pub(crate) async fn read_at(
    client: &Client,
    TopicPartition { topic, partition }: &TopicPartition,
    offsets: &[u64],
) -> Result<(Vec<ConsumedRecord>, usize), ReadError> {
    let (mut records, mut bytes, mut count) = (Vec::new(), 0, 0);
    for _ in 0..FETCHES_MAX {
        let Some(&first) = offsets.get(count).filter(|_| bytes < READ_BYTES) else { break };
        let options = FetchOptions { max_bytes: FETCH_BYTES, ..FetchOptions::default() };
        let fetched = client.fetch(topic, *partition, first, options).await?;
        if fetched.next_offset <= first {
            let message = format!("{topic}/{partition} has no committed record at {first}");
            return Err(refused(ErrorCode::OffsetBeyondEnd, message));
        }
        let wanted = &offsets[count..];
        for record in fetched.records {
            if wanted.binary_search(&record.offset).is_ok() {
                bytes += record.view().size_bytes();
                records.push(record);
            }
        }
        count += wanted.iter().take_while(|offset| **offset < fetched.next_offset).count();
    }
    Ok((records, count))
}

fn refused(code: ErrorCode, message: String) -> ReadError {
    ReadError::Call(CallError::rejected_locally(code, message))
}

/// Reads an event as the HTTP API shows it.
#[must_use]
pub fn record_of_event(json: &str) -> Option<ConsumedRecord> {
    format::record_of_event(json)
}
