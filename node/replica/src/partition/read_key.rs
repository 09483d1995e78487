//! Reads the records of one key: follows back pointers from the key's newest record to the first
//! requested one, and then reads forward.
//!
//! The response is a new batch with only these records, since their original batches may hold
//! thousands of others. The original checksums are verified before a record is copied.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node_core::cause::Cause;
use node_core::partition::{IndexRecord, KeyHash, KeyHead, SKIP_POINT_VERSIONS};
use node_core::zoo::{self, Bug};
use quipu_batch::{
    BATCH_BYTES_MAX, BatchBuilder, BatchError, BatchHeader, Compression, PushError, RecordView,
    Records,
};
use tokio::time::Instant;

use super::Partition;
use super::barrier::{Level, ReadError};
use super::index::{IndexError, OffsetIndex};
use super::machine::{PartitionShared, PartitionView};
use super::memory::Reservation;
use super::read::BatchReadError;
use super::scan::{self, Visitor};
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// The parameters of a read by key.
#[derive(Debug, Clone)]
pub struct KeyQuery {
    pub key: Bytes,
    /// Return only records with a greater version.
    pub after_version: u64,
    /// The size limit, which a single record may exceed.
    pub bytes_max: usize,
    pub level: Level,
    pub deadline: Instant,
}

/// The result of a read by key.
#[derive(Debug, Clone)]
pub struct KeyRead {
    /// One batch with the records; empty if there are none.
    pub record_set: Bytes,
    /// The offset of each record.
    pub offsets: Vec<u64>,
    /// The key's current version on this replica.
    pub version: u64,
    pub log_start: u64,
    pub high_watermark: u64,
    pub staleness: Option<Duration>,
}

/// Why a read by key failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum KeyReadError {
    #[error("the records of the key up to version {version} are gone")]
    Gone { version: u64 },
    #[error("the record at offset {offset} can't be given by key: {reason}")]
    NotCopied {
        offset: u64,
        #[source]
        reason: Cause,
    },
    #[error(transparent)]
    Read(#[from] BatchReadError),
}

/// The version and offset of one record of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RecordRef {
    version: u64,
    offset: u64,
}

impl Partition {
    /// Reads the records of one key, in the order of their versions and without a gap.
    pub async fn read_key(
        &self,
        query: KeyQuery,
        memory: &mut Reservation,
    ) -> Result<KeyRead, ReadError> {
        let mut early = zoo::is(Bug::KeyReadBeforeBarrier).then(|| self.view());
        let staleness = self.barrier(query.level, query.deadline).await?;
        loop {
            // Take the view BEFORE the key lookup, so that the lookup covers all of it.
            let view = early.take().unwrap_or_else(|| self.view());
            let read = self.read_key_in(&view, &query, memory).await;
            memory.resize(read.as_ref().map_or(0, |(.., record_set)| record_set.len()));
            if let Err(KeyReadError::Read(_)) = &read
                && self.view().log_start != view.log_start
                && Instant::now() < query.deadline
            {
                // Retention deleted a record after the lookup.
                continue;
            }
            let (version, offsets, record_set) = read?;
            let PartitionView { log_start, high_watermark, .. } = view;
            return Ok(KeyRead {
                record_set,
                offsets,
                version,
                log_start,
                high_watermark,
                staleness,
            });
        }
    }

    async fn read_key_in(
        &self,
        view: &PartitionView,
        query: &KeyQuery,
        memory: &mut Reservation,
    ) -> Result<(u64, Vec<u64>, Bytes), KeyReadError> {
        let wanted = Wanted {
            key: KeyHash::of(&query.key),
            after_version: query.after_version,
            log_start: view.log_start,
            end: view.high_watermark,
        };
        let found = match wanted.find(&self.shared, Lookup::Memory) {
            Err(KeyReadError::Read(BatchReadError::Index(IndexError::NotInMemory))) => {
                let find = || wanted.find(&self.shared, Lookup::Store);
                run_in_place(WorkClass::Client, find).await
            }
            found => found,
        };
        let (version, record_refs) = found?;
        let bytes_max = query.bytes_max.min(memory.allowance());
        let mut extractor = Extractor {
            key: query.key.clone(),
            wanted: record_refs.iter().rev().map(|record_ref| record_ref.offset).collect(),
            builder: BatchBuilder::new(Compression::None, bytes_max),
            offsets: Vec::new(),
            copied_bytes: 0,
            decoded_bytes: 0,
            end: None,
        };
        while extractor.end.is_none() && !extractor.wanted.is_empty() {
            let batches = self.batches_at(&extractor.wanted, bytes_max, memory).await?;
            if batches.is_empty() {
                break;
            }
            extractor = scan::visit(batches, extractor).await;
            // Keep the reservation non-empty, so that the read returns a partial result instead of
            // waiting for memory.
            memory.resize(extractor.copied_bytes.max(1));
        }
        // After the first record, return the partial result; the next read gets the error.
        if let Some(Err(fault)) = extractor.end
            && extractor.offsets.is_empty()
        {
            return Err(fault);
        }
        // `build` fails only for an empty batch or one with a producer.
        Ok((version, extractor.offsets, extractor.builder.build(None).unwrap_or_default()))
    }

