//! Reads the records of one key: follows back pointers from the key's newest record to the first
//! requested one, and then reads forward.
//!
//! The response is a new batch with only these records, since their original batches may hold
//! thousands of others. The original checksums are verified before a record is copied.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use node_core::cause::Cause;
use node_core::partition::KeyHash;
use node_core::zoo::{self, Bug};
use quipu_batch::{
    BATCH_BYTES_MAX, BatchBuilder, BatchError, BatchHeader, Compression, PushError, RecordView,
    Records,
};
use tokio::time::Instant;

use super::back_pointers::{BackPointers, RecordRef};
use super::barrier::{Level, ReadError};
use super::machine::PartitionView;
use super::memory::Reservation;
use super::read::BatchReadError;
use super::scan::{self, Visitor};
use crate::Keys;
use node_runtime::limits;

const NOT_IN_BATCH: &str = "its batch does not have it";

/// The parameters of a read by key.
#[derive(Debug, Clone)]
pub struct KeyQuery {
    pub key: Bytes,
    /// Return only records with a greater version.
    pub after_version: u64,
    /// Return the newest of those records instead of the oldest.
    pub backward: Option<Backward>,
    /// The size limit, which a single record may exceed.
    pub bytes_max: usize,
    pub level: Level,
    pub deadline: Instant,
    /// The feature level lets a topic get its index later. Otherwise a partition without keys has
    /// only keyless records.
    pub may_be_building: bool,
}

/// One page of a read from the newest record to the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backward {
    /// The oldest record of the page before.
    pub before: Option<RecordRef>,
    /// At least one; capped at [`limits::KEY_RECORDS_MAX`].
    pub records_max: usize,
}

/// The result of a read by key.
#[derive(Debug, Clone)]
pub struct KeyRead {
    /// One batch with the records; empty if there are none.
    pub record_set: Bytes,
    /// The offset of each record.
    pub offsets: Vec<u64>,
    /// The version before that of the first record.
    pub after_version: u64,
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

impl Keys<'_> {
    /// Reads the records of one key, in the order of their versions and without a gap.
    pub async fn read_key(
        self,
        query: KeyQuery,
        memory: &mut Reservation,
    ) -> Result<KeyRead, ReadError> {
        let mut early = zoo::is(Bug::KeyReadBeforeBarrier).then(|| self.partition.view());
        let staleness = self.partition.barrier(query.level, query.deadline).await?;
        if query.level != Level::Committed {
            self.partition
                .transactions()
                .wait_for_key(KeyHash::of(&query.key), query.deadline)
                .await?;
        }
        loop {
            // Take the view BEFORE the key lookup, so that the lookup covers all of it.
            let view = self.view_for_keys(query.may_be_building, query.deadline).await?;
            let view = early.take().unwrap_or(view);
            let PartitionView { log_start, high_watermark, .. } = view;
            if let Some(Backward { before: Some(RecordRef { offset, .. }), .. }) = query.backward
                && offset >= high_watermark
            {
                return Err(ReadError::OutOfRange { offset, log_start, high_watermark });
            }
            let read = self.read_key_in(&view, &query, memory).await;
            memory.resize(read.as_ref().map_or(0, |read| read.record_set.len()));
            self.partition.ensure_open()?;
            if let Err(KeyReadError::Read(_)) = &read
                && self.partition.view().has_removed_since(&view)
                && Instant::now() < query.deadline
            {
                // A record was deleted after the lookup.
                continue;
            }
            if let Err(KeyReadError::Read(BatchReadError::Record { .. })) = &read {
                self.check_cursor(&view, &query).await?;
            }
            return Ok(KeyRead { staleness, ..read? });
        }
    }

