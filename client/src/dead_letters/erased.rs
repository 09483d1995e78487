//! Keeps a write of letters from bringing back what an erasure has removed.
//!
//! An erasure hides only the copies that the topic has by then, and no condition can fence an
//! append against it. So a writer reads a letter's *source* before it writes: the letter's own last
//! record, or for a new letter its event. Afterwards it asks for the erasures that this read may
//! have missed. A later erasure reaches the letter by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quipu_proto::v1::{ErasedKey, ListErasedKeysResponse};
use ring::digest::{SHA256, digest};
use tokio::time::timeout;

use super::index::{CHECK_WITHIN, Sequence, read_at};
use super::{DeadLetter, DeadLetterError, DeadLetters, format};
use crate::{
    AdminError, AppendRecord, CallError, ConsumedRecord, ErrorCode, ReadError, TopicPartition,
};

/// Limits the erasures after one write. Further letters are left to their tombstones.
const ERASURES_MAX: usize = 16;

/// For each topic with sources, the id through which its erasures are known to hide their keys.
#[derive(Debug, Default)]
pub(super) struct Hidden(Mutex<BTreeMap<String, u64>>);

impl Hidden {
    fn ids(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn id_last(&self, topics: &BTreeSet<String>) -> u64 {
        let ids = self.ids();
        topics.iter().map(|topic| ids.get(topic).copied().unwrap_or(0)).min().unwrap_or(0)
    }
}

impl DeadLetters {
    /// Writes the records of the letters whose sources are there, and returns how many those are.
    pub(super) async fn write_unless_erased<const N: usize>(
        &self,
        letters: &[DeadLetter],
        records: impl Fn(&DeadLetter) -> [AppendRecord; N],
    ) -> Result<usize, DeadLetterError> {
        let topics = BTreeSet::from_iter(letters.iter().map(|letter| self.source(letter).0.topic));
        let after_id = self.hidden.id_last(&topics);
        let (mut present, _) = self.split_by_source(letters.iter().collect()).await?;
        let count = present.len();
        if count == 0 {
            return Ok(0);
        }
        let all = Vec::from_iter(present.iter().flat_map(|letter| records(letter)));
        // A write that has failed may have been stored too.
        let written = self.write(all).await;
        let listed = self.erased_keys(&[&self.topic], after_id).await?;
        let is_hidden = listed.keys.is_empty() || self.wait_until_hidden(&topics, after_id).await;
        if is_hidden {
            self.hidden.ids().extend(topics.into_iter().map(|topic| (topic, listed.id_last)));
        }
        present.retain(|letter| is_erased(&letter.record, &listed.keys));
        let (kept, gone) = self.split_by_source(present).await?;
        self.erase_again(&gone).await?;
        // Only then have the kept events followed the erasure of their key.
        if !is_hidden && !kept.is_empty() {
            let message = "the erasure of a letter's key waits for a partition".to_owned();
            let error = CallError::rejected_locally(ErrorCode::LeaderUnknown, message);
            return Err(ReadError::from(CallError { retriable: true, ..error }).into());
        }
        written.map(|()| count - gone.len())
    }

    /// Fails only if a repeat may succeed, since a refusal must not stop a handler.
    async fn erased_keys(
        &self,
        topics: &[&str],
        after_id: u64,
    ) -> Result<ListErasedKeysResponse, AdminError> {
        match Box::pin(self.client.admin().erased_keys(topics, after_id)).await {
            Err(error) if !error.retriable() => {
                tracing::warn!(topic = self.topic, %error, "a letter may outlive its erasure");
                Ok(ListErasedKeysResponse::default())
            }
            listed => listed.map(Option::unwrap_or_default),
        }
    }

    /// Whether all partitions of these topics hide the keys that were erased after an id.
    async fn wait_until_hidden(&self, topics: &BTreeSet<String>, after_id: u64) -> bool {
        let topics = Vec::from_iter(topics.iter().map(String::as_str));
        matches!(timeout(CHECK_WITHIN, self.erased_keys(&topics, after_id)).await, Ok(Ok(_)))
    }

