//! A partition's open transactions, and the keys and event ids that they have locked.
//!
//! A transaction's batches get their offsets at once. What they do to keys and ids waits in
//! intents until the marker, so no version or back pointer ever leads to an aborted record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{AppendBatch, IdRow, KeyHash, KeyTable};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::ProducerId;
use crate::limits::{EXPECTED_VERSIONS_MAX, INTENT_BYTES_MAX, TRANSACTIONS_ACTIVE_MAX};
use crate::time::EntryTime;
use crate::transactions::Transaction;

const VERSION: u8 = 1;
/// More than an encoded intent has beside its transaction's name, keys and ids.
const INTENT_OVERHEAD_BYTES: usize = 96;
/// The most that one key or id adds to an intent.
const LOCK_BYTES: usize = 40;

/// What one batch changes if its transaction commits. Each is a row of the store. A later batch
/// without keys and ids needs none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    /// Counts the partition's intents from 0.
    pub number: u64,
    pub transaction: Transaction,
    pub time: EntryTime,
    /// `None` for a part of an atomic append that only expects versions.
    pub base_offset: Option<u64>,
    /// Tells a retry of an atomic append's part from a part with other content; else 0.
    pub(super) fingerprint: u64,
    pub(super) heads: KeyTable,
    /// How many of `heads` had no record before.
    pub(super) new_key_count: u64,
    pub(super) expected: Vec<KeyHash>,
    pub(super) ids: Option<IdRow>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IntentChange {
    Added(Arc<Intent>),
    /// The producer's transaction has ended; it had the intents with these numbers.
    Ended(ProducerId, Vec<u64>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenTransactions {
    /// The intents of each producer's open transaction, oldest first. The rest is derived.
    intents: BTreeMap<ProducerId, Vec<Arc<Intent>>>,
    first_offsets: BTreeSet<(u64, ProducerId)>,
    /// Those of the first offsets that belong to atomic appends.
    atomic_offsets: BTreeSet<u64>,
    /// Each locked key, with the latest intent that names it.
    pub(super) keys: BTreeMap<KeyHash, Arc<Intent>>,
    /// Each locked id, with its record's offset.
    pub(super) ids: BTreeMap<KeyHash, (ProducerId, u64)>,
    bytes: usize,
}

impl OpenTransactions {
    /// The first intent of a producer's open transaction.
    #[must_use]
    pub fn of(&self, producer: ProducerId) -> Option<&Intent> {
        self.intents_of(producer).first().map(Arc::as_ref)
    }

    /// The first intent of each.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Intent>> {
        self.intents.values().filter_map(|intents| intents.first())
    }

    /// The first intent of the transaction that holds readers back.
    #[must_use]
    pub fn oldest(&self) -> Option<&Intent> {
        self.of(self.first_offsets.first()?.1)
    }

    /// The first offset of the oldest atomic append.
    #[must_use]
    pub fn atomic_offset_first(&self) -> Option<u64> {
        self.atomic_offsets.first().copied()
    }

    #[must_use]
    pub fn contains(&self, transaction: &Transaction) -> bool {
        self.of(transaction.session.producer).is_some_and(|open| open.transaction == *transaction)
    }

    #[must_use]
    pub fn holder_of(&self, key: KeyHash) -> Option<&Transaction> {
        self.keys.get(&key).map(|intent| &intent.transaction)
    }

    /// A transaction that must end before `batch` can be applied: an earlier one of its producer,
    /// or one that has locked a key or id of it.
    #[must_use]
    pub fn blocker_of(&self, batch: &AppendBatch) -> Option<&Transaction> {
        if self.intents.is_empty() {
            return None;
        }
        let own = batch.step.as_ref().map(|step| &step.transaction);
        let open = |producer| self.of(producer).map(|intent| &intent.transaction);
        let earlier =
            own.and_then(|own| open(own.session.producer).filter(|open| open.rank() <= own.rank()));
        let by_keys = batch.named_keys().filter_map(|key| self.holder_of(key));
        let by_ids = batch.named_ids().filter_map(|id| open(self.ids.get(&id)?.0));
        // Its sender can't have read the records of an open transaction.
        let by_end = batch.expect_end_offset.and(self.oldest()).map(|oldest| &oldest.transaction);
        earlier
            .or(by_end)
            .into_iter()
            .chain(by_keys)
            .chain(by_ids)
            .find(|holder| Some(*holder) != own)
    }

    /// The keys whose heads change if the producer's transaction commits.
    pub fn written_keys(&self, producer: ProducerId) -> impl Iterator<Item = KeyHash> {
        self.intents_of(producer).iter().flat_map(|intent| intent.heads.keys())
    }

    pub fn intents(&self) -> impl Iterator<Item = &Arc<Intent>> {
        self.intents.values().flatten()
    }

    /// Repeats a change on a copy.
    pub fn apply(&mut self, change: IntentChange) {
        match change {
            IntentChange::Added(intent) => self.add(intent),
            IntentChange::Ended(producer, _) => drop(self.remove(producer)),
        }
    }

    pub(super) fn has_room_for(&self, transaction: &Transaction, batch: &AppendBatch) -> bool {
        let lock_count = batch.named_keys().count() + batch.named_ids().count();
        (self.contains(transaction) || self.intents.len() < TRANSACTIONS_ACTIVE_MAX)
            && self.bytes + accounted_bytes(transaction, lock_count) <= INTENT_BYTES_MAX
    }

    pub(super) fn add(&mut self, intent: Arc<Intent>) {
        let producer = intent.transaction.session.producer;
        self.bytes += intent.bytes();
        self.keys.extend(intent.locked_keys().map(|key| (key, intent.clone())));
        self.ids.extend(intent.locked_ids().map(|(id, offset)| (id, (producer, offset))));
        let intents = self.intents.entry(producer).or_default();
        if intents.is_empty() {
            self.first_offsets.extend(intent.base_offset.map(|offset| (offset, producer)));
            let is_atomic = intent.transaction.id.is_none();
            self.atomic_offsets.extend(intent.base_offset.filter(|_| is_atomic));
        }
        intents.push(intent);
    }

    pub(super) fn remove(&mut self, producer: ProducerId) -> Vec<Arc<Intent>> {
        if let Some(offset) = self.of(producer).and_then(|first| first.base_offset) {
            self.first_offsets.remove(&(offset, producer));
            self.atomic_offsets.remove(&offset);
        }
        let intents = self.intents.remove(&producer).unwrap_or_default();
        for intent in &intents {
            self.bytes -= intent.bytes();
            for key in intent.locked_keys() {
                self.keys.remove(&key);
            }
            for (id, _) in intent.locked_ids() {
                self.ids.remove(&id);
            }
        }
        intents
    }

    fn intents_of(&self, producer: ProducerId) -> &[Arc<Intent>] {
        self.intents.get(&producer).map_or(&[], Vec::as_slice)
    }
}

impl Intent {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(self.bytes());
        writer.u8(VERSION);
        writer.u64(self.number);
        self.transaction.write(&mut writer);
        writer.u64(self.time.0);
        writer.option(self.base_offset, Writer::u64);
        writer.u64(self.fingerprint);
        writer.bytes(&self.heads.encode());
        writer.u64(self.new_key_count);
        writer
            .list(&self.expected, EXPECTED_VERSIONS_MAX, |writer, key| writer.raw(&key.to_bytes()));
        writer.option(self.ids.as_ref(), |writer, ids| writer.bytes(&ids.encode()));
        writer.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Intent, DecodeError> {
        let mut reader = Reader::new("intent", bytes);
        reader.version(VERSION)?;
        let intent = Intent {
            number: reader.u64()?,
            transaction: Transaction::read(&mut reader)?,
            time: EntryTime(reader.u64()?),
            base_offset: reader.option(Reader::u64)?,
            fingerprint: reader.u64()?,
            heads: KeyTable::decode(reader.bytes(INTENT_BYTES_MAX)?)?,
            new_key_count: reader.u64()?,
            expected: reader.list(EXPECTED_VERSIONS_MAX, KeyHash::BYTES, KeyHash::read)?,
            ids: reader.option(|reader| IdRow::decode(reader.bytes(INTENT_BYTES_MAX)?))?,
        };
        reader.finish().map(|()| intent)
    }

    pub(super) fn lock_count(&self) -> usize {
        self.heads.len() + self.expected.len() + self.locked_ids().count()
    }

    fn bytes(&self) -> usize {
        accounted_bytes(&self.transaction, self.lock_count())
    }

    fn locked_keys(&self) -> impl Iterator<Item = KeyHash> {
        self.heads.keys().chain(self.expected.iter().copied())
    }

    fn locked_ids(&self) -> impl Iterator<Item = (KeyHash, u64)> {
        self.ids.iter().flat_map(IdRow::seen).map(|(id, seen)| (id, seen.offset))
    }
}

fn accounted_bytes(transaction: &Transaction, lock_count: usize) -> usize {
    INTENT_OVERHEAD_BYTES + transaction.encoded_bytes() + lock_count * LOCK_BYTES
}
