//! Sends and receives the blocks of a snapshot, before its [keys and ids](super::super::pages).
//!
//! The receiver fills its unused table, and switches to it when it installs the snapshot. All
//! blocks are of one generation: the cleaner waits for a transfer, and one that it has overtaken
//! begins again.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use node_core::blocks::{BlockCursor, Placed};
use node_core::partition::Sealed;
use node_core::zoo::{self, Bug};

use super::{BlockStore, put, put_segment};
use crate::machine::invalid_data;
use crate::pages::KeyPages;
use crate::{Partition, PartitionShared};
use node_raft::{Page, SnapshotPages, Staged};
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_storage::{Space, WriteBatch, keys, row};

pub(crate) struct BlockPages {
    pub(crate) shared: Arc<PartitionShared>,
    pub(crate) keys: KeyPages,
}

impl SnapshotPages for BlockPages {
    fn read(&self, snapshot: Bytes, cursor: Bytes, rows_max: usize) -> io::Result<Page> {
        let (checkpoint, sealed) = Sealed::split(snapshot).map_err(invalid_data)?;
        let Some(sealed) = sealed.filter(|_| BlockCursor::begins(&cursor)) else {
            return self.keys.read(checkpoint, cursor, rows_max);
        };
        let (cursor, _) = BlockCursor::decode(cursor).map_err(invalid_data)?;
        let (store, mut offset, mut page) = (&self.shared.blocks, cursor.offset, cursor.writer());
        while offset < sealed.offsets.end && page.len() < limits::SCANNED_BYTES_AT_ONCE {
            let Ok(block) = store.block_at(offset).map_err(io::Error::other)? else {
                *store.needs_repair.lock() = Some(offset);
                return Err(io::Error::other("a block is damaged"));
            };
            block.write(&mut page);
            (offset, _) = block.extent();
        }
        // AFTER the reads: apply notes a generation before the store has it.
        if store.applied.lock().1 != cursor.generation {
            return Err(io::Error::other("the cleaner has changed the snapshot's blocks"));
        }
        let percent = u32::try_from(cursor.bytes.saturating_mul(100) / sealed.bytes.max(1));
        Ok(Page { data: page.finish_with_checksum(), percent: percent.unwrap_or(99).min(99) })
    }

    fn stage(&self, snapshot: Bytes, mut page: Option<Bytes>) -> io::Result<Staged> {
        let (checkpoint, sealed) = Sealed::split(snapshot).map_err(invalid_data)?;
        let Some(sealed) = sealed else { return self.keys.stage(checkpoint, page) };
        let (table, mut rows) = (self.shared.blocks.table().other(), WriteBatch::new());
        let Sealed { generation, offsets, .. } = sealed;
        let known = self.shared.blocks.cursor()?.filter(|it| it.generation == generation);
        let mut cursor = known.unwrap_or_else(|| {
            table.delete(0..u64::MAX, &mut rows);
            let offset = if zoo::is(Bug::VoterWithoutBlocks) { offsets.end } else { offsets.start };
            BlockCursor { generation, offset, bytes: 0 }
        });
        if let Some(page) = page.take_if(|page| BlockCursor::begins(page)) {
            let (from, blocks) = BlockCursor::decode(page).map_err(invalid_data)?;
            for block in if from == cursor { &blocks[..] } else { &[] } {
                match block {
                    Placed::Local(block) => put(table, block, &mut rows),
                    Placed::Remote(segment) => put_segment(table, segment, &mut rows),
                }
                cursor.advance(block);
            }
        }
        let encoded = cursor.writer().finish_with_checksum();
        row::put(&mut rows, keys::block_cursor(table.group), &encoded);
        if cursor.offset < offsets.end {
            return Ok(Staged { rows, cursor: Some(encoded) });
        }
        let staged = self.keys.stage(checkpoint, page)?;
        rows.append(staged.rows);
        Ok(Staged { rows, cursor: staged.cursor })
    }
}

impl BlockStore {
    /// Switches to the received blocks, and deletes those that the replica had.
    pub(crate) fn install(&self, sealed: &Sealed, rows: &mut WriteBatch) -> io::Result<()> {
        let received = self.cursor()?.map(|cursor| (cursor.generation, cursor.offset));
        if received != Some((sealed.generation, sealed.offsets.end)) {
            return Err(invalid_data("a snapshot without all of its blocks"));
        }
        let table = self.table().other();
        *self.applied.lock() = (table, sealed.generation);
        self.stored(sealed.generation);
        self.delete_unused(rows);
        self.put_state(sealed, rows);
        Ok(())
    }

    fn delete_unused(&self, rows: &mut WriteBatch) {
        self.table().other().delete(0..u64::MAX, rows);
        rows.delete(Space::State, keys::block_cursor(self.table().group));
    }

    fn cursor(&self) -> io::Result<Option<BlockCursor>> {
        let body = row::get(&*self.engine, &keys::block_cursor(self.table().group));
        let decoded = body.map_err(io::Error::other)?.map(BlockCursor::decode).transpose();
        Ok(decoded.map_err(invalid_data)?.map(|(cursor, _)| cursor))
    }
}

impl Partition {
    /// Deletes the blocks of an abandoned transfer, and waits until the store has all deletions of
    /// this replica.
    pub async fn flush_deletions(&self) -> io::Result<()> {
        let Some(sealed) = self.view().sealed else { return Ok(()) };
        let _paused = self.raft.pause_receiving().await;
        let (shared, mut rows) = (self.shared.clone(), WriteBatch::new());
        let cursor = run_blocking(WorkClass::Upkeep, move || shared.blocks.cursor()).await?;
        if cursor.is_some_and(|cursor| cursor.generation < sealed.generation) {
            self.shared.blocks.delete_unused(&mut rows);
        }
        self.raft.log().write_unsynced(rows).await
    }
}
