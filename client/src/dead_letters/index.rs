//! What a member remembers of its group's dead letters: their status and where they are stored.
//!
//! Invariant: the index learns only by reading the topic. A member reads its own writes back, so
//! it sees them in one order with those of operators and of earlier owners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::{DeadLetterError, DeadLetterStatus, DeadLetters, format};
use crate::{ConsumedRecord, TopicPartition};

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
    by_origin: BTreeMap<Bytes, (Sequence, u64)>,
    by_sequence: BTreeMap<Sequence, Letters>,
}

/// The letters of one sequence, by the offsets of their originals.
#[derive(Default)]
struct Letters {
    /// Each letter's status, and its offset in the dead letters' topic.
    all: BTreeMap<u64, (DeadLetterStatus, u64)>,
    retries: BTreeSet<u64>,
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

    /// Whether the record at this offset is a dead letter.
    pub(crate) fn has(&self, sequence: &Sequence, offset: u64) -> bool {
        self.known().by_sequence.get(sequence).is_some_and(|it| it.all.contains_key(&offset))
    }

    /// Whether an earlier record of its sequence is a dead letter.
    pub(crate) fn has_before(&self, sequence: &Sequence, offset: u64) -> bool {
        let known = self.known();
        known.by_sequence.get(sequence).is_some_and(|it| it.all.range(..offset).next().is_some())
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
        if let Some(Letters { all, retries }) = self.known().by_sequence.get_mut(sequence) {
            all.retain(|_, (_, at)| *at != stored_at);
            retries.retain(|offset| all.contains_key(offset));
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn apply(&mut self, stored: &ConsumedRecord) {
        let Some(origin) = &stored.key else { return };
        if let Some((sequence, offset)) = self.by_origin.remove(origin)
            && let Some(letters) = self.by_sequence.get_mut(&sequence)
        {
            letters.all.remove(&offset);
            letters.retries.remove(&offset);
            if letters.all.is_empty() {
                self.by_sequence.remove(&sequence);
            }
        }
        let Some(letter) = format::letter(stored) else { return };
        let (sequence, offset) = (Sequence::of(&letter.record), letter.record.offset);
        self.by_origin.insert(Bytes::copy_from_slice(origin), (sequence.clone(), offset));
        let letters = self.by_sequence.entry(sequence).or_default();
        letters.all.insert(offset, (letter.status, stored.offset));
        if letter.status == DeadLetterStatus::Retry {
            letters.retries.insert(offset);
        }
    }
}

impl Letters {
    fn next_due(&self, in_order: bool) -> Option<u64> {
        match *self.all.first_key_value()?.1 {
            (DeadLetterStatus::Waiting | DeadLetterStatus::Retry, stored_at) => Some(stored_at),
            (DeadLetterStatus::Failed, _) if in_order => None,
            (DeadLetterStatus::Failed, _) => Some(self.all[self.retries.first()?].1),
        }
    }
}
