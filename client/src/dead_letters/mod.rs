//! A group's dead letters: the records that its handlers gave up on, and those that wait behind
//! them.
//!
//! They are in a compacted topic, by origin. A retry rewrites a letter with another status, and the
//! member that owns its partition then handles it; a tombstone removes it. `format` has the records
//! (docs/formats/dead-letters.md), and `marks` those that count crashes. `index` keeps up with the
//! topic, and `known` decides what a member does next. `erased` keeps erased events out of it.

mod erased;
mod format;
#[doc(hidden)]
pub mod index;
mod known;
mod marks;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{
    AdminError, AppendError, AppendOptions, AppendRecord, Client, Code, ConsumedRecord, ErrorCode,
    EventReader, FetchOptions, NewTopic, Outcome, ReadError, Topic, TopicPartition,
};

use self::marks::MarkKey;
use crate::read::TopicPartitionRef;

/// An append ends with the letter that reaches this size.
const APPEND_BYTES: usize = 1 << 20;

/// The dead letters of one consumer group.
#[derive(Debug, Clone)]
pub struct DeadLetters {
    client: Client,
    topic: String,
}

/// A record that [`GroupConsumer::process_by_key`](crate::GroupConsumer::process_by_key) has set
/// aside.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// A copy of the record, with its topic, partition and offset. It has no leader epoch.
    pub record: ConsumedRecord,
    /// What happens to it next.
    pub status: DeadLetterStatus,
    /// How often a handler has failed on it.
    pub attempts: u32,
    /// The last error; empty if there was no attempt.
    pub error: String,
    /// When the letter was last written, in milliseconds since 1970.
    pub written_at_ms: i64,
    /// The id of the topic to which the record was first appended; see [`Lineage`](crate::Lineage).
    /// `None` in a letter of an earlier release.
    pub topic_id: Option<String>,
    /// Its key in the topic of the letters.
    pub(crate) origin: String,
    /// The event's JSON as its first writer stored it, which a rewrite keeps.
    pub(crate) stored_event: Option<String>,
    /// Its offset in the topic of the letters, if it is there.
    pub(crate) stored_at: Option<u64>,
}

/// What happens to a dead letter next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadLetterStatus {
    /// Nothing, until somebody retries or drops it.
    Failed,
    /// It is handled when the earlier letters of its key are gone.
    Waiting,
    /// Somebody has asked for a retry, which a member has not finished yet.
    Retry,
}

/// The result of [`DeadLetters::list`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetterList {
    /// Sorted by topic, partition and offset.
    pub letters: Vec<DeadLetter>,
    /// The offsets of the topic's records that are no dead letters. Members ignore them.
    pub foreign_offsets: Vec<u64>,
}