    async fn erase_again(&self, letters: &[&DeadLetter]) -> Result<(), DeadLetterError> {
        let admin = self.client.admin();
        self.write(letters.iter().map(|letter| format::tombstone(letter)).collect()).await?;
        for letter in letters.iter().take(ERASURES_MAX) {
            let erased = Box::pin(admin.erase(&self.topic, letter.origin(), false)).await;
            if let Err(error) = erased {
                tracing::warn!(topic = self.topic, %error,
                    "an erased letter stays until compaction");
                break;
            }
        }
        Ok(())
    }

    /// Returns the letters whose sources are there, and those whose sources are gone.
    async fn split_by_source<'a>(
        &self,
        letters: Vec<&'a DeadLetter>,
    ) -> Result<(Vec<&'a DeadLetter>, Vec<&'a DeadLetter>), ReadError> {
        // An erasure that has spared the oldest event of a key has spared them all.
        if let [first, _, ..] = letters[..]
            && letters.iter().all(|it| Sequence::of(&it.record) == Sequence::of(&first.record))
            && letters.is_sorted_by_key(|it| it.record.offset)
            && self.missing_sources(&[first]).await?.is_empty()
        {
            return Ok((letters, Vec::new()));
        }
        let missing = self.missing_sources(&letters).await?;
        Ok(letters.into_iter().partition(|letter| !missing.contains(&self.source(letter))))
    }

    /// A source counts as present if retention has deleted it, or its topic is gone or closed.
    async fn missing_sources(
        &self,
        letters: &[&DeadLetter],
    ) -> Result<BTreeSet<(TopicPartition, u64)>, ReadError> {
        let (mut sources, mut missing) = (BTreeMap::<_, BTreeSet<_>>::new(), BTreeSet::new());
        for (partition, offset) in letters.iter().map(|letter| self.source(letter)) {
            sources.entry(partition).or_default().insert(offset);
        }
        for (partition, offsets) in sources {
            let offsets = Vec::from_iter(offsets);
            let mut rest = &offsets[..];
            while let Some(&first) = rest.first() {
                let count = match Box::pin(read_at(&self.client, &partition, rest)).await {
                    Ok((found, count)) => {
                        let is_missing =
                            |it: &&u64| found.binary_search_by_key(*it, |it| it.offset).is_err();
                        let offsets = rest[..count].iter().filter(is_missing);
                        missing.extend(offsets.map(|offset| (partition.clone(), *offset)));
                        count
                    }
                    Err(ReadError::OffsetOutOfRange { log_start_offset: start, .. })
                        if first < start =>
                    {
                        rest.partition_point(|offset| *offset < start)
                    }
                    Err(error) if error.retriable() => return Err(error),
                    Err(_) => rest.len(),
                };
                rest = &rest[count..];
            }
        }
        Ok(missing)
    }

    fn source(&self, letter: &DeadLetter) -> (TopicPartition, u64) {
        let ConsumedRecord { topic, partition, offset, .. } = &letter.record;
        match letter.stored_at {
            Some(stored_at) => (TopicPartition::new(&self.topic, 0), stored_at),
            None => (TopicPartition::new(topic, *partition), *offset),
        }
    }
}

/// Whether one of a topic's erased keys stands for an event's copies (docs/formats/copies.md).
fn is_erased(event: &ConsumedRecord, keys: &[ErasedKey]) -> bool {
    let (Some(key), Some(ErasedKey { salt, .. })) = (&event.key, keys.first()) else {
        return false;
    };
    let salted = [&salt[..], b"\xffcopy of ", event.topic.as_bytes(), b"/", &key[..]].concat();
    let hash = digest(&SHA256, &salted);
    keys.iter().any(|erased| erased.digest[..] == hash.as_ref()[..16])
}
