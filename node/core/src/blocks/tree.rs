//! A block's part of its partition's Merkle tree: a salt for each record, and the hashes of
//! subtrees for the offsets without one. So removing a record never changes a root.

use bytes::Bytes;
use quipu_proof::{Frontier, Hash, Salt, root_of};

use super::BlockIndex;
use crate::codec::{DecodeError, Reader, Writer};

/// The tags of items. A lower one is the level of a subtree.
const TAG_RECORD: u8 = 62;
const TAG_HEAD: u8 = 63;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockTree {
    /// The tree before the block. With it, proofs outlive the retention of earlier blocks.
    pub before: Frontier,
    /// Each with its first offset. Together they cover the block's offsets.
    pub items: Vec<(u64, TreeItem)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TreeItem {
    Record(Salt),
    /// A subtree without records.
    Pruned {
        level: u8,
        hash: Hash,
    },
    /// A head of this size may have been signed. Its consistency proofs need the subtrees on both
    /// sides, so they are never merged.
    Head,
}

impl BlockTree {
    /// Adds an item, and replaces two pruned siblings by their parent.
    pub(super) fn push(&mut self, mut start: u64, mut item: TreeItem) {
        while let TreeItem::Pruned { level, hash } = item
            && (start >> level) & 1 == 1
            && let Some(&(left_start, TreeItem::Pruned { hash: left, .. })) = self.items.last()
            && start - left_start == 1 << level
        {
            self.items.pop();
            start = left_start;
            item = TreeItem::Pruned { level: level + 1, hash: root_of(&[left, hash]) };
        }
        self.items.push((start, item));
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        write_frontier(writer, &self.before);
        for (_, item) in &self.items {
            let (tag, bytes) = match item {
                TreeItem::Record(salt) => (TAG_RECORD, &salt[..]),
                TreeItem::Pruned { level, hash } => (*level, &hash[..]),
                TreeItem::Head => (TAG_HEAD, &[][..]),
            };
            writer.u8(tag);
            writer.raw(bytes);
        }
    }

    pub(super) fn decode(bytes: Bytes, index: &BlockIndex) -> Result<BlockTree, DecodeError> {
        let mut reader = Reader::new("tree of a block", bytes);
        let mut tree = BlockTree { before: read_frontier(&mut reader)?, items: Vec::new() };
        let mut offset = tree.before.size();
        while reader.remaining() > 0 && offset <= index.offsets.end {
            let (item, leaves) = match reader.u8()? {
                TAG_RECORD => (TreeItem::Record(reader.array()?), 1),
                TAG_HEAD => (TreeItem::Head, 0),
                level @ ..TAG_RECORD if offset.trailing_zeros() >= level.into() => {
                    (TreeItem::Pruned { level, hash: reader.array()? }, 1 << level)
                }
                _ => return Err(reader.invalid("a subtree is not aligned")),
            };
            tree.items.push((offset, item));
            offset += leaves;
        }
        let salted = tree.items.iter().filter(|(_, item)| matches!(item, TreeItem::Record(_)));
        let has_all = salted.map(|it| it.0).eq(index.records.iter().map(|it| it.offset));
        if !has_all || (tree.before.size()..offset) != index.offsets {
            return Err(reader.invalid("it has other offsets than its block"));
        }
        Ok(tree)
    }
}

pub(crate) fn write_frontier(writer: &mut Writer, frontier: &Frontier) {
    writer.u64(frontier.size());
    writer.raw(frontier.hashes().as_flattened());
}

pub(crate) fn read_frontier(reader: &mut Reader) -> Result<Frontier, DecodeError> {
    let size = reader.u64()?;
    let hashes = (0..size.count_ones()).map(|_| reader.array()).collect::<Result<_, _>>()?;
    Ok(Frontier::new(size, hashes).expect("there is one subtree for each bit of the size"))
}
