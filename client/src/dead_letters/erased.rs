//! Keeps a write of letters from bringing back what an erasure has removed.
//!
//! An erasure hides only the copies that the topic has by then, and no condition can fence an
//! append against it. So a writer reads a letter's *source* before it writes, and again afterwards:
//! the letter's own last record, or for a new letter its event.

use std::collections::{BTreeMap, BTreeSet};

use quipu_proto::v1::ErasedKey;
use ring::digest::{SHA256, digest};

use super::index::{Sequence, read_at};
use super::{DeadLetter, DeadLetterError, DeadLetters, format};
use crate::{AppendRecord, ConsumedRecord, ReadError, TopicPartition};

/// Limits the erasures after one write. Further letters are left to their tombstones.
const ERASURES_MAX: usize = 16;

impl DeadLetters {
    /// Writes the records of the letters whose sources are there, and returns how many those are.
    pub(super) async fn write_unless_erased<const N: usize>(
        &self,
        letters: &[DeadLetter],
        records: impl Fn(&DeadLetter) -> [AppendRecord; N],
    ) -> Result<usize, DeadLetterError> {
        let (present, _) = self.split_by_source(letters.iter().collect()).await?;
        let count = present.len();
        let all = Vec::from_iter(present.iter().flat_map(|letter| records(letter)));
        // A write that has failed may have been stored too.
        let written = self.write(all).await;
        let (_, gone) = self.split_by_source(present).await?;
        let erased_count = self.erase_again(gone).await?;
        written.map(|()| count - erased_count)
    }

    /// Removes those of these letters whose keys have an open erasure, and returns their count.
    /// The sources of the others were only compacted.
    async fn erase_again(&self, mut letters: Vec<&DeadLetter>) -> Result<usize, DeadLetterError> {
        if letters.is_empty() {
            return Ok(0);
        }
        let admin = self.client.admin();
        let keys = match Box::pin(admin.erased_keys(&[&self.topic], 0)).await {
            Err(error) if error.retriable() => return Err(error.into()),
            listed => listed.ok().flatten().unwrap_or_default().keys,
        };
        letters.retain(|letter| is_erased(&letter.record, &keys));
        self.write(letters.iter().map(|letter| format::tombstone(letter)).collect()).await?;
        for letter in letters.iter().take(ERASURES_MAX) {
            let erased = Box::pin(admin.erase(&self.topic, letter.origin(), false)).await;
            if let Err(error) = erased {
                tracing::warn!(topic = self.topic, %error,
                    "an erased letter stays until compaction");
                break;
            }
        }
        Ok(letters.len())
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