/// The topic of a group's dead letters can't be used.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DeadLetterError {
    /// It can't be created or configured.
    #[error(transparent)]
    Create(#[from] AdminError),
    /// Somebody has created it with several partitions.
    #[error("{topic} must have one partition")]
    Partitioned {
        /// Its name.
        topic: String,
    },
    /// It can't be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// It can't be appended to.
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl Client {
    /// Returns the API for a group's dead letters.
    #[must_use]
    pub fn dead_letters(&self, group: &str) -> DeadLetters {
        DeadLetters { client: self.clone(), topic: format!("{group}{}", DeadLetters::TOPIC_SUFFIX) }
    }
}

impl DeadLetters {
    /// Follows the group's name in the name of its topic.
    pub const TOPIC_SUFFIX: &str = ".dead-letters";

    /// Returns all letters.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if the group has never had a handler with dead letters.
    pub async fn list(&self) -> Result<DeadLetterList, DeadLetterError> {
        let (mut latest, mut offset) = (BTreeMap::new(), 0);
        let mut end = u64::MAX;
        while offset < end {
            let records;
            (records, offset) = self.read("", offset, &mut end).await?;
            for record in records.into_iter().filter(|record| MarkKey::of(record).is_none()) {
                let letter = record.value.is_some().then(|| format::letter(&record));
                latest.insert(record.key, letter.map(|letter| letter.ok_or(record.offset)));
            }
        }
        let mut list = DeadLetterList::default();
        for found in latest.into_values().flatten() {
            match found {
                Ok(letter) => list.letters.push(letter),
                Err(offset) => list.foreign_offsets.push(offset),
            }
        }
        list.letters.sort_by(|a, b| a.position().cmp(&b.position()));
        Ok(list)
    }

    /// Asks the group's members to handle these letters again. If none is running, the next does.
    /// It skips a letter whose record is gone since it was listed, as after an erasure.
    ///
    /// # Errors
    /// If an append fails. Some of the letters may be retried even so.
    pub async fn retry(&self, letters: &[DeadLetter]) -> Result<(), DeadLetterError> {
        let status = DeadLetterStatus::Retry;
        let reader = EventReader::default();
        let records = |letter: &DeadLetter| {
            let ConsumedRecord { topic, partition, offset, .. } = &letter.record;
            // The crashes that it has caused are forgotten, or they would fail it again at once.
            let crashes = MarkKey(TopicPartition::new(topic, *partition), Some(*offset));
            [crashes.tombstone(), format::record(&DeadLetter { status, ..letter.clone() }, &reader)]
        };
        Box::pin(self.write_unless_erased(letters, records)).await.map(drop)
    }

    /// Removes these letters unhandled. The records that wait behind them are then handled.
    ///
    /// # Errors
    /// If an append fails. Some of the letters may be removed even so.
    pub async fn remove(&self, letters: &[DeadLetter]) -> Result<(), DeadLetterError> {
        let tombstones = letters.iter().map(format::tombstone);
        self.write(tombstones.collect()).await
    }

    /// Creates the topic, unless it exists. Members do that themselves, if they are allowed to.
    ///
    /// # Errors
    /// If the topic can't be described or created, or has several partitions.
    pub async fn create(&self) -> Result<(), DeadLetterError> {
        self.described_or_created().await.map(drop)
    }

    async fn described_or_created(&self) -> Result<Topic, DeadLetterError> {
        let admin = self.client.admin();
        let mut found = admin.describe_topic(&self.topic).await;
        if matches!(found, Err(AdminError::UnknownTopic { .. })) {
            found = admin.create_topic(self.new_topic()).await;
        }
        if matches!(found, Err(AdminError::TopicExists { .. })) {
            found = admin.describe_topic(&self.topic).await;
        }
        match found? {
            topic if topic.partitions.len() == 1 => Ok(topic),
            topic => Err(DeadLetterError::Partitioned { topic: topic.name }),
        }
    }

    fn new_topic(&self) -> NewTopic {
        let mut topic = NewTopic::new(&self.topic, 1);
        let settings = [
            ("cleanup.policy", "compact"),
            ("max.batch.bytes", "33554432"),
            ("segment.ms", "600000"),
            ("max.compaction.lag.ms", "86400000"),
        ];
        topic.configs = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        topic
    }

    /// Prepares to read the records of letters of one topic as events. If that is deleted or closed
    /// to the caller, its paths are not applied.
    ///
    /// # Errors
    /// As [`Client::event_reader`], if the error is retriable.
    pub async fn event_reader(&self, letters: &[DeadLetter]) -> Result<EventReader, ReadError> {
        let Some(first) = letters.first() else { return Ok(EventReader::default()) };
        let records = Vec::from_iter(letters.iter().map(|letter| &letter.record));
        for topic in [&first.record.topic, &self.topic] {
            match Box::pin(self.client.event_reader(topic, records.clone())).await {
                Err(error) if !error.retriable() => {}
                reader => return reader,
            }
        }
        Ok(EventReader::default())
    }

    /// Writes letters of one topic, and returns how many of them were not erased.
    async fn put(&self, letters: &[DeadLetter]) -> Result<usize, DeadLetterError> {
        let Some(first) = letters.first() else { return Ok(0) };
        self.declare(&first.record.topic).await?;
        let reader = self.event_reader(letters).await?;
        Box::pin(self.write_unless_erased(letters, |it| [format::record(it, &reader)])).await
    }

    /// Makes the erasures and permissions of a topic apply to its letters. Fails only if a repeat
    /// may succeed, since a refusal must not stop a handler.
    async fn declare(&self, origin: &str) -> Result<(), DeadLetterError> {
        let admin = self.client.admin();
        let declared = Box::pin(admin.declare_copies(&self.topic, &[origin])).await;
        match declared.map_err(DeadLetterError::from) {
            Err(error) if error.retriable() => return Err(error),
            Err(error) => tracing::warn!(topic = self.topic, %error, "erasures don't reach it"),
            Ok(_) => {}
        }
        Ok(())
    }

    /// Returns records and the next offset. Lowers `end` to the topic's end. An empty `topic_id`
    /// matches any topic of the name.
    async fn read(
        &self,
        topic_id: &str,
        offset: u64,
        end: &mut u64,
    ) -> Result<(Vec<ConsumedRecord>, u64), ReadError> {
        // A fetch below the end returns nothing while a transaction is open there.
        let max_wait = if *end == u64::MAX { Duration::ZERO } else { Duration::from_secs(1) };
        let options = FetchOptions { min_bytes: 1, max_wait, ..FetchOptions::default() };
        let source = TopicPartitionRef { topic: &self.topic, topic_id, partition: 0, filter: None };
        match self.client.fetch_at(source, offset, &options).await {
            Ok(fetched) => {
                *end = fetched.high_watermark.min(*end);
                Ok((fetched.records, fetched.next_offset))
            }
            Err(ReadError::OffsetOutOfRange { log_start_offset, .. })
                if offset < log_start_offset =>
            {
                Ok((Vec::new(), log_start_offset))
            }
            Err(error) => Err(error),
        }
    }

    async fn write(&self, mut records: Vec<AppendRecord>) -> Result<(), DeadLetterError> {
        while !records.is_empty() {
            let mut bytes = 0;
            let fits = |record: &&AppendRecord| {
                let before = bytes;
                bytes += 300 + record.value.as_ref().map_or(0, |value| value.len());
                before < APPEND_BYTES
            };
            let batch = records.drain(..records.iter().take_while(fits).count()).collect();
            self.client.append(&self.topic, 0, batch, AppendOptions::default()).await?;
        }
        Ok(())
    }
}

impl DeadLetter {
    pub(crate) fn new(record: ConsumedRecord, status: DeadLetterStatus) -> DeadLetter {
        DeadLetter {
            origin: format::origin(&record),
            record,
            status,
            attempts: 0,
            error: String::new(),
            written_at_ms: 0,
            topic_id: None,
            stored_event: None,
            stored_at: None,
        }
    }

    /// Returns where the record came from, as `TOPIC/PARTITION:OFFSET`. This identifies the letter,
    /// so `@TOPIC_ID` follows if a letter of an earlier topic had that name already.
    #[must_use]
    pub fn origin(&self) -> String {
        self.origin.clone()
    }

    fn position(&self) -> (&str, u32, u64) {
        (&self.record.topic, self.record.partition, self.record.offset)
    }
}

impl DeadLetterStatus {
    /// Returns `failed`, `waiting` or `retry`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            DeadLetterStatus::Failed => "failed",
            DeadLetterStatus::Waiting => "waiting",
            DeadLetterStatus::Retry => "retry",
        }
    }
}

impl DeadLetterError {
    /// Whether the same call may succeed later. Repeating one with an unknown outcome is harmless.
    #[must_use]
    pub fn retriable(&self) -> bool {
        let (retriable, outcome) = match self {
            DeadLetterError::Create(error) => (error.retriable(), error.outcome()),
            DeadLetterError::Partitioned { .. } => return false,
            DeadLetterError::Read(error) => (error.retriable(), error.outcome()),
            DeadLetterError::Append(error) => (error.retriable(), error.outcome()),
        };
        retriable || outcome == Outcome::Unknown
    }

    /// Whether the topic was deleted, or another has its name now.
    pub(crate) fn is_topic_gone(&self) -> bool {
        let code = match self {
            DeadLetterError::Create(error) => error.code(),
            DeadLetterError::Partitioned { .. } => return false,
            DeadLetterError::Read(error) => error.code(),
            DeadLetterError::Append(error) => error.code(),
        };
        let codes =
            [ErrorCode::UnknownTopic, ErrorCode::OffsetOutOfRange, ErrorCode::OffsetBeyondEnd];
        codes.map(Code::Server).contains(&code)
    }
}
