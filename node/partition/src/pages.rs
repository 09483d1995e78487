//! Reads and stores the pages of a checkpoint whose keys and ids are on disk
//! (docs/adr/0012-keys-on-disk.md). Both run while the replica applies entries.
//!
//! A page's rows are the same whoever sends them, and no replica uses them before it has reached
//! their checkpoint. So pages of a deposed leader or an abandoned transfer do no harm.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::GroupId;
use node_core::partition::{
    DiskTables, IdRow, KeyTable, PageCursor, PagePosition, PartitionState, SnapshotPage,
};

use super::key_store::stored_generation;
use super::machine::invalid_data;
use node_raft::{Page, SnapshotPages, Staged};
use node_runtime::limits;
use node_storage::keys::{self, KeyKind};
use node_storage::{Engine, KeyRange, KeyValue, ScanLimit, Space, WriteBatch, row};

/// The pages of one partition replica.
pub(super) struct KeyPages {
    pub(super) group: GroupId,
    pub(super) engine: Arc<dyn Engine>,
}

/// A checkpoint that has pages.
#[derive(Clone, Copy)]
pub(super) struct PagedCheckpoint {
    pub(super) index: u64,
    next_offset: u64,
    tables: DiskTables,
    /// Markers and aborted records have no event ids.
    has_gaps: bool,
}

impl PagedCheckpoint {
    /// `None` if the checkpoint's keys and ids are in memory.
    pub(super) fn of(state: &PartitionState) -> Option<Self> {
        let index = state.applied()?.index;
        Some(Self {
            index,
            next_offset: state.next_offset(),
            tables: state.disk_tables()?,
            has_gaps: state.has_had_transactions(),
        })
    }

    fn decode(snapshot: Bytes) -> io::Result<Option<Self>> {
        Ok(Self::of(&PartitionState::from_checkpoint(snapshot).map_err(invalid_data)?))
    }

    /// The first offset whose id belongs to the checkpoint.
    fn ids_start(self) -> u64 {
        self.tables.ids.map_or(self.next_offset, |ids| ids.older)
    }
}

impl SnapshotPages for KeyPages {
    fn read(&self, snapshot: Bytes, cursor: Bytes, rows_max: usize) -> io::Result<Page> {
        let checkpoint = PagedCheckpoint::decode(snapshot)?.ok_or(io::ErrorKind::Unsupported)?;
        let from = PageCursor::decode(cursor).map_err(invalid_data)?;
        let mut page = SnapshotPage { from, next: from, ..SnapshotPage::default() };
        let limit = ScanLimit::new(rows_max, limits::SCANNED_BYTES_AT_ONCE);
        page.next.position = match from.position {
            PagePosition::Heads { hash } => self.read_heads(checkpoint, hash, limit, &mut page)?,
            PagePosition::Undo { index } => self.read_undo(checkpoint, index, limit, &mut page)?,
            PagePosition::Ids { offset } => self.read_ids(checkpoint, offset, limit, &mut page)?,
            PagePosition::End => return Err(invalid_data("no page follows the last")),
        };
        // AFTER the scan: no row of a checkpoint is deleted before the checkpoint itself.
        if self.row(&keys::checkpoint(self.group, checkpoint.index))?.is_none() {
            return Err(io::Error::other("the log start has passed the snapshot"));
        }
        let count = page.keys.len() + page.ids.iter().flat_map(IdRow::seen).count();
        page.next.count = from.count.saturating_add(u64::try_from(count).unwrap_or(u64::MAX));
        let total = checkpoint.tables.key_count + checkpoint.next_offset - checkpoint.ids_start();
        let percent = u32::try_from(from.count.saturating_mul(100) / total.max(1));
        Ok(Page { data: page.encode(), percent: percent.unwrap_or(u32::MAX).min(99) })
    }

    fn stage(&self, snapshot: Bytes, page: Option<Bytes>) -> io::Result<Staged> {
        let mut rows = WriteBatch::new();
        let Some(checkpoint) = PagedCheckpoint::decode(snapshot)? else {
            return Ok(Staged { rows, cursor: None });
        };
        let mut cursor = self.cursor(checkpoint)?;
        let page = page.map(SnapshotPage::decode).transpose().map_err(invalid_data)?;
        if let Some(page) = page.filter(|page| page.from == cursor) {
            if cursor == PageCursor::default() {
                self.delete_transfers_before(checkpoint.index, &mut rows)?;
            }
            self.put_page(checkpoint, &page, &mut rows)?;
            cursor = page.next;
        }
        Ok(Staged { rows, cursor: (cursor.position != PagePosition::End).then(|| cursor.encode()) })
    }
}

