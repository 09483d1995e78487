//! Makes proofs from a partition's blocks. No inner node of the Merkle tree is stored: replaying a
//! block gives all that end in it, so a proof reads about one block for each level above them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;

use node_core::blocks::{Block, TreeItem};
use quipu_batch::OffsetRecord;
use quipu_proof::{
    Base64, Consistency, Frontier, Hash, Head, Inclusion, Proof, Salt, Subtree, root_of,
};
use tokio::time::{Instant, timeout_at};

use super::blocks::records_of;
use super::{BatchReadError, BatchReader, Partition, PartitionView, ReadError, scan};
use crate::archive::Access;
use node_runtime::env::WorkClass;

#[derive(Debug, Clone, Copy)]
pub struct ProofQuery {
    pub offset: Option<u64>,
    pub since_size: Option<u64>,
    pub deadline: Instant,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum ProveError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the tree has not reached offset {offset} yet")]
    Behind { offset: u64 },
    #[error("offset {offset} has no event: it was compacted, erased or aborted, or is a marker")]
    NoEvent { offset: u64 },
    #[error("offset {offset} has no event yet: the next one gets offset {end}")]
    NotYet { offset: u64, end: u64 },
    #[error("it had no head of size {size}: the log was rewritten, or the head is of another one")]
    NoHead { size: u64 },
}

/// What a block has of the tree.
pub(super) struct Replayed {
    nodes: BTreeMap<Subtree, Hash>,
    /// The sizes at which heads may have been signed.
    heads: Vec<u64>,
    records: Vec<(OffsetRecord, Salt)>,
    pub(super) before: Frontier,
    pub(super) after: Frontier,
}

impl Partition {
    /// Returns an unsigned head with the proofs. The head covers all records that were stable at
    /// the call, unless only an event's proof is wanted.
    pub async fn prove(&self, query: ProofQuery) -> Result<Proof, ProveError> {
        let view = self.linearizable_view(query.deadline).await?;
        let PartitionView { log_start, high_watermark, .. } = view;
        let out_of_range = |offset| ReadError::OutOfRange { offset, log_start, high_watermark };
        match query.offset {
            Some(offset) if offset < log_start => return Err(out_of_range(offset).into()),
            Some(offset) if offset >= high_watermark => {
                return Err(ProveError::NotYet { offset, end: high_watermark });
            }
            _ => {}
        }
        let end = match (query.offset, query.since_size) {
            (Some(offset), None) => offset + 1,
            (offset, _) => offset.map_or(0, |offset| offset + 1).max(view.stable_offset),
        };
        let tree = self.tree_up_to(if end > log_start { end } else { 0 }, query.deadline).await?;
        let (size, root) = (tree.size(), Base64(root_of(tree.hashes())));
        let mut proof =
            Proof { head: Head { size, root, ..Head::default() }, event: None, extends: None };
        if let Some(offset) = query.offset {
            let erased = view.erased_keys();
            let Replayed { nodes, records, .. } = self.reader.replay_at(offset).await?;
            let found = records.into_iter().find(|(record, _)| record.offset == offset);
            let found = found.filter(|(it, _)| !erased.hides_decoded(it));
            let (record, salt) = found.ok_or(ProveError::NoEvent { offset })?;
            let path = self.path(quipu_proof::inclusion_path(offset, size), nodes, &tree).await?;
            proof.event = Some(Inclusion::new(record, salt, path));
        }
        if let Some(since) = query.since_size {
            let mut path = Vec::new();
            if since > size {
                return Err(ProveError::NoHead { size: since });
            } else if (1..size).contains(&since) {
                if since < view.block_offsets().start {
                    return Err(out_of_range(since).into());
                }
                let Replayed { nodes, heads, .. } = self.reader.replay_at(since).await?;
                if !heads.contains(&since) {
                    return Err(ProveError::NoHead { size: since });
                }
                path = self.path(quipu_proof::consistency_path(since, size), nodes, &tree).await?;
            }
            proof.extends = Some(Consistency { size: since, path });
        }
        Ok(proof)
    }

    /// Has the cleaner seal the records below `end`, and returns the tree that has them.
    async fn tree_up_to(&self, end: u64, deadline: Instant) -> Result<Frontier, ProveError> {
        let tree = |view: &PartitionView| view.tree();
        if self.cleaner.wanted_end.fetch_max(end, Ordering::Relaxed) < end {
            self.context.seal_now.notify_one();
        }
        let mut views = self.shared.view.subscribe();
        match timeout_at(deadline, views.wait_for(|view| tree(view).size() >= end)).await {
            Ok(Ok(view)) => Ok(tree(&view)),
            _ => Err(ProveError::Behind { offset: end }),
        }
    }

    /// The roots of `ranges`. Those that `nodes` lacks are on the right of its block.
    async fn path(
        &self,
        ranges: Vec<Range<u64>>,
        mut nodes: BTreeMap<Subtree, Hash>,
        tree: &Frontier,
    ) -> Result<Vec<Base64<Hash>>, ReadError> {
        nodes.extend(subtrees_of(tree));
        let mut path = Vec::new();
        for range in ranges {
            let mut hashes = Vec::new();
            for subtree in Subtree::cover(range) {
                let offset = subtree.end() - 1;
                if !nodes.contains_key(&subtree) {
                    nodes.append(&mut self.reader.replay_at(offset).await?.nodes);
                }
                let pruned = BatchReadError::Record { offset, reason: "its subtree is missing" };
                hashes.push(*nodes.get(&subtree).ok_or(pruned)?);
            }
            path.push(Base64(root_of(&hashes)));
        }
        Ok(path)
    }
}

impl BatchReader {
    async fn replay_at(&self, offset: u64) -> Result<Replayed, ReadError> {
        let _permit = self.flow.admit(0).await;
        let block = self.block_at(offset, Access::Point).await?;
        Ok(scan::detached(WorkClass::LargeBatch, move || Replayed::of(&block)).await?)
    }
}

impl Replayed {
    pub(super) fn of(block: &Block) -> Result<Replayed, BatchReadError> {
        let offset = block.index.offsets.start;
        let unreadable = BatchReadError::Record { offset, reason: "its block has no tree" };
        let tree = block.tree().ok().flatten().ok_or(unreadable)?;
        let mut records = records_of(block)?.into_iter();
        let nodes = subtrees_of(&tree.before).collect();
        let (before, after) = (tree.before.clone(), tree.before);
        let mut all = Replayed { nodes, heads: vec![offset], records: Vec::new(), before, after };
        for (offset, item) in tree.items {
            let (level, hash) = match item {
                TreeItem::Pruned { level, hash } => (level, hash),
                TreeItem::Record(salt) => {
                    let (_, record) = records.next().expect("tree and records match the index");
                    let hash = quipu_proof::leaf(&salt, &record);
                    all.records.push((record, salt));
                    (0, hash)
                }
                TreeItem::Head => {
                    all.heads.push(offset);
                    continue;
                }
            };
            all.after.push(level, hash, |subtree, hash| _ = all.nodes.insert(subtree, hash));
        }
        Ok(all)
    }
}

fn subtrees_of(tree: &Frontier) -> impl Iterator<Item = (Subtree, Hash)> {
    Subtree::cover(0..tree.size()).zip(tree.hashes().iter().copied())
}
