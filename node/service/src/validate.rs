//! Validates every record of a batch before it is appended, as Kafka's brokers do: an unreadable
//! record would block all consumers at its offset.
//!
//! The leader decodes a batch only once, here, and passes the records on to `keys`, `ids` and
//! `tags`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use node_core::features::FeatureLevel;
use node_core::partition::{BatchIds, BatchKeys};
use node_core::topic_config::{Partitioner, TopicConfig};
use quipu_batch::{BatchError, BatchHeader, Compression, DECOMPRESSED_BYTES_MAX, Records};
use quipu_event::TagPaths;

use super::accept::Acceptance;
use super::error::{ApiError, Detail};
use super::names::TopicPartition;
use super::{KeyVersion, ids, keys, tags};
use node_partition::{BatchTerms, EventRules, Partition, decode};
use node_runtime::limits;

/// Kafka's timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

/// The protocol by which a batch arrived. Kafka clients get Kafka's rules, which are stricter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Native,
    Kafka,
}

/// The bytes that one request may still validate inline, and decode on other threads.
#[derive(Debug)]
pub(super) struct Budget {
    inline_bytes: usize,
    plain_bytes: usize,
}

/// The topic's settings and other inputs against which a batch is validated.
pub(super) struct Rules {
    pub(super) partition: Arc<Partition>,
    pub(super) name: TopicPartition,
    pub(super) partition_count: u32,
    pub(super) config: TopicConfig,
    /// Set only if the topic has unique ids or tags.
    pub(super) events: Option<EventRules>,
    /// Set only if the topic has tags.
    pub(super) tag_paths: Option<TagPaths>,
    /// Set only if the topic has the setting `accept`.
    pub(super) acceptance: Option<Acceptance>,
    pub(super) protocol: Protocol,
    pub(super) level: FeatureLevel,
    pub(super) now_ms: u64,
    /// The batch is a part of an atomic append.
    pub(super) is_atomic: bool,
}

/// A validated batch, ready to be proposed. It keeps no decompressed records in memory.
pub(super) struct Validated {
    /// The batch, with the header's maximum timestamp corrected and its conditions renamed.
    pub(super) batch: Bytes,
    pub(super) keys: Option<BatchKeys>,
    pub(super) ids: Option<BatchIds>,
    pub(super) terms: Option<Arc<BatchTerms>>,
}

/// The result of scanning the records of a well-formed batch.
#[derive(Default)]
struct Findings {
    timestamp_max: Option<i64>,
    /// Indexes of the records that lack a required key.
    keyless: Vec<u32>,
    /// Indexes of the records whose timestamp is out of range.
    bad_timestamps: Vec<u32>,
    /// The index of the first record whose key belongs to another partition, and that partition.
    misplaced: Option<(u32, u32)>,
    /// Whether a record expects a version in its headers.
    has_conditions: bool,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            inline_bytes: limits::REQUEST_INLINE_BYTES_MAX,
            plain_bytes: limits::REQUEST_PLAIN_BYTES_MAX,
        }
    }
}

impl Budget {
    /// Validates a batch: inline if it is small and uncompressed and its topic has no `accept`,
    /// otherwise on a decoding thread.
    pub(super) async fn validate(
        &mut self,
        batch: Bytes,
        header: Option<&BatchHeader>,
        rules: &Arc<Rules>,
        expected: &[KeyVersion],
    ) -> Result<Validated, ApiError> {
        let Some(header) = header else { return rules.without_records(expected) };
        let is_small = header.compression == Compression::None && batch.len() <= self.inline_bytes;
        if is_small && rules.acceptance.is_none() {
            self.inline_bytes -= batch.len();
            let records = quipu_batch::records(batch.clone());
            let records = records.map_err(|error| ApiError::of_batch(&error))?;
            return rules.apply(batch, &records, expected);
        }
        if self.plain_bytes == 0 {
            return Err(ApiError::overloaded(format!(
                "the batches before this one in its request expand to {} MiB; send it again",
                limits::REQUEST_PLAIN_BYTES_MAX >> 20
            )));
        }
        let (sent, rules, expected) = (batch.clone(), rules.clone(), expected.to_vec());
        let work =
            move |records: Records| (records.plain_bytes(), rules.apply(sent, &records, &expected));
        let (spent, validated) = match Box::pin(decode::with_records(batch, work)).await {
            Ok(done) => done,
            // Charge the maximum, since decompression may have failed at its very end.
            Err(
                error @ (BatchError::Decompress { .. } | BatchError::DecompressedTooLarge { .. }),
            ) => (DECOMPRESSED_BYTES_MAX, Err(ApiError::of_batch(&error))),
            Err(error) => (0, Err(ApiError::of_batch(&error))),
        };
        self.plain_bytes = self.plain_bytes.saturating_sub(spent);
        validated
    }
}

