//! A naive partition, which is a list of all records ever accepted, and random input for it.

use std::ops::Range;

use node_core::ids::ProducerId;
use node_core::partition::{Append, AppendBatch, BatchIds, BatchKeys, CheckpointLimits, KeyHash};
use node_core::position::RaftPosition;
use quipu_batch::{BatchBuilder, Compression, Header, ProducerIdentity, names};

use super::*;

/// The number of different keys in random records.
pub(super) const KEYS: u64 = 6;
/// The number of different ids, causes and correlation ids in random records.
pub(super) const IDS: u64 = 200;

#[derive(Default)]
pub(super) struct Model {
    /// Indexed by offset, deleted records included.
    pub(super) records: Vec<Stored>,
    pub(super) log_start: u64,
}

pub(super) struct Stored {
    pub(super) offset: u64,
    pub(super) record: Record,
    pub(super) entry: RaftPosition,
    pub(super) entry_time_ms: u64,
    pub(super) entry_bytes: usize,
    /// The offsets of the record's batch.
    pub(super) batch: Range<u64>,
    /// The size of that batch as it was appended.
    pub(super) batch_bytes: usize,
}

/// A batch to append, with the records that it encodes.
#[derive(Clone)]
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    pub(super) bytes: Bytes,
    /// The batch has a condition that fails.
    pub(super) is_rejected: bool,
}

impl Model {
    pub(super) fn end(&self) -> u64 {
        self.records.last().map_or(0, |last| last.offset + 1)
    }

    pub(super) fn at(&self, offset: u64) -> &Stored {
        &self.records[usize::try_from(offset).unwrap()]
    }

    /// The records from `offset` on that are not deleted.
    pub(super) fn kept_from(&self, offset: u64) -> impl Iterator<Item = &Stored> {
        (offset.max(self.log_start)..self.end()).map(|offset| self.at(offset))
    }

    pub(super) fn append(
        &mut self,
        batch: &Batch,
        config: &TopicConfig,
        entry: RaftPosition,
        command: &Append,
    ) {
        let (entry_time_ms, entry_bytes) = (command.time.ms(), command.encoded_bytes());
        let start = self.end();
        for record in batch.records.iter().filter(|_| !batch.is_rejected) {
            let is_recent =
                |old: &&Stored| entry_time_ms - old.entry_time_ms <= config.events.ids_window_ms;
            let mut recent = self.records.iter().rev().take_while(is_recent);
            if config.events.ids_unique && recent.any(|old| id_of(&old.record) == id_of(record)) {
                continue;
            }
            self.records.push(Stored {
                offset: self.end(),
                record: record.clone(),
                entry,
                entry_time_ms,
                entry_bytes,
                batch: 0..0,
                batch_bytes: batch.bytes.len(),
            });
        }
        let end = self.end();
        for stored in self.records.iter_mut().rev().take_while(|stored| stored.offset >= start) {
            stored.batch = start..end;
        }
    }
}

impl Stored {
    /// Asserts that `picked` are exactly the `expected` records.
    pub(super) fn assert_picked<'a>(expected: impl Iterator<Item = &'a Stored>, picked: &[Picked]) {
        let expected = expected.map(|stored| (stored.offset, stored.entry.term, &stored.record));
        let actual = picked.iter().map(|one| (one.offset, one.leader_epoch, &one.record));
        assert_eq!(Vec::from_iter(actual), Vec::from_iter(expected));
    }
}

impl Batch {
    pub(super) fn of(records: impl IntoIterator<Item = Record>) -> Self {
        Self::encode(Vec::from_iter(records), Compression::None, None)
    }

    pub(super) fn encode(
        records: Vec<Record>,
        compression: Compression,
        producer: Option<ProducerId>,
    ) -> Self {
        let mut builder = BatchBuilder::new(compression, usize::MAX);
        records.iter().for_each(|record| builder.push(record).unwrap());
        let identity =
            producer.map(|id| ProducerIdentity { id: id.0, epoch: 0, sequence_first: 0 });
        Self { records, bytes: builder.build(identity).unwrap(), is_rejected: false }
    }

    /// The batches of one entry. Timestamps are near `now_ms` but out of order, and a few are far
    /// in the future. Without validation, a header may state any greatest timestamp.
    pub(super) fn random(rng: &mut Rng, now_ms: u64, is_validated: bool) -> Vec<Self> {
        let now_ms = i64::try_from(now_ms).unwrap();
        let record = |rng: &mut Rng| Record {
            timestamp_ms: now_ms + if rng.u8(..) == 0 { 1_000_000 } else { rng.i64(-200..200) },
            key: (rng.u8(..8) > 0).then(|| rng.u64(..KEYS).to_string().into()),
            value: Some(vec![rng.u8(..); rng.usize(..400)].into()),
            headers: [names::ID, names::CAUSE, names::CORRELATION][..rng.usize(1..=3)]
                .iter()
                .map(|name| Header::new(*name, rng.u64(..IDS).to_string()))
                .collect(),
        };
        let batch = |rng: &mut Rng| {
            let records = (0..rng.u8(1..=5)).map(|_| record(rng)).collect();
            let compression = if rng.u8(..4) == 0 { Compression::Lz4 } else { Compression::None };
            let producer = rng.bool().then(|| ProducerId(rng.u64(1..1 << 62)));
            let mut batch = Self::encode(records, compression, producer);
            batch.is_rejected = rng.u8(..8) == 0;
            if !is_validated && rng.u8(..4) == 0 {
                let claimed_ms = now_ms + rng.i64(-5_000..5_000);
                batch.bytes = quipu_batch::with_max_timestamp(&batch.bytes, claimed_ms);
            }
            batch
        };
        (0..rng.u8(1..=4)).map(|_| batch(rng)).collect()
    }

    /// The batch as the leader of a topic with these settings proposes it: at the newest feature
    /// level if it is `validated`, and otherwise at level 4.
    pub(super) fn proposed(&self, config: &TopicConfig, validated: bool) -> AppendBatch {
        let keys = self.records.iter().map(|record| record.key.as_deref().map(KeyHash::of));
        let ids = self.records.iter().map(|record| KeyHash::of(id_of(record)));
        let window_ms = config.events.ids_window_ms;
        AppendBatch {
            expect_end_offset: self.is_rejected.then_some(1 << 60),
            keys: (config.keys_indexed)
                .then(|| BatchKeys { records: keys.collect(), ..BatchKeys::default() }),
            ids: config.events.ids_unique.then(|| BatchIds { window_ms, records: ids.collect() }),
            validated,
            on_disk: validated && (config.keys_indexed || config.events.ids_unique),
            ..AppendBatch::plain(self.bytes.clone())
        }
    }
}

/// A topic with both indexes and a checkpoint every few entries, which may deduplicate by id.
pub(super) fn random_config(rng: &mut Rng) -> TopicConfig {
    let mut config = indexed();
    config.checkpoint_list = CheckpointLimits { bytes: rng.u64(1..12_000), ms: 1_000 };
    config.events.ids_unique = rng.bool();
    config.events.ids_window_ms = rng.u64(100..2_000);
    config
}

/// A record with the key "k" and the id "i".
pub(super) fn event(timestamp_ms: i64, value_bytes: usize) -> Record {
    Record {
        timestamp_ms,
        key: Some("k".into()),
        value: Some(vec![0; value_bytes].into()),
        headers: vec![Header::new(names::ID, "i")],
    }
}

fn id_of(record: &Record) -> &Bytes {
    record.header(names::ID).unwrap()
}
