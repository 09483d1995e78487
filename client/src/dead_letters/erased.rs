//! Keeps a write of letters from bringing back what an erasure has removed.
//!
//! A writer reads a letter's *source* before it writes: the letter's own last record, or for a new
//! letter its event. It reads that again if its write may have overtaken an erasure of the key.

use quipu_event::Event;

use super::index::Sequence;
use super::{DeadLetter, DeadLetterError, DeadLetters, format};
use crate::copies::{CopyWrite, erasure_keys, missing, not_hidden_yet};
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
        let topics = letters.iter().map(|letter| self.source(letter).0.topic).collect();
        let write = CopyWrite::begin(&self.client, &self.topic, topics);
        let (mut present, _) = self.split_by_source(letters.iter().collect()).await?;
        let count = present.len();
        if count == 0 {
            return Ok(0);
        }
        let all = Vec::from_iter(present.iter().flat_map(|letter| records(letter)));
        // A write that has failed may have been stored too.
        let written = self.write(all).await;
        let erasures = write.concurrent_erasures().await?;
        present.retain(|DeadLetter { record, .. }| {
            erasure_keys(&record.view()).iter().any(|key| erasures.has(&record.topic, key))
        });
        let (kept, gone) = self.split_by_source(present).await?;
        self.write(gone.iter().map(|letter| format::tombstone(letter)).collect()).await?;
        for letter in gone.iter().take(ERASURES_MAX) {
            if !write.erase(letter.origin()).await {
                break;
            }
        }
        // Only then have the kept events followed the erasure of their key.
        if !erasures.is_hidden && !kept.is_empty() {
            return Err(not_hidden_yet());
        }
        written.map(|()| count - gone.len())
    }

    /// Returns the letters whose sources are there, and those whose sources are gone.
    async fn split_by_source<'a>(
        &self,
        letters: Vec<&'a DeadLetter>,
    ) -> Result<(Vec<&'a DeadLetter>, Vec<&'a DeadLetter>), ReadError> {
        // An erasure that has spared the oldest event of a key has spared them all, unless it
        // is that of a tag.
        if let [first, _, ..] = letters[..]
            && letters.iter().all(|it| Sequence::of(&it.record) == Sequence::of(&first.record))
            && letters.iter().all(|it| Event::new(0, it.record.view()).tags().is_empty())
            && letters.is_sorted_by_key(|it| it.record.offset)
            && missing(&self.client, [self.source(first)]).await?.is_empty()
        {
            return Ok((letters, Vec::new()));
        }
        let sources = Vec::from_iter(letters.iter().map(|letter| self.source(letter)));
        let missing = missing(&self.client, sources).await?;
        Ok(letters.into_iter().partition(|letter| !missing.contains(&self.source(letter))))
    }

    fn source(&self, letter: &DeadLetter) -> (TopicPartition, u64) {
        let ConsumedRecord { topic, partition, offset, .. } = &letter.record;
        match letter.stored_at {
            Some(stored_at) => (TopicPartition::new(&self.topic, 0), stored_at),
            None => (TopicPartition::new(topic, *partition), *offset),
        }
    }
}