    /// Tells a caller's wrong cursor from a damaged index. It walks from the key's newest record,
    /// so it runs only after a read has failed.
    async fn check_cursor(self, view: &PartitionView, query: &KeyQuery) -> Result<(), ReadError> {
        let Some(Backward { before: Some(cursor), .. }) = query.backward else { return Ok(()) };
        let least = RecordRef { offset: view.log_start, ..cursor };
        let check = |pointers: &mut BackPointers<'_>| -> Result<bool, BatchReadError> {
            let newest = pointers.newest(KeyHash::of(&query.key), view.high_watermark)?;
            let Some((newest, skip_point)) = newest else { return Ok(false) };
            Ok(pointers.lowest(newest, skip_point, least)? == cursor)
        };
        match BackPointers::of(self.partition, view.sealed_end())
            .fetching(query.deadline, check)
            .await?
        {
            true => Ok(()),
            false => Err(ReadError::WrongCursor { version: cursor.version, offset: cursor.offset }),
        }
    }

    /// A view in which the keys of all records are indexed.
    pub(super) async fn view_for_keys(
        self,
        may_be_building: bool,
        deadline: Instant,
    ) -> Result<PartitionView, ReadError> {
        if !may_be_building {
            return Ok(self.partition.view());
        }
        self.wait_for_key_index(deadline).await;
        let view = self.partition.view();
        let offsets = view.keys_end..view.high_watermark;
        if offsets.is_empty() { Ok(view) } else { Err(ReadError::KeyIndexBehind { offsets }) }
    }

    async fn read_key_in(
        self,
        view: &PartitionView,
        query: &KeyQuery,
        memory: &mut Reservation,
    ) -> Result<KeyRead, KeyReadError> {
        let mut log_start = view.log_start;
        if let Some(sealed) = &view.sealed {
            self.partition.reader.flush_blocks().await?;
            log_start = log_start.max(sealed.erased.end_of(Some(&query.key)));
        }
        let wanted = Wanted {
            key: KeyHash::of(&query.key),
            after_version: query.after_version,
            backward: query.backward,
            log_start,
            end: view.high_watermark,
        };
        let mut find_and_read = |pointers: &mut BackPointers<'_>| {
            let (version, record_refs) = wanted.find(pointers)?;
            let offsets = record_refs.iter().rev().map(|record_ref| record_ref.offset);
            let batches =
                self.partition.local_batches_at(offsets, pointers.tier(), query.bytes_max, memory);
            Ok::<_, KeyReadError>((version, record_refs, batches))
        };
        let (version, mut record_refs, mut batches) =
            match find_and_read(&mut BackPointers::cached(self.partition, view.sealed_end())) {
                Ok(found) => found,
                Err(_) => {
                    let mut pointers = BackPointers::of(self.partition, view.sealed_end());
                    pointers.fetching(query.deadline, find_and_read).await?
                }
            };
        loop {
            let first_batches = std::mem::take(&mut batches);
            let extracted = self.extract(query, &record_refs, first_batches, memory).await;
            let (offsets, record_set) =
                extracted.map_err(|error| gone_if_hidden(error, view, &record_refs))?;
            if query.backward.is_some() && offsets.len() < record_refs.len() && !offsets.is_empty()
            {
                // The page was full before its newest record, so try again without the older ones.
                record_refs.truncate(offsets.len().min(record_refs.len() / 2));
                memory.resize(0);
                continue;
            }
            return Ok(KeyRead {
                record_set,
                offsets,
                after_version: record_refs
                    .last()
                    .map_or(query.after_version, |oldest| oldest.version - 1),
                version,
                log_start: view.log_start,
                high_watermark: view.high_watermark,
                staleness: None,
            });
        }
    }

    /// Copies as many of the oldest records as fit into one batch, and returns their offsets too.
    /// `batches` are those of the oldest records that have been read already.
    async fn extract(
        self,
        query: &KeyQuery,
        record_refs: &[RecordRef],
        mut batches: VecDeque<Bytes>,
        memory: &mut Reservation,
    ) -> Result<(Vec<u64>, Bytes), KeyReadError> {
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
            if batches.is_empty() {
                batches = self.partition.batches_at(&extractor.wanted, bytes_max, memory).await?;
            }
            if batches.is_empty() {
                break;
            }
            extractor = scan::visit(std::mem::take(&mut batches), extractor).await;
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
        Ok((extractor.offsets, extractor.builder.build(None).unwrap_or_default()))
    }
}

