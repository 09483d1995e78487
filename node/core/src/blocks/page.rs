//! The pages in which a snapshot has its blocks. A page is its cursor, followed by blocks.

use bytes::Bytes;

use super::{Block, Placed};
use crate::codec::{DecodeError, Reader, Writer};

/// Begins a cursor and a page of blocks. Those of keys begin with 1.
const VERSION: u8 = 2;

/// The next block of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockCursor {
    pub generation: u64,
    pub offset: u64,
    /// The size of the blocks before it.
    pub bytes: u64,
}

impl BlockCursor {
    /// Whether these are the bytes of such a cursor or page, and not those of keys.
    #[must_use]
    pub fn begins(bytes: &[u8]) -> bool {
        bytes.first() == Some(&VERSION)
    }

    /// A page without blocks, to be finished with a checksum.
    #[must_use]
    pub fn writer(self) -> Writer {
        let mut writer = Writer::default();
        writer.u8(VERSION);
        [self.generation, self.offset, self.bytes].into_iter().for_each(|it| writer.u64(it));
        writer
    }

    /// Also returns the blocks that follow the cursor.
    pub fn decode(bytes: Bytes) -> Result<(BlockCursor, Vec<Placed<Block>>), DecodeError> {
        let mut reader = Reader::with_checksum("page of blocks", VERSION, bytes)?;
        let cursor =
            BlockCursor { generation: reader.u64()?, offset: reader.u64()?, bytes: reader.u64()? };
        let mut blocks = Vec::new();
        while reader.remaining() > 0 {
            blocks.push(Placed::read(&mut reader)?);
        }
        Ok((cursor, blocks))
    }

    pub fn advance(&mut self, block: &Placed<Block>) {
        let (end, bytes) = block.extent();
        (self.offset, self.bytes) = (end, self.bytes.saturating_add(bytes));
    }
}
