//! What is known of a group's dead letters, and what a member does next. It does no I/O.
//!
//! A letter is *lost* if its topic no longer has its record, because it was restored or created
//! again. Such a letter stands for no record that is read now, and holds none up.
//!
//! A letter is *ahead* if the member has yet to reach its record, as after a seek or a crash. It is
//! then handled in its record's turn, whatever its status. It keeps that turn if the record is
//! gone.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use quipu_batch::names;
use serde_json::Value;

use super::marks::Marks;
use super::{DeadLetter, DeadLetterStatus, format};
use crate::{ConsumedRecord, Lineage, TopicPartition};

/// A sequence that is working through its dead letters stores new records behind them from this
/// count on, so that they don't fill the member's memory.
const QUEUED_BEHIND_LETTERS_MAX: usize = 100;
/// The memory for a letter, besides its origin and key.
const ENTRY_BYTES: usize = 400;

/// Records that are handled in order: those of one key in one partition, or one without a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence {
    /// Where its records are.
    pub topic_partition: TopicPartition,
    /// The key of its records.
    pub key: Option<Bytes>,
    /// The offset of a record without a key; otherwise 0.
    pub offset: u64,
}

/// How far a member is in a sequence.
#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    /// The offset of the first record that it has read and not finished.
    pub first: Option<u64>,
    /// The count of those records.
    pub count: usize,
    /// The next offset that it reads in the partition.
    pub position: u64,
    /// Whether records wait behind the dead letters of their key.
    pub in_order: bool,
}

/// What a member does next in a sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Handles the first record of the backlog.
    Record,
    /// Handles the letter with this origin.
    Letter(String),
    /// Stores the backlog behind an earlier letter.
    Store,
    /// Nothing, until it reads a record or somebody retries or drops a letter.
    Wait,
}

#[derive(Debug, Default)]
pub(super) struct Known {
    /// Of the topics whose records are read, by name.
    pub(super) lineages: BTreeMap<String, Lineage>,
    pub(super) marks: Marks,
    pub(super) by_origin: BTreeMap<String, Entry>,
    by_sequence: BTreeMap<Sequence, Letters>,
    letters_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Entry {
    sequence: Sequence,
    pub(super) place: Place,
    pub(super) status: DeadLetterStatus,
    /// The size of the stored letter.
    pub(super) value_bytes: usize,
    attempts: u32,
    /// A letter of an earlier release has none.
    topic_id: Option<Box<str>>,
    content_hash: u64,
    /// A member has begun before its record since it was stored.
    has_turn: bool,
}

/// Orders the letters of a sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// Of its original.
    offset: u64,
    /// Its offset in the dead letters' topic.
    pub(super) stored_at: u64,
}

/// The letters of one sequence.
#[derive(Debug, Default)]
struct Letters {
    current: Queue,
    lost: Queue,
}

#[derive(Debug, Default)]
struct Queue {
    origins: BTreeMap<Place, String>,
    /// The letters that are retried, or have a turn.
    retries: BTreeSet<Place>,
}

impl Sequence {
    /// `offset` counts only for a record without a key.
    #[must_use]
    pub fn new(topic_partition: TopicPartition, key: Option<&[u8]>, offset: u64) -> Sequence {
        let offset = if key.is_some() { 0 } else { offset };
        // A copy, so that the key does not keep its whole batch in memory.
        Sequence { topic_partition, key: key.map(Bytes::copy_from_slice), offset }
    }

    pub(crate) fn of(record: &ConsumedRecord) -> Sequence {
        let topic_partition = TopicPartition::new(&record.topic, record.partition);
        Sequence::new(topic_partition, record.key.as_deref(), record.offset)
    }
}

