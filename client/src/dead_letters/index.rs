//! What a member remembers of its group's dead letters: their status and where they are stored.
//!
//! Invariant: the index learns only by reading the topic. A member reads its own writes back, so
//! it sees them in one order with those of operators and of earlier owners.
//!
//! A letter is *lost* if its topic no longer has its record, because it was restored or created
//! again. Such a letter stands for no record that is read now, and holds none up.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::time::Instant;

use super::{DeadLetter, DeadLetterError, DeadLetterStatus, DeadLetters, format};
use crate::{CallError, ConsumedRecord, ErrorCode, Lineage, ReadError, TopicPartition};

/// Records that are handled in order: those of one key in one partition, or one without a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sequence {
    pub(crate) topic_partition: TopicPartition,
    key: Option<Bytes>,
    /// The offset of a record without a key; otherwise 0.
    offset: u64,
}

pub(crate) struct Index {
    pub(crate) topic: DeadLetters,
    known: Mutex<Known>,
    /// The next offset to read. Its lock admits one reader at a time.
    next_offset: tokio::sync::Mutex<u64>,
}

#[derive(Default)]
struct Known {
    /// Of the topics whose records the member reads, by name.
    lineages: BTreeMap<String, Lineage>,
    by_origin: BTreeMap<Bytes, Entry>,
    by_sequence: BTreeMap<Sequence, Letters>,
}

struct Entry {
    sequence: Sequence,
    place: Place,
    status: DeadLetterStatus,
    identity: Identity,
}

/// Orders the letters of a sequence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// Of its original.
    offset: u64,
    /// Its offset in the dead letters' topic.
    stored_at: u64,
}

/// What tells a letter's record from others that had its offset.
enum Identity {
    TopicId(Box<str>),
    /// A letter of an earlier release has no id. This is the [`content_hash`] of its record.
    Content(u64),
}

/// The letters of one sequence.
#[derive(Default)]
struct Letters {
    current: Queue,
    lost: Queue,
}

#[derive(Default)]
struct Queue {
    /// Each letter's status and origin.
    all: BTreeMap<Place, (DeadLetterStatus, Bytes)>,
    retries: BTreeSet<Place>,
}

impl Sequence {
    pub(crate) fn of(record: &ConsumedRecord) -> Sequence {
        Sequence {
            topic_partition: TopicPartition::new(&record.topic, record.partition),
            // A copy, so that the key does not keep its whole batch in memory.
            key: record.key.as_deref().map(Bytes::copy_from_slice),
            offset: if record.key.is_some() { 0 } else { record.offset },
        }
    }
}

impl Index {
    pub(crate) fn new(topic: DeadLetters) -> Index {
        Index { topic, known: Mutex::default(), next_offset: tokio::sync::Mutex::new(0) }
    }

    /// Reads all that was written before this call.
    pub(crate) async fn refresh(&self) -> Result<(), DeadLetterError> {
        let mut next_offset = self.next_offset.lock().await;
        let mut end = u64::MAX;
        while *next_offset < end {
            let records;
            (records, *next_offset) = self.topic.read(*next_offset, &mut end).await?;
            let mut known = self.known();
            records.iter().for_each(|record| known.apply(record));
        }
        Ok(())
    }

    /// Learns the lineage of a topic, whose records the member is about to read under this id.
    pub(crate) async fn follow(
        &self,
        topic: &str,
        id: Option<&str>,
    ) -> Result<(), DeadLetterError> {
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
        self.known().set_lineage(topic, Lineage::clone(&lineage));
        Ok(())
    }

    /// Makes the letter of a record that has none.
    pub(crate) fn letter(&self, record: ConsumedRecord, status: DeadLetterStatus) -> DeadLetter {
        self.known().letter(record, status)
    }

    /// Whether a record of this sequence is a dead letter.
    pub(crate) fn has(&self, sequence: &Sequence, record: &ConsumedRecord) -> bool {
        self.known().has(sequence, record)
    }

    /// Whether an earlier record of its sequence is a dead letter.
    pub(crate) fn has_before(&self, sequence: &Sequence, offset: u64) -> bool {
        self.known().by_sequence.get(sequence).is_some_and(|it| it.current.has_before(offset))
    }

    /// Returns where the sequence's next letter to handle is stored.
    pub(crate) fn next_due(&self, sequence: &Sequence, in_order: bool) -> Option<u64> {
        self.known().by_sequence.get(sequence)?.next_due(in_order)
    }

