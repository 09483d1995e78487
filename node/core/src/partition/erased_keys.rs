//! The keys whose erasure a partition has begun. Reads hide their records until a pass has removed
//! them.

use std::collections::BTreeMap;

use quipu_batch::{OffsetRecord, RecordView};

use super::originals;
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::TopicId;

/// Names a key in an erasure, so that the request does not store the key again. A
/// [`KeyHash`](super::KeyHash) won't do: a crafted collision would erase another key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyDigest(pub [u8; 16]);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErasedKeys {
    /// The id of the last erasure that was applied.
    pub id_last: u64,
    topic: Option<TopicId>,
    /// For each key: its last erasure's id, and the log's end at that time.
    keys: BTreeMap<KeyDigest, (u64, u64)>,
    /// Of a restored partition: the keys and ends of the topics that it comes from. They have no
    /// ids in this cluster, and stay until a full pass.
    inherited: BTreeMap<TopicId, BTreeMap<KeyDigest, u64>>,
}

impl KeyDigest {
    #[must_use]
    pub fn of(topic: TopicId, key: &[u8]) -> KeyDigest {
        let hash = quipu_proof::sha256(&[topic.0.as_bytes(), key]);
        KeyDigest(*hash.first_chunk().expect("a hash has 32 bytes"))
    }
}

impl ErasedKeys {
    /// All records of the key below this offset are erased.
    #[must_use]
    pub fn end_of(&self, key: Option<&[u8]>) -> u64 {
        let Some(key) = key.filter(|_| !self.is_empty()) else { return 0 };
        let as_copy = originals::of_key(key).map_or(0, |key| self.exact_end_of(&key));
        self.exact_end_of(key).max(as_copy)
    }

    /// Whether a record is erased: by its key, by a tag, or as a copy of an erased event.
    #[must_use]
    pub fn hides(&self, record: &RecordView<'_>) -> bool {
        let is_erased = |key: &Vec<u8>| record.offset < self.exact_end_of(key);
        record.offset < self.end_of(record.key)
            || (!self.is_empty() && originals::of_content(record).iter().any(is_erased))
    }

    /// As [`hides`](Self::hides).
    #[must_use]
    pub fn hides_decoded(&self, OffsetRecord { offset, record }: &OffsetRecord) -> bool {
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let headers = record.headers[..].into();
        self.hides(&RecordView { offset: *offset, key, value, headers, ..RecordView::default() })
    }

    /// [`end_of`](Self::end_of) for each key.
    pub fn ends(&self) -> impl Iterator<Item = u64> {
        let inherited = self.inherited.values().flat_map(BTreeMap::values);
        self.keys.values().map(|(_, end)| end).chain(inherited).copied()
    }

    #[must_use]
    pub fn has_inherited(&self) -> bool {
        !self.inherited.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.inherited.is_empty()
    }

    fn exact_end_of(&self, key: &[u8]) -> u64 {
        let known = self.topic.filter(|_| !self.keys.is_empty());
        let found = known.and_then(|topic| self.keys.get(&KeyDigest::of(topic, key)));
        let inherited =
            self.inherited.iter().filter_map(|(topic, ends)| ends.get(&KeyDigest::of(*topic, key)));
        inherited.chain(found.map(|(_, end)| end)).max().map_or(0, |end| *end)
    }

    /// Keeps hiding the keys, for a topic with another id in which erasures count from 1.
    pub(super) fn inherit(&mut self) {
        let (topic, keys) = (self.topic.take(), std::mem::take(&mut self.keys));
        if let Some(topic) = topic.filter(|_| !keys.is_empty()) {
            let ends = keys.into_iter().map(|(key, (_, end))| (key, end));
            self.inherited.entry(topic).or_default().extend(ends);
        }
        self.id_last = 0;
    }

    pub(super) fn forget_inherited(&mut self) {
        self.inherited.clear();
    }

    pub(super) fn add(&mut self, topic: TopicId, keys: &[(u64, KeyDigest)], end: u64) {
        self.topic = Some(topic);
        for (id, key) in keys {
            if *id > self.id_last {
                self.id_last = *id;
                self.keys.insert(*key, (*id, end));
            }
        }
    }

    pub(super) fn forget_through(&mut self, id_last: u64) {
        self.keys.retain(|_, (id, _)| *id > id_last);
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.id_last);
        writer.option(self.topic, |writer, topic| topic.write(writer));
        writer.count(self.keys.len());
        for (key, (id, end)) in &self.keys {
            writer.raw(&key.0);
            writer.u64(*id);
            writer.u64(*end);
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ErasedKeys, DecodeError> {
        let (id_last, topic) = (reader.u64()?, reader.option(TopicId::read)?);
        let keys = reader.list(usize::MAX, 32, |reader| {
            Ok((KeyDigest(reader.array()?), (reader.u64()?, reader.u64()?)))
        })?;
        let keys = keys.into_iter().collect();
        Ok(ErasedKeys { id_last, topic, keys, inherited: BTreeMap::new() })
    }

    pub(super) fn write_inherited(&self, writer: &mut Writer) {
        writer.count(self.inherited.values().map(BTreeMap::len).sum());
        for (topic, ends) in &self.inherited {
            for (key, end) in ends {
                topic.write(writer);
                writer.raw(&key.0);
                writer.u64(*end);
            }
        }
    }

    pub(super) fn read_inherited(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..reader.count(usize::MAX, 40)? {
            let ends = self.inherited.entry(TopicId::read(reader)?).or_default();
            ends.insert(KeyDigest(reader.array()?), reader.u64()?);
        }
        Ok(())
    }
}