impl Known {
    pub(super) fn apply(&mut self, stored: &ConsumedRecord) {
        let Some(Ok(origin)) = stored.key.as_deref().map(str::from_utf8) else { return };
        if let Some((partition, first)) = self.marks.apply(stored) {
            self.give_turns(&partition, first);
        }
        self.remove(origin);
        let Some(DeadLetter { record, status, attempts, topic_id, .. }) = format::letter(stored)
        else {
            return;
        };
        let entry = Entry {
            sequence: Sequence::of(&record),
            place: Place { offset: record.offset, stored_at: stored.offset },
            status,
            value_bytes: stored.value.as_ref().map_or(0, Bytes::len),
            attempts,
            topic_id: topic_id.map(String::into_boxed_str),
            content_hash: content_hash(&record),
            has_turn: false,
        };
        self.insert(origin.to_owned(), entry);
    }

    fn insert(&mut self, origin: String, entry: Entry) {
        let is_lost = self.is_lost(&entry);
        let letters = self.by_sequence.entry(entry.sequence.clone()).or_default();
        let queue = if is_lost { &mut letters.lost } else { &mut letters.current };
        queue.origins.insert(entry.place, origin.clone());
        if entry.status == DeadLetterStatus::Retry || entry.has_turn && !is_lost {
            queue.retries.insert(entry.place);
        }
        self.letters_bytes += entry.memory_bytes(&origin);
        self.by_origin.insert(origin, entry);
    }

    pub(super) fn remove(&mut self, origin: &str) -> Option<Entry> {
        let entry = self.by_origin.remove(origin)?;
        self.letters_bytes -= entry.memory_bytes(origin);
        let Letters { current, lost } = self.by_sequence.get_mut(&entry.sequence)?;
        for queue in [&mut *current, &mut *lost] {
            queue.origins.remove(&entry.place);
            queue.retries.remove(&entry.place);
        }
        if current.origins.is_empty() && lost.origins.is_empty() {
            self.by_sequence.remove(&entry.sequence);
        }
        Some(entry)
    }

    /// Has the letters from this offset on handled once more, also if their records are gone.
    pub(super) fn give_turns(&mut self, partition: &TopicPartition, first: u64) {
        let later = self.origins_in(partition).filter(|(place, _)| place.offset >= first);
        for origin in Vec::from_iter(later.map(|(_, origin)| origin.clone())) {
            let Some(entry) = self.remove(&origin) else { continue };
            // A letter without an id would be due before the member has reached its offset.
            self.insert(origin, Entry { has_turn: entry.topic_id.is_some(), ..entry });
        }
    }

    /// Whether a failed letter has a turn left. Only the partition's mark tells that to others.
    pub(super) fn has_turn_left(&self, partition: &TopicPartition) -> bool {
        let mut entries = self.origins_in(partition).map(|(_, origin)| &self.by_origin[origin]);
        entries.any(|it| it.has_turn && it.status == DeadLetterStatus::Failed && !self.is_lost(it))
    }

    /// Whether a record before this offset has a letter.
    pub(super) fn has_before(&self, partition: &TopicPartition, offset: u64) -> bool {
        self.origins_in(partition).any(|(place, _)| place.offset < offset)
    }

    fn origins_in(&self, partition: &TopicPartition) -> impl Iterator<Item = (&Place, &String)> {
        let later = self.by_sequence.range(Sequence::new(partition.clone(), None, 0)..);
        let own = later.take_while(move |(sequence, _)| sequence.topic_partition == *partition);
        own.flat_map(|(_, letters)| letters.current.origins.iter().chain(&letters.lost.origins))
    }

    pub(super) fn set_lineage(&mut self, topic: &str, lineage: Lineage) {
        self.lineages.insert(topic.to_owned(), lineage);
        self.sort_again();
    }

    /// Takes the letters and marks that were read anew. The mark that gave a turn may be missing.
    pub(super) fn replace(&mut self, mut anew: Known) {
        for (origin, entry) in &mut anew.by_origin {
            let old = self.by_origin.get(origin).filter(|old| old.place == entry.place);
            entry.has_turn |= old.is_some_and(|old| old.has_turn);
        }
        (self.marks, self.by_origin) = (anew.marks, anew.by_origin);
        self.sort_again();
    }

