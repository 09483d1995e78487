//! Makes one block of the records that stay. Only the leader builds, so the bytes may depend on its
//! compressors and random salts.

use quipu_batch::sparse::{OFFSETS_MAX, SparseBatch};
use quipu_batch::{BatchError, BatchHeader, OffsetRecord};
use quipu_proof::{Frontier, Hash, Salt, Subtree, leaf};

use super::{Block, BlockIndex, BlockTree, RecordFacts, TreeItem};
use crate::codec::Writer;
use crate::limits::WHOLE_APPEND_BYTES;

/// Records are merged into batches of this size, which compress well and fit any fetch.
const BATCH_PLAIN_BYTES: usize = 32 << 10;
const TREE_ITEM_BYTES_MAX: usize = 33;

/// Takes records and tree items in the order of their offsets.
pub struct BlockBuilder {
    /// Its offsets end after the last record.
    index: BlockIndex,
    data: Writer,
    batch: SparseBatch,
    /// With the frontier after its last item.
    tree: Option<(BlockTree, Frontier)>,
}

impl BlockBuilder {
    /// `before` is the tree up to `start`, if the topic has proofs.
    #[must_use]
    pub fn new(start: u64, has_pointers: bool, before: Option<Frontier>) -> Self {
        let tree = before.map(|mut before| {
            before.pad(start);
            (BlockTree { before: before.clone(), items: Vec::new() }, before)
        });
        let offsets = start..start;
        let index =
            BlockIndex { offsets, has_pointers, is_validated: true, ..BlockIndex::default() };
        Self { index, data: Writer::default(), batch: SparseBatch::new(start), tree }
    }

    #[must_use]
    pub fn record_count(&self) -> usize {
        self.index.records.len()
    }

    #[must_use]
    pub fn plain_bytes(&self) -> usize {
        let items = self.tree.as_ref().map_or(0, |(tree, _)| tree.items.len());
        self.index.plain_bytes + self.batch.plain_bytes() + items * TREE_ITEM_BYTES_MAX
    }

    /// See [`BlockIndex::is_validated`].
    pub fn note_source(&mut self, is_validated: bool) {
        self.index.is_validated &= is_validated;
    }

    /// Adds a record of the batch `source`. `salt` is called only if the topic has proofs.
    pub fn push(
        &mut self,
        source: &BatchHeader,
        record: &OffsetRecord,
        facts: RecordFacts,
        salt: impl FnOnce() -> Salt,
    ) -> Result<(), BatchError> {
        assert!(record.offset >= self.index.offsets.end, "offset {} is late", record.offset);
        // The records of one append stay in one batch, so that a fetch gets all or none.
        let is_continued = source.base_offset < self.index.offsets.end;
        let bytes_max = if is_continued { 2 * WHOLE_APPEND_BYTES } else { BATCH_PLAIN_BYTES };
        while !self.batch.push(source, record, bytes_max) {
            // A gap goes to the batch after it, so that a fetch in the gap gets a record.
            let has_records = self.batch.plain_bytes() > 0;
            self.end_batch(if has_records { self.index.offsets.end } else { record.offset })?;
        }
        self.index.records.push(facts);
        self.index.offsets.end = record.offset + 1;
        if self.tree.is_some() {
            let salt = salt();
            self.pad(record.offset);
            self.push_item(TreeItem::Record(salt), Some((0, leaf(&salt, record))));
        }
        Ok(())
    }

    /// Adds the next subtree, which has no records any more.
    pub fn push_pruned(&mut self, level: u8, hash: Hash) {
        self.push_item(TreeItem::Pruned { level, hash }, Some((level, hash)));
    }

    /// Notes that a head of the current size may be signed.
    pub fn push_head(&mut self) {
        self.push_item(TreeItem::Head, None);
    }

    /// Returns the block up to `end`, and the tree up to there. With `is_head` that may be signed.
    pub fn finish(
        mut self,
        end: u64,
        is_head: bool,
    ) -> Result<(Block, Option<Frontier>), BatchError> {
        while self.batch.base_offset() < end {
            self.end_batch(end)?;
        }
        self.pad(end);
        if is_head {
            self.push_head();
        }
        let (plain_bytes, batch_bytes) = (self.plain_bytes(), self.data.len());
        let Self { index, mut data, tree, .. } = self;
        tree.iter().for_each(|(tree, _)| tree.write(&mut data));
        let data = data.finish();
        let (offsets, hash, data_bytes) =
            (index.offsets.start..end, super::hash(&data), data.len());
        let index = BlockIndex { offsets, hash, data_bytes, batch_bytes, plain_bytes, ..index };
        Ok((Block { index, data }, tree.map(|(_, frontier)| frontier)))
    }

    fn end_batch(&mut self, end: u64) -> Result<(), BatchError> {
        let end = end.min(self.batch.base_offset() + OFFSETS_MAX);
        self.index.plain_bytes += self.batch.plain_bytes();
        self.data.raw(&std::mem::replace(&mut self.batch, SparseBatch::new(end)).finish(end)?);
        Ok(())
    }

    /// Offsets that have no record when they enter the tree get empty leaves.
    fn pad(&mut self, end: u64) {
        let start = self.tree.as_ref().map_or(end, |(_, frontier)| frontier.size());
        Subtree::cover(start..end).for_each(|it| self.push_pruned(it.level, it.empty_hash()));
    }

    fn push_item(&mut self, item: TreeItem, subtree: Option<(u8, Hash)>) {
        let Some((tree, frontier)) = &mut self.tree else { return };
        tree.push(frontier.size(), item);
        if let Some((level, hash)) = subtree {
            frontier.push(level, hash, |_, _| {});
        }
    }
}