    /// Reads the batches that contain the first few of the sorted `offsets`. Empty if memory is
    /// short.
    async fn batches_at(
        &self,
        offsets: &VecDeque<u64>,
        bytes_max: usize,
        memory: &mut Reservation,
    ) -> Result<VecDeque<Bytes>, BatchReadError> {
        let bytes_max = bytes_max.clamp(1, limits::SCANNED_BYTES_AT_ONCE);
        let mut batches = VecDeque::new();
        let mut bytes = 0;
        let mut end = 0;
        for offset in offsets.iter().copied() {
            if offset < end {
                continue;
            }
            if bytes >= bytes_max || batches.len() == limits::KEY_RECORDS_AT_ONCE {
                break;
            }
            let run = self.reader.read_within(offset..offset + 1, 1, memory).await?;
            match run.bytes.len() {
                0 if memory.bytes() > 0 => break,
                0 => {
                    return Err(BatchReadError::Record {
                        offset,
                        reason: "the log does not have it",
                    });
                }
                length => (bytes, end) = (bytes + length, run.next_offset),
            }
            batches.push_back(run.bytes);
        }
        Ok(batches)
    }
}

/// The records to look up.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    key: KeyHash,
    after_version: u64,
    log_start: u64,
    end: u64,
}

/// Where a lookup may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lookup {
    /// Only in memory; fails with `NotInMemory` otherwise.
    Memory,
    /// Also in the store, which may block on the disk.
    Store,
}

impl Wanted {
    /// Returns the key's version and the records to read, newest first.
    fn find(
        self,
        shared: &PartitionShared,
        lookup: Lookup,
    ) -> Result<(u64, Vec<RecordRef>), KeyReadError> {
        let head = match lookup {
            Lookup::Memory => shared.keys.recent(self.key).ok_or(IndexError::NotInMemory).map(Some),
            Lookup::Store => shared.keys.get(self.key),
        };
        let mut pointers = BackPointers { index: &shared.index, lookup, record: None };
        let newest = match head.map_err(BatchReadError::from)? {
            Some(head) => pointers.newest(head, self.end)?,
            None => None,
        };
        let Some((newest, skip_point)) = newest else { return Ok((0, Vec::new())) };
        if newest.version <= self.after_version {
            return Ok((newest.version, Vec::new()));
        }
        let is_kept = |record_ref: RecordRef| record_ref.offset >= self.log_start;
        if !is_kept(newest) {
            return Err(KeyReadError::Gone { version: newest.version });
        }
        let last = self.after_version.saturating_add(limits::KEY_RECORDS_MAX);
        let is_later = |record_ref: RecordRef| record_ref.version >= last && is_kept(record_ref);
        let mut record_refs = vec![pointers.lowest(newest, skip_point, is_later)?];
        while let Some(record_ref) = record_refs.last().copied()
            && record_ref.version > self.after_version + 1
        {
            match pointers.before(record_ref)?.filter(|before| is_kept(*before)) {
                Some(before) => record_refs.push(before),
                None => {
                    let first = pointers.lowest(newest, skip_point, is_kept)?;
                    return Err(KeyReadError::Gone { version: first.version - 1 });
                }
            }
        }
        Ok((newest.version, record_refs))
    }
}

/// Follows the back pointers between a key's records in the offset index.
struct BackPointers<'a> {
    index: &'a OffsetIndex,
    lookup: Lookup,
    /// The last index record used, cached because records of a key often share an entry.
    record: Option<Arc<IndexRecord>>,
}