    fn sort_again(&mut self) {
        (self.by_sequence, self.letters_bytes) = (BTreeMap::new(), 0);
        for (origin, entry) in std::mem::take(&mut self.by_origin) {
            self.insert(origin, entry);
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.letters_bytes + self.marks.len() * ENTRY_BYTES
    }

    /// The sequences that have letters, from this one on.
    pub(super) fn sequences_from(&self, first: &Sequence) -> impl Iterator<Item = &Sequence> {
        self.by_sequence.range(first.clone()..).map(|(sequence, _)| sequence)
    }

    /// Returns the letter that a record has, or else a new one.
    pub(super) fn letter(&self, record: ConsumedRecord, status: DeadLetterStatus) -> DeadLetter {
        let stored = self.letter_of(&record);
        let mut letter = DeadLetter::new(record, status);
        let ConsumedRecord { topic, partition, offset, .. } = &letter.record;
        let topic_id = self.lineages.get(topic).map(|it| it.first_topic_id(*partition, *offset));
        if let Some((origin, entry)) = stored {
            (letter.origin, letter.attempts) = (origin.clone(), entry.attempts);
            letter.stored_at = Some(entry.place.stored_at);
        } else if let Some(id) = topic_id.filter(|_| self.by_origin.contains_key(&letter.origin)) {
            // Earlier releases read only the plain origin, so that is used if it is free.
            letter.origin = format::origin_with_id(&letter.record, id);
        }
        DeadLetter { topic_id: topic_id.map(str::to_owned), ..letter }
    }

    pub(super) fn letter_of(&self, record: &ConsumedRecord) -> Option<(&String, &Entry)> {
        let [first, last] =
            [0, u64::MAX].map(|stored_at| Place { offset: record.offset, stored_at });
        let at_offset =
            self.by_sequence.get(&Sequence::of(record))?.current.origins.range(first..=last);
        let mut entries = at_offset.map(|(_, origin)| (origin, &self.by_origin[origin]));
        entries.find(|(_, entry)| entry.content_hash == content_hash(record))
    }

    pub(super) fn next(&self, sequence: &Sequence, backlog: Backlog) -> Next {
        let letters = self.by_sequence.get(sequence);
        let is_held = |first| letters.is_some_and(|it| it.current.has_before(first));
        let waits = backlog.in_order && backlog.first.is_some_and(is_held);
        match letters.and_then(|letters| self.due(letters, backlog)) {
            Some(origin) if !waits || backlog.count < QUEUED_BEHIND_LETTERS_MAX => {
                Next::Letter(origin.clone())
            }
            _ if waits => Next::Store,
            _ if backlog.first.is_some() => Next::Record,
            _ => Next::Wait,
        }
    }

    fn due<'a>(
        &self,
        Letters { current, lost }: &'a Letters,
        backlog: Backlog,
    ) -> Option<&'a String> {
        let due_of = |queue: &'a Queue, is_behind: bool| {
            let (place, first) = queue.origins.first_key_value()?;
            let is_waiting = self.by_origin[first].status == DeadLetterStatus::Waiting;
            if (is_waiting || queue.retries.contains(place)) && !is_behind {
                return Some(first);
            }
            queue.retries.first().filter(|_| !backlog.in_order).map(|it| &queue.origins[it])
        };
        // A lost letter keeps its place behind the earlier ones that a restore has kept.
        let is_behind = lost.origins.keys().next().is_some_and(|it| current.has_before(it.offset));
        let due = due_of(current, false).filter(|it| !self.by_origin[*it].is_ahead(backlog));
        due.or_else(|| due_of(lost, is_behind))
    }

    fn is_lost(&self, entry: &Entry) -> bool {
        let TopicPartition { topic, partition } = &entry.sequence.topic_partition;
        let Some(id) = &entry.topic_id else { return false };
        let end = self.lineages.get(topic).and_then(|it| it.shared_end(id, *partition));
        end.is_none_or(|end| entry.place.offset >= end)
    }
}

impl Entry {
    pub(super) fn position(&self) -> (&str, u32, u64) {
        let TopicPartition { topic, partition } = &self.sequence.topic_partition;
        (topic, *partition, self.place.offset)
    }

