//! Reading the records of one key: from the newest, which the key's head names, back to the first
//! one wanted, then on from there.
//!
//! The answer is a batch made of these records alone, since the batches that hold them may hold
//! thousands of others. Their own checksums are checked here, before a record is taken out.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node_core::partition::{IndexRecord, KeyHash, KeyHead, SKIP_POINT_VERSIONS};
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
use node_runtime::env::{DiskReader, beside_tasks};
use node_runtime::limits;

/// Which records of a key are wanted.
#[derive(Debug, Clone)]
pub struct KeyQuery {
    pub key: Bytes,
    /// Those after this version.
    pub after_version: u64,
    /// At most so many bytes, but always one record.
    pub bytes_max: usize,
    pub level: Level,
    pub deadline: Instant,
}

/// What was read.
#[derive(Debug, Clone)]
pub struct KeyRead {
    /// One batch of the records, or nothing.
    pub record_set: Bytes,
    /// Where each of them is.
    pub offsets: Vec<u64>,
    /// The key's version as this replica shows it.
    pub version: u64,
    pub log_start: u64,
    pub high_watermark: u64,
    pub staleness: Option<Duration>,
}

/// Why the records of a key are not given.
#[derive(Debug, Clone, thiserror::Error)]
pub enum KeyReadError {
    #[error("the records of the key up to version {version} are gone")]
    Gone { version: u64 },
    #[error("the record at offset {offset} can't be given by key: {reason}")]
    NotCopied { offset: u64, reason: String },
    #[error(transparent)]
    Read(#[from] BatchReadError),
}

/// A record of a key.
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
        let staleness = self.barrier(query.level, query.deadline).await?;
        loop {
            // BEFORE the key is looked up, so that what the view shows is found.
            let view = self.view();
            let read = self.read_key_in(&view, &query, memory).await;
            memory.resize(read.as_ref().map_or(0, |(.., record_set)| record_set.len()));
            if let Err(KeyReadError::Read(_)) = &read
                && self.view().log_start != view.log_start
                && Instant::now() < query.deadline
            {
                // Retention took it between the look and the read.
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
        let found = match wanted.find(&self.shared, Reach::Memory) {
            Err(KeyReadError::Read(BatchReadError::Index(IndexError::NotInMemory))) => {
                let find = || wanted.find(&self.shared, Reach::Store);
                beside_tasks(DiskReader::Client, find).await
            }
            found => found,
        };
        let (version, places) = found?;
        let bytes_max = query.bytes_max.min(memory.allowance());
        let mut extract = Extract {
            key: query.key.clone(),
            wanted: places.iter().rev().map(|place| place.offset).collect(),
            builder: BatchBuilder::new(Compression::None, bytes_max),
            offsets: Vec::new(),
            copied_bytes: 0,
            decoded_bytes: 0,
            end: None,
        };
        while extract.end.is_none() && !extract.wanted.is_empty() {
            let batches = self.batches_at(&extract.wanted, bytes_max, memory).await?;
            if batches.is_empty() {
                break;
            }
            extract = scan::visit(batches, extract).await;
            // Not empty, so that it answers with what it has instead of waiting for memory.
            memory.resize(extract.copied_bytes.max(1));
        }
        // A fault behind the first record is told to the next read, which begins there.
        if let (Some(Err(fault)), true) = (extract.end, extract.offsets.is_empty()) {
            return Err(fault);
        }
        // Only a batch without records is refused, or one with a producer.
        Ok((version, extract.offsets, extract.builder.build(None).unwrap_or_default()))
    }

    /// The batches that hold the first of `offsets`, which ascend. None where memory is short.
    async fn batches_at(
        &self,
        offsets: &VecDeque<u64>,
        bytes_max: usize,
        memory: &mut Reservation,
    ) -> Result<VecDeque<Bytes>, BatchReadError> {
        let bytes_max = bytes_max.clamp(1, limits::SCANNED_BYTES_AT_ONCE);
        let (mut batches, mut bytes, mut end) = (VecDeque::new(), 0, 0);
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

/// Which records are looked for.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    key: KeyHash,
    after_version: u64,
    log_start: u64,
    end: u64,
}

/// How far it is looked for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// What is not in memory is an error.
    Memory,
    /// May wait for the disk.
    Store,
}

impl Wanted {
    /// The key's version, and where the records are, the newest first.
    fn find(
        self,
        shared: &PartitionShared,
        reach: Reach,
    ) -> Result<(u64, Vec<RecordRef>), KeyReadError> {
        let head = match reach {
            Reach::Memory => shared.keys.recent(self.key).ok_or(IndexError::NotInMemory).map(Some),
            Reach::Store => shared.keys.get(self.key),
        };
        let mut trail = Trail { index: &shared.index, reach, record: None };
        let newest = match head.map_err(BatchReadError::from)? {
            Some(head) => trail.newest(head, self.end)?,
            None => None,
        };
        let Some((newest, skip_point)) = newest else { return Ok((0, Vec::new())) };
        if newest.version <= self.after_version {
            return Ok((newest.version, Vec::new()));
        }
        let is_kept = |place: RecordRef| place.offset >= self.log_start;
        if !is_kept(newest) {
            return Err(KeyReadError::Gone { version: newest.version });
        }
        let last = self.after_version.saturating_add(limits::KEY_RECORDS_MAX);
        let is_later = |place: RecordRef| place.version >= last && is_kept(place);
        let mut places = vec![trail.lowest(newest, skip_point, is_later)?];
        while let Some(place) = places.last().copied()
            && place.version > self.after_version + 1
        {
            match trail.before(place)?.filter(|before| is_kept(*before)) {
                Some(before) => places.push(before),
                None => {
                    let first = trail.lowest(newest, skip_point, is_kept)?;
                    return Err(KeyReadError::Gone { version: first.version - 1 });
                }
            }
        }
        Ok((newest.version, places))
    }
}

/// The ways back, as the index has them.
struct Trail<'a> {
    index: &'a OffsetIndex,
    reach: Reach,
    /// The last one looked at: records of a key often share an entry.
    record: Option<Arc<IndexRecord>>,
}