    /// Returns the sequences that have a letter to handle.
    pub(crate) fn due(&self, in_order: bool) -> Vec<Sequence> {
        let known = self.known();
        let due = known.by_sequence.iter().filter(|(_, it)| it.next_due(in_order).is_some());
        due.map(|(sequence, _)| sequence.clone()).collect()
    }

    /// Forgets a letter whose record is gone. An erasure removes one without a tombstone.
    pub(crate) fn forget(&self, sequence: &Sequence, stored_at: u64) {
        let mut known = self.known();
        let Some(Letters { current, lost }) = known.by_sequence.get(sequence) else { return };
        let found = current.all.iter().chain(&lost.all).find(|(at, _)| at.stored_at == stored_at);
        if let Some(origin) = found.map(|(_, (_, origin))| origin.clone()) {
            known.remove(&origin);
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn apply(&mut self, stored: &ConsumedRecord) {
        let Some(origin) = &stored.key else { return };
        self.remove(origin);
        let Some(DeadLetter { record, status, topic_id, .. }) = format::letter(stored) else {
            return;
        };
        let identity = match topic_id {
            Some(id) => Identity::TopicId(id.into()),
            None => Identity::Content(content_hash(&record)),
        };
        let place = Place { offset: record.offset, stored_at: stored.offset };
        let entry = Entry { sequence: Sequence::of(&record), place, status, identity };
        self.insert(Bytes::copy_from_slice(origin), entry);
    }

    fn insert(&mut self, origin: Bytes, entry: Entry) {
        let is_lost = self.is_lost(&entry);
        let letters = self.by_sequence.entry(entry.sequence.clone()).or_default();
        let queue = if is_lost { &mut letters.lost } else { &mut letters.current };
        queue.all.insert(entry.place, (entry.status, origin.clone()));
        if entry.status == DeadLetterStatus::Retry {
            queue.retries.insert(entry.place);
        }
        self.by_origin.insert(origin, entry);
    }

    fn remove(&mut self, origin: &[u8]) {
        let Some(Entry { sequence, place, .. }) = self.by_origin.remove(origin) else { return };
        let Some(Letters { current, lost }) = self.by_sequence.get_mut(&sequence) else { return };
        for queue in [&mut *current, &mut *lost] {
            queue.all.remove(&place);
            queue.retries.remove(&place);
        }
        if current.all.is_empty() && lost.all.is_empty() {
            self.by_sequence.remove(&sequence);
        }
    }

    fn set_lineage(&mut self, topic: &str, lineage: Lineage) {
        self.lineages.insert(topic.to_owned(), lineage);
        self.by_sequence.clear();
        for (origin, entry) in std::mem::take(&mut self.by_origin) {
            self.insert(origin, entry);
        }
    }

    fn is_lost(&self, entry: &Entry) -> bool {
        let TopicPartition { topic, partition } = &entry.sequence.topic_partition;
        let Identity::TopicId(id) = &entry.identity else { return false };
        let end = self.lineages.get(topic).and_then(|it| it.shared_end(id, *partition));
        end.is_none_or(|end| entry.place.offset >= end)
    }

    fn has(&self, sequence: &Sequence, record: &ConsumedRecord) -> bool {
        let Some(letters) = self.by_sequence.get(sequence) else { return false };
        let [first, last] =
            [0, u64::MAX].map(|stored_at| Place { offset: record.offset, stored_at });
        letters.current.all.range(first..=last).any(|(_, (_, origin))| {
            match self.by_origin[origin].identity {
                Identity::TopicId(_) => true,
                Identity::Content(hash) => hash == content_hash(record),
            }
        })
    }

    fn letter(&self, record: ConsumedRecord, status: DeadLetterStatus) -> DeadLetter {
        let mut letter = DeadLetter::new(record, status);
        let ConsumedRecord { topic, partition, offset, .. } = &letter.record;
        let Some(lineage) = self.lineages.get(topic) else { return letter };
        let topic_id = lineage.first_topic_id(*partition, *offset);
        // Earlier releases read only letters with the plain origin, so that is used if it is free.
        if self.by_origin.contains_key(letter.origin.as_bytes()) {
            letter.origin = format::origin_with_id(&letter.record, topic_id);
        }
        DeadLetter { topic_id: Some(topic_id.to_owned()), ..letter }
    }
}

impl Letters {
    /// A lost letter keeps its place behind the earlier ones that a restore has kept.
    fn next_due(&self, in_order: bool) -> Option<u64> {
        let Letters { current, lost } = self;
        let is_behind = lost.all.keys().next().is_some_and(|it| current.has_before(it.offset));
        current.next_due(in_order, false).or_else(|| lost.next_due(in_order, is_behind))
    }
}

impl Queue {
    fn has_before(&self, offset: u64) -> bool {
        self.all.keys().next().is_some_and(|first| first.offset < offset)
    }

    fn next_due(&self, in_order: bool, is_behind: bool) -> Option<u64> {
        let (first, (status, _)) = self.all.first_key_value()?;
        if *status != DeadLetterStatus::Failed && !is_behind {
            return Some(first.stored_at);
        }
        self.retries.first().filter(|_| !in_order).map(|place| place.stored_at)
    }
}

/// A letter of Python or TypeScript may have other bytes than its record, which then is handled
/// once more.
fn content_hash(record: &ConsumedRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    (record.timestamp_ms, &record.value).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::DeadLetterStatus::{Failed, Retry, Waiting};
    use super::*;
    use crate::{Ancestor, AppendRecord, EventReader};

    fn record(offset: u64, value: &'static str) -> ConsumedRecord {
        let (topic, key, value) = ("t".to_owned(), Some("bob".into()), Some(value.into()));
        let (partition, timestamp_ms, headers, leader_epoch) = (0, 5, Vec::new(), 0);
        ConsumedRecord { topic, partition, offset, timestamp_ms, key, value, headers, leader_epoch }
    }

    fn store(known: &mut Known, stored_at: u64, letter: &DeadLetter) {
        let AppendRecord { key, value, .. } = format::record(letter, &EventReader::default());
        known.apply(&ConsumedRecord { key, value, ..record(stored_at, "") });
    }

    fn has(known: &Known, record: &ConsumedRecord) -> bool {
        known.has(&Sequence::of(record), record)
    }

    /// The topic `old` has a failed letter at offset 3, and one at offset 7 that waits behind it.
    fn with_letters() -> Known {
        let mut known = Known::default();
        known.set_lineage("t", Lineage::new("old", Vec::new()));
        for (stored_at, offset, status) in [(0, 3, Failed), (1, 7, Waiting)] {
            let letter = known.letter(record(offset, "bad"), status);
            assert_eq!(letter.origin(), format!("t/0:{offset}"));
            store(&mut known, stored_at, &letter);
        }
        known
    }

    #[test]
    fn a_restore_keeps_the_letters_of_shared_records_and_their_order() {
        let mut known = with_letters();
        known.set_lineage("t", Lineage::new("new", vec![Ancestor::new("old", Some(1), vec![7])]));
        assert!(has(&known, &record(3, "bad")));
        assert!(!has(&known, &record(7, "bad")));
        let sequence = Sequence::of(&record(0, ""));
        assert_eq!(known.by_sequence[&sequence].next_due(true), None);
        known.remove(b"t/0:3");
        assert_eq!(known.by_sequence[&sequence].next_due(true), Some(1));
    }

    #[test]
    fn a_letter_of_a_deleted_topic_holds_nothing_up_and_keeps_its_name() {
        let mut known = with_letters();
        known.set_lineage("t", Lineage::new("new", Vec::new()));
        let sequence = Sequence::of(&record(0, ""));
        assert!(!has(&known, &record(3, "bad")));
        assert!(!known.by_sequence[&sequence].current.has_before(9));

        let letter = known.letter(record(3, "worse"), Failed);
        assert_eq!(letter.origin(), "t/0:3@new");
        store(&mut known, 2, &letter);
        assert!(has(&known, &record(3, "worse")));
        assert_eq!(known.by_origin.len(), 3);
        let old = DeadLetter::new(record(3, "bad"), Retry);
        store(&mut known, 3, &DeadLetter { topic_id: Some("old".to_owned()), ..old });
        assert_eq!(known.by_sequence[&sequence].next_due(true), Some(3));
    }

    #[test]
    fn a_letter_without_a_topic_id_stands_only_for_an_equal_record() {
        let mut known = Known::default();
        known.set_lineage("t", Lineage::new("any", Vec::new()));
        store(&mut known, 0, &DeadLetter::new(record(3, "bad"), Failed));
        assert!(has(&known, &record(3, "bad")));
        assert!(!has(&known, &record(3, "corrected")));
        assert!(!has(&known, &ConsumedRecord { timestamp_ms: 6, ..record(3, "bad") }));
    }
}