    /// The topic of a letter without an id may never reach its offset again.
    fn is_ahead(&self, backlog: Backlog) -> bool {
        let position = self.topic_id.is_some().then_some(backlog.position);
        backlog.first.or(position).is_some_and(|next| self.place.offset >= next)
    }

    fn memory_bytes(&self, origin: &str) -> usize {
        ENTRY_BYTES + 3 * origin.len() + self.sequence.key.as_ref().map_or(0, Bytes::len)
    }
}

impl Queue {
    fn has_before(&self, offset: u64) -> bool {
        self.origins.keys().next().is_some_and(|first| first.offset < offset)
    }
}

/// Leaves out what earlier releases for Python and TypeScript did not keep: the text of JSON, and
/// the timestamp of an event that has its own time.
fn content_hash(record: &ConsumedRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    record.header(names::ID).ok_or(record.timestamp_ms).hash(&mut hasher);
    let value = record.value.as_deref().unwrap_or_default();
    match serde_json::from_slice(value) {
        Ok(Value::String(text)) => text.as_bytes().hash(&mut hasher),
        Ok(json) => json.to_string().as_bytes().hash(&mut hasher),
        Err(_) => value.hash(&mut hasher),
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::super::marks::MarkKey;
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
        known.letter_of(record).is_some()
    }

    /// What follows for a member that has these offsets of the key left, and has read up to there.
    fn next(known: &Known, queued: &[u64], position: u64) -> Next {
        let (first, count) = (queued.first().copied(), queued.len());
        known
            .next(&Sequence::of(&record(0, "")), Backlog { first, count, position, in_order: true })
    }

    fn letter(origin: &str) -> Next {
        Next::Letter(origin.to_owned())
    }

    /// The topic `old` has a failed letter at offset 3, and one at offset 7 that waits behind it.
    fn with_letters() -> Known {
        let mut known = Known::default();
        known.set_lineage("t", Lineage::new("old", Vec::new()));
        for (stored_at, offset, status) in [(0, 3, Failed), (1, 7, Waiting)] {
            let letter = known.letter(record(offset, "bad"), status);
            assert_eq!(letter.origin(), format!("t/0:{offset}"));
            store(&mut known, stored_at, &DeadLetter { attempts: 2, ..letter });
        }
        known
    }

    #[test]
    fn records_wait_behind_a_failed_letter_and_follow_a_retried_one() {
        let mut known = with_letters();
        assert_eq!((next(&known, &[], 9), next(&known, &[9], 10)), (Next::Wait, Next::Store));
        let retried = known.letter(record(3, "bad"), Retry);
        store(&mut known, 2, &retried);
        assert_eq!(next(&known, &[9], 10), letter("t/0:3"));
        assert_eq!(next(&known, &Vec::from_iter(9..109), 109), Next::Store);
        known.remove("t/0:3");
        assert_eq!(next(&known, &[9], 10), letter("t/0:7"));
        known.remove("t/0:7");
        assert_eq!((next(&known, &[9], 10), known.memory_bytes()), (Next::Record, 0));
    }

    #[test]
    fn after_a_seek_each_letter_is_handled_once_in_the_turn_of_its_record() {
        let mut known = with_letters();
        assert_eq!(next(&known, &[1, 3], 4), Next::Record);
        assert_eq!(next(&known, &[3], 4), Next::Record);
        let own = known.letter(record(3, "bad"), Failed);
        assert_eq!((own.origin.as_str(), own.attempts), ("t/0:3", 2));
        assert_eq!(next(&known, &[5, 7], 8), Next::Store, "the first has failed again");

        known.remove("t/0:3");
        assert_eq!(next(&known, &[], 7), Next::Wait);
        assert_eq!(next(&known, &[5, 7], 8), Next::Record);
        assert_eq!(next(&known, &[7], 8), Next::Record);
        assert_eq!(next(&known, &[], 8), letter("t/0:7"), "its record was compacted");
    }

    #[test]
    fn a_failed_letter_whose_record_is_gone_gets_one_turn_when_a_member_begins_before_it() {
        let partition = TopicPartition::new("t", 0);
        let begin = |known: &mut Known, start, turns_from| {
            let mark = MarkKey(partition.clone(), None).record("old", start, turns_from);
            known.apply(&ConsumedRecord { key: mark.key, value: mark.value, ..record(2, "") });
        };
        let mut known = with_letters();
        begin(&mut known, 4, None);
        assert_eq!(next(&known, &[9], 10), Next::Store);
        for (start, turns_from) in [(3, None), (5, Some(0))] {
            begin(&mut known, start, turns_from);
            assert_eq!((next(&known, &[], 3), next(&known, &[3], 4)), (Next::Wait, Next::Record));
            assert_eq!(next(&known, &[9], 10), letter("t/0:3"));
            assert!(known.has_turn_left(&partition));
            let failed = known.letter(record(3, "bad"), Failed);
            store(&mut known, 3, &failed);
            assert!(!known.has_turn_left(&partition), "a waiting letter needs no turn");
            assert_eq!(next(&known, &[9], 10), Next::Store);
        }
        begin(&mut known, 0, None);
        known.set_lineage("t", Lineage::new("new", Vec::new()));
        assert_eq!(next(&known, &[], 10), Next::Wait, "a lost letter has no turn");
        assert!(!known.has_turn_left(&partition));
    }

    #[test]
    fn a_letter_keeps_its_turn_when_the_topic_is_read_anew_without_the_mark() {
        let mut known = with_letters();
        known.give_turns(&TopicPartition::new("t", 0), 0);
        known.replace(with_letters());
        assert_eq!(next(&known, &[9], 10), letter("t/0:3"));
    }

    #[test]
    fn a_restore_keeps_the_letters_of_shared_records_and_their_order() {
        let mut known = with_letters();
        known.set_lineage("t", Lineage::new("new", vec![Ancestor::new("old", Some(1), vec![7])]));
        assert!(has(&known, &record(3, "bad")));
        assert!(!has(&known, &record(7, "bad")));
        assert_eq!(next(&known, &[], 7), Next::Wait);
        known.remove("t/0:3");
        assert_eq!(next(&known, &[], 7), letter("t/0:7"));
    }

    #[test]
    fn a_letter_of_a_deleted_topic_holds_nothing_up_and_keeps_its_name() {
        let mut known = with_letters();
        known.set_lineage("t", Lineage::new("new", Vec::new()));
        assert!(!has(&known, &record(3, "bad")));
        assert_eq!(next(&known, &[9], 10), Next::Record);

        let new = known.letter(record(3, "worse"), Failed);
        assert_eq!(new.origin(), "t/0:3@new");
        store(&mut known, 2, &new);
        assert!(has(&known, &record(3, "worse")));
        assert_eq!(known.by_origin.len(), 3);
        let old = DeadLetter::new(record(3, "bad"), Retry);
        store(&mut known, 3, &DeadLetter { topic_id: Some("old".to_owned()), ..old });
        assert_eq!(next(&known, &[], 0), letter("t/0:3"));
    }

    #[test]
    fn a_letter_without_a_topic_id_stands_only_for_an_equal_record_and_can_always_be_retried() {
        let mut known = Known::default();
        known.set_lineage("t", Lineage::new("any", Vec::new()));
        store(&mut known, 0, &DeadLetter::new(record(3, "bad"), Retry));
        assert!(has(&known, &record(3, "bad")));
        assert!(!has(&known, &record(3, "corrected")));
        assert!(!has(&known, &ConsumedRecord { timestamp_ms: 6, ..record(3, "bad") }));
        assert_eq!(next(&known, &[], 0), letter("t/0:3"));

        store(&mut known, 1, &DeadLetter::new(record(4, r#"{"v":1.5}"#), Failed));
        assert!(has(&known, &record(4, r#"{ "v": 1.50 }"#)));
    }
}
