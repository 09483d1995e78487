//! What a scrub checks in a partition beyond checksums: that the entries give the chain hashes that
//! apply has stored, and that the blocks give the Merkle tree.

use std::collections::VecDeque;
use std::sync::Arc;

use node_core::blocks::Placed;
use node_core::cause::Cause;
use node_core::partition::{ChainHash, IndexRecord, PartitionState};
use quipu_proof::Frontier;

use super::proofs::Replayed;
use super::{BatchReadError, BatchReader, Partition};
use crate::archive::Access;
use node_raft::LogCommandBytes;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_storage::{Engine, keys, row};

/// Follows a partition's entries in their order.
pub struct ChainCheck<'a> {
    partition: &'a Partition,
    /// The offset that the entries have reached.
    offset: u64,
    /// The chain hash there; `None` after retention has overtaken the check.
    hash: Option<ChainHash>,
    records: VecDeque<Arc<IndexRecord>>,
}

impl<'a> ChainCheck<'a> {
    /// Begins at the log start. Blocks on the disk.
    pub fn new(partition: &'a Partition, engine: &dyn Engine) -> Self {
        let view = partition.view();
        let at_start = || {
            let key = keys::checkpoint(partition.group(), view.checkpoints.first()?.position.index);
            Some(PartitionState::from_checkpoint(row::get(engine, &key).ok()??).ok()?.chain_hash())
        };
        let hash = if view.stored_from == 0 { Some(ChainHash::default()) } else { at_start() };
        Self { partition, offset: view.stored_from, hash, records: VecDeque::new() }
    }

    /// Fetches the entry from another replica if it is not the one that was applied.
    pub async fn check(&mut self, entry: &LogCommandBytes) -> Result<(), BatchReadError> {
        let index = entry.index;
        let Some(record) = self.record_of(index).await? else { return Ok(()) };
        let Some(before) = self.hash.replace(record.chain_hash) else { return Ok(()) };
        let is_right = |entry: &LogCommandBytes| {
            let after = record.batches_with_offsets().try_fold(before, |hash, (offset, batch)| {
                Some(hash.after(offset, entry.bytes.get(batch.range())?))
            });
            after == Some(record.chain_hash)
        };
        let log = self.partition.raft.log();
        if is_right(entry) || log.fetch_again(index).await.is_ok_and(|entry| is_right(&entry)) {
            return Ok(());
        }
        Err(BatchReadError::Entry { index, reason: Cause::new("it is not what was applied") })
    }

    /// `None` if the entry has no accepted batch.
    async fn record_of(&mut self, index: u64) -> Result<Option<Arc<IndexRecord>>, BatchReadError> {
        loop {
            if self.records.is_empty() {
                let (offsets, bytes) =
                    (&self.partition.shared.index, limits::SCANNED_BYTES_AT_ONCE);
                self.records =
                    offsets.run_from(WorkClass::Upkeep, self.offset, bytes).await?.into();
            }
            let stored_from = self.partition.shared.view.borrow().stored_from;
            match self.records.pop_front_if(|record| record.position.index <= index) {
                Some(record) => {
                    self.offset = record.next_offset();
                    if record.position.index == index {
                        return Ok(Some(record));
                    }
                    self.hash = Some(record.chain_hash);
                }
                None if self.records.is_empty() && self.offset < stored_from => {
                    (self.offset, self.hash) = (stored_from, None);
                }
                None => return Ok(None),
            }
        }
    }
}

impl Partition {
    /// Checks the block that covers `offset`, and returns its end and size. `tree` is what the
    /// earlier blocks have given.
    pub async fn scrub_block(
        &self,
        offset: u64,
        tree: &mut Frontier,
    ) -> Result<(u64, usize), BatchReadError> {
        let reader = BatchReader { disk: WorkClass::Upkeep, ..self.reader.clone() };
        // `quipu backup verify` checks those, once for all replicas.
        if let Placed::Remote(segment) = reader.placed_at(offset).await? {
            return Ok((segment.offsets.end, 0));
        }
        let block = reader.block_at(offset, Access::Point).await?;
        let checked = (block.index.offsets.end, block.data.len());
        if block.index.has_tree() {
            let Replayed { before, after, .. } =
                run_blocking(WorkClass::Upkeep, move || Replayed::of(&block)).await?;
            let head = self.view().tree();
            let differ =
                |one: &Frontier, other: &Frontier| one.size() == other.size() && one != other;
            if differ(tree, &before) || differ(&after, &head) {
                let reason = "a record near it was changed, and does not match the Merkle tree";
                return Err(BatchReadError::Record { offset, reason });
            }
            *tree = after;
        }
        Ok(checked)
    }
}