impl Trail<'_> {
    fn record_at(&mut self, offset: u64) -> Result<Arc<IndexRecord>, BatchReadError> {
        let holds = |it: &&Arc<IndexRecord>| (it.base_offset..it.next_offset()).contains(&offset);
        if let Some(record) = self.record.as_ref().filter(holds) {
            return Ok(record.clone());
        }
        let missing = || BatchReadError::Record { offset, reason: "the index does not have it" };
        let record = match self.reach {
            Reach::Memory => self.index.recent_at(offset).ok_or(IndexError::NotInMemory)?,
            Reach::Store => self.index.read_at(offset)?.ok_or_else(missing)?,
        };
        self.record = Some(record.clone());
        Ok(record)
    }

    /// The record of the key before a place; `None` for its first.
    fn before(&mut self, place: RecordRef) -> Result<Option<RecordRef>, BatchReadError> {
        let Some(version) = place.version.checked_sub(1).filter(|version| *version > 0) else {
            return Ok(None);
        };
        let offset = self.record_at(place.offset)?.previous_of_key(place.offset);
        let reason = "nothing leads from it to the record of its key before it";
        let cut = BatchReadError::Record { offset: place.offset, reason };
        Ok(Some(RecordRef { version, offset: offset.ok_or(cut)? }))
    }

    fn skip_point_before(&mut self, place: RecordRef) -> Result<Option<RecordRef>, BatchReadError> {
        let offset = self.record_at(place.offset)?.previous_skip_point(place.offset);
        let version = place.version - SKIP_POINT_VERSIONS.min(place.version);
        Ok(offset.map(|offset| RecordRef { version, offset }))
    }

    /// The newest record of a key below `end`, and the newest milestone up to it. Apply may be
    /// ahead of what is shown.
    fn newest(
        &mut self,
        head: KeyHead,
        end: u64,
    ) -> Result<Option<(RecordRef, Option<RecordRef>)>, BatchReadError> {
        let mut newest = Some(RecordRef { version: head.version, offset: head.offset_last });
        while let Some(place) = newest
            && place.offset >= end
        {
            newest = self.before(place)?;
        }
        let Some(newest) = newest else { return Ok(None) };
        let version = head.version - head.version % SKIP_POINT_VERSIONS;
        let mut skip_point = head.skip_point_last.map(|offset| RecordRef { version, offset });
        while let Some(place) = skip_point
            && place.version > newest.version
        {
            skip_point = self.skip_point_before(place)?;
        }
        Ok(Some((newest, skip_point)))
    }

    /// The lowest place from `newest` down to which all are wanted: by milestones, then one by one.
    fn lowest(
        &mut self,
        newest: RecordRef,
        mut skip_point: Option<RecordRef>,
        is_wanted: impl Fn(RecordRef) -> bool,
    ) -> Result<RecordRef, BatchReadError> {
        let mut lowest = newest;
        while let Some(place) = skip_point
            && is_wanted(place)
        {
            lowest = place;
            skip_point = self.skip_point_before(place)?;
        }
        while let Some(place) = self.before(lowest)?
            && is_wanted(place)
        {
            lowest = place;
        }
        Ok(lowest)
    }
}

/// Copies records out of their batches.
struct Extract {
    key: Bytes,
    /// Offsets that are not copied yet, ascending.
    wanted: VecDeque<u64>,
    builder: BatchBuilder,
    offsets: Vec<u64>,
    copied_bytes: usize,
    decoded_bytes: usize,
    /// The answer is full, or the next record can't be copied.
    end: Option<Result<(), KeyReadError>>,
}

impl Visitor for Extract {
    fn visit(&mut self, _: &BatchHeader, records: Result<Records, BatchError>) -> bool {
        self.end = match self.take_from(records) {
            Ok(true) if self.decoded_bytes < limits::DECODED_BYTES_PER_ANSWER_MAX => None,
            ended => Some(ended.map(drop)),
        };
        self.end.is_none()
    }
}

impl Extract {
    /// Copies the wanted records of the next batch. False: there is no more room.
    fn take_from(&mut self, records: Result<Records, BatchError>) -> Result<bool, KeyReadError> {
        let Some(first) = self.wanted.front().copied() else { return Ok(false) };
        let records = records.map_err(|error| BatchReadError::malformed(first, &error))?;
        self.decoded_bytes += records.plain_bytes();
        let mut views = records.views();
        while let Some(offset) = self.wanted.front().copied()
            && (offset == first || offset <= records.header().last_offset())
        {
            let view = views.find(|view| view.as_ref().map_or(true, |it| it.offset == offset));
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
                .map_err(|error| KeyReadError::NotCopied { offset, reason: error.to_string() })?;
            // It fills the answer alone.
            self.offsets.push(offset);
            return Ok(false);
        }
        pushed.map_err(|error| KeyReadError::NotCopied { offset, reason: error.to_string() })?;
        self.offsets.extend(self.wanted.pop_front());
        self.copied_bytes += view.size_bytes();
        Ok(true)
    }
}