impl BackPointers<'_> {
    fn record_at(&mut self, offset: u64) -> Result<Arc<IndexRecord>, BatchReadError> {
        let holds = |record: &&Arc<IndexRecord>| {
            (record.base_offset..record.next_offset()).contains(&offset)
        };
        if let Some(record) = self.record.as_ref().filter(holds) {
            return Ok(record.clone());
        }
        let missing = || BatchReadError::Record { offset, reason: "the index does not have it" };
        let record = match self.lookup {
            Lookup::Memory => self.index.recent_at(offset).ok_or(IndexError::NotInMemory)?,
            Lookup::Store => self.index.read_at(offset)?.ok_or_else(missing)?,
        };
        self.record = Some(record.clone());
        Ok(record)
    }

    /// The key's previous record; `None` for its first.
    fn before(&mut self, record_ref: RecordRef) -> Result<Option<RecordRef>, BatchReadError> {
        let Some(version) = record_ref.version.checked_sub(1).filter(|version| *version > 0) else {
            return Ok(None);
        };
        let offset = self.record_at(record_ref.offset)?.previous_of_key(record_ref.offset);
        let reason = "nothing leads from it to the record of its key before it";
        let cut = BatchReadError::Record { offset: record_ref.offset, reason };
        Ok(Some(RecordRef { version, offset: offset.ok_or(cut)? }))
    }

    fn skip_point_before(
        &mut self,
        record_ref: RecordRef,
    ) -> Result<Option<RecordRef>, BatchReadError> {
        let offset = self.record_at(record_ref.offset)?.previous_skip_point(record_ref.offset);
        let version = record_ref.version - SKIP_POINT_VERSIONS.min(record_ref.version);
        Ok(offset.map(|offset| RecordRef { version, offset }))
    }

    /// The newest record of a key below `end`, and the newest skip point up to it. The head may be
    /// ahead of the published view.
    fn newest(
        &mut self,
        head: KeyHead,
        end: u64,
    ) -> Result<Option<(RecordRef, Option<RecordRef>)>, BatchReadError> {
        let mut newest = Some(RecordRef { version: head.version, offset: head.offset_last });
        while let Some(record_ref) = newest
            && record_ref.offset >= end
        {
            newest = self.before(record_ref)?;
        }
        let Some(newest) = newest else { return Ok(None) };
        let version = head.version - head.version % SKIP_POINT_VERSIONS;
        let mut skip_point = head.skip_point_last.map(|offset| RecordRef { version, offset });
        while let Some(record_ref) = skip_point
            && record_ref.version > newest.version
        {
            skip_point = self.skip_point_before(record_ref)?;
        }
        Ok(Some((newest, skip_point)))
    }

    /// Walks back from `newest` to the oldest record that satisfies `is_wanted`: by skip points
    /// first, then record by record.
    fn lowest(
        &mut self,
        newest: RecordRef,
        mut skip_point: Option<RecordRef>,
        is_wanted: impl Fn(RecordRef) -> bool,
    ) -> Result<RecordRef, BatchReadError> {
        let mut lowest = newest;
        while let Some(record_ref) = skip_point
            && is_wanted(record_ref)
        {
            lowest = record_ref;
            skip_point = self.skip_point_before(record_ref)?;
        }
        while let Some(record_ref) = self.before(lowest)?
            && is_wanted(record_ref)
        {
            lowest = record_ref;
        }
        Ok(lowest)
    }
}

/// Copies records out of their batches.
struct Extractor {
    key: Bytes,
    /// Offsets that are not copied yet, ascending.
    wanted: VecDeque<u64>,
    builder: BatchBuilder,
    offsets: Vec<u64>,
    copied_bytes: usize,
    decoded_bytes: usize,
    /// Set when the response is full, or the next record can't be copied.
    end: Option<Result<(), KeyReadError>>,
}

impl Visitor for Extractor {
    fn visit(&mut self, _: &BatchHeader, records: Result<Records, BatchError>) -> bool {
        self.end = match self.take_from(records) {
            Ok(true) if self.decoded_bytes < limits::DECODED_BYTES_PER_ANSWER_MAX => None,
            ended => Some(ended.map(drop)),
        };
        self.end.is_none()
    }
}

impl Extractor {
    /// Copies the wanted records of the next batch. Returns `false` if the response is full.
    fn take_from(&mut self, records: Result<Records, BatchError>) -> Result<bool, KeyReadError> {
        let Some(first) = self.wanted.front().copied() else { return Ok(false) };
        let records = records.map_err(|error| BatchReadError::malformed(first, &error))?;
        self.decoded_bytes += records.plain_bytes();
        let mut views = records.views();
        while let Some(offset) = self.wanted.front().copied()
            && (offset == first || offset <= records.header().last_offset())
        {
            let view = views.find(|view| view.as_ref().map_or(true, |view| view.offset == offset));
            let missing = BatchReadError::Record { offset, reason: "its batch does not have it" };
            let view =
                view.ok_or(missing)?.map_err(|error| BatchReadError::malformed(offset, &error))?;
            if !self.take(&view)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn take(&mut self, view: &RecordView<'_>) -> Result<bool, KeyReadError> {
        let offset = view.offset;
        if view.key != Some(&self.key[..]) {
            let reason = "the key index leads to it from another key";
            return Err(BatchReadError::Record { offset, reason }.into());
        }
        let record = view.to_record();
        let mut pushed = self.builder.push(&record);
        if self.offsets.is_empty() && matches!(pushed, Err(PushError::RecordTooLarge { .. })) {
            self.builder = BatchBuilder::new(Compression::None, BATCH_BYTES_MAX);
            pushed = self.builder.push(&record);
            pushed
                .map_err(|error| KeyReadError::NotCopied { offset, reason: Cause::new(error) })?;
            // This oversized record is the whole response.
            self.offsets.push(offset);
            return Ok(false);
        }
        pushed.map_err(|error| KeyReadError::NotCopied { offset, reason: Cause::new(error) })?;
        self.offsets.extend(self.wanted.pop_front());
        self.copied_bytes += view.size_bytes();
        Ok(true)
    }
}
