//! Lists a partition's keys, in the order of their first retained records.
//!
//! The table of keys has only hashes. The back pointers show which records are the first of their
//! key, so only the batches with such a record are read.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use node_core::partition::KeyHash;
use quipu_batch::{BatchError, BatchHeader, Records};
use tokio::time::Instant;

use super::back_pointers::BackPointers;
use super::scan::{self, Visitor};
use super::{BatchReadError, Level, PartitionView, ReadError, Reservation};
use crate::Keys;
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// The parameters of one page of a list.
#[derive(Debug, Clone, Copy)]
pub struct KeyListQuery {
    pub cursor: Option<KeyListCursor>,
    /// At least one.
    pub keys_max: usize,
    pub level: Level,
    pub deadline: Instant,
    /// As in [`KeyQuery`](super::KeyQuery).
    pub may_be_building: bool,
}

/// Where a list continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyListCursor {
    /// The log start when the list began. With the current one, a key could be listed twice.
    pub start: u64,
    pub next: u64,
}

/// One page of a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyList {
    /// Each key with its version.
    pub keys: Vec<(Bytes, u64)>,
    /// `None` at the end of the log.
    pub next: Option<KeyListCursor>,
}

/// Copies the keys of some records out of their batches.
#[derive(Default)]
struct KeyCopier {
    /// Offsets that are not copied yet, ascending.
    wanted: VecDeque<u64>,
    /// Each with the offset of its record.
    keys: Vec<(Bytes, u64)>,
    bytes: usize,
    decoded_bytes: usize,
}

impl Keys<'_> {
    /// Reads one page of keys, which may be empty although more follow.
    pub async fn list_keys(
        self,
        query: KeyListQuery,
        memory: &mut Reservation,
    ) -> Result<KeyList, ReadError> {
        self.partition.barrier(query.level, query.deadline).await?;
        if query.level != Level::Committed {
            self.partition
                .transactions()
                .wait_until_stable(self.partition.view().high_watermark, query.deadline)
                .await?;
        }
        loop {
            let view = self.view_for_keys(query.may_be_building, query.deadline).await?;
            let PartitionView { log_start, high_watermark, .. } = view;
            let cursor =
                query.cursor.unwrap_or(KeyListCursor { start: log_start, next: log_start });
            if !(log_start..=high_watermark).contains(&cursor.next) {
                return Err(ReadError::OutOfRange {
                    offset: cursor.next,
                    log_start,
                    high_watermark,
                });
            }
            let listed = self.list_keys_from(cursor, query.keys_max, &view, memory).await;
            self.partition.ensure_open()?;
            // Otherwise a record was deleted during the read.
            if listed.is_ok()
                || !self.partition.view().has_removed_since(&view)
                || Instant::now() >= query.deadline
            {
                return Ok(listed?);
            }
            memory.resize(0);
        }
    }

    async fn list_keys_from(
        self,
        cursor: KeyListCursor,
        keys_max: usize,
        view: &PartitionView,
        memory: &mut Reservation,
    ) -> Result<KeyList, BatchReadError> {
        self.partition.reader.flush_blocks().await?;
        let end = view.stable_offset;
        let [mut pointers, mut earlier] =
            [(); 2].map(|()| BackPointers::of(self.partition, view.sealed_end()));
        let erased = view.erased_keys();
        // Records that are the first of their key only if the one at this offset is erased.
        let mut doubtful = BTreeMap::new();
        let mut copier = KeyCopier::default();
        let mut next = cursor.next;
        let (mut steps, mut fetches) =
            (0..limits::KEY_LIST_SCANNED_MAX, 0..limits::REMOTE_BLOCKS_AT_ONCE);
        let mut find_first_records = || -> Result<(), BatchReadError> {
            for _ in &mut steps {
                if next >= end || copier.wanted.len() == keys_max {
                    break;
                }
                let kept = pointers.skip_removed(next)?;
                if std::mem::replace(&mut next, kept) != kept {
                    continue;
                }
                match pointers.previous(next)?.filter(|previous| *previous >= cursor.start) {
                    Some(previous)
                        if previous < view.log_start || earlier.is_kept(previous, 0)? =>
                    {
                        if erased.ends().any(|end| (previous + 1..=next).contains(&end)) {
                            doubtful.insert(next, previous);
                            copier.wanted.push_back(next);
                        }
                    }
                    _ => copier.wanted.push_back(next),
                }
                next += 1;
            }
            Ok(())
        };
        loop {
            match run_in_place(WorkClass::Client, &mut find_first_records).await {
                Err(BatchReadError::NotFetched(segment)) if fetches.next().is_some() => {
                    Box::pin(self.partition.reader.fetch_index(&segment)).await?;
                }
                // The page ends here.
                Err(BatchReadError::NotFetched(_)) => break,
                found => break found?,
            }
        }
        while !copier.is_full() {
            let mut batches = self.partition.batches_at(&copier.wanted, usize::MAX, memory).await?;
            if batches.is_empty() {
                break;
            }
            for batch in &mut batches {
                *batch = self.partition.transactions().hide_aborted(batch.clone()).await?;
            }
            copier = scan::visit(batches, copier).await;
            memory.resize(copier.bytes.max(1));
        }
        copier.keys.retain(|(key, offset)| {
            doubtful.get(offset).is_none_or(|previous| *previous < erased.end_of(Some(key)))
        });
        let with_version = |(key, _): (Bytes, u64)| -> Result<_, BatchReadError> {
            let newest = pointers.newest(KeyHash::of(&key), end)?;
            Ok((key, newest.map_or(0, |(newest, _)| newest.version)))
        };
        let versions = || copier.keys.into_iter().map(with_version).collect::<Result<_, _>>();
        let keys = run_in_place(WorkClass::Client, versions).await?;
        let next = copier.wanted.front().copied().unwrap_or(next);
        Ok(KeyList { keys, next: (next < end).then_some(KeyListCursor { next, ..cursor }) })
    }
}

impl KeyCopier {
    fn is_full(&self) -> bool {
        self.bytes >= limits::FETCH_BYTES_DEFAULT
            || self.decoded_bytes >= limits::DECODED_BYTES_PER_ANSWER_MAX
    }
}

impl Visitor for KeyCopier {
    fn visit(&mut self, header: &BatchHeader, records: Result<Records, BatchError>) -> bool {
        // The records of a malformed batch were indexed as keyless.
        let mut views = records.iter().flat_map(|records| records.views().flatten()).peekable();
        while !self.is_full()
            && let Some(offset) = self.wanted.pop_front_if(|offset| *offset <= header.last_offset())
        {
            let key = scan::advance_to(&mut views, offset).and_then(|view| view.key);
            self.bytes += key.map_or(0, <[u8]>::len);
            self.keys.extend(key.map(|key| (Bytes::copy_from_slice(key), offset)));
        }
        self.decoded_bytes += records.as_ref().map_or(0, Records::plain_bytes);
        !self.is_full()
    }
}