impl Rules {
    /// Whether the batch may expect a version of a key that it does not write.
    pub(super) fn may_expect(&self, key: &[u8]) -> bool {
        self.is_atomic
            && Partitioner::partition_of(self.config.partitioner, key, self.partition_count)
                == self.name.number
    }

    /// A part of an atomic append that only expects versions.
    fn without_records(&self, expected: &[KeyVersion]) -> Result<Validated, ApiError> {
        if !self.config.keys_indexed {
            return Err(ApiError::keys_not_indexed(self.name.topic.as_str()));
        }
        let window_ms = self.config.events.ids_window_ms;
        let ids =
            self.config.events.ids_unique.then(|| BatchIds { window_ms, records: Vec::new() });
        Ok(Validated {
            batch: Bytes::new(),
            keys: Some(keys::read_keys(None, expected, |key| self.may_expect(key))?),
            ids,
            terms: None,
        })
    }

    fn apply(
        &self,
        batch: Bytes,
        records: &Records,
        expected: &[KeyVersion],
    ) -> Result<Validated, ApiError> {
        let found = self.examine(records).map_err(|error| ApiError::of_batch(&error))?;
        let topic = &self.name.topic;
        if let Some(first) = found.bad_timestamps.first() {
            let (earliest, latest) = self.timestamps().into_inner();
            let message = format!(
                "the timestamp of record {first} of the batch is outside {earliest}..={latest} ms, \
                 which message.timestamp.before.max.ms and message.timestamp.after.max.ms of topic \
                 {topic} allow"
            );
            return Err(
                ApiError::invalid(message).with(Detail::InvalidTimestamps(found.bad_timestamps))
            );
        }
        if let Some(first) = found.keyless.first() {
            let message =
                format!("record {first} of the batch has no key, and topic {topic} is compacted");
            return Err(ApiError::invalid(message).with(Detail::InvalidRecords(found.keyless)));
        }
        // Kafka's INVALID_RECORD would look like a conflict, which writers retry without end.
        let unlike_conflict =
            |error: ApiError| if found.has_conditions { error.with(Detail::None) } else { error };
        if let Some(acceptance) = &self.acceptance {
            acceptance.check(&self.name, records).map_err(unlike_conflict)?;
        }
        if let Some((index, home)) = found.misplaced {
            self.on_misplaced(index, home).map_err(unlike_conflict)?;
        }
        let keys = keys::of_batch(self, records, expected, found.has_conditions)?;
        let ids = ids::of_batch(self, records)?;
        let tags = tags::of_batch(self, records).map_err(unlike_conflict)?;
        let batch = if found.has_conditions && self.config.renames_conditions() {
            // The records are valid, so only their new compression can fail, by being too large.
            let limit = self.config.max_batch_bytes;
            quipu_batch::conditions::renamed(&batch, records)
                .map_err(|_| ApiError::batch_too_large(records.plain_bytes(), limit))?
        } else {
            batch
        };
        let batch = match &tags {
            Some(tags) => tags.added_to(batch, self)?,
            None => batch,
        };
        let batch = match found.timestamp_max {
            Some(max) if max != records.header().max_timestamp_ms => {
                quipu_batch::with_max_timestamp(&batch, max)
            }
            _ => batch,
        };
        Ok(Validated { batch, keys, ids, terms: tags.map(|tags| Arc::new(tags.terms)) })
    }

