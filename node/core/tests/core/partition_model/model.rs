//! The naive model: it remembers every accepted batch, and looks through all of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use node_core::ids::ProducerEpoch;
use node_core::limits::{PRODUCER_BATCHES_REMEMBERED, PRODUCER_IDLE_MS};
use node_core::partition::{BatchKeys, BatchOutcome, ChainHash, ExpectedVersion, KeyHash};

/// Sequences wrap around at this value.
pub(crate) const CIRCLE: u64 = 1 << 31;

/// Different keys of records.
pub(crate) const KEYS: u8 = 4;

pub(crate) fn key_hash(key: u8) -> KeyHash {
    KeyHash::of(&[key])
}

/// A batch's producer id, epoch and first sequence.
pub(crate) type Sender = (u64, u16, u64);

/// A batch header followed by filler bytes, which suffices because apply never decodes records.
fn batch(sender: Option<Sender>, records: u32, timestamp: i64, filler: u8) -> Bytes {
    let mut batch = vec![filler; 61 + usize::from(filler % 40)];
    let (id, epoch, sequence) = sender.unwrap_or((u64::MAX, 0, 0));
    let length = u32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[23..27].copy_from_slice(&(records - 1).to_be_bytes());
    batch[35..43].copy_from_slice(&timestamp.to_be_bytes());
    batch[43..51].copy_from_slice(&id.to_be_bytes());
    batch[51..53].copy_from_slice(&epoch.to_be_bytes());
    batch[53..57].copy_from_slice(&u32::try_from(sequence).unwrap().to_be_bytes());
    batch[57..61].copy_from_slice(&records.to_be_bytes());
    batch.into()
}

/// Every batch that was ever accepted. All other state is derived by scanning them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    /// Base offset and bytes of each accepted batch.
    pub(crate) log: Vec<(u64, Bytes)>,
    pub(crate) next_offset: u64,
    /// Records before it were deleted.
    pub(crate) trimmed: u64,
    /// Payload bytes of all appends, and of those that retention has deleted.
    pub(crate) bytes_total: u64,
    pub(crate) bytes_deleted: u64,
    pub(crate) timestamp_max: Option<i64>,
    pub(crate) time: u64,
    pub(crate) producers: BTreeMap<u64, ModelProducer>,
    /// Whether the topic indexes its keys.
    pub(crate) keyed: bool,
    /// The key of each record that was ever accepted, by offset, if `keyed`.
    keys: Vec<Option<u8>>,
}

#[derive(Debug, Clone)]
pub(crate) struct ModelProducer {
    pub(crate) epoch: u16,
    last_use_ms: u64,
    /// The batches of this epoch: first sequence (from 0, without wrapping), records, base offset.
    pub(crate) batches: Vec<(u64, u32, u64)>,
}

impl ModelProducer {
    pub(crate) fn sequence_end(&self) -> u64 {
        self.batches.last().map_or(0, |(first, records, _)| first + u64::from(*records))
    }

    fn rejection(&self, sequence: u64, records: u32) -> Option<BatchOutcome> {
        let end = self.sequence_end();
        let expected = u32::try_from(end % CIRCLE).unwrap();
        let out_of_order = BatchOutcome::OutOfOrder { sequence_expected: expected };
        let behind = (end + CIRCLE - sequence) % CIRCLE;
        if behind == 0 {
            return None;
        }
        if behind >= CIRCLE / 2 || behind > end {
            return Some(out_of_order);
        }
        let first = end - behind;
        let window = self.batches.len().saturating_sub(PRODUCER_BATCHES_REMEMBERED);
        let remembered = &self.batches[window..];
        if let Some(same) = remembered.iter().find(|known| (known.0, known.1) == (first, records)) {
            return Some(BatchOutcome::Duplicate { base_offset: Some(same.2) });
        }
        if first + u64::from(records) <= remembered[0].0 {
            return Some(BatchOutcome::Duplicate { base_offset: None });
        }
        Some(out_of_order)
    }
}

impl Model {
    pub(crate) fn rejection(&self, sender: Sender, records: u32) -> Option<BatchOutcome> {
        let (id, epoch, sequence) = sender;
        let Some(producer) = self.producers.get(&id) else {
            return (sequence != 0).then_some(BatchOutcome::UnknownProducer);
        };
        if epoch < producer.epoch {
            let epoch_current = ProducerEpoch(producer.epoch);
            return Some(BatchOutcome::Fenced { epoch_current });
        }
        if epoch > producer.epoch {
            let out_of_order = BatchOutcome::OutOfOrder { sequence_expected: 0 };
            return (sequence != 0).then_some(out_of_order);
        }
        producer.rejection(sequence, records)
    }

