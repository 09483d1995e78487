//! Blocks: where a partition keeps its older records once it is compacted, erased or proved
//! (docs/adr/0018-blocks.md). The layouts are in docs/formats/blocks.md.
//!
//! A block covers a range of offsets, and is replaced as a whole by a replicated command.
//! `partition::sealed` applies those commands.
//!
//! - `index`: what is known of a block without reading its records.
//! - `tree`: its part of the partition's Merkle tree.
//! - `builder`: makes a block of the records that stay.
//! - `remote`: blocks in the object store; `page`: blocks in a snapshot.

mod builder;
mod index;
mod page;
mod remote;
mod tree;

use bytes::Bytes;

pub use self::builder::BlockBuilder;
pub use self::index::{BlockIndex, RecordFacts, Stamp};
pub use self::page::BlockCursor;
pub use self::remote::{Placed, RemoteSegment, SegmentIndex, SegmentName};
pub use self::tree::{BlockTree, TreeItem};
pub(crate) use self::tree::{read_frontier, write_frontier};
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::ENTRY_BYTES_MAX;

/// Invariant: `index` has the size and the hash of `data`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    pub index: BlockIndex,
    /// Record batches that cover all of the block's offsets, then its tree if it has one.
    pub data: Bytes,
}

impl Block {
    /// `None` if `data` is not what the index describes.
    #[must_use]
    pub fn new(index: BlockIndex, data: Bytes) -> Option<Block> {
        (index.data_bytes == data.len() && index.hash == hash(&data))
            .then_some(Block { index, data })
    }

    #[must_use]
    pub fn batches(&self) -> Bytes {
        self.data.slice(..self.index.batch_bytes)
    }

    /// `None` if the block was made while its topic had no proofs.
    pub fn tree(&self) -> Result<Option<BlockTree>, DecodeError> {
        let tree = self.data.slice(self.index.batch_bytes..);
        self.index.has_tree().then(|| BlockTree::decode(tree, &self.index)).transpose()
    }

    pub fn write(&self, writer: &mut Writer) {
        writer.bytes(&self.index.encode());
        writer.bytes(&self.data);
    }

    /// Reads what [`Block::write`] wrote.
    pub fn read(reader: &mut Reader) -> Result<Block, DecodeError> {
        Block::read_data(BlockIndex::decode(reader.bytes(ENTRY_BYTES_MAX)?)?, reader)
    }

    fn read_data(index: BlockIndex, reader: &mut Reader) -> Result<Block, DecodeError> {
        let block = Block::new(index, reader.bytes(ENTRY_BYTES_MAX)?);
        block.ok_or_else(|| reader.invalid("a block does not match its index"))
    }
}

fn hash(data: &[u8]) -> [u8; 16] {
    xxhash_rust::xxh3::xxh3_128(data).to_be_bytes()
}