impl KeyPages {
    /// Makes the received pages this replica's tables, and deletes those that it had.
    pub(super) fn install(
        &self,
        checkpoint: PagedCheckpoint,
        rows: &mut WriteBatch,
    ) -> io::Result<()> {
        if self.cursor(checkpoint)?.position != PagePosition::End {
            return Err(invalid_data("a checkpoint without all of its pages"));
        }
        row::put(rows, keys::key_generation(self.group), &checkpoint.index.to_be_bytes());
        for (kind, end) in [
            (KeyKind::InstalledKey, checkpoint.index),
            (KeyKind::PageCursor, checkpoint.index + 1),
            (KeyKind::KeyUndo, u64::MAX),
            (KeyKind::BackPointers, u64::MAX),
            (KeyKind::EventIds, checkpoint.ids_start()),
            (KeyKind::EventId, checkpoint.ids_start()),
        ] {
            rows.delete_range(Space::State, keys::numbered(kind, self.group, 0..end));
        }
        Ok(())
    }

    /// Deletes the rows that only checkpoints before the log start needed.
    pub(super) fn delete_before(
        &self,
        start: PagedCheckpoint,
        rows: &mut WriteBatch,
    ) -> io::Result<()> {
        rows.delete(Space::State, keys::start_keys(self.group));
        for (kind, end) in [
            (KeyKind::CheckpointKeys, u64::MAX),
            (KeyKind::KeyUndo, start.index + 1),
            (KeyKind::EventIds, start.ids_start()),
        ] {
            self.delete_if_any(keys::numbered(kind, self.group, 0..end), rows)?;
        }
        self.delete_transfers_before(start.index + 1, rows)
    }

    fn read_heads(
        &self,
        checkpoint: PagedCheckpoint,
        hash: u128,
        limit: ScanLimit,
        page: &mut SnapshotPage,
    ) -> io::Result<PagePosition> {
        let generation = stored_generation(&*self.engine, self.group).map_err(io::Error::other)?;
        let range = keys::key_heads_from(self.group, generation, hash);
        let last = self.read_tables(checkpoint, &range, limit, page)?;
        // AFTER the scan, so that it covers every head that the scan found too new.
        page.next.index_last = page.from.index_last.max(self.stored_index()?);
        let next = last.and_then(|key| u128::from_be_bytes(*key.last_chunk()?).checked_add(1));
        let undo = PagePosition::Undo { index: checkpoint.index + 1 };
        Ok(next.map_or(undo, |hash| PagePosition::Heads { hash }))
    }

    fn read_undo(
        &self,
        checkpoint: PagedCheckpoint,
        index: u64,
        limit: ScanLimit,
        page: &mut SnapshotPage,
    ) -> io::Result<PagePosition> {
        let index_last = page.from.index_last;
        if self.stored_index()? < index_last {
            return Err(io::Error::other("this replica is behind the one that began the transfer"));
        }
        let range = keys::numbered(KeyKind::KeyUndo, self.group, index..index_last + 1);
        let last = self.read_tables(checkpoint, &range, limit, page)?;
        Ok(match last.and_then(|key| keys::parse_state(&key)?.number) {
            Some(last) => PagePosition::Undo { index: last + 1 },
            None => ids_from(checkpoint.ids_start(), checkpoint),
        })
    }

    /// Adds the heads in a range that belong to the checkpoint. Returns the last row's key.
    fn read_tables(
        &self,
        checkpoint: PagedCheckpoint,
        range: &KeyRange,
        limit: ScanLimit,
        page: &mut SnapshotPage,
    ) -> io::Result<Option<Bytes>> {
        let mut last = None;
        for (key, body) in self.scan(range, limit)? {
            let table = KeyTable::decode(body).map_err(invalid_data)?;
            let end = checkpoint.tables.keys_end;
            page.keys.extend(table.iter().filter(|(_, head)| head.offset_last < end));
            last = Some(key);
        }
        Ok(last)
    }