    pub(crate) fn apply_batch(&mut self, wanted: &Wanted) -> BatchOutcome {
        if let Some(sender) = wanted.sender
            && let Some(outcome) = self.rejection(sender, wanted.records)
        {
            return outcome;
        }
        let base_offset = self.next_offset;
        if wanted.expect_end_offset.is_some_and(|expected| expected != base_offset) {
            return BatchOutcome::Conflict { end_offset: base_offset };
        }
        for (index, (key, expected)) in (0..).zip(&wanted.versions) {
            let version = self.version(*key);
            if version != *expected {
                return BatchOutcome::VersionConflict { index, version };
            }
        }
        if self.keyed {
            self.keys.extend(wanted.keys());
        }
        if let Some((id, epoch, _)) = wanted.sender {
            let new = ModelProducer { epoch, last_use_ms: 0, batches: Vec::new() };
            let producer = self.producers.entry(id).or_insert(new);
            if producer.epoch != epoch {
                producer.epoch = epoch;
                producer.batches.clear();
            }
            producer.last_use_ms = self.time >> 16;
            let first = producer.sequence_end();
            producer.batches.push((first, wanted.records, base_offset));
        }
        self.log.push((base_offset, wanted.bytes()));
        self.next_offset += u64::from(wanted.records);
        self.timestamp_max = self.timestamp_max.max(Some(wanted.timestamp));
        BatchOutcome::Appended { base_offset }
    }

    /// Trims the log, unless the offset is beyond its end. Returns the requested offset.
    pub(crate) fn trim(&mut self, percent: u64) -> u64 {
        let before = self.next_offset * percent / 100;
        if before <= self.next_offset {
            self.trimmed = self.trimmed.max(before);
        }
        before
    }

    /// How many records of the key there are.
    pub(crate) fn version(&self, key: u8) -> u64 {
        let records = self.keys.iter().filter(|of| **of == Some(key));
        u64::try_from(records.count()).unwrap()
    }

    pub(crate) fn previous_of_key(&self, offset: u64) -> Option<u64> {
        let offset = usize::try_from(offset).unwrap();
        let key = self.keys[offset]?;
        let before = self.keys[..offset].iter().rposition(|of| *of == Some(key));
        before.map(|offset| u64::try_from(offset).unwrap())
    }

    pub(crate) fn end_entry(&mut self) {
        let now_ms = self.time >> 16;
        self.producers.retain(|_, producer| now_ms - producer.last_use_ms < PRODUCER_IDLE_MS);
    }

    pub(crate) fn chain_hash(&self) -> ChainHash {
        let link = |hash: ChainHash, (offset, bytes): &(u64, Bytes)| hash.after(*offset, bytes);
        self.log.iter().fold(ChainHash::default(), link)
    }
}

/// One batch of a random entry.
#[derive(Debug, Clone)]
pub(crate) struct Wanted {
    pub(crate) sender: Option<Sender>,
    pub(crate) records: u32,
    pub(crate) timestamp: i64,
    pub(crate) filler: u8,
    pub(crate) expect_end_offset: Option<u64>,
    /// Determines the key of each record, if the topic indexes its keys.
    pub(crate) keys: u8,
    /// Keys and the versions that they are expected to have.
    pub(crate) versions: Vec<(u8, u64)>,
}

impl Wanted {
    pub(crate) fn bytes(&self) -> Bytes {
        batch(self.sender, self.records, self.timestamp, self.filler)
    }

    /// The key of each record; some records have none.
    fn keys(&self) -> impl Iterator<Item = Option<u8>> {
        let first = u32::from(self.keys);
        let key = |number: u32| u8::try_from(number / 3 % u32::from(KEYS + 1)).unwrap();
        (first..first + self.records).map(key).map(|key| (key < KEYS).then_some(key))
    }

    pub(crate) fn batch_keys(&self) -> BatchKeys {
        let expected = self.versions.iter();
        BatchKeys {
            conditions: Vec::new(),
            expected: expected
                .map(|(key, version)| ExpectedVersion { key: key_hash(*key), version: *version })
                .collect(),
            records: self.keys().map(|key| key.map(key_hash)).collect(),
        }
    }
}