/// The erasure of an original hides its copies whatever their keys, so the index still has them.
fn gone_if_hidden(error: KeyReadError, view: &PartitionView, wanted: &[RecordRef]) -> KeyReadError {
    let KeyReadError::Read(BatchReadError::Record { offset, reason: NOT_IN_BATCH }) = error else {
        return error;
    };
    let mut ends = view.sealed.iter().flat_map(|sealed| sealed.erased.ends());
    match wanted.iter().find(|record_ref| record_ref.offset == offset) {
        Some(hidden) if ends.any(|end| offset < end) => {
            KeyReadError::Gone { version: hidden.version }
        }
        _ => error,
    }
}

/// The records to look up.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    key: KeyHash,
    after_version: u64,
    backward: Option<Backward>,
    log_start: u64,
    end: u64,
}

impl Wanted {
    /// Returns the key's version and the records to read, newest first.
    fn find(self, pointers: &mut BackPointers<'_>) -> Result<(u64, Vec<RecordRef>), KeyReadError> {
        let newest = pointers.newest(self.key, self.end)?;
        let Some((newest, skip_point)) = newest else { return Ok((0, Vec::new())) };
        if newest.version <= self.after_version {
            return Ok((newest.version, Vec::new()));
        }
        if let Some(backward) = self.backward {
            return Ok((newest.version, self.find_backward(pointers, newest, backward)?));
        }
        let least = |version| RecordRef { version, offset: self.log_start };
        if !pointers.is_kept(newest.offset, self.log_start)? {
            return Err(KeyReadError::Gone { version: newest.version });
        }
        let last = self.after_version.saturating_add(limits::KEY_RECORDS_MAX);
        let mut record_refs = vec![pointers.lowest(newest, skip_point, least(last))?];
        while let Some(record_ref) = record_refs.last().copied()
            && record_ref.version > self.after_version + 1
        {
            match pointers.before(record_ref)? {
                Some(before) if pointers.is_kept(before.offset, self.log_start)? => {
                    record_refs.push(before)
                }
                _ if zoo::is(Bug::VersionRecounted) => {
                    record_refs.iter_mut().for_each(|it| it.version -= record_ref.version - 1);
                }
                _ => {
                    let first = pointers.lowest(newest, skip_point, least(0))?;
                    return Err(KeyReadError::Gone { version: first.version - 1 });
                }
            }
        }
        Ok((newest.version, record_refs))
    }

    /// Stops at a deleted record, which is an error only if it would be the first of the page.
    fn find_backward(
        self,
        pointers: &mut BackPointers<'_>,
        newest: RecordRef,
        Backward { before, records_max }: Backward,
    ) -> Result<Vec<RecordRef>, KeyReadError> {
        let records_max = records_max.min(limits::KEY_RECORDS_MAX.try_into().unwrap_or(usize::MAX));
        let mut next = match before {
            None => Some(newest),
            Some(before) if !pointers.is_kept(before.offset, self.log_start)? => {
                return Err(KeyReadError::Gone { version: before.version });
            }
            Some(before) => pointers.before(before)?,
        };
        let mut record_refs = Vec::new();
        while let Some(record_ref) = next.filter(|next| next.version > self.after_version) {
            let is_gone = !pointers.is_kept(record_ref.offset, self.log_start)?;
            if is_gone && record_refs.is_empty() {
                return Err(KeyReadError::Gone { version: record_ref.version });
            }
            if is_gone || record_refs.len() == records_max {
                break;
            }
            record_refs.push(record_ref);
            next = pointers.before(record_ref)?;
        }
        Ok(record_refs)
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
            let missing = BatchReadError::Record { offset, reason: NOT_IN_BATCH };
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