    fn read_ids(
        &self,
        checkpoint: PagedCheckpoint,
        offset: u64,
        limit: ScanLimit,
        page: &mut SnapshotPage,
    ) -> io::Result<PagePosition> {
        let range = keys::event_ids_within(self.group, offset..checkpoint.next_offset);
        for (_, body) in self.scan(&range, limit)? {
            page.ids.push(IdRow::decode(body).map_err(invalid_data)?);
        }
        if checkpoint.has_gaps {
            return Ok(ids_from(page.ids.last().map_or(u64::MAX, IdRow::end), checkpoint));
        }
        let follow = |end, row: &IdRow| (row.base_offset == end).then(|| row.end());
        let end = page.ids.iter().try_fold(offset, follow).filter(|end| *end > offset);
        Ok(ids_from(end.ok_or_else(|| invalid_data("a row of event ids is missing"))?, checkpoint))
    }

    fn put_page(
        &self,
        checkpoint: PagedCheckpoint,
        page: &SnapshotPage,
        rows: &mut WriteBatch,
    ) -> io::Result<()> {
        let group = self.group;
        if !page.keys.fits(checkpoint.tables.keys_end) {
            return Err(invalid_data("a key has a record after its checkpoint"));
        }
        for (key, head) in page.keys.iter() {
            let row_key = keys::key_head(group, Some(checkpoint.index), key.to_bytes());
            row::put(rows, row_key, &head.encode_row(key));
        }
        for ids in &page.ids {
            let generations = checkpoint.tables.ids.ok_or(io::ErrorKind::InvalidData)?;
            row::put(rows, keys::event_ids(group, ids.base_offset), &ids.encode());
            for (id, seen) in ids.seen() {
                row::put(
                    rows,
                    keys::event_id(group, generations.of(seen.offset), id),
                    &seen.encode(),
                );
            }
        }
        row::put(rows, keys::page_cursor(group, checkpoint.index), &page.next.encode());
        Ok(())
    }

    /// Deletes the keys of unfinished transfers.
    fn delete_transfers_before(&self, index: u64, rows: &mut WriteBatch) -> io::Result<()> {
        let own = stored_generation(&*self.engine, self.group).map_err(io::Error::other)?;
        let unused = own.map_or(0, |own| own + 1)..index;
        self.delete_if_any(keys::numbered(KeyKind::InstalledKey, self.group, unused), rows)?;
        self.delete_if_any(keys::numbered(KeyKind::PageCursor, self.group, 0..index), rows)
    }

    /// Avoids needless range tombstones, each of which slows the store's reads.
    fn delete_if_any(&self, range: KeyRange, rows: &mut WriteBatch) -> io::Result<()> {
        if !self.scan(&range, ScanLimit::items(1))?.is_empty() {
            rows.delete_range(Space::State, range);
        }
        Ok(())
    }

    fn cursor(&self, checkpoint: PagedCheckpoint) -> io::Result<PageCursor> {
        let body = self.row(&keys::page_cursor(self.group, checkpoint.index))?;
        Ok(body.map(PageCursor::decode).transpose().map_err(invalid_data)?.unwrap_or_default())
    }

    /// The last entry whose rows are in the store.
    fn stored_index(&self) -> io::Result<u64> {
        let head = self.row(&keys::head(self.group))?.ok_or(io::ErrorKind::NotFound)?;
        let applied = PartitionState::applied_of_head(head).map_err(invalid_data)?;
        Ok(applied.map_or(0, |applied| applied.index))
    }

    fn row(&self, key: &Bytes) -> io::Result<Option<Bytes>> {
        row::get(&*self.engine, key).map_err(io::Error::other)
    }

    fn scan(&self, range: &KeyRange, limit: ScanLimit) -> io::Result<Vec<KeyValue>> {
        let rows = self.engine.scan(Space::State, range, limit).map_err(io::Error::other)?;
        let open = |(key, value): KeyValue| row::open(&key, value).map(|body| (key, body));
        rows.into_iter().map(open).collect::<Result<_, _>>().map_err(io::Error::other)
    }
}

fn ids_from(offset: u64, checkpoint: PagedCheckpoint) -> PagePosition {
    if offset < checkpoint.next_offset { PagePosition::Ids { offset } } else { PagePosition::End }
}