    fn examine(&self, records: &Records) -> Result<Findings, BatchError> {
        let config = &self.config;
        // Earlier feature levels accepted records without a key. Compaction keeps those.
        let is_strict = self.protocol == Protocol::Kafka && self.level >= FeatureLevel::SETTINGS;
        let needs_key = config.compacts() || (is_strict && config.cleanup.is_compact());
        let checks_partition = config.keys_indexed && self.partition_count > 1;
        let timestamps = self.timestamps();
        let note = |indexes: &mut Vec<u32>, index| {
            if indexes.len() < limits::INVALID_RECORDS_LISTED_MAX {
                indexes.push(index);
            }
        };
        let mut found = Findings::default();
        let mut index = 0;
        records.validate(|record| {
            found.timestamp_max = found.timestamp_max.max(Some(record.timestamp_ms));
            if !timestamps.contains(&record.timestamp_ms) && record.timestamp_ms != NO_TIMESTAMP {
                note(&mut found.bad_timestamps, index);
            }
            match record.key {
                None if needs_key => note(&mut found.keyless, index),
                Some(key) if checks_partition && found.misplaced.is_none() => {
                    let home =
                        Partitioner::partition_of(config.partitioner, key, self.partition_count);
                    found.misplaced = (home != self.name.number).then_some((index, home));
                }
                _ => {}
            }
            found.has_conditions |= keys::expected_versions(&record).next().is_some();
            index += 1;
        })?;
        Ok(found)
    }

    /// Returns the range of timestamps that the topic accepts.
    fn timestamps(&self) -> RangeInclusive<i64> {
        let settings = &self.config.timestamps;
        let now = i64::try_from(self.now_ms).unwrap_or(i64::MAX);
        let limit = |ms: u64| {
            i64::try_from(ms).ok().filter(|ms| *ms < i64::MAX && !settings.log_append_time)
        };
        let earliest = limit(settings.before_max_ms).map_or(i64::MIN, |ms| now.saturating_sub(ms));
        earliest..=limit(settings.after_max_ms).map_or(i64::MAX, |ms| now.saturating_add(ms))
    }

    /// Handles a key in the wrong partition: rejects it if the topic sets a partitioner, and
    /// otherwise only reports it.
    fn on_misplaced(&self, index: u32, home: u32) -> Result<(), ApiError> {
        let advice = match (self.config.partitioner, self.protocol) {
            // Native clients partition by murmur2, so the application chose this partition
            // explicitly.
            (Some(Partitioner::Murmur2), Protocol::Native) => return Ok(()),
            (None, Protocol::Native) => "let the key choose the partition",
            (Some(Partitioner::Crc32), Protocol::Native) => {
                "the topic has partitioner=crc32: upgrade the client, and let the key choose"
            }
            (Some(Partitioner::Crc32), Protocol::Kafka) => {
                "the topic has partitioner=crc32: set partitioner=consistent in librdkafka \
                 (confluent-kafka, kcat); other clients need a partitioner of CRC-32 modulo the \
                 partition count"
            }
            (None | Some(Partitioner::Murmur2), Protocol::Kafka) => {
                "keys are looked up by murmur2: set partitioner=murmur2_random in librdkafka \
                 (confluent-kafka, kcat); other clients need the Java client's default partitioner"
            }
        };
        let name = &self.name;
        let message = format!(
            "the key of record {index} of the batch belongs in partition {home}, not {name}; \
             {advice}"
        );
        let is_refused = self.config.partitioner.is_some();
        self.partition.report_misplaced_key(&message, is_refused);
        if is_refused {
            Err(ApiError::invalid(message).with(Detail::InvalidRecords(Vec::new())))
        } else {
            Ok(())
        }
    }
}
