//! Marks in the dead letters' topic, which show that a member has crashed, and in which call
//! (docs/formats/dead-letters.md). It does no I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{AppendRecord, ConsumedRecord, TopicPartition};

/// Begins a mark's key. No topic's name does, and so no letter's key.
const PREFIX: char = '#';

/// What a mark is about: the call for an offset, or without one the work on the partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MarkKey(pub(super) TopicPartition, pub(super) Option<u64>);

#[derive(Debug, Serialize, Deserialize)]
struct Mark {
    topic_id: String,
    /// The offset at which the work began, or the count of calls that have not returned.
    value: u64,
    /// The offset from which on letters are handled again, if the work began at a later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    turns_from: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Marks(BTreeMap<MarkKey, Mark>);

impl MarkKey {
    pub(super) fn of(stored: &ConsumedRecord) -> Option<MarkKey> {
        let key = str::from_utf8(stored.key.as_ref()?).ok()?.strip_prefix(PREFIX)?;
        let (topic, numbers) = key.split_once('/')?;
        let (partition, offset) = match numbers.split_once(':') {
            Some((partition, offset)) => (partition, Some(offset.parse().ok()?)),
            None => (numbers, None),
        };
        Some(MarkKey(TopicPartition::new(topic, partition.parse().ok()?), offset))
    }

    pub(super) fn record(
        &self,
        topic_id: &str,
        value: u64,
        turns_from: Option<u64>,
    ) -> AppendRecord {
        let mark = Mark { topic_id: topic_id.to_owned(), value, turns_from };
        let value = serde_json::to_vec(&mark).expect("its keys are text");
        AppendRecord { value: Some(value.into()), ..self.tombstone() }
    }

    pub(super) fn tombstone(&self) -> AppendRecord {
        let MarkKey(TopicPartition { topic, partition }, offset) = self;
        let offset = offset.map(|offset| format!(":{offset}")).unwrap_or_default();
        let key = format!("{PREFIX}{topic}/{partition}{offset}");
        AppendRecord { key: Some(key.into()), ..AppendRecord::default() }
    }
}

impl Marks {
    /// If the record says that a member begins, returns its partition and the first offset whose
    /// letter it handles again.
    pub(super) fn apply(&mut self, stored: &ConsumedRecord) -> Option<(TopicPartition, u64)> {
        let key = MarkKey::of(stored)?;
        let mark =
            stored.value.as_ref().and_then(|value| serde_json::from_slice::<Mark>(value).ok());
        let Some(mark) = mark else { return self.0.remove(&key).and(None) };
        let begun = key.1.is_none().then(|| (key.0.clone(), mark.turns_from.unwrap_or(mark.value)));
        self.0.insert(key, mark);
        begun
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// A mark of an earlier topic of that name counts for nothing.
    pub(super) fn get(&self, key: &MarkKey, topic_id: &str) -> Option<u64> {
        self.0.get(key).filter(|mark| mark.topic_id == topic_id).map(|mark| mark.value)
    }

    /// The offsets of a partition whose calls are marked.
    pub(super) fn offsets(&self, partition: &TopicPartition) -> impl Iterator<Item = u64> {
        let [first, last] = [0, u64::MAX].map(|offset| MarkKey(partition.clone(), Some(offset)));
        self.0.range(first..=last).filter_map(|(MarkKey(_, offset), _)| *offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(AppendRecord { key, value, headers, .. }: AppendRecord) -> ConsumedRecord {
        let (topic, partition, offset, timestamp_ms, leader_epoch) = (String::new(), 0, 0, 0, 0);
        ConsumedRecord { topic, partition, offset, timestamp_ms, key, value, headers, leader_epoch }
    }

    #[test]
    fn a_mark_holds_for_its_topic_until_its_tombstone() {
        let (partition, mut marks) = (TopicPartition::new("t", 2), Marks::default());
        let [work, call] = [None, Some(17)].map(|offset| MarkKey(partition.clone(), offset));
        let other = MarkKey(TopicPartition::new("t", 3), Some(0));
        for (key, value) in [(&work, 10), (&call, 1), (&call, 2), (&other, 1)] {
            marks.apply(&stored(key.record("id", value, None)));
        }
        assert_eq!(call.tombstone().key.unwrap(), "#t/2:17");
        assert_eq!((marks.get(&work, "id"), marks.get(&call, "id")), (Some(10), Some(2)));
        assert_eq!(marks.get(&call, "next"), None);
        assert_eq!(Vec::from_iter(marks.offsets(&partition)), [17]);
        marks.apply(&stored(call.tombstone()));
        assert_eq!((marks.get(&call, "id"), marks.len()), (None, 2));
    }
}
