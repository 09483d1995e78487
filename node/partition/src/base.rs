//! Takes the snapshot with which a partition's backup begins, and lists its pages.
//!
//! It is the snapshot that a new replica would get, but at the newest checkpoint that remote
//! segments cover: the entries before that need not be in the backup, however long the log is.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use node_core::blocks::BlockCursor;
use node_core::partition::{PageCursor, PagePosition, PartitionState, Sealed, SnapshotPage};

use super::blocks::BlockPages;
use super::machine::invalid_data;
use super::pages::{KeyPages, PagedCheckpoint};
use super::{Partition, PartitionView};
use node_raft::SnapshotPages as _;
use node_runtime::env::{WorkClass, run_blocking};
use node_storage::{Engine, WriteBatch, keys, row};

/// A snapshot, and the pages that are still to be read.
pub struct Base {
    pub snapshot: Bytes,
    /// The index of the first entry after it.
    pub start: u64,
    pub sealed: Option<Sealed>,
    pages: Arc<BlockPages>,
    blocks: Option<BlockCursor>,
    keys: Option<PageCursor>,
}

impl Partition {
    /// The first entry after the base that [`base`](Self::base) would probably take.
    pub fn base_start(&self) -> u64 {
        self.remote_checkpoint(&self.view()).map_or(self.raft.log().settled().start, |it| it + 1)
    }

    /// `None` if the log begins with its first entry, and no later base is possible.
    pub async fn base(&self, engine: Arc<dyn Engine>) -> io::Result<Option<Base>> {
        let (view, group) = (self.view(), self.group());
        self.raft.log().write_unsynced(WriteBatch::new()).await?;
        let mut snapshot = None;
        if let Some((index, sealed)) = self.remote_checkpoint(&view).zip(view.sealed) {
            let (engine, key) = (engine.clone(), keys::checkpoint(group, index));
            let read = run_blocking(WorkClass::Upkeep, move || row::get(&*engine, &key)).await;
            let checkpoint = read.map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
            let state =
                PartitionState::from_checkpoint(checkpoint.clone()).map_err(invalid_data)?;
            // Only the checkpoint at the log start can be given its tables from memory.
            let has_tables = view.keys + view.event_ids > 0 || self.config().events.ids_unique;
            if state.disk_tables().is_some() || !(has_tables || self.config().keys_indexed) {
                snapshot = Some(sealed.snapshot(&checkpoint));
            }
        }
        if snapshot.is_none() {
            snapshot = self.raft.current_snapshot().await.map_err(io::Error::other)?;
        }
        let Some(snapshot) = snapshot else { return Ok(None) };
        let (checkpoint, sealed) = Sealed::split(snapshot.clone()).map_err(invalid_data)?;
        let state = PartitionState::from_checkpoint(checkpoint).map_err(invalid_data)?;
        let blocks = sealed.as_ref().filter(|sealed| !sealed.offsets.is_empty()).map(|sealed| {
            BlockCursor { generation: sealed.generation, offset: sealed.offsets.start, bytes: 0 }
        });
        let keys = KeyPages { group, engine };
        Ok(Some(Base {
            snapshot,
            start: state.applied().map_or(0, |applied| applied.index + 1),
            sealed,
            pages: Arc::new(BlockPages { shared: self.shared.clone(), keys }),
            blocks,
            keys: PagedCheckpoint::of(&state).map(|_| PageCursor::default()),
        }))
    }

    /// The index of the newest checkpoint whose records are all in remote segments.
    pub(crate) fn remote_checkpoint(&self, view: &PartitionView) -> Option<u64> {
        let sealed = view.sealed.as_ref().filter(|sealed| sealed.remote.is_some())?;
        let covered = view.checkpoints.iter().rfind(|it| it.next_offset <= sealed.offsets.end)?;
        let lacks_pointers = sealed.lacks_pointers && self.config.borrow().keys_indexed;
        (!lacks_pointers).then_some(covered.position.index)
    }
}

impl Base {
    /// Whether the next page has blocks, which the cleaner must not change meanwhile.
    pub fn has_blocks_left(&self) -> bool {
        self.blocks.is_some()
    }

    pub async fn next_page(&mut self) -> io::Result<Option<Bytes>> {
        let blocks = self.blocks.map(|cursor| cursor.writer().finish_with_checksum());
        let Some(cursor) = blocks.or(self.keys.map(PageCursor::encode)) else { return Ok(None) };
        let (pages, snapshot) = (self.pages.clone(), self.snapshot.clone());
        let read = move || pages.read(snapshot, cursor, node_core::limits::PAGE_ROWS_MAX);
        let page = run_blocking(WorkClass::Upkeep, read).await?.data;
        if let Some((mut cursor, sealed)) = self.blocks.zip(self.sealed.as_ref()) {
            let (_, blocks) = BlockCursor::decode(page.clone()).map_err(invalid_data)?;
            blocks.iter().for_each(|block| cursor.advance(block));
            self.blocks = Some(cursor).filter(|cursor| cursor.offset < sealed.offsets.end);
        } else {
            let next = SnapshotPage::decode(page.clone()).map_err(invalid_data)?.next;
            self.keys = Some(next).filter(|next| next.position != PagePosition::End);
        }
        Ok(Some(page))
    }
}
